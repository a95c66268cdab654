//! A request over HTTP/2, up to the end of its response.
//!
//! # Invariants
//! - Responses follow the rules of HTTP/1.1, which clients may speak: one plain length or none, and trailers
//!   only without one.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{self, HeaderMap};
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Method, Response, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_http::http1::head::parse_content_length;
use meridian_edge_http::http1::limits::{HeadLimits, ParseError};
use meridian_edge_http::http1::writer::{encoded_len, list_trailers, set_content_length};
use meridian_edge_http::http2::client::state::StreamError;
use meridian_edge_http::http2::client::stream::ResponseReader;
use meridian_edge_http::trailers::is_grpc;
use tokio::select;

use crate::http1::ExchangeError;
use crate::http2::connection::{Http2Connection, StreamSlot};
use crate::http2::head::list_headers;
use crate::http2::upload::{Upload, UploadProgress};
use crate::request::OriginRequest;
use crate::resilience::deadline::Deadline;
use crate::server::Upstream;
use crate::vanished::extend_http2_timeout;

/// Why there is no response.
#[derive(Debug)]
pub(crate) enum Http2Error {
    /// The origin has certainly not processed the request. Contains the body, if none of it was
    /// sent.
    Unprocessed(Option<RequestBody>),
    /// The origin refused the stream without processing it. The connection stays open.
    Refused,
    /// The request needs HTTP/1.1.
    NeedsHttp1(Option<RequestBody>),
    /// The origin may have started processing the request. Either it reset only this stream, or
    /// this edge closed the connection, perhaps because of the response to another request.
    Reset(io::Error),
    Exchange(ExchangeError),
}

/// The body of a response.
#[derive(Debug)]
pub(crate) struct ResponseStream {
    body: ResponseReader,
    has_length: bool,
    is_finished: bool,
    /// Set while the request body is still being sent.
    pending_upload: Option<UploadProgress>,
    slot: StreamSlot,
}

/// Sends `request`, consuming its body, and waits for the response head. Timeouts are as over
/// HTTP/1.1.
pub(crate) async fn send_http2_request(
    upstream: &Upstream,
    slot: StreamSlot,
    request: &mut OriginRequest<'_>,
    mut now: Instant,
    mut deadline: Deadline,
) -> Result<(Response<()>, ResponseStream), Http2Error> {
    let is_head = request.method == Method::HEAD;
    let is_grpc_call = request.begin_grpc_call();
    extend_http2_timeout(upstream, slot.connection(), request);
    let scheme = if upstream.tls.is_some() { "https" } else { "http" };
    let (body, mut progress) = start_request(slot.connection(), request, scheme)?;
    let mut response_future = poll_fn(|context| body.poll_head(context));
    let mut early = None;
    if let Some(progress) = &mut progress {
        early = select! {
            biased;
            result = &mut response_future => Some(result),
            sent = progress.wait_until_done(upstream.limits.upload) => {
                sent.map_err(Http2Error::Exchange)?;
                None
            }
        };
        now = upstream.clock.mono();
        deadline = Deadline::after(now, upstream.limits.total);
    }
    let result = match early {
        Some(result) => result,
        None => {
            let (deadline, limit) = upstream.response_timeouts(deadline, is_grpc_call, now);
            let result = deadline.timeout(now, limit, response_future).await;
            result.map_err(|limit| {
                slot.connection().drain(); // the connection may be dead
                Http2Error::Exchange(ExchangeError::ResponseTimeout(limit))
            })?
        }
    };
    let response =
        result.map_err(|error| classify_error(error, slot.connection(), progress.as_ref()))?;
    let (mut head, ()) = response.into_parts();
    let framing = normalize_framing(head.status, is_head, &mut head.headers, upstream.limits.head);
    let (has_length, is_finished) =
        framing.map_err(|reason| Http2Error::Exchange(reason.into()))?;
    let pending_upload = progress.filter(UploadProgress::is_active);
    let stream = ResponseStream { body, has_length, is_finished, pending_upload, slot };
    Ok((Response::from_parts(head, ()), stream))
}

/// Sends the head, and starts to send the body.
fn start_request(
    connection: &Http2Connection,
    request: &mut OriginRequest<'_>,
    scheme: &str,
) -> Result<(ResponseReader, Option<UploadProgress>), Http2Error> {
    let body = std::mem::replace(&mut request.body, RequestBody::Empty);
    let host = request.headers.get("host").filter(|host| Authority::try_from(*host).is_ok());
    let (Some(host), Ok(target)) = (host, PathAndQuery::try_from(&*request.target)) else {
        return Err(Http2Error::NeedsHttp1(Some(body)));
    };
    let pseudo: [(&[u8], &[u8]); 4] = [
        (b":method", request.method.as_str().as_bytes()),
        (b":scheme", scheme.as_bytes()),
        (b":authority", host),
        (b":path", target.as_str().as_bytes()),
    ];
    let lines = request.headers.as_bytes();
    let headers = pseudo.into_iter().chain(list_headers(lines));
    let has_body = !body.is_end_stream();
    // Some servers reject these methods without a length (RFC 9110 §8.6).
    let lacks_length = !has_body
        && matches!(request.method, Method::POST | Method::PUT | Method::PATCH)
        && request.headers.get("content-length").is_none();
    let length = lacks_length.then_some((b"content-length".as_slice(), b"0".as_slice()));
    let Some(reader) = connection.client().send_request(headers.chain(length), has_body) else {
        return Err(Http2Error::Unprocessed(Some(body)));
    };
    if !has_body {
        return Ok((reader, None));
    }
    let (upload, progress) = Upload::new(body, list_trailers(lines));
    let mut writer = reader.send_body(upload);
    // Most bodies leave with their head, and need no task.
    if Pin::new(&mut writer).poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        connection.spawn(writer);
    }
    Ok((reader, progress))
}

/// Checks the head against `limits`, and leaves at most one valid `Content-Length`. Returns whether
/// there is one, and whether the response has no body.
fn normalize_framing(
    status: StatusCode,
    is_head: bool,
    headers: &mut HeaderMap,
    limits: HeadLimits,
) -> Result<(bool, bool), ParseError> {
    if headers.len() > limits.headers || encoded_len(headers) > limits.bytes {
        return Err(ParseError::TooLarge);
    }
    if headers.get(header::CONTENT_TYPE).is_some_and(is_grpc) {
        headers.remove(header::CONTENT_LENGTH); // the gRPC status is in the trailers, which a length would suppress
    }
    let declared = parse_content_length(
        headers.get_all(header::CONTENT_LENGTH).iter().map(HeaderValue::as_bytes),
    )?;
    if let Some(declared) = declared {
        set_content_length(headers, declared);
        headers.remove(header::TRAILER);
    }
    if status == StatusCode::NO_CONTENT {
        headers.remove(header::CONTENT_LENGTH); // RFC 9110 §8.6: this status has none
    }
    let is_bodyless = matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    Ok((declared.is_some(), is_head || is_bodyless))
}

/// Maps an error to an `Http2Error`, which determines whether the request may be replayed.
fn classify_error(
    error: StreamError,
    connection: &Http2Connection,
    progress: Option<&UploadProgress>,
) -> Http2Error {
    if let Some(tls_error) = connection.client().tls_error() {
        return Http2Error::Exchange(ExchangeError::Tls(tls_error));
    }
    if let Some(incomplete) = progress.and_then(UploadProgress::failure) {
        return Http2Error::Exchange(ExchangeError::Body(incomplete));
    }
    match error {
        StreamError::Unprocessed => Http2Error::Unprocessed(None),
        StreamError::Refused => Http2Error::Refused,
        StreamError::NeedsHttp1 => Http2Error::NeedsHttp1(None),
        StreamError::Reset(_) | StreamError::Protocol(_) => Http2Error::Reset(error.into()),
        StreamError::Malformed => {
            let reason = "it sent Transfer-Encoding or broke another rule of HTTP/2, or its head is far too large";
            Http2Error::Exchange(ParseError::Malformed(reason).into())
        }
        StreamError::Cancelled | StreamError::Closed(_) => {
            Http2Error::Exchange(ExchangeError::Closed(error.into()))
        }
    }
}

impl ResponseStream {
    /// Takes the body, if it has a length and has arrived with its head.
    pub(crate) fn take_complete_body(&self) -> Option<Bytes> {
        if self.has_length { self.body.take_complete_body() } else { None }
    }

    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        while !self.is_finished {
            match ready!(self.body.poll_frame(context)) {
                Some(Ok(frame)) if frame.is_trailers() && self.has_length => {}
                Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
                Some(Err(error)) => {
                    return Poll::Ready(Some(Err(ExchangeError::Closed(error.into()))));
                }
                None => self.is_finished = true,
            }
        }
        Poll::Ready(None)
    }

    /// Whether the response was read completely.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.is_finished || self.body.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match (self.is_end_stream(), self.has_length) {
            (true, _) => SizeHint::with_exact(0),
            (false, true) => self.body.left().map(SizeHint::with_exact).unwrap_or_default(),
            (false, false) => SizeHint::new(),
        }
    }

    /// A future that waits until the rest of the request body is sent, if any is left. If the
    /// origin stalls for `limit`, the connection is drained.
    pub(crate) fn take_upload(
        &mut self,
        limit: Duration,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let mut pending_upload = self.pending_upload.take()?;
        let slot = self.slot.connection().reserve_stream();
        Some(async move {
            if let Err(ExchangeError::WriteTimeout(_)) = pending_upload.wait_until_done(limit).await
            {
                slot.connection().drain();
            }
        })
    }
}
