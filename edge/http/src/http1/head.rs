//! Parses response heads, and removes any ambiguity.
//!
//! RFC 9112 §6.3 defines the end of the body. Clients or caches could interpret some responses
//! differently: those with several equal lengths, a list of lengths, a length and a transfer
//! coding, or unknown codings. None of these headers is forwarded.

use std::mem::MaybeUninit;

use http::{HeaderValue, Response, StatusCode, Version, header};
use httparse::{Error, Header, ParserConfig, Status};
use hyper::ext::ReasonPhrase;

use crate::http1::body::BodyDecoder;
use crate::http1::limits::{HeadLimits, MAX_HEADERS, ParseError, build_map};

/// Names of real transfer codings. They also match as substrings, as in "xchunked".
const CODINGS: [&[u8]; 4] = [b"chunked", b"compress", b"deflate", b"gzip"];

/// A parsed head, and its effect on the connection.
#[derive(Debug)]
pub struct Head<T> {
    /// The result of the caller's conversion.
    pub response: T,
    /// Size of the head in bytes.
    pub length: usize,
    /// The decoder for the body that follows.
    pub decoder: BodyDecoder,
    /// Whether the connection must not be reused.
    pub must_close: bool,
}

/// A head that is still in the read buffer.
#[derive(Debug)]
pub struct RawHead<'a> {
    pub status: StatusCode,
    bytes: &'a [u8],
    headers: &'a [Header<'a>],
    reason: Option<&'a str>,
    is_http10: bool,
    framing: Framing,
}

/// The headers that frame the body, classified in one pass.
#[derive(Debug, Default)]
struct Framing {
    coding: Option<Coding>,
    /// The common value of all `Content-Length` headers, or the first error.
    length: Option<Result<u64, ParseError>>,
    /// There is one `Content-Length`, with a number in its shortest form.
    is_length_plain: bool,
    has_trailer: bool,
    has_close: bool,
    has_keep_alive: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coding {
    Chunked,
    /// A single word that is not a coding of HTTP (RFC 9112 §7): ignored.
    Unknown,
    /// Codings that a proxy would have to decode.
    Other {
        ends_chunked: bool,
    },
}

/// Parses the head at the start of `input` and passes it to `convert`. Returns `None` if it is
/// incomplete. `is_head` means that the request was a HEAD.
///
/// # Errors
/// If the head is invalid: the response is not used.
pub fn parse_head<T>(
    input: &[u8],
    is_head: bool,
    limits: HeadLimits,
    convert: impl FnOnce(&RawHead<'_>) -> Result<T, ParseError>,
) -> Result<Option<Head<T>>, ParseError> {
    let mut slots = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let slots = slots.get_mut(..limits.headers).unwrap_or_default();
    let mut parsed = httparse::Response::new(&mut []);
    let mut parser = ParserConfig::default();
    // Old servers send `Name : value`. Clients get it without the space (RFC 9112 §5.1).
    parser.allow_spaces_after_header_name_in_responses(true);
    let length = match parser.parse_response_with_uninit_headers(&mut parsed, input, slots) {
        Ok(Status::Complete(length)) if length <= limits.bytes => length,
        Ok(Status::Partial) if input.len() < limits.bytes => return Ok(None),
        Ok(_) | Err(Error::TooManyHeaders) => return Err(ParseError::TooLarge),
        Err(_) => return Err(ParseError::Malformed("its head is malformed")),
    };
    let status = StatusCode::from_u16(parsed.code.unwrap_or_default());
    let raw = RawHead {
        status: status.map_err(|_invalid| ParseError::Malformed("its status is invalid"))?,
        bytes: input.get(..length).unwrap_or_default(),
        headers: parsed.headers,
        reason: parsed.reason,
        is_http10: parsed.version == Some(0),
        framing: Framing::classify(parsed.headers),
    };
    let (decoder, is_certain) = raw.body_framing(is_head)?;
    let closes = raw.framing.has_close || (raw.is_http10 && !raw.framing.has_keep_alive);
    Ok(Some(Head { response: convert(&raw)?, length, decoder, must_close: closes || !is_certain }))
}

/// Converts a head for forwarding, with at most one normalised `Content-Length`.
///
/// # Errors
/// If its body has a transfer coding other than `chunked`.
pub fn build_response(raw: &RawHead<'_>) -> Result<Response<()>, ParseError> {
    let mut response = Response::new(());
    *response.status_mut() = raw.status;
    if raw.is_http10 {
        *response.version_mut() = Version::HTTP_10;
    }
    if raw.reason != raw.status.canonical_reason()
        && let Some(Ok(reason)) = raw.reason.map(|text| ReasonPhrase::try_from(text.as_bytes()))
    {
        response.extensions_mut().insert(reason);
    }
    let headers = response.headers_mut();
    *headers = build_map(raw.bytes, raw.headers)?;
    if raw.status.is_informational() {
        return Ok(response);
    }
    let Framing { coding, length, is_length_plain, has_trailer, .. } = raw.framing;
    match coding {
        Some(Coding::Other { .. }) => {
            return Err(ParseError::Malformed("its transfer coding must be only chunked"));
        }
        Some(Coding::Unknown) if raw.is_http10 => {
            return Err(ParseError::Malformed("HTTP/1.0 has no transfer codings"));
        }
        Some(_) => drop(headers.remove(header::TRANSFER_ENCODING)),
        None => {}
    }
    if has_trailer && coding != Some(Coding::Chunked) {
        headers.remove(header::TRAILER);
    }
    if coding.is_some() || raw.status == StatusCode::NO_CONTENT {
        headers.remove(header::CONTENT_LENGTH); // RFC 9112 §6.3, RFC 9110 §8.6
    } else if let Some(length) = length.filter(|_| !is_length_plain) {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length?));
    }
    Ok(response)
}

impl<'a> RawHead<'a> {
    /// The values of all headers with this name.
    pub fn list_values(&self, name: &'a str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let named = self.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        named.map(|header| header.value)
    }

    /// The decoder for the body, and whether the framing is unambiguous enough to reuse the
    /// connection.
    fn body_framing(&self, is_head: bool) -> Result<(BodyDecoder, bool), ParseError> {
        if self.status.is_informational() {
            return Ok((BodyDecoder::Length(0), true));
        }
        let has_no_body =
            is_head || matches!(self.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let (decoder, is_certain) = match (self.framing.coding, self.framing.length) {
            // With both a length and chunked encoding, or chunked encoding in HTTP/1.0, the next
            // response cannot be found reliably (RFC 9112 §6.1).
            (Some(Coding::Chunked | Coding::Other { ends_chunked: true }), length) => {
                (BodyDecoder::ChunkSize, length.is_none() && !self.is_http10)
            }
            (Some(_), _) => (BodyDecoder::UntilClose, false),
            (None, Some(length)) => (BodyDecoder::Length(length?), true),
            (None, None) => (BodyDecoder::UntilClose, has_no_body),
        };
        Ok((if has_no_body { BodyDecoder::Length(0) } else { decoder }, is_certain))
    }
}

impl Framing {
    fn classify(headers: &[Header<'_>]) -> Self {
        let mut found = Self::default();
        for Header { name, value } in headers {
            if name.eq_ignore_ascii_case("content-length") {
                found.is_length_plain = found.length.is_none()
                    && value.iter().all(u8::is_ascii_digit)
                    && !matches!(value, [b'0', _, ..]);
                let before = found.length.transpose();
                found.length = before.and_then(|before| add_length(before, value)).transpose();
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                found.coding = Some(parse_coding(value, found.coding.is_none()));
            } else if name.eq_ignore_ascii_case("connection") {
                for option in split_list(value) {
                    found.has_close |= option.eq_ignore_ascii_case(b"close");
                    found.has_keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                }
            } else {
                found.has_trailer |= name.eq_ignore_ascii_case("trailer");
            }
        }
        found
    }
}

fn split_list(line: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    line.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

fn parse_coding(line: &[u8], is_first_line: bool) -> Coding {
    let is_chunked = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked");
    let contains =
        |coding: &[u8]| line.windows(coding.len()).any(|part| part.eq_ignore_ascii_case(coding));
    let is_one_word = is_first_line && line.iter().all(u8::is_ascii_alphanumeric);
    if is_one_word && is_chunked(line) {
        Coding::Chunked
    } else if is_one_word && !CODINGS.into_iter().any(contains) {
        Coding::Unknown
    } else {
        Coding::Other { ends_chunked: split_list(line).next_back().is_some_and(is_chunked) }
    }
}

/// The common value of all `Content-Length` lines.
///
/// # Errors
/// If they differ, or are not numbers.
pub fn parse_content_length<'a>(
    mut lines: impl Iterator<Item = &'a [u8]>,
) -> Result<Option<u64>, ParseError> {
    lines.try_fold(None, add_length)
}

fn add_length(before: Option<u64>, line: &[u8]) -> Result<Option<u64>, ParseError> {
    split_list(line).try_fold(before, |before, member| {
        let number = member.iter().try_fold(0_u64, |number, byte| {
            number.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)?.into())
        });
        match number.filter(|_| !member.is_empty()) {
            None => Err(ParseError::Malformed("its length is not a number")),
            number if before.is_none() || before == number => Ok(number),
            Some(_) => Err(ParseError::Malformed("its lengths differ")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: HeadLimits = HeadLimits { headers: 256, bytes: 64 * 1024 };
    const HOLD: bool = true;
    const CLOSE: bool = false;

    fn take(head: &str, to_head: bool) -> Result<Option<Head<Response<()>>>, ParseError> {
        parse_head(head.as_bytes(), to_head, LIMITS, build_response)
    }

    #[test]
    fn leaves_one_plain_length_or_none() {
        // Status, fields, what follows, the state of the connection, and the remaining length.
        type Row = (u16, &'static str, Option<(BodyDecoder, bool)>, Option<&'static str>);
        let rows: [Row; 21] = [
            (200, "content-length: 4", Some((BodyDecoder::Length(4), HOLD)), Some("4")),
            (
                200,
                "content-length: 4\r\ncontent-length: 4",
                Some((BodyDecoder::Length(4), HOLD)),
                Some("4"),
            ),
            (
                200,
                "content-length: 4, 4\r\ncontent-length: 004",
                Some((BodyDecoder::Length(4), HOLD)),
                Some("4"),
            ),
            (200, "x: y", Some((BodyDecoder::UntilClose, CLOSE)), None),
            (200, "transfer-encoding: Chunked", Some((BodyDecoder::ChunkSize, HOLD)), None),
            (
                200,
                "content-length: 4\r\ntransfer-encoding: chunked",
                Some((BodyDecoder::ChunkSize, CLOSE)),
                None,
            ),
            (204, "content-length: 4", Some((BodyDecoder::Length(0), HOLD)), None),
            (204, "x: y", Some((BodyDecoder::Length(0), HOLD)), None),
            (304, "content-length: 4", Some((BodyDecoder::Length(0), HOLD)), Some("4")),
            (200, "content-length: 4\r\ncontent-length: 5", None, None),
            (200, "content-length: +4", None, None),
            (200, "content-length: 99999999999999999999", None, None),
            (200, "transfer-encoding: gzip, chunked", None, None),
            (200, "transfer-encoding: chunked\r\ntransfer-encoding: chunked", None, None),
            (
                200,
                "content-length: 4\r\ntransfer-encoding: nonsense",
                Some((BodyDecoder::UntilClose, CLOSE)),
                None,
            ),
            (200, "transfer-encoding: xchunked", None, None),
            (200, "transfer-encoding: gzip", None, None),
            (200, "transfer-encoding: nonsense, chunked", None, None),
            (
                200,
                "content-length: 4\r\nconnection: x, Close",
                Some((BodyDecoder::Length(4), CLOSE)),
                Some("4"),
            ),
            (
                200,
                "content-length: 4\r\nconnection: close, keep-alive",
                Some((BodyDecoder::Length(4), CLOSE)),
                Some("4"),
            ),
            (101, "upgrade: x", Some((BodyDecoder::Length(0), HOLD)), None),
        ];
        for (status, fields, want, left) in rows {
            let taken = take(&format!("HTTP/1.1 {status} Whatever\r\n{fields}\r\n\r\n"), false);
            let taken = taken.map(|head| head.unwrap()).ok();
            let got = taken.as_ref().map(|head| (head.decoder, !head.must_close));
            assert_eq!(got, want, "{status} {fields}");
            let Some(taken) = taken else { continue };
            let lines = taken.response.headers().get_all(header::CONTENT_LENGTH);
            assert_eq!(lines.iter().collect::<Vec<_>>(), left.as_slice(), "{status} {fields}");
        }
    }

    #[test]
    fn head_responses_have_no_body_and_http10_closes() {
        let rows = [
            ("1.1 200 OK\r\ncontent-length: 4", true, Some((BodyDecoder::Length(0), HOLD))),
            ("1.1 200 OK\r\nx: y", true, Some((BodyDecoder::Length(0), HOLD))),
            (
                "1.1 200 OK\r\ntransfer-encoding: chunked",
                true,
                Some((BodyDecoder::Length(0), HOLD)),
            ),
            ("1.0 200 OK\r\ncontent-length: 4", false, Some((BodyDecoder::Length(4), CLOSE))),
            (
                "1.0 200 OK\r\ncontent-length: 4\r\nconnection: Keep-Alive",
                false,
                Some((BodyDecoder::Length(4), HOLD)),
            ),
            (
                "1.0 200 OK\r\ntransfer-encoding: chunked",
                false,
                Some((BodyDecoder::ChunkSize, CLOSE)),
            ),
            (
                "1.0 200 OK\r\ntransfer-encoding: chunked\r\nconnection: keep-alive",
                false,
                Some((BodyDecoder::ChunkSize, CLOSE)),
            ),
            ("1.0 200 OK\r\ntransfer-encoding: gzip", false, None),
        ];
        for (head, to_head, want) in rows {
            let taken = take(&format!("HTTP/{head}\r\n\r\n"), to_head);
            let got =
                taken.ok().map(|head| head.unwrap()).map(|head| (head.decoder, !head.must_close));
            assert_eq!(got, want, "{head}");
        }
    }

    #[test]
    fn waits_for_complete_heads_and_rejects_invalid_ones() {
        let many = |count: usize| format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(count));
        let long = |length: usize| format!("HTTP/1.1 200 OK\r\na: {}", "b".repeat(length));
        let HeadLimits { headers, bytes } = LIMITS;
        let taken = take(&many(headers), false).unwrap().unwrap();
        assert_eq!(taken.response.headers().len(), headers);
        assert_eq!(take(&many(headers + 1), false).unwrap_err(), ParseError::TooLarge);
        assert!(take(&long(bytes / 2), false).unwrap().is_none(), "more may come");
        assert_eq!(take(&long(bytes), false).unwrap_err(), ParseError::TooLarge);
        for none in ["SSH-2.0-OpenSSH\r\n", "HTTP/9.9 200 OK\r\n\r\n", "HTTP/1.1 99 x\r\n\r\n"] {
            assert!(matches!(take(none, false), Err(ParseError::Malformed(_))), "{none}");
        }
        let input = "HTTP/1.1 404 Nothing here\r\nempty:\r\nx: \tY \r\n\r\nrest";
        let Head { response: head, length, .. } = take(input, false).unwrap().unwrap();
        assert_eq!((head.status(), &input[length..]), (StatusCode::NOT_FOUND, "rest"));
        assert!(head.headers()["empty"].is_empty() && head.headers()["x"] == "Y");
        let spaced = take("HTTP/1.1 200 OK\r\nName : value\r\nContent-Length\t: 2\r\n\r\n", false);
        let spaced = spaced.unwrap().unwrap();
        assert_eq!(
            (spaced.response.headers()["name"].as_bytes(), spaced.decoder),
            (&b"value"[..], BodyDecoder::Length(2))
        );
        let reason = head.extensions().get::<ReasonPhrase>();
        assert_eq!(reason.map(ReasonPhrase::as_bytes), Some(&b"Nothing here"[..]));
    }
}
