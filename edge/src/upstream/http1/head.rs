//! Response heads of origins: parses them, and removes any ambiguity.
//!
//! RFC 9112 §6.3 defines the end of the body. Clients or caches could interpret some responses
//! differently: those with several equal lengths, a list of lengths, a length and a transfer
//! coding, or unknown codings. None of these fields is forwarded.

use std::mem::MaybeUninit;

use bytes::{Buf as _, BytesMut};
use http::header::{self, HeaderMap};
use http::{Response, StatusCode, Version};
use httparse::{Error, ParserConfig, Status};
use hyper::ext::ReasonPhrase;

use crate::http::field_limits::{HeadLimits, ROOM_FOR_FIELDS, Unreadable, fields};
use crate::http::message_writer::say_length;
use crate::upstream::http1::body_framing::Rest;

/// A head, and its effect on the connection.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) response: Response<()>,
    /// What follows the head.
    pub(crate) rest: Rest,
    /// Whether the connection must not be reused.
    pub(crate) is_last: bool,
}

/// Takes the next head from `came`, once it is complete. `to_head`: the response is for a HEAD.
///
/// # Errors
/// If the head is invalid: the response is not used.
pub(crate) fn take_head(
    came: &mut BytesMut,
    to_head: bool,
    limits: HeadLimits,
) -> Result<Option<Head>, Unreadable> {
    let mut room = [const { MaybeUninit::uninit() }; ROOM_FOR_FIELDS];
    let room = room.get_mut(..limits.fields).unwrap_or_default();
    let mut parsed = httparse::Response::new(&mut []);
    let mut parser = ParserConfig::default();
    // Old servers send `Name : value`. Clients get it without the space (RFC 9112 §5.1).
    parser.allow_spaces_after_header_name_in_responses(true);
    let length = match parser.parse_response_with_uninit_headers(&mut parsed, came, room) {
        Ok(Status::Complete(length)) if length <= limits.bytes => length,
        Ok(Status::Partial) if came.len() < limits.bytes => return Ok(None),
        Ok(_) | Err(Error::TooManyHeaders) => return Err(Unreadable::TooLarge),
        Err(_) => return Err(Unreadable::Malformed("its head is malformed")),
    };
    let mut response = Response::new(());
    let status = StatusCode::from_u16(parsed.code.unwrap_or_default());
    *response.status_mut() =
        status.map_err(|_invalid| Unreadable::Malformed("its status is invalid"))?;
    if parsed.version == Some(0) {
        *response.version_mut() = Version::HTTP_10;
    }
    if parsed.reason != response.status().canonical_reason()
        && let Some(Ok(reason)) = parsed.reason.map(|said| ReasonPhrase::try_from(said.as_bytes()))
    {
        response.extensions_mut().insert(reason);
    }
    *response.headers_mut() = fields(came, length, parsed.headers)?;
    came.advance(length);
    let is_old = response.version() == Version::HTTP_10;
    let said = response.headers().get_all(header::CONNECTION).iter();
    let mut said = said.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let keeps = said.try_fold(!is_old, |keeps, option| match option.trim_ascii() {
        option if option.eq_ignore_ascii_case(b"close") => None,
        option => Some(keeps || option.eq_ignore_ascii_case(b"keep-alive")),
    });
    let (rest, is_sure) = if response.status().is_informational() {
        (Rest::Length(0), true)
    } else {
        let status = response.status();
        frame_body(status, is_old, to_head, response.headers_mut())
            .map_err(Unreadable::Malformed)?
    };
    Ok(Some(Head { response, rest, is_last: !is_sure || keeps != Some(true) }))
}

/// Leaves at most one plain length in the head. Returns what follows the head, and whether that is
/// certain, so that the connection may be reused.
///
/// # Errors¶The rule that the head violates.
fn frame_body(
    status: StatusCode,
    is_old: bool,
    to_head: bool,
    headers: &mut HeaderMap,
) -> Result<(Rest, bool), &'static str> {
    let has_none = to_head || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    let or_none =
        |rest, is_sure| if has_none { (Rest::Length(0), is_sure) } else { (rest, is_sure) };
    match coding(headers)? {
        Coding::None => {}
        Coding::Unknown if is_old => return Err("HTTP/1.0 has no transfer codings"),
        Coding::Chunked => {
            headers.remove(header::TRANSFER_ENCODING);
            // With two ends of its body, or a version without chunks, the next response cannot be found
            // reliably (RFC 9112 §6.1).
            let named_two = headers.remove(header::CONTENT_LENGTH).is_some();
            return Ok(or_none(Rest::Size, !named_two && !is_old));
        }
        Coding::Unknown => {
            // The body ends with the connection, whatever the other fields say (RFC 9112 §6.3).
            headers.remove(header::TRANSFER_ENCODING);
            headers.remove(header::CONTENT_LENGTH);
            headers.remove(header::TRAILER);
            return Ok(or_none(Rest::Open, false));
        }
    }
    headers.remove(header::TRAILER); // only chunked bodies have trailers
    let length = stated_length(headers)?;
    if let Some(length) = length {
        say_length(headers, length);
    }
    if status == StatusCode::NO_CONTENT {
        headers.remove(header::CONTENT_LENGTH); // RFC 9110 §8.6: this status has none
    }
    Ok(match length {
        Some(length) => or_none(Rest::Length(length), true),
        None => or_none(Rest::Open, has_none),
    })
}

/// The framing of a body by its transfer coding.
enum Coding {
    None,
    Chunked,
    /// An unknown single word that is not a coding of HTTP (RFC 9112 §7): ignored.
    Unknown,
}

/// Names of real codings, also as parts of other names: an "xchunked" counts, too.
const CODINGS: [&[u8]; 6] =
    [b"chunked", b"compress", b"deflate", b"gzip", b"x-compress", b"x-gzip"];

fn coding(headers: &HeaderMap) -> Result<Coding, &'static str> {
    let mut lines = headers.get_all(header::TRANSFER_ENCODING).iter();
    match (lines.next(), lines.next()) {
        (None, _) => Ok(Coding::None),
        (Some(only), None) if only.as_bytes().eq_ignore_ascii_case(b"chunked") => {
            Ok(Coding::Chunked)
        }
        (Some(only), None) if is_one_unknown(only.as_bytes()) => Ok(Coding::Unknown),
        (Some(_), _) => Err("its transfer coding must be only chunked"),
    }
}

/// Whether `line` is a single word that does not resemble a coding.
fn is_one_unknown(line: &[u8]) -> bool {
    let stands =
        |coding: &[u8]| line.windows(coding.len()).any(|part| part.eq_ignore_ascii_case(coding));
    line.iter().all(u8::is_ascii_alphanumeric) && !CODINGS.into_iter().any(stands)
}

/// The common value of all lengths.
pub(crate) fn stated_length(headers: &HeaderMap) -> Result<Option<u64>, &'static str> {
    let lines = headers.get_all(header::CONTENT_LENGTH).iter();
    let mut said = None;
    for member in lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')) {
        let member = member.trim_ascii();
        let digits = member.iter().all(u8::is_ascii_digit);
        let number = std::str::from_utf8(member).ok().filter(|_| digits);
        let number: Option<u64> = number.and_then(|number| number.parse().ok());
        match (number, said) {
            (None, _) => return Err("its length is not a number"),
            (Some(number), Some(before)) if number != before => return Err("its lengths differ"),
            (Some(number), _) => said = Some(number),
        }
    }
    Ok(said)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: HeadLimits = HeadLimits { fields: 256, bytes: 64 * 1024 };
    const HOLD: bool = true;
    const CLOSE: bool = false;

    fn take(head: &str, to_head: bool) -> Result<Option<Head>, Unreadable> {
        take_head(&mut BytesMut::from(head), to_head, LIMITS)
    }

    #[test]
    fn leaves_one_plain_length_or_none() {
        // Status, fields, what follows, the state of the connection, and the remaining length.
        type Row = (u16, &'static str, Option<(Rest, bool)>, Option<&'static str>);
        let rows: [Row; 21] = [
            (200, "content-length: 4", Some((Rest::Length(4), HOLD)), Some("4")),
            (
                200,
                "content-length: 4\r\ncontent-length: 4",
                Some((Rest::Length(4), HOLD)),
                Some("4"),
            ),
            (
                200,
                "content-length: 4, 4\r\ncontent-length: 004",
                Some((Rest::Length(4), HOLD)),
                Some("4"),
            ),
            (200, "x: y", Some((Rest::Open, CLOSE)), None),
            (200, "transfer-encoding: Chunked", Some((Rest::Size, HOLD)), None),
            (
                200,
                "content-length: 4\r\ntransfer-encoding: chunked",
                Some((Rest::Size, CLOSE)),
                None,
            ),
            (204, "content-length: 4", Some((Rest::Length(0), HOLD)), None),
            (204, "x: y", Some((Rest::Length(0), HOLD)), None),
            (304, "content-length: 4", Some((Rest::Length(0), HOLD)), Some("4")),
            (200, "content-length: 4\r\ncontent-length: 5", None, None),
            (200, "content-length: +4", None, None),
            (200, "content-length: 99999999999999999999", None, None),
            (200, "transfer-encoding: gzip, chunked", None, None),
            (200, "transfer-encoding: chunked\r\ntransfer-encoding: chunked", None, None),
            (
                200,
                "content-length: 4\r\ntransfer-encoding: nonsense",
                Some((Rest::Open, CLOSE)),
                None,
            ),
            (200, "transfer-encoding: xchunked", None, None),
            (200, "transfer-encoding: gzip", None, None),
            (200, "transfer-encoding: nonsense, chunked", None, None),
            (
                200,
                "content-length: 4\r\nconnection: x, Close",
                Some((Rest::Length(4), CLOSE)),
                Some("4"),
            ),
            (
                200,
                "content-length: 4\r\nconnection: close, keep-alive",
                Some((Rest::Length(4), CLOSE)),
                Some("4"),
            ),
            (101, "upgrade: x", Some((Rest::Length(0), HOLD)), None),
        ];
        for (status, fields, want, left) in rows {
            let taken = take(&format!("HTTP/1.1 {status} Whatever\r\n{fields}\r\n\r\n"), false);
            let taken = taken.map(|head| head.unwrap()).ok();
            let got = taken.as_ref().map(|head| (head.rest, !head.is_last));
            assert_eq!(got, want, "{status} {fields}");
            let Some(taken) = taken else { continue };
            let lines = taken.response.headers().get_all(header::CONTENT_LENGTH);
            assert_eq!(lines.iter().collect::<Vec<_>>(), left.as_slice(), "{status} {fields}");
        }
    }

    #[test]
    fn head_responses_have_no_body_and_http10_closes() {
        let rows = [
            ("1.1 200 OK\r\ncontent-length: 4", true, Some((Rest::Length(0), HOLD))),
            ("1.1 200 OK\r\nx: y", true, Some((Rest::Length(0), HOLD))),
            ("1.1 200 OK\r\ntransfer-encoding: chunked", true, Some((Rest::Length(0), HOLD))),
            ("1.0 200 OK\r\ncontent-length: 4", false, Some((Rest::Length(4), CLOSE))),
            (
                "1.0 200 OK\r\ncontent-length: 4\r\nconnection: Keep-Alive",
                false,
                Some((Rest::Length(4), HOLD)),
            ),
            ("1.0 200 OK\r\ntransfer-encoding: chunked", false, Some((Rest::Size, CLOSE))),
            (
                "1.0 200 OK\r\ntransfer-encoding: chunked\r\nconnection: keep-alive",
                false,
                Some((Rest::Size, CLOSE)),
            ),
            ("1.0 200 OK\r\ntransfer-encoding: gzip", false, None),
        ];
        for (head, to_head, want) in rows {
            let taken = take(&format!("HTTP/{head}\r\n\r\n"), to_head);
            let got = taken.ok().map(|head| head.unwrap()).map(|head| (head.rest, !head.is_last));
            assert_eq!(got, want, "{head}");
        }
    }

    #[test]
    fn waits_for_complete_heads_and_rejects_invalid_ones() {
        let many = |count: usize| format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(count));
        let long = |length: usize| format!("HTTP/1.1 200 OK\r\na: {}", "b".repeat(length));
        let HeadLimits { fields, bytes } = LIMITS;
        let taken = take(&many(fields), false).unwrap().unwrap();
        assert_eq!(taken.response.headers().len(), fields);
        assert_eq!(take(&many(fields + 1), false).unwrap_err(), Unreadable::TooLarge);
        assert!(take(&long(bytes / 2), false).unwrap().is_none(), "more may come");
        assert_eq!(take(&long(bytes), false).unwrap_err(), Unreadable::TooLarge);
        for none in ["SSH-2.0-OpenSSH\r\n", "HTTP/9.9 200 OK\r\n\r\n", "HTTP/1.1 99 x\r\n\r\n"] {
            assert!(matches!(take(none, false), Err(Unreadable::Malformed(_))), "{none}");
        }
        let mut came = BytesMut::from("HTTP/1.1 404 Nothing here\r\nempty:\r\nx: \tY \r\n\r\nrest");
        let head = take_head(&mut came, false, LIMITS).unwrap().unwrap().response;
        assert_eq!((head.status(), &came[..]), (StatusCode::NOT_FOUND, &b"rest"[..]));
        assert!(head.headers()["empty"].is_empty() && head.headers()["x"] == "Y");
        let spaced = take("HTTP/1.1 200 OK\r\nName : value\r\nContent-Length\t: 2\r\n\r\n", false);
        let spaced = spaced.unwrap().unwrap();
        assert_eq!(
            (spaced.response.headers()["name"].as_bytes(), spaced.rest),
            (&b"value"[..], Rest::Length(2))
        );
        let reason = head.extensions().get::<ReasonPhrase>();
        assert_eq!(reason.map(ReasonPhrase::as_bytes), Some(&b"Nothing here"[..]));
    }
}
