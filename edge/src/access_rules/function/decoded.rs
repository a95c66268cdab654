//! A body as a function reads it: without the content codings that the origin or this edge gave it.

use std::io::{self, Read};

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, HeaderMap};
use meridian_edge_rules::coding::Coding;

/// Buffer of brotli's reader.
const BROTLI_BUFFER: usize = 4_096;

/// `body` without the codings that `fields` name, if it then has at most `most` bytes.
///
/// # Errors
/// For the function: its read fails.
pub(crate) fn decoded(body: &Bytes, fields: &HeaderMap, most: usize) -> Result<Bytes, String> {
    let mut body = body.clone();
    let lines = fields.get_all(CONTENT_ENCODING).iter();
    let mut codings: Vec<&[u8]> = lines
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(b"identity"))
        .collect();
    while let Some(name) = codings.pop() {
        let shown = String::from_utf8_lossy(name);
        let coding = Coding::named(name).ok_or_else(|| {
            format!("the body has the content coding {shown}, which cannot be read")
        })?;
        let plain = without(coding, &body, most);
        body = plain.map_err(|error| format!("the body is not valid {shown}: {error}"))?;
        if body.len() > most {
            return Err(format!("the body has more than {most} bytes"));
        }
    }
    Ok(body)
}

/// At most one byte more than `most`.
fn without(coding: Coding, body: &[u8], most: usize) -> io::Result<Bytes> {
    let mut plain = Vec::new();
    let most = u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1);
    match coding {
        Coding::Gzip => {
            flate2::read::MultiGzDecoder::new(body).take(most).read_to_end(&mut plain)?
        }
        Coding::Br => {
            brotli::Decompressor::new(body, BROTLI_BUFFER).take(most).read_to_end(&mut plain)?
        }
        Coding::Zstd => zstd::Decoder::new(body)?.take(most).read_to_end(&mut plain)?,
    };
    Ok(plain.into())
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
            ("br", br, Ok(600)),
            ("zstd, GZip", gzipped(&zstd), Ok(600)),
            ("gzip", gzipped(&b"x".repeat(601)), Err("more than 600")),
            ("gzip", text.clone(), Err("is not valid gzip")),
            ("dcb", text, Err("cannot be read")),
        ];
        for (coding, body, want) in rows {
            let mut fields = HeaderMap::new();
            fields.insert(CONTENT_ENCODING, coding.parse().unwrap());
            match (decoded(&body.into(), &fields, 600), want) {
                (Ok(plain), Ok(length)) => assert_eq!(plain.len(), length, "{coding}"),
                (Err(why), Err(want)) => assert!(why.contains(want), "{coding}: {why}"),
                (got, want) => panic!("{coding}: {got:?} and not {want:?}"),
            }
        }
    }
}
