//! Handles the requests of clients on one core, and holds resources until each response is sent.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::{Method, Request, Response};
use http_body::Body as _;
use meridian_config::network::ProxyProtocol;
use meridian_control_client::traces::span::Span;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_base::message::event_stream::is_event_stream;
use meridian_edge_base::message::host;
use meridian_edge_base::message::proxy_headers::remove_untrusted_claims;
use meridian_edge_http::batch::join_batch;
use meridian_edge_http::client_body::{ClientBody, detect_body, needs_body_detection};
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::plain_request::{has_condition_or_range, is_plain_http2, parse_request};
use meridian_edge_http::server::connection::{Connection, RequestGuard};
use meridian_edge_http::server::handler::FastPathResult;
use meridian_edge_http::server::handler::Handler;
use meridian_edge_http::server::http1_response::{is_small, write_small};
use meridian_edge_http::server::limits::{Limits, TimeoutKind};
use meridian_edge_upstream::hop_request;

use crate::access_rules::decision::client_address;
use crate::downstream::access_log::line::{ClientInfo, PendingLine};
use crate::downstream::body::Body;
use crate::downstream::login::ConnectionLogins;
use crate::downstream::record::RequestRecord;
use crate::downstream::request_state::{Peer, RequestState};
use crate::downstream::tunnel::Tunnel;
use crate::request::driver::{Handled, handle_request};
use crate::request::response_future::ResponseFuture;
use crate::request::session::HitFormat;
use crate::request::{markers, span};
use crate::site::settings::EdgeSettings;
use crate::state::keep_alive::KEEP_ALIVE_TIMEOUT;
use crate::state::{Core, RequestSource};
use crate::traffic::waiting::WaitingRequest;

/// Serves clients on one core.
#[derive(Clone)]
pub struct ClientHandler(pub Arc<Core>);

impl ClientHandler {
    /// Replaces the client by the one that a front door of this CDN reports, if the request comes from one.
    fn accept_front_door(&self, request: &mut Request<ClientBody>, peer: &mut Peer<'_>) {
        let edge = &self.0.edge;
        let is_front =
            || edge.certificate.is_authorized(peer.connection.node(), &[NodeRole::Front]);
        let protocol = edge.shield_protocol.as_ref().filter(|_| is_front());
        let Some(client) =
            protocol.and_then(|protocol| protocol.take_front_client(request.headers_mut()))
        else {
            return;
        };
        peer.connection.mark_from_node();
        remove_untrusted_claims(request.headers_mut(), edge.settings().geoip.header());
        edge.probe_reported(request.headers());
        if client.is_dedicated {
            ConnectionLogins::mark_dedicated(&peer.connection);
        }
        peer.address = SocketAddr::new(client.address, 0);
        peer.trusted = true;
        peer.is_front = true;
        peer.https_port = client.https_port;
    }

    /// The `Core` to use for a console, peer or rehearsal request, which is excluded from metrics.
    fn core_for_marked(&self, request: &mut Request<ClientBody>) -> Option<Arc<Core>> {
        markers::take_marker(&self.0.edge, request).map(|source| self.0.with_source(source))
    }

    /// Starts to handle a request, once it is known whether it has a body.
    #[inline]
    fn start_request(
        &self,
        request: &mut Request<ClientBody>,
        connection: &Arc<Connection>,
        interims: Option<&Arc<Interims>>,
        guard: RequestGuard,
    ) -> ResponseFuture {
        let mut state = RequestState::new(connection, connection.client_address());
        state.peer.interims = interims.map(Cow::Borrowed);
        self.accept_front_door(request, &mut state.peer);
        let span = span::start_span(&self.0.edge, request, &state);
        let marked = self.core_for_marked(request);
        let core = marked.as_ref().unwrap_or(&self.0);
        Self::run_request(core, &self.0.edge.settings(), request, &mut state, guard, span)
    }

    /// Handles any request but a plain one over HTTP/1.1. `span`: set if its trace is recorded.
    fn run_request(
        core: &Arc<Core>,
        settings: &EdgeSettings,
        request: &mut Request<ClientBody>,
        state: &mut RequestState<'_>,
        guard: RequestGuard,
        span: Option<Span>,
    ) -> ResponseFuture {
        let line = Self::start_log_line(core, settings, request, state);
        let mut record = RequestRecord::begin(state.peer.connection.rate(), line);
        let is_plain = span.is_none() && !core.is_rehearsal() && is_plain_http2(request);
        state.is_plain = is_plain && !has_condition_or_range(request.headers());
        record.span = span;
        let hit_format = if is_plain { HitFormat::Http2 } else { HitFormat::Response };
        let wants_keep_alive = state.peer.is_front
            && !request.method().is_safe()
            && settings.accept.idle_timeout.get() >= KEEP_ALIVE_TIMEOUT;
        let mut future = handle_request(core, settings, request, state, hit_format).into_response();
        if wants_keep_alive {
            let edge = Arc::clone(&core.edge);
            future = future.map_response(move |response| {
                edge.keep_alive.announce(response.headers_mut(), edge.clock.millis());
            });
        }
        if core.is_rehearsal() {
            future = future.map_response(markers::label_rehearsal);
        }
        attach_guards(future, state, guard, record)
    }

    /// Starts the request's log line, if a log, the top lists or a live tail need one.
    fn start_log_line(
        core: &Core,
        settings: &EdgeSettings,
        request: &Request<ClientBody>,
        state: &mut RequestState<'_>,
    ) -> Option<Box<PendingLine>> {
        let edge = &core.edge;
        let logged = edge.access_log.select_targets(core.index);
        let sample = edge.traffic.sample_request(core.index);
        if logged.is_none() && sample.is_none() {
            return None;
        }
        if core.source == RequestSource::Peer {
            return None; // the peer logs it
        }
        let mut targets = logged.unwrap_or_default();
        targets.sample = sample.and_then(|sample| core.meters.site.select(sample));
        // The driver checks trust too, but only for valid requests.
        state.peer.check_trust(settings);
        let client_info = ClientInfo {
            client: client_address(core, request.headers(), state),
            scheme: state.scheme(request.headers()),
            tls: state.peer.connection.tls().map(|tls| tls.version),
        };
        // Count visited hosts only for clients: the fetch of another edge may be a seed.
        if let Some(sample) = targets.sample.as_ref().filter(|sample| sample.weight > 0)
            && request.method() == Method::GET
            && !request.headers().contains_key(hop_request::SITE)
            && let Some(authority) = host::authority(request.uri(), request.headers())
        {
            let requests = sample.weight.into();
            edge.traffic.visited_hosts.add_requests(client_info.scheme, authority, requests);
        }
        Some(PendingLine::begin(targets, request, &client_info, edge.clock.now().wall))
    }
}

impl Handler for ClientHandler {
    type Body = Body;
    type Future = ResponseFuture;

    fn call(
        &self,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
        interims: Option<&Arc<Interims>>,
    ) -> ResponseFuture {
        let guard = connection.begin_request();
        if !needs_body_detection(&request) {
            return self.start_request(&mut request, connection, interims, guard);
        }
        let this = self.clone();
        let connection = Arc::clone(connection);
        let interims = interims.cloned();
        ResponseFuture::Pending(Box::pin(async move {
            detect_body(&mut request).await;
            this.start_request(&mut request, &connection, interims.as_ref(), guard).await
        }))
    }

    fn try_fast_path(&self, message: &[u8], connection: &Arc<Connection>) -> FastPathResult<Body> {
        let settings = self.0.edge.settings();
        let Some(mut request) = parse_request(message, settings.limits.head()) else {
            return FastPathResult::UseHyper;
        };
        let mut state = RequestState::new(connection, connection.client_address());
        self.accept_front_door(&mut request, &mut state.peer);
        let span = span::start_span(&self.0.edge, &mut request, &state);
        let marked = self.core_for_marked(&mut request);
        let core = marked.as_ref().unwrap_or(&self.0);
        if span.is_some() || core.is_rehearsal() || *request.method() != Method::GET {
            let guard = connection.begin_request();
            let future = Self::run_request(core, &settings, &mut request, &mut state, guard, span);
            return FastPathResult::Pending(future.into_pending());
        }
        let line = Self::start_log_line(core, &settings, &request, &mut state);
        state.is_plain = !has_condition_or_range(request.headers());
        let handled = handle_request(core, &settings, &mut request, &mut state, HitFormat::Http1);
        recycle_map(request.headers_mut());
        match handled {
            Handled::Hit(hit) => FastPathResult::Ready(hit.into_output(connection, line)),
            Handled::Response(mut future) => {
                // Started only now, which saves hits a clock read. The steps so far have taken
                // microseconds.
                let mut record = RequestRecord::begin(connection.rate(), line);
                if let ResponseFuture::Ready(Some(response)) = &mut future
                    && is_small(response, connection)
                {
                    let status = response.status();
                    record.record_response(response, response.body().head());
                    response.body_mut().attach_record(record, status);
                    return FastPathResult::Ready(write_small(response, connection));
                }
                FastPathResult::Pending(
                    attach_guards(future, &mut state, connection.begin_request(), record)
                        .into_pending(),
                )
            }
        }
    }

    fn limits(&self) -> Arc<Limits> {
        Arc::clone(&self.0.edge.settings().limits)
    }

    fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol {
        self.0.edge.settings().find_proxy_protocol(peer)
    }

    fn count_timeout(&self, limit: TimeoutKind) {
        self.0.edge.counters.count_timeout(limit);
    }

    fn count_accepted(&self) {
        self.0.edge.counters.count_accepted();
    }

    fn count_connections(&self, change: i64) {
        self.0.edge.counters.count_connections(change);
    }
}

/// Attaches the request guard and the record to the response, which holds them until it is sent.
fn attach_guards(
    future: ResponseFuture,
    state: &mut RequestState<'_>,
    mut guard: RequestGuard,
    mut record: RequestRecord,
) -> ResponseFuture {
    let finish = move |response: &mut Response<Body>| {
        let status = response.status();
        let is_stream = response.body().size_hint().exact().is_none();
        let is_endless = is_stream && is_event_stream(response.headers());
        if is_stream {
            guard.mark_stream(); // the upstream's timeouts apply instead
        }
        record.record_response(response, response.body().head());
        let body = response.body_mut();
        body.hold_request(guard);
        body.attach_record(record, status);
        if let Some(record) = body.record.as_mut().filter(|_| is_endless) {
            record.count_now();
        }
    };
    match future {
        ResponseFuture::Ready(mut response) => {
            if let Some(response) = &mut response {
                finish(response);
            }
            ResponseFuture::Ready(response)
        }
        ResponseFuture::Pending(pending) => {
            let connection = Arc::clone(&state.peer.connection);
            let waiting = state.waits_at.take().map(WaitingRequest::begin);
            ResponseFuture::Pending(pin_in_place(|| async move {
                let mut response = connection.http1.interims.await_response(pending).await;
                if let Some(waiting) = waiting {
                    waiting.mark_answered();
                }
                join_batch().await;
                let tunnel = response.extensions_mut().remove::<Tunnel>();
                if let Some(tunnel) = &tunnel {
                    tunnel.hold_permits(response.body_mut().take_permits());
                    connection.upgrade_to_tunnel(tunnel.clone().run());
                }
                finish(&mut response);
                if let Some(tunnel) = tunnel
                    && let Some(record) = response.body_mut().record.take()
                {
                    tunnel.attach_record(record);
                }
                response
            }))
        }
    }
}
