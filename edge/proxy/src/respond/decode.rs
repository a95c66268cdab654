//! Decodes a body: removes the content codings that the origin or this edge applied.

use std::io::{self, Read};
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use http::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};
use meridian_edge_function::stream::BodyStream;
use meridian_edge_semantics::coding::Coding;
use parking_lot::Mutex;

/// Buffer size of the brotli decoder.
const BROTLI_BUFFER: usize = 4_096;
/// 8 MiB, the limit of RFC 9659.
const MAX_ZSTD_WINDOW_LOG: u32 = 23;
/// Max number of content codings per body. Each needs a decoder with its own window.
const MAX_CODINGS: usize = 3;
/// Max size of a decoded chunk.
const MAX_CHUNK: usize = 32 << 10;

/// Decodes `body` according to the `Content-Encoding` in `headers`. Fails if the result exceeds
/// `max_len` bytes.
pub fn decode_bytes(body: &Bytes, headers: &HeaderMap, max_len: usize) -> Result<Bytes, String> {
    let stream = decode_stream(body.clone().into(), headers.get_all(CONTENT_ENCODING))?;
    stream.read_all(max_len).now_or_never().ok_or("the body is incomplete")?
}

/// Wraps `body` in decoders for the codings in these `Content-Encoding` lines.
pub(crate) fn decode_stream<'a>(
    mut body: BodyStream,
    lines: impl IntoIterator<Item = &'a HeaderValue>,
) -> Result<BodyStream, String> {
    let codings: Vec<&[u8]> = lines
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(b"identity"))
        .collect();
    if codings.len() > MAX_CODINGS {
        return Err(format!("the body has more than {MAX_CODINGS} content codings"));
    }
    // Codings are listed in the order in which they were applied.
    for name in codings.into_iter().rev() {
        let label = String::from_utf8_lossy(name).into_owned();
        let coding = Coding::from_name(name).ok_or_else(|| {
            format!("the body has the content coding {label}, which cannot be read")
        })?;
        body = remove_coding(body, coding, label).map_err(|error| error.to_string())?;
    }
    Ok(body)
}

/// The encoded bytes that a decoder has not read yet; `None` at the end of the body.
#[derive(Clone)]
struct Input(Arc<Mutex<Option<Bytes>>>);

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut *self.0.lock() {
            None => Ok(0),
            Some(bytes) if bytes.is_empty() => Err(io::ErrorKind::WouldBlock.into()),
            Some(bytes) => bytes.reader().read(buffer),
        }
    }
}

fn remove_coding(mut body: BodyStream, coding: Coding, name: String) -> io::Result<BodyStream> {
    let input = Input(Arc::new(Mutex::new(Some(Bytes::new()))));
    let mut decoder: Box<dyn Read + Send> = match coding {
        Coding::Gzip => Box::new(flate2::read::MultiGzDecoder::new(input.clone())),
        Coding::Br => Box::new(brotli::Decompressor::new(input.clone(), BROTLI_BUFFER)),
        Coding::Zstd => {
            let mut decoder = zstd::Decoder::new(input.clone())?;
            decoder.window_log_max(MAX_ZSTD_WINDOW_LOG)?;
            Box::new(decoder)
        }
    };
    let mut buffer = vec![0; MAX_CHUNK];
    Ok(BodyStream::new(None, move |context| {
        loop {
            return Poll::Ready(match decoder.read(&mut buffer) {
                Ok(0) => Ok(None),
                Ok(length) => Ok(buffer.get(..length).map(Bytes::copy_from_slice)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    *input.0.lock() = ready!(body.poll_chunk(context))?;
                    continue;
                }
                Err(error) => Err(format!("the body is not valid {name}: {error}")),
            });
        }
    }))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn gzipped(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn codings_are_undone_within_a_limit() {
        let text = b"hello ".repeat(100);
        let zstd = zstd::encode_all(&text[..], 1).unwrap();
        let mut br = Vec::new();
        brotli::CompressorWriter::new(&mut br, 4_096, 5, 22).write_all(&text).unwrap();
        let rows = [
            ("", text.clone(), Ok(600)),
            ("gzip", gzipped(&text), Ok(600)),
            ("zstd", zstd.clone(), Ok(600)),
            ("zstd", zstd[..zstd.len() - 2].to_vec(), Err("is not valid zstd")),
            ("gzip", gzipped(&text)[..20].to_vec(), Err("is not valid gzip")),
            ("br", br[..br.len() - 2].to_vec(), Err("is not valid br")),
            ("br", br, Ok(600)),
            ("zstd, GZip", gzipped(&zstd), Ok(600)),
            ("gzip", gzipped(&b"x".repeat(601)), Err("more than 600")),
            ("gzip", text.clone(), Err("is not valid gzip")),
            ("dcb", text, Err("cannot be read")),
        ];
        for (coding, body, want) in rows {
            let mut fields = HeaderMap::new();
            fields.insert(CONTENT_ENCODING, coding.parse().unwrap());
            let mut bytes = body.clone().into_iter().map(|byte| Bytes::from(vec![byte]));
            let trickle = BodyStream::new(None, move |_| Poll::Ready(Ok(bytes.next())));
            let streamed = decode_stream(trickle, fields.values())
                .and_then(|stream| stream.read_all(600).now_or_never().unwrap());
            assert_eq!(streamed, decode_bytes(&body.into(), &fields, 600), "{coding}");
            match (streamed, want) {
                (Ok(plain), Ok(length)) => assert_eq!(plain.len(), length, "{coding}"),
                (Err(why), Err(want)) => assert!(why.contains(want), "{coding}: {why}"),
                (got, want) => panic!("{coding}: {got:?} and not {want:?}"),
            }
        }
    }
}
