//! HPACK: the decoder and the encoder, compared with h2's decoder.
//!
//! An input is the header blocks of a connection, as records. The first byte of each may resize the
//! table of the encoder, which encodes the decoded headers again.

#[path = "../../../edge/http2/src/decoder.rs"]
mod decoder;
#[path = "../../../edge/http2/src/encoder.rs"]
mod encoder;
#[path = "../../../edge/http2/src/frame.rs"]
pub(crate) mod frame;
#[path = "../../../edge/http2/src/huffman.rs"]
pub(crate) mod huffman;
#[path = "../../../edge/http2/src/table.rs"]
pub(crate) mod table;

use bytes::{Bytes};
use h2::frame::{Frame};
use http::{HeaderName, HeaderValue, Method, StatusCode};

use self::encoder::{Encoder};
use self::table::{Table};
use crate::finding::{Checked, Finding, require, require_equal};
use crate::http_message::{encode_frame, split_records};
use crate::pipe::{FrameReader};

pub(crate) const SEEDS: &[&[u8]] = &[
    b"\0\x82\x86\x84\x41\x01a\x40\x01x\x011|||\0\xbe\xbf\x7e\x012|||\0\xbe\xbf\xc0",
    b"\0\x00\x81\x1f\x84\xff\xff\xfb\xbf\x10\x01b\x83\x00\x44\xcb",
    b"\x81\x20\x3f\x25\x40\x01x\x011\x7e\x012\x7e\x013|||\xff\x3f\xe1\x1f\xbe\xbf",
    b"\0\x88\x58\x08no-cache\x1f\x28\x03a=b\x0f\x0d\x011|||\x80\xbe|||\xff\xbe\xbe\x48\x03103",
    // Huffman padding of seven bits, then of eight; the code for the end of a string.
    b"\0\x0f\x11\x84\x00\x00\x00\x7f|||\0\x0f\x11\x81\xff",
    b"\0\x0f\x11\x84\xff\xff\xff\xff",
];

/// Below the size at which h2 starts to drop headers, or to limit `CONTINUATION` frames.
const MAX_LIST_SIZE: usize = 15_000;

type Headers = Vec<(Bytes, Bytes)>;

pub(crate) fn check_input(input: &[u8]) -> Checked {
    let (mut table, mut reference) = (Table::new(), Some(FrameReader::new()));
    let (mut encoder, mut allowed) = (Encoder::new(), table::DEFAULT_SIZE);
    let (mut client_table, mut client) = (Table::new(), Some(FrameReader::new()));
    for record in split_records(input) {
        let Some((&setting, block)) = record.split_first() else { continue };
        let headers = match decode_block(&mut table, block) {
            Ok(headers) => headers,
            Err(fault) if fault == decoder::TOO_LARGE => return Ok(()),
            Err(_) => {
                let decoded = reference.and_then(|mut reader| decode_with_h2(&mut reader, block));
                return require(decoded.is_none(), "block rejected, h2 accepts", decoded);
            }
        };
        compare_with_h2(&mut reference, block, &headers, "decoded headers differ")?;

        if let Some(step) = setting.checked_sub(0x80) {
            allowed = usize::from(step) * 34;
            encoder.resize(allowed);
        }
        let mut encoded = Vec::new();
        encoder.start_block(&mut encoded, None);
        headers.iter().for_each(|(name, value)| encoder.encode_header(&mut encoded, name, value));
        let again = decode_block(&mut client_table, &encoded);
        let again = again.map_err(|fault| Finding::new("encoded block is invalid", fault))?;
        require_equal(&again, &headers, "round trip changes headers")?;
        require(client_table.max_size() <= allowed, "table size is not announced", allowed)?;
        compare_with_h2(&mut client, &encoded, &headers, "h2 decodes our block differently")?;
    }
    Ok(())
}

fn decode_block(table: &mut Table, block: &[u8]) -> Result<Headers, frame::ProtocolError> {
    let mut headers = Vec::new();
    decoder::decode_block(table, block, MAX_LIST_SIZE, |name, value| {
        headers.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
    })?;
    Ok(headers)
}

/// h2 validates headers while it decodes, so the first invalid one ends the use of `reader`.
fn compare_with_h2(
    reader: &mut Option<FrameReader>,
    block: &[u8],
    headers: &Headers,
    kind: &str,
) -> Checked {
    let Some(current) = reader else { return Ok(()) };
    let decoded = decode_with_h2(current, block);
    if decoded.is_none() && !is_well_formed(headers) {
        *reader = None;
        return Ok(());
    }
    require_equal(Some(sort_by_name(headers.clone())), decoded, kind)
}

fn decode_with_h2(reader: &mut FrameReader, block: &[u8]) -> Option<Headers> {
    let bytes = encode_frame(frame::HEADERS, frame::END_HEADERS, 1, block);
    let Frame::Headers(frame) = reader.read_frames(&bytes).ok()?.pop()? else { return None };
    let (pseudo, regular) = frame.into_parts();
    let pseudo = [
        (":method", pseudo.method.as_ref().map(Method::as_str)),
        (":scheme", pseudo.scheme.as_deref()),
        (":authority", pseudo.authority.as_deref()),
        (":path", pseudo.path.as_deref()),
        (":protocol", pseudo.protocol.as_ref().map(|protocol| protocol.as_str())),
        (":status", pseudo.status.as_ref().map(StatusCode::as_str)),
    ];
    let pseudo = pseudo.into_iter().filter_map(|(name, value)| Some((name, value?.as_bytes())));
    let all = pseudo.chain(regular.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
    let copy = Bytes::copy_from_slice;
    Some(sort_by_name(all.map(|(name, value)| (copy(name.as_bytes()), copy(value))).collect()))
}

/// h2 keeps the order only among the values of one name.
fn sort_by_name(mut headers: Headers) -> Headers {
    headers.sort_by(|left, right| left.0.cmp(&right.0));
    headers
}

/// The rules that h2 applies to every header block (RFC 9113 §8.2, §8.3).
fn is_well_formed(headers: &Headers) -> bool {
    headers.iter().enumerate().all(|(at, (name, value))| {
        let is_misplaced =
            |(earlier, _): &(Bytes, _)| earlier == name || !earlier.starts_with(b":");
        match &name[..] {
            [b':', ..] if headers[..at].iter().any(is_misplaced) => false,
            b":method" => Method::from_bytes(value).is_ok(),
            b":status" => StatusCode::from_bytes(value).is_ok(),
            b":scheme" | b":authority" | b":path" | b":protocol" => str::from_utf8(value).is_ok(),
            b"connection" | b"keep-alive" | b"proxy-connection" => false,
            b"transfer-encoding" | b"upgrade" => false,
            b"te" => value == "trailers",
            _ => HeaderName::from_lowercase(name).is_ok() && HeaderValue::from_bytes(value).is_ok(),
        }
    })
}
