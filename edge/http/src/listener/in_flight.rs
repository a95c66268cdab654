//! One request in any HTTP version, from its head until its response is sent.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, StatusCode, Version};
use hyper::body::{Body, Frame, SizeHint};
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_http2::request::TooManyHeaders;

use crate::ambiguous_request::find_ambiguity;
use crate::client_body::{ClientBody, detect_body, needs_body_detection};
use crate::interim::Interims;
use crate::listener::connection::Connection;
use crate::listener::service::HttpService;

/// The future of a response.
pub(super) type ResponseFuture<B> = Pin<Box<dyn Future<Output = Response<TrackedBody<B>>> + Send>>;

/// Passes a request to `service`. `interims`: set if the client can receive interim responses.
pub(super) fn dispatch<S: HttpService>(
    service: &S,
    mut request: Request<ClientBody>,
    connection: &Arc<Connection>,
    interims: Option<&Arc<Interims>>,
) -> ResponseFuture<S::Body> {
    let in_flight = InFlight::start(connection, !request.body().is_end_stream());
    let mut must_close = false;
    if S::IS_PUBLIC {
        if let Some(ambiguity) = find_ambiguity(&request, connection.take_bare_lf()) {
            must_close = request.version() < Version::HTTP_2; // the next bytes could belong to this request
            request.extensions_mut().insert(ambiguity);
        }
        if let Some(interims) = interims {
            request.extensions_mut().insert(Arc::clone(interims));
        }
    } else if request.extensions().get::<TooManyHeaders>().is_some() {
        let rejection = reject_request(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, in_flight);
        return Box::pin(std::future::ready(rejection));
    }
    if S::IS_PUBLIC
        && !must_close
        && !needs_body_detection(&request)
        && let Some(tasks) = service.find_detached_tasks(&request)
    {
        // Spawned now: hyper never polls the future of a client that has already disconnected.
        let task = tasks.spawn(service.clone().call(request, Arc::clone(connection)));
        return Box::pin(async move {
            match task.await {
                Ok(response) => response.map(|body| TrackedBody::new(Some(body), in_flight)),
                Err(_panicked) => reject_request(StatusCode::INTERNAL_SERVER_ERROR, in_flight),
            }
        });
    }
    let service = service.clone();
    let connection = Arc::clone(connection);
    pin_in_place(|| async move {
        if S::IS_PUBLIC && needs_body_detection(&request) {
            Box::pin(detect_body(&mut request)).await; // boxed, as few requests need its timer
        }
        // The future is created inside this block: a captured one would take up space in the box
        // twice.
        let mut response = service.call(request, connection).await;
        if must_close {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response.map(|body| TrackedBody::new(Some(body), in_flight))
    })
}

fn reject_request<B>(status: StatusCode, in_flight: InFlight) -> Response<TrackedBody<B>> {
    let mut rejection = Response::new(TrackedBody::new(None, in_flight));
    *rejection.status_mut() = status;
    rejection
}

/// A request in flight on a connection.
#[derive(Debug)]
struct InFlight {
    connection: Arc<Connection>,
    is_sending: bool,
}

impl InFlight {
    /// `has_body`: a request body may follow.
    fn start(connection: &Arc<Connection>, has_body: bool) -> Self {
        connection.on_request_start(has_body);
        Self { connection: Arc::clone(connection), is_sending: false }
    }

    fn set_sending(&mut self, is_sending: bool) {
        if self.is_sending != is_sending {
            self.is_sending = is_sending;
            self.connection.set_sending(is_sending);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.connection.on_request_end(self.is_sending);
    }
}

/// The body of a response. Its request is in flight until this is dropped.
///
/// Tracks who is stalling the response: the client while the body is not polled, and the service
/// while it is pending. The send timeout applies only to the client.
#[derive(Debug)]
pub(crate) struct TrackedBody<B> {
    /// `None`: the listener rejects the request.
    body: Option<B>,
    in_flight: InFlight,
}

impl<B> TrackedBody<B> {
    fn new(body: Option<B>, mut in_flight: InFlight) -> Self {
        in_flight.set_sending(true);
        Self { body, in_flight }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for TrackedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(context);
        this.in_flight.set_sending(frame.is_ready());
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), B::size_hint)
    }
}
