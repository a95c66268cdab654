//! HTTP/1 responses of origins, compared with hyper's client.
//!
//! An input is what an origin sends before it closes. It is read as the response to a GET and to a
//! HEAD.

use std::pin::{Pin, pin};
use std::task::{Poll};

use bytes::{Buf as _, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING};
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::client::conn::http1::{Builder};

use crate::finding::{Checked, require, require_equal};
use crate::http1::limits::{HeadLimits, ParseError};
use crate::http_message::{End, Message, has_bare_cr, has_bare_lf, is_number};
use crate::pipe::{Pipe, poll_once, poll_until_idle};
use crate::http1::body::{BodyDecoder};
use crate::http1::head::{build_response, parse_head};

pub(crate) const SEEDS: &[&[u8]] = &[
    b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nX: 1\r\nX:\r\nY : \xff \r\n\r\nabHTTP",
    b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204\r\nContent-Length: 1\r\n\r\n",
    b"HTTP/1.1 200 Fine\r\nTransfer-Encoding: chunked\r\nTrailer: x\r\n\r\n2;a=\"b\"\r\nab\r\n\
      A \r\n0123456789\r\n00\r\nX: y\r\nX: z\r\n\r\nHTTP",
    b"HTTP/1.1 200 \r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    b"HTTP/1.0 304 \r\nConnection: a, keep-alive\r\nContent-Length: 1, 01\r\n\r\n",
    b"HTTP/1.1 404 \r\nTransfer-Encoding: none\r\nConnection: close\r\n\r\nabc",
    b"HTTP/1.1 101 \r\nUpgrade: a\r\nConnection: upgrade\r\n\r\nabc",
];

const LIMITS: HeadLimits = HeadLimits { headers: 256, bytes: 1 << 16 };

/// A complete response, and the number of bytes that it took.
#[derive(Debug, PartialEq)]
struct Parsed {
    message: Message,
    length: usize,
    is_reusable: bool,
}

pub(crate) fn check_input(input: &[u8]) -> Checked {
    check_response(input, Method::GET)?;
    check_response(input, Method::HEAD)
}

fn check_response(input: &[u8], method: Method) -> Checked {
    let ours = parse_in_parts(input, &method, usize::MAX);
    // Only the reason for a rejection may depend on where the reads end.
    let split = parse_in_parts(input, &method, 1 + input.len() % 16);
    require_equal(split.as_ref().ok(), ours.as_ref().ok(), "result depends on read sizes")?;
    let is_clean = |parsed: &Parsed| {
        let bytes = &input[..parsed.length];
        !has_bare_lf(bytes) && !has_bare_cr(bytes)
    };
    match (ours, parse_with_hyper(input, &method)) {
        (Ok(mut ours), Some(mut reference)) => {
            check_framing_headers(&ours.message)?;
            require(!ours.is_reusable || reference.is_reusable, "connection reused", &reference)?;
            reference.is_reusable = ours.is_reusable;
            for name in [CONTENT_LENGTH, TRANSFER_ENCODING, TRAILER] {
                ours.message.headers.remove(&name);
                reference.message.headers.remove(&name);
            }
            let kind =
                if is_clean(&reference) { "response differs" } else { "bare LF: end differs" };
            require_equal(ours, reference, kind)
        }
        (Ok(ours), None) => {
            // hyper rejects chunks in HTTP/1.0. We read them and close (RFC 9112 §6.1).
            let has_coding =
                input.windows(17).any(|name| name.eq_ignore_ascii_case(b"transfer-encoding"));
            let is_deliberate = has_coding && ours.message.line.starts_with("HTTP/1.0");
            let kind = if is_clean(&ours) {
                "accepted, hyper rejects"
            } else {
                "bare LF: accepted, hyper rejects"
            };
            require(is_deliberate, kind, &ours)
        }
        (Err(error), Some(reference)) => {
            let is_valid = is_clean(&reference) && has_plain_framing(&reference.message);
            require(!is_valid, &format!("hyper accepts, rejected as {error:?}"), &reference)
        }
        (Err(_), None) => Ok(()),
    }
}

/// What is forwarded must describe the body that was read.
fn check_framing_headers(message: &Message) -> Checked {
    if message.line.ends_with(" 101") {
        return Ok(());
    }
    let lengths = Vec::from_iter(message.headers.get_all(CONTENT_LENGTH));
    let is_right = match lengths[..] {
        [] => true,
        [length] => message.body.is_empty() || *length == message.body.len().to_string(),
        _ => false,
    };
    let has_coding = message.headers.contains_key(TRANSFER_ENCODING);
    require(is_right && !has_coding, "ambiguous framing forwarded", message)
}

/// Whether the body is framed in a way that every recipient has to support.
fn has_plain_framing(message: &Message) -> bool {
    let list = |headers: &HeaderMap, name| Vec::from_iter(headers.get_all(name).iter().cloned());
    let lengths = list(&message.headers, CONTENT_LENGTH);
    match (&lengths[..], &list(&message.headers, TRANSFER_ENCODING)[..]) {
        ([], []) => true,
        ([length], []) => is_number(length.as_bytes()),
        ([], [coding]) => coding.as_bytes().eq_ignore_ascii_case(b"chunked"),
        _ => false,
    }
}

/// RFC 9112 §6.3 and §9.3.
fn allows_reuse(message: &Message) -> bool {
    let has_option = |wanted: &[u8]| {
        let values = message.headers.get_all(CONNECTION).iter();
        let mut options = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        options.any(|option| option.trim_ascii().eq_ignore_ascii_case(wanted))
    };
    let has_both =
        [CONTENT_LENGTH, TRANSFER_ENCODING].iter().all(|name| message.headers.contains_key(name));
    let is_persistent = message.line.starts_with("HTTP/1.1") || has_option(b"keep-alive");
    is_persistent && !has_option(b"close") && !has_both
}

/// Follows the loop in `edge/http/src/http1/client.rs`.
fn parse_in_parts(input: &[u8], method: &Method, size: usize) -> Result<Parsed, ParseError> {
    let (mut buffer, mut received, mut is_reusable) = (BytesMut::new(), 0, false);
    let mut current: Option<(Message, BodyDecoder)> = None;
    for part in input.chunks(size) {
        buffer.extend_from_slice(part);
        received += part.len();
        while current.is_none()
            && let Some(head) = parse_head(&buffer, method == Method::HEAD, LIMITS, build_response)?
        {
            buffer.advance(head.length);
            let status = head.response.status();
            if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                current = Some((Message::from_response(&head.response), head.decoder));
                is_reusable = !head.must_close && !status.is_informational();
            }
        }
        if let Some((message, decoder)) = &mut current {
            while let Some(frame) = decoder.take_frame(&mut buffer)? {
                message.add_frame(frame);
            }
        }
    }
    let truncated = ParseError::Malformed("truncated");
    let (message, mut decoder) = current.ok_or(truncated)?;
    let message = Message { end: End::Complete, ..message };
    let length = received - buffer.len();
    decoder.handle_eof().then_some(Parsed { message, length, is_reusable }).ok_or(truncated)
}

fn parse_with_hyper(input: &[u8], method: &Method) -> Option<Parsed> {
    let (pipe, mut builder) = (Pipe::default(), Builder::new());
    builder.allow_spaces_after_header_name_in_responses(true).max_headers(LIMITS.headers);
    let (mut sender, mut connection) = poll_once(builder.handshake(pipe.clone())).unwrap().unwrap();
    let request = Request::builder().method(method).body(String::new()).unwrap();
    let mut head = pin!(sender.send_request(request));
    assert!(poll_once(&mut connection).is_none(), "hyper has sent the request, and waits");
    pipe.push_bytes(input);
    pipe.close_input();
    let (mut response, mut is_over) = (None, false);
    poll_until_idle(|context| {
        is_over = is_over || Pin::new(&mut connection).poll(context).is_ready();
        if response.is_none()
            && let Poll::Ready(head) = head.as_mut().poll(context)
        {
            response = Some(head.map(|head| (Message::from_response(&head), head.into_body())));
        }
        if let Some(Ok((message, body))) = &mut response {
            message.poll_body(body, context);
        }
    });
    let (message, _body) = response?.ok()?;
    let length = input.len() - pipe.count_unread() - connection.into_parts().read_buf.len();
    let is_reusable = allows_reuse(&message);
    (message.end == End::Complete).then_some(Parsed { message, length, is_reusable })
}
