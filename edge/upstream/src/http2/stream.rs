//! A request over HTTP/2, up to the end of its response.
//!
//! # Invariants
//! - Responses follow the rules of HTTP/1.1, which clients may speak: one plain length or none, and trailers
//!   only without one.

use std::error::Error as _;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::Reason;
use http::header::{self, HeaderMap, HeaderName};
use http::uri::{Authority, Parts, PathAndQuery, Scheme};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_http::http1::head::parse_content_length;
use meridian_edge_http::http1::limits::{HeadLimits, ParseError};
use meridian_edge_http::http1::writer::{encoded_len, list_trailers, set_content_length};
use meridian_edge_http::trailers::is_grpc;
use tokio::select;

use crate::http1::ExchangeError;
use crate::http2::connection::{Http2Connection, StreamSlot};
use crate::http2::upload::{Upload, UploadProgress};
use crate::request::OriginRequest;
use crate::resilience::deadline::Deadline;
use crate::server::Upstream;

/// HTTP/1.1 connection headers, and `Host`, which HTTP/2 sends as `:authority`.
const HTTP1_ONLY_HEADERS: [HeaderName; 6] = [
    header::HOST,
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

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
    body: Incoming,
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
    let body = std::mem::replace(&mut request.body, RequestBody::Empty);
    let scheme = if upstream.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
    let Some(head) = build_head(request, scheme) else {
        return Err(Http2Error::NeedsHttp1(Some(body)));
    };
    let (upload, mut progress) = Upload::new(body, list_trailers(request.headers.as_bytes()));
    let mut response_future = pin!(slot.sender().try_send_request(head.map(|()| upload)));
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
    let response = result.map_err(|mut error| match error.take_message() {
        Some(unsent) => Http2Error::Unprocessed(unsent.into_body().into_unsent()),
        None => classify_error(&error.into_error(), slot.connection(), progress.as_ref()),
    })?;
    let (mut head, body) = response.into_parts();
    let framing = normalize_framing(head.status, is_head, &mut head.headers, upstream.limits.head);
    let (has_length, is_finished) =
        framing.map_err(|reason| Http2Error::Exchange(reason.into()))?;
    let pending_upload = progress.filter(UploadProgress::is_active);
    let stream = ResponseStream { body, has_length, is_finished, pending_upload, slot };
    Ok((Response::from_parts(head, ()), stream))
}

/// Converts the head to HTTP/2; `None`: it cannot be expressed in HTTP/2.
fn build_head(request: &OriginRequest<'_>, scheme: Scheme) -> Option<Request<()>> {
    let host = request.headers.get("host")?;
    let mut target = Parts::default();
    target.scheme = Some(scheme);
    target.authority = Some(Authority::try_from(host).ok()?);
    target.path_and_query = Some(PathAndQuery::try_from(&*request.target).ok()?);
    let mut head = Request::new(());
    *head.uri_mut() = Uri::from_parts(target).ok()?;
    *head.method_mut() = request.method.clone();
    *head.version_mut() = Version::HTTP_2;
    // Copy instead of using `remove`, which would change the header order.
    for (name, value) in &request.headers.to_map()? {
        if !HTTP1_ONLY_HEADERS.contains(name) {
            head.headers_mut().append(name, value.clone());
        }
    }
    Some(head)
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

/// Maps a hyper error to an `Http2Error`, which determines whether the request may be replayed.
fn classify_error(
    error: &hyper::Error,
    connection: &Http2Connection,
    progress: Option<&UploadProgress>,
) -> Http2Error {
    if let Some(tls_error) = connection.tls_error() {
        return Http2Error::Exchange(ExchangeError::Tls(tls_error.clone()));
    }
    if let Some(incomplete) = progress.and_then(UploadProgress::failure) {
        return Http2Error::Exchange(ExchangeError::Body(incomplete));
    }
    let mut cause = error.source();
    while let Some(other) = cause.filter(|cause| !cause.is::<h2::Error>()) {
        cause = other.source();
    }
    let Some(cause) = cause.and_then(|cause| cause.downcast_ref::<h2::Error>()) else {
        return Http2Error::Exchange(ExchangeError::Closed(to_io_error(error)));
    };
    if cause.is_go_away() {
        connection.drain();
    }
    match cause.reason() {
        // GOAWAY names the last processed stream, so this one came later. Earlier streams fail with
        // other errors.
        _ if cause.is_remote() && cause.is_go_away() => Http2Error::Unprocessed(None),
        Some(Reason::REFUSED_STREAM) if cause.is_remote() => Http2Error::Refused,
        Some(Reason::HTTP_1_1_REQUIRED) if cause.is_remote() => Http2Error::NeedsHttp1(None),
        // It is unknown which response made this edge close the connection.
        _ if cause.is_remote() || cause.is_go_away() => Http2Error::Reset(to_io_error(error)),
        _ if cause.is_library() => {
            let reason = "it broke the rules of HTTP/2, or its head is far too large";
            Http2Error::Exchange(ParseError::Malformed(reason).into())
        }
        _ => Http2Error::Exchange(ExchangeError::Closed(to_io_error(error))),
    }
}

fn to_io_error(error: &hyper::Error) -> io::Error {
    let cause = error.source().map(ToString::to_string);
    let source = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    let kind = source.map_or(io::ErrorKind::ConnectionReset, io::Error::kind);
    io::Error::new(kind, cause.unwrap_or_else(|| error.to_string()))
}

impl ResponseStream {
    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        while !self.is_finished {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_trailers() && self.has_length => {}
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
                Some(Err(error)) => {
                    return Poll::Ready(Some(Err(ExchangeError::Closed(to_io_error(&error)))));
                }
                // hyper reports a stream that was reset with `NO_ERROR` as complete.
                None if !self.body.is_end_stream() => {
                    let end = io::ErrorKind::UnexpectedEof.into();
                    return Poll::Ready(Some(Err(ExchangeError::Closed(end))));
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
            (false, true) => self.body.size_hint(),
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
