//! Runs an [`HttpService`] on a [`Listener`].

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, Response, StatusCode, Version};
use http_body::{Body, Frame, SizeHint};
use meridian_config::network::ProxyProtocol;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_node::server_tls::Tls;
use meridian_control_node::sys::TcpListener;
use meridian_control_node::sys::handover::{self, Step};
use meridian_edge_http2::request::TooManyHeaders;
use tokio_util::sync::CancellationToken;

use crate::ambiguous_request::find_ambiguity;
use crate::client_body::{ClientBody, detect_body, needs_body_detection};
use crate::clock::SystemClock;
use crate::interim::Interims;
use crate::plain_request::parse_request;
use crate::server::accept::Listener;
use crate::server::connection::{Connection, RequestGuard};
use crate::server::handler::{FastPathResult, Handler, PendingResponse, ResponseBody};
use crate::server::limits::{Limits, TimeoutKind};
use crate::server::rate::ClientWaitGuard;
use crate::server::service::HttpService;
use crate::server::tls::build_acceptor;

/// The settings of a service's listener.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// Max open connections. Then the longest idle ones are closed, or new ones wait in the backlog.
    pub connections: usize,
    /// TLS on the same port, if the listener offers it.
    pub tls: Option<Tls>,
    pub limits: Limits,
}

/// Serves until `stop`, then closes the socket and drains its connections.
pub async fn serve(
    socket: TcpListener,
    config: ListenerConfig,
    service: impl HttpService,
    stop: CancellationToken,
) {
    let listener = build_listener(config, service);
    stop.run_until_cancelled(handover::wait_for(Step::Accepting)).await;
    if let Err(error) = listener.run(socket, stop).await {
        tracing::error!(%error, "a listener has stopped: it cannot watch its idle connections");
    }
}

pub fn build_listener(config: ListenerConfig, service: impl HttpService) -> Listener<impl Handler> {
    Listener {
        slots: service.create_slots(config.connections),
        handler: ServiceHandler { service, limits: Arc::new(config.limits) },
        clock: Arc::new(SystemClock),
        load: Arc::default(),
        tls: config.tls.map(build_acceptor),
    }
}

#[derive(Clone)]
struct ServiceHandler<S> {
    service: S,
    limits: Arc<Limits>,
}

impl<S: HttpService> Handler for ServiceHandler<S> {
    type Body = ServiceBody<S::Body>;
    type Future = PendingResponse<Self::Body>;

    fn call(
        &self,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
        interims: Option<&Arc<Interims>>,
    ) -> Self::Future {
        let guard = connection.begin_request();
        let mut must_close = false;
        if S::IS_PUBLIC {
            if let Some(ambiguity) = find_ambiguity(&request, connection.http1.take_bare_lf()) {
                must_close = request.version() < Version::HTTP_2; // the next bytes could belong to this request
                request.extensions_mut().insert(ambiguity);
            }
            let is_http11 = request.version() == Version::HTTP_11;
            let interims = interims.cloned();
            if let Some(interims) =
                interims.or_else(|| is_http11.then(|| connection.http1.interims.open()))
            {
                request.extensions_mut().insert(interims);
            }
        } else if request.extensions().get::<TooManyHeaders>().is_some() {
            let rejection = reject_request(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, guard);
            return Box::pin(std::future::ready(rejection));
        }
        let service = self.service.clone();
        let connection = Arc::clone(connection);
        if !must_close
            && !needs_body_detection(&request)
            && let Some(tasks) = self.service.find_detached_tasks(&request)
        {
            // Spawned now: hyper never polls the future of a client that has already disconnected.
            let task = tasks.spawn(service.call(request, Arc::clone(&connection)));
            return Box::pin(async move {
                match connection.http1.interims.await_response(task).await {
                    Ok(response) => response.map(|body| ServiceBody::new(Some(body), guard)),
                    Err(_panicked) => reject_request(StatusCode::INTERNAL_SERVER_ERROR, guard),
                }
            });
        }
        pin_in_place(|| async move {
            if S::IS_PUBLIC && needs_body_detection(&request) {
                Box::pin(detect_body(&mut request)).await; // boxed, as few requests need its timer
            }
            // The future is created inside this block: a captured one would take up space in the box
            // twice.
            let responding = std::pin::pin!(service.call(request, Arc::clone(&connection)));
            let mut response = connection.http1.interims.await_response(responding).await;
            if must_close {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response.map(|body| ServiceBody::new(Some(body), guard))
        })
    }

    fn try_fast_path(
        &self,
        message: &[u8],
        connection: &Arc<Connection>,
    ) -> FastPathResult<Self::Body> {
        if S::IS_PUBLIC
            && let Some(request) = parse_request(message, self.limits.head())
        {
            return FastPathResult::Pending(self.call(request, connection, None));
        }
        FastPathResult::UseHyper
    }

    fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.limits)
    }

    fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol {
        self.service.find_proxy_protocol(peer)
    }

    fn count_timeout(&self, limit: TimeoutKind) {
        self.service.count_timeout(limit);
    }

    fn count_accepted(&self) {
        self.service.count_accepted();
    }

    fn count_connections(&self, change: i64) {
        self.service.count_connections(change);
    }
}

fn reject_request<B: Body>(status: StatusCode, guard: RequestGuard) -> Response<ServiceBody<B>> {
    let mut rejection = Response::new(ServiceBody::new(None, guard));
    *rejection.status_mut() = status;
    rejection
}

/// The body of a service's response. Its request is in flight until this is dropped.
struct ServiceBody<B> {
    /// `None`: the listener rejects the request.
    body: Option<B>,
    /// Set while the body is not polled, which is the client's fault. While it is pending, the
    /// service is the one that stalls.
    client_wait: Option<ClientWaitGuard>,
    guard: RequestGuard,
}

impl<B: Body> ServiceBody<B> {
    fn new(body: Option<B>, mut guard: RequestGuard) -> Self {
        if body.as_ref().is_some_and(|body| body.size_hint().exact().is_none()) {
            guard.mark_stream();
        }
        Self { body, client_wait: guard.begin_client_wait(), guard }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ServiceBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(context);
        if frame.is_pending() {
            this.client_wait = None;
        } else if this.client_wait.is_none() {
            this.client_wait = this.guard.begin_client_wait();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), B::size_hint)
    }
}

impl<B> ResponseBody for ServiceBody<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
    B: Send + Unpin + 'static,
{
    type Unsent = ();
}
