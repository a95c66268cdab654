//! HTTP/1 requests: the fast path and the search for message ends, compared with hyper's server.
//!
//! An input is the bytes of a connection.

use std::cell::{Cell};
use std::future::pending;
use std::pin::{Pin};

use bytes::{Bytes};
use http::header::{CONNECTION};
use http::{Request, Response};
use hyper::body::{Incoming};
use hyper::server::conn::http1::{Builder};
use hyper::service::service_fn;
use tokio::io::{ReadBuf};

use crate::finding::{Checked, Finding, require, require_equal};
use crate::http::http1_framing::{BodyFraming, Framing};
use crate::http1::limits::HeadLimits;
use crate::http_message::{End, Message, has_bare_cr, has_bare_lf};
use crate::pipe::{Pipe, poll_until_idle};
use crate::plain_request;

pub(crate) const SEEDS: &[&[u8]] = &[
    b"GET /a?b=c HTTP/1.1\r\nHost: a\r\nAccept: */*\r\nX: 1\r\nX:\r\n\r\n",
    b"GET /%7e/{a}\"\xc3\xa4#b HTTP/1.1\r\nConnection: keep-alive\r\nCookie: \ta=\xff \r\n\r\n",
    b"\r\nGET http://a:80/ HTTP/1.0\nRange: bytes=0-1\n\n",
    b"POST / HTTP/1.1\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\nabGET / HTTP/1.1\r\n\r\n",
    b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;a=\"b\"\r\nab\r\nA \r\n0123456789\r\n\
      00\r\nX: y\r\n\r\nOPTIONS * HTTP/1.1\r\n\r\n",
    b"GET / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
    b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab",
    b"CONNECT a:1 HTTP/1.1\r\nConnection: close, upgrade\r\nUpgrade: a\r\n\r\n",
];

const LIMITS: HeadLimits = HeadLimits { headers: 100, bytes: 1 << 16 };

/// The first request of a connection, according to hyper.
struct Parsed {
    message: Message,
    follows: BodyFraming,
    length: usize,
}

/// How far [`Framing`] gets with a head or a body.
#[derive(Debug, PartialEq)]
struct Scanned {
    end: End,
    /// Zero unless complete.
    length: usize,
    bare_lf: bool,
    /// What hyper gets of it, if complete.
    passed: Vec<u8>,
}

pub(crate) fn check_input(mut input: &[u8]) -> Checked {
    while !input.is_empty() {
        let parsed = parse_with_hyper(input);
        let head = scan_whole_and_split(input, BodyFraming::Empty)?;
        if let Some(parsed) = &parsed {
            check_escaping(&head.passed, &parsed.message)?;
        }
        check_fast_path(input, parsed.as_ref())?;
        let Some(parsed) = parsed else { return Ok(()) };

        // hyper does not report the length of a head, but uses this parser.
        let length = httparse::Request::new(&mut [httparse::EMPTY_HEADER; 100]).parse(input);
        let length = length.unwrap().unwrap();
        let bare_lf = has_bare_lf(&input[..length]);
        let want = (End::Complete, length, bare_lf);
        require_equal((head.end, head.length, head.bare_lf), want, "head end differs")?;
        check_fast_path(&input[..length], Some(&parsed))?;

        if parsed.follows != BodyFraming::Empty {
            check_body(&input[length..], &parsed, parsed.length - length)?;
        }
        if parsed.message.end != End::Complete {
            return Ok(());
        }
        input = &input[parsed.length..];
    }
    Ok(())
}

/// Escaping changes nothing but quotes in the path of a request that hyper accepts as it is.
fn check_escaping(passed: &[u8], raw: &Message) -> Checked {
    let escaped = parse_with_hyper(passed).ok_or_else(|| Finding::new("escaping breaks a request", raw))?;
    let Message { line, headers, .. } = escaped.message;
    require_equal((line, &headers), (raw.line.replace('"', "%22"), &raw.headers), "escaping changes a request")
}

fn check_fast_path(bytes: &[u8], parsed: Option<&Parsed>) -> Checked {
    let Some(request) = plain_request::parse_request(bytes, LIMITS) else { return Ok(()) };
    let mut ours = Message { end: End::Complete, ..Message::from_request(&request) };
    if let plain_request::ClientBody::Whole(body) = request.body() {
        ours.body = body.to_vec();
    }
    let parsed = parsed.ok_or_else(|| Finding::new("fast path accepts, hyper rejects", &ours))?;
    require_equal(&ours, &parsed.message, "fast path request differs")?;
    require_equal(bytes.len(), parsed.length, "fast path length differs")?;
    require(!has_bare_lf(&bytes[..bytes.len() - ours.body.len()]), "fast path accepts a bare LF", &ours)?;
    let mut options = ours.headers.get_all(CONNECTION).iter();
    let stays_open = options.all(|value| value.as_bytes().eq_ignore_ascii_case(b"keep-alive"));
    require(stays_open, "fast path ignores a connection option", &ours)
}

/// `length`: how many of `bytes` hyper has consumed.
fn check_body(bytes: &[u8], parsed: &Parsed, length: usize) -> Checked {
    let ours = scan_whole_and_split(bytes, parsed.follows)?;
    match (ours.end, parsed.message.end) {
        (_, End::Invalid) | (End::Invalid | End::Incomplete, End::Incomplete) => Ok(()),
        (End::Invalid, End::Complete) => {
            let body = &bytes[..length];
            require(has_bare_lf(body) || has_bare_cr(body), "valid body rejected", &parsed.message)
        }
        (end, reference) => {
            require_equal((end, ours.length), (reference, length), "body end differs")
        }
    }
}

fn scan_whole_and_split(bytes: &[u8], follows: BodyFraming) -> Result<Scanned, Finding> {
    let whole = scan_parts(bytes, follows, usize::MAX);
    for size in [1, 2 + bytes.len() % 7] {
        require_equal(&scan_parts(bytes, follows, size), &whole, "result depends on read sizes")?;
    }
    Ok(whole)
}

/// Scans a body, or a head if nothing follows.
fn scan_parts(bytes: &[u8], follows: BodyFraming, size: usize) -> Scanned {
    let mut framing = Framing::new();
    framing.set_body(follows);
    let (mut length, mut bare_lf, mut room) = (0, false, vec![0; 3 * bytes.len()]);
    let (mut into, mut ahead) = (ReadBuf::new(&mut room), Bytes::new());
    for part in bytes.chunks(size) {
        let start = into.filled().len();
        into.put_slice(part);
        let Ok(has_bare_lf) = framing.forward_read(&mut ahead, &mut into, start) else {
            return Scanned { end: End::Invalid, length: 0, bare_lf, passed: Vec::new() };
        };
        length += part.len() - ahead.len();
        bare_lf |= has_bare_lf;
        let is_body_over = follows != BodyFraming::Empty && framing.is_between_messages();
        if is_body_over || matches!(framing, Framing::HeadDone) {
            return Scanned { end: End::Complete, length, bare_lf, passed: into.filled().to_vec() };
        }
    }
    Scanned { end: End::Incomplete, length: 0, bare_lf, passed: Vec::new() }
}

/// `None`: the head is incomplete or invalid.
fn parse_with_hyper(bytes: &[u8]) -> Option<Parsed> {
    let (pipe, received) = (Pipe::default(), Cell::new(None));
    pipe.push_bytes(bytes);
    // Without a response, hyper does not go on to the next request.
    let service = service_fn(|request: Request<Incoming>| {
        received.set(Some(request));
        pending::<Result<Response<String>, !>>()
    });
    let mut connection = Builder::new().serve_connection(pipe.clone(), service);
    let (mut request, mut is_over) = (None, false);
    poll_until_idle(|context| {
        is_over = is_over || Pin::new(&mut connection).poll(context).is_ready();
        if let Some(head) = received.take() {
            let follows = BodyFraming::from_body(head.body());
            request = Some((Message::from_request(&head), follows, head.into_body()));
        }
        if let Some((message, _, body)) = &mut request {
            message.poll_body(body, context);
        }
    });
    let (message, follows, _body) = request?;
    let length = bytes.len() - pipe.count_unread() - connection.into_parts().read_buf.len();
    Some(Parsed { message, follows, length })
}
