//! Handles the requests of clients on one core, and holds resources until each response is sent.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{Method, Request, Response};
use http_body::Body as _;
use meridian_control_node::batch::join_batch;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_node::client_body::{ClientBody, detect_body, needs_body_detection};
use meridian_control_node::header_pool::recycle_map;
use meridian_control_node::interim::Interims;
use meridian_control_node::traces::span::Span;
use meridian_control_tls::node_role::NodeRole;

use crate::access_rules::passage::client;
use crate::downstream::access_log::line::{Line, Sender};
use crate::downstream::body::Body;
use crate::downstream::connection::{Busy, Connection, Overdue};
use crate::downstream::conversation::Handler;
use crate::downstream::http1_response::{is_small, write_small};
use crate::downstream::record::Record;
use crate::downstream::request_state::{Peer, RequestState};
use crate::downstream::socket::Reply;
use crate::downstream::tunnel::Tunnel;
use crate::http::event_stream::is_event_stream;
use crate::http::proxy_headers::remove_untrusted_real_ip;
use crate::request::answer::Answer;
use crate::request::driver::{Handled, handle_request};
use crate::request::session::HitFormat;
use crate::request::{fast_path, marks, span};
use crate::site::settings::Settings;
use crate::state::Core;

/// Serves clients on one core.
#[derive(Clone)]
pub(crate) struct Clients(pub(crate) Arc<Core>);

impl Clients {
    /// Replaces the client by the one that a front door of this CDN reports, if the request comes from one.
    fn accept_front_door(&self, request: &mut Request<ClientBody>, peer: &mut Peer<'_>) {
        let edge = &self.0.edge;
        let is_front = || edge.certificate.admits(peer.connection.node(), &[NodeRole::Front]);
        let nodes = edge.nodes.as_ref().filter(|_| is_front());
        let Some(client) = nodes.and_then(|nodes| nodes.client_of_front(request.headers_mut()))
        else {
            return;
        };
        peer.connection.is_from_node.store(true, Ordering::Relaxed);
        remove_untrusted_real_ip(request.headers_mut());
        edge.settings().shields.probe_reported(request.headers());
        if client.is_dedicated {
            peer.connection.logins.dedicate();
        }
        peer.address = SocketAddr::new(client.address, 0);
        peer.trusted = true;
        peer.https_port = client.https_port;
    }

    /// Takes the place of this core for a request of the console or a rehearsal, which is in no figure.
    fn take_mark(&self, request: &mut Request<ClientBody>) -> Option<Arc<Core>> {
        marks::take_mark(&self.0.edge, request).map(|asker| self.0.asked_by(asker))
    }

    /// Starts to answer a request, once it is known whether it has a body.
    #[inline]
    fn start_request(
        &self,
        request: &mut Request<ClientBody>,
        connection: &Arc<Connection>,
        address: SocketAddr,
        interims: Option<&Arc<Interims>>,
        busy: Busy,
    ) -> Answer {
        let mut state = RequestState::new(connection, address);
        state.peer.interims = interims.map(Cow::Borrowed);
        self.accept_front_door(request, &mut state.peer);
        let span = span::begin(&self.0.edge, request, &state);
        let marked = self.take_mark(request);
        let core = marked.as_ref().unwrap_or(&self.0);
        Self::run_request(core, &self.0.edge.settings(), request, &mut state, busy, span)
    }

    /// Answers any request but a plain one over HTTP/1.1. `span`: set if its trace is recorded.
    fn run_request(
        core: &Arc<Core>,
        settings: &Settings,
        request: &mut Request<ClientBody>,
        state: &mut RequestState<'_>,
        busy: Busy,
        span: Option<Span>,
    ) -> Answer {
        let line = Self::line(core, settings, request, state);
        let mut record = Record::begin(&state.peer.connection.paced, line);
        state.is_plain =
            span.is_none() && !core.is_rehearsal() && fast_path::is_plain_http2(request);
        record.span = span;
        let hit_format = if state.is_plain { HitFormat::Http2 } else { HitFormat::Response };
        let mut answer = handle_request(core, settings, request, state, hit_format).into_answer();
        if core.is_rehearsal() {
            answer = answer.changed(marks::label_rehearsal);
        }
        finished(answer, &state.peer.connection, busy, record)
    }

    /// The start of the request's line, if a log, the top lists or a tail want one.
    fn line(
        core: &Core,
        settings: &Settings,
        request: &Request<ClientBody>,
        state: &mut RequestState<'_>,
    ) -> Option<Box<Line>> {
        let edge = &core.edge;
        let (logged, watch) = (edge.access.wanted(core.index), edge.traffic.watch(core.index));
        if logged.is_none() && watch.is_none() {
            return None;
        }
        let mut wanted = logged.unwrap_or_default();
        wanted.watch = watch.and_then(|watch| core.meters.edge.select(watch));
        // The driver does this, too, but only for valid requests.
        state.peer.check_trust(settings);
        let sender = Sender {
            peer: state.peer.address.ip(),
            client: client(core, request.headers(), state),
            scheme: state.scheme(request.headers()),
            tls: state.peer.connection.tls(),
        };
        Some(Line::begin(wanted, request, &sender, edge.clock.now().wall))
    }
}

impl Handler for Clients {
    type Answer = Answer;

    fn answer(
        &self,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
        address: SocketAddr,
        interims: Option<&Arc<Interims>>,
    ) -> Answer {
        let busy = connection.begin();
        if !needs_body_detection(&request) {
            return self.start_request(&mut request, connection, address, interims, busy);
        }
        let (this, connection, interims) =
            (self.clone(), Arc::clone(connection), interims.cloned());
        Answer::Later(Box::pin(async move {
            detect_body(&mut request).await;
            this.start_request(&mut request, &connection, address, interims.as_ref(), busy).await
        }))
    }

    fn at_once(&self, message: &[u8], connection: &Arc<Connection>, address: SocketAddr) -> Reply {
        let settings = self.0.edge.settings();
        let Some(mut request) = fast_path::read(message, &settings.accept) else {
            return Reply::Library;
        };
        let mut state = RequestState::new(connection, address);
        self.accept_front_door(&mut request, &mut state.peer);
        let span = span::begin(&self.0.edge, &mut request, &state);
        let marked = self.take_mark(&mut request);
        let core = marked.as_ref().unwrap_or(&self.0);
        if span.is_some() || core.is_rehearsal() || *request.method() != Method::GET {
            let busy = connection.begin();
            let answer = Self::run_request(core, &settings, &mut request, &mut state, busy, span);
            return Reply::Later(answer.into_pending());
        }
        let line = Self::line(core, &settings, &request, &mut state);
        state.is_plain = true;
        let handled = handle_request(core, &settings, &mut request, &mut state, HitFormat::Http1);
        recycle_map(request.headers_mut());
        match handled {
            Handled::Hit(hit) => Reply::Written(hit.sent_to(connection, line)),
            Handled::Answer(mut answer) => {
                // The steps so far have taken microseconds: hits do without another look at the clock.
                let record = Record::begin(&connection.paced, line);
                if let Answer::Ready(Some(response)) = &mut answer
                    && is_small(response, connection)
                {
                    let status = response.status();
                    response.body_mut().answers(record, status);
                    return Reply::Written(write_small(response, connection));
                }
                Reply::Later(
                    finished(answer, connection, connection.begin(), record).into_pending(),
                )
            }
        }
    }

    fn overdue(&self, limit: Overdue) {
        self.0.edge.counters.count_overdue(limit);
    }

    fn accepted(&self) {
        self.0.edge.counters.count_accepted();
    }

    fn connections(&self, change: i64) {
        self.0.edge.counters.count_connections(change);
    }
}

/// The response and the resources that are released when it is sent.
fn finished(
    answer: Answer,
    connection: &Arc<Connection>,
    mut busy: Busy,
    record: Record,
) -> Answer {
    let finish = move |response: &mut Response<Body>| {
        let (status, is_stream) =
            (response.status(), response.body().size_hint().exact().is_none());
        let is_endless = is_stream && is_event_stream(response.headers());
        if is_stream {
            busy.mark_stream(); // its upstream has the time limits
        }
        let body = response.body_mut();
        body.hold(busy);
        body.answers(record, status);
        if let Some(record) = body.record.as_mut().filter(|_| is_endless) {
            record.count_now();
        }
    };
    match answer {
        Answer::Ready(mut response) => {
            if let Some(response) = &mut response {
                finish(response);
            }
            Answer::Ready(response)
        }
        Answer::Later(later) => {
            let connection = Arc::clone(connection);
            Answer::Later(pin_in_place(|| async move {
                let mut response = connection.interims.await_response(later).await;
                join_batch().await;
                let tunnel = response.extensions_mut().remove::<Tunnel>();
                if let Some(tunnel) = &tunnel {
                    tunnel.keep(response.body_mut().take_places());
                    connection.will_become(tunnel.clone());
                }
                finish(&mut response);
                if let Some(tunnel) = tunnel
                    && let Some(record) = response.body_mut().record.take()
                {
                    tunnel.record(record);
                }
                response
            }))
        }
    }
}
