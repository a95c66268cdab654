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
use meridian_control_node::http1::head::parse_content_length;
use meridian_control_node::http1::limits::{HeadLimits, ParseError};
use meridian_control_node::http1::writer::list_trailers;
use meridian_control_node::http1::writer::{length, set_content_length};
use meridian_control_node::trailers::is_grpc;
use tokio::select;

use crate::http::request_body::RequestBody;
use crate::upstream::Upstream;
use crate::upstream::http1::ExchangeError;
use crate::upstream::http2::connection::{Carried, Connection};
use crate::upstream::http2::upload::{Progress, Upload};
use crate::upstream::request::OriginRequest;
use crate::upstream::resilience::deadline::Deadline;

/// Fields of an HTTP/1.1 connection, and the host, which is a part of the target in HTTP/2.
const OF_HTTP1: [HeaderName; 6] = [
    header::HOST,
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

/// Why there is no response.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The origin has certainly not looked at the request. With the body, if that was not begun.
    Unprocessed(Option<RequestBody>),
    /// Nor at this one: it takes no more of them now. The connection goes on.
    Refused,
    /// The request needs HTTP/1.1.
    NeedsHttp1(Option<RequestBody>),
    /// The origin may have begun it. It gave up this request alone, and the connection goes on; or this edge ended
    /// the connection, perhaps because of the response to another request.
    GivenUp(io::Error),
    Broken(ExchangeError),
}

/// The body of a response.
#[derive(Debug)]
pub(crate) struct Answer {
    body: Incoming,
    has_length: bool,
    is_over: bool,
    /// The request, if its body is still being sent.
    sending: Option<Progress>,
    carried: Carried,
}

/// Sends `request`, which gives its body away, and waits for the response head. Time limits as over HTTP/1.1.
pub(crate) async fn ask(
    upstream: &Upstream,
    carried: Carried,
    request: &mut OriginRequest<'_>,
    mut now: Instant,
    mut deadline: Deadline,
) -> Result<(Response<()>, Answer), Unanswered> {
    let (to_head, is_call) = (request.method == Method::HEAD, request.begin_grpc_call());
    let body = std::mem::replace(&mut request.body, RequestBody::Empty);
    let scheme = if upstream.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
    let Some(head) = head_of(request, scheme) else {
        return Err(Unanswered::NeedsHttp1(Some(body)));
    };
    let (upload, mut progress) = Upload::new(body, list_trailers(request.fields.as_bytes()));
    let mut answering = pin!(carried.sender().try_send_request(head.map(|()| upload)));
    let mut early = None;
    if let Some(progress) = &mut progress {
        early = select! {
            biased;
            answered = &mut answering => Some(answered),
            sent = progress.ended(upstream.limits.between_bytes) => {
                sent.map_err(Unanswered::Broken)?;
                None
            }
        };
        now = upstream.clock.mono();
        deadline = Deadline::after(now, upstream.limits.total);
    }
    let answered = match early {
        Some(answered) => answered,
        None => {
            let (deadline, limit) = upstream.limit_response(deadline, is_call, now);
            let answered = deadline.bound(now, limit, answering).await;
            answered.map_err(|limit| {
                carried.connection().retire(); // it may be dead
                Unanswered::Broken(ExchangeError::ResponseTimeout(limit))
            })?
        }
    };
    let response = answered.map_err(|mut error| match error.take_message() {
        Some(unsent) => Unanswered::Unprocessed(unsent.into_body().into_unsent()),
        None => why(&error.into_error(), carried.connection(), progress.as_ref()),
    })?;
    let (mut head, body) = response.into_parts();
    let rest = frame_body(head.status, to_head, &mut head.headers, upstream.limits.head);
    let (has_length, is_over) = rest.map_err(|rule| Unanswered::Broken(rule.into()))?;
    let sending = progress.filter(Progress::goes_on);
    let answer = Answer { body, has_length, is_over, sending, carried };
    Ok((Response::from_parts(head, ()), answer))
}

/// The head in the form of HTTP/2; `None`: it has none.
fn head_of(request: &OriginRequest<'_>, scheme: Scheme) -> Option<Request<()>> {
    let host = request.fields.get("host")?;
    let mut target = Parts::default();
    target.scheme = Some(scheme);
    target.authority = Some(Authority::try_from(host).ok()?);
    target.path_and_query = Some(PathAndQuery::try_from(&*request.target).ok()?);
    let mut head = Request::new(());
    *head.uri_mut() = Uri::from_parts(target).ok()?;
    *head.method_mut() = request.method.clone();
    *head.version_mut() = Version::HTTP_2;
    // Not `remove`, which would change the order.
    for (name, value) in &request.fields.to_map()? {
        if !OF_HTTP1.contains(name) {
            head.headers_mut().append(name, value.clone());
        }
    }
    Some(head)
}

/// Leaves at most one plain length in the head, which must be within `limits`. Returns whether there is one, and
/// whether no body follows.
fn frame_body(
    status: StatusCode,
    to_head: bool,
    headers: &mut HeaderMap,
    limits: HeadLimits,
) -> Result<(bool, bool), ParseError> {
    if headers.len() > limits.fields || length(headers) > limits.bytes {
        return Err(ParseError::TooLarge);
    }
    if headers.get(header::CONTENT_TYPE).is_some_and(is_grpc) {
        headers.remove(header::CONTENT_LENGTH); // its result is in the trailers
    }
    let stated = parse_content_length(
        headers.get_all(header::CONTENT_LENGTH).iter().map(HeaderValue::as_bytes),
    )?;
    if let Some(stated) = stated {
        set_content_length(headers, stated);
        headers.remove(header::TRAILER);
    }
    if status == StatusCode::NO_CONTENT {
        headers.remove(header::CONTENT_LENGTH); // RFC 9110 §8.6: this status has none
    }
    let has_none = matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
    Ok((stated.is_some(), to_head || has_none))
}

/// What an error of the HTTP library means for the request.
fn why(error: &hyper::Error, connection: &Connection, progress: Option<&Progress>) -> Unanswered {
    if let Some(refusal) = connection.refusal() {
        return Unanswered::Broken(ExchangeError::Tls(refusal.clone()));
    }
    if let Some(incomplete) = progress.and_then(Progress::failure) {
        return Unanswered::Broken(ExchangeError::Body(incomplete));
    }
    let mut cause = error.source();
    while let Some(other) = cause.filter(|cause| !cause.is::<h2::Error>()) {
        cause = other.source();
    }
    let Some(cause) = cause.and_then(|cause| cause.downcast_ref::<h2::Error>()) else {
        return Unanswered::Broken(ExchangeError::Closed(ended(error)));
    };
    if cause.is_go_away() {
        connection.retire();
    }
    match cause.reason() {
        // It names the last request that it has looked at. Those before it fail in other ways.
        _ if cause.is_remote() && cause.is_go_away() => Unanswered::Unprocessed(None),
        Some(Reason::REFUSED_STREAM) if cause.is_remote() => Unanswered::Refused,
        Some(Reason::HTTP_1_1_REQUIRED) if cause.is_remote() => Unanswered::NeedsHttp1(None),
        // Which response made this edge end the connection is unknown.
        _ if cause.is_remote() || cause.is_go_away() => Unanswered::GivenUp(ended(error)),
        _ if cause.is_library() => {
            let rule = "it broke the rules of HTTP/2, or its head is far too large";
            Unanswered::Broken(ParseError::Malformed(rule).into())
        }
        _ => Unanswered::Broken(ExchangeError::Closed(ended(error))),
    }
}

fn ended(error: &hyper::Error) -> io::Error {
    let cause = error.source().map(ToString::to_string);
    io::Error::new(io::ErrorKind::ConnectionReset, cause.unwrap_or_else(|| error.to_string()))
}

impl Answer {
    /// The next part of the response body, its end, or an error.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ExchangeError>>> {
        while !self.is_over {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_trailers() && self.has_length => {}
                Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {}
                Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
                Some(Err(error)) => {
                    return Poll::Ready(Some(Err(ExchangeError::Closed(ended(&error)))));
                }
                // The library reports a stream that was reset without an error as complete.
                None if !self.body.is_end_stream() => {
                    let end = io::ErrorKind::UnexpectedEof.into();
                    return Poll::Ready(Some(Err(ExchangeError::Closed(end))));
                }
                None => self.is_over = true,
            }
        }
        Poll::Ready(None)
    }

    /// Whether the whole response was read.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.is_over || self.body.is_end_stream()
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match (self.is_end_stream(), self.has_length) {
            (true, _) => SizeHint::with_exact(0),
            (false, true) => self.body.size_hint(),
            (false, false) => SizeHint::new(),
        }
    }

    /// Waits until the rest of the request is sent, if there is one. The origin may pause for up to `limit`; then
    /// the connection ends with its other requests.
    pub(crate) fn sending(&mut self, limit: Duration) -> Option<impl Future<Output = ()> + use<>> {
        let mut sending = self.sending.take()?;
        let carried = self.carried.connection().carry();
        Some(async move {
            if let Err(ExchangeError::WriteTimeout(_)) = sending.ended(limit).await {
                carried.connection().retire();
            }
        })
    }
}
