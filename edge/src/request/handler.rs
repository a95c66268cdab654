//! Handles the requests of clients on one core, and holds resources until each response is sent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{Method, Request, Response};
use http_body::Body as _;
use meridian_control_node::batch::join_batch;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_node::client_body::{ClientBody, detect_body, needs_body_detection};
use meridian_control_node::interim::Interims;
use meridian_control_node::traces::span::Span;
use meridian_control_tls::node_role::NodeRole;

use crate::access_rules::passage::client;
use crate::downstream::access_log::line::{Line, Sender};
use crate::downstream::body::Body;
use crate::downstream::client_request::Peer;
use crate::downstream::connection::{Busy, Connection, Overdue};
use crate::downstream::conversation::Handler;
use crate::downstream::http1_response::{is_small, write_small};
use crate::downstream::record::Record;
use crate::downstream::socket::Reply;
use crate::downstream::tunnel::Tunnel;
use crate::http::event_stream::is_event_stream;
use crate::http::proxy_headers::remove_untrusted_real_ip;
use crate::request::admit::admit;
use crate::request::fast_path::{self, PlainAnswer};
use crate::request::serve::{self, Admitted, Answer};
use crate::request::{marks, span};
use crate::site::settings::Settings;
use crate::state::Core;

/// Serves clients on one core.
#[derive(Clone)]
pub(crate) struct Clients(pub(crate) Arc<Core>);

impl Clients {
    /// The client of a request: where its connection comes from, or what a front door of this CDN says.
    fn client<'c>(
        &self,
        request: &mut Request<ClientBody>,
        connection: &'c Arc<Connection>,
        address: SocketAddr,
    ) -> Peer<'c> {
        let edge = &self.0.edge;
        let is_front = || edge.certificate.admits(connection.node(), &[NodeRole::Front]);
        let nodes = edge.nodes.as_ref().filter(|_| is_front());
        match nodes.and_then(|nodes| nodes.client_of_front(request.headers_mut())) {
            Some(client) => {
                connection.is_from_node.store(true, Ordering::Relaxed);
                remove_untrusted_real_ip(request.headers_mut());
                edge.settings().shields.probe_reported(request.headers());
                if client.is_dedicated {
                    connection.logins.dedicate();
                }
                let peer = Peer::new(connection, SocketAddr::new(client.address, 0));
                Peer { trusted: true, https_port: client.https_port, ..peer }
            }
            None => Peer::new(connection, address),
        }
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
        let peer = Peer { interims, ..self.client(request, connection, address) };
        let span = span::begin(&self.0.edge, request, &peer);
        let marked = self.take_mark(request);
        let core = marked.as_ref().unwrap_or(&self.0);
        Self::admitted(core, &self.0.edge.settings(), request, peer, busy, span)
    }

    /// Takes a request through all steps. `span`: set if its trace is recorded.
    fn admitted(
        core: &Arc<Core>,
        settings: &Settings,
        request: &mut Request<ClientBody>,
        peer: Peer<'_>,
        busy: Busy,
        span: Option<Span>,
    ) -> Answer {
        let mut record =
            Record::begin(&peer.connection.paced, Self::line(core, settings, request, peer));
        let is_plain = span.is_none() && !core.is_rehearsal() && fast_path::is_plain_http2(request);
        record.span = span;
        let answer = if is_plain { fast_path::over_http2 } else { serve::answer };
        let answer = |admitted: Admitted<'_>| answer(core, admitted);
        let mut answer = admit(core, settings, request, Peer { is_plain, ..peer }, answer);
        if core.is_rehearsal() {
            answer = answer.changed(marks::label_rehearsal);
        }
        finished(answer, peer.connection, busy, record)
    }

    /// The start of the request's line, if a log, the top lists or a tail want one.
    fn line(
        core: &Core,
        settings: &Settings,
        request: &Request<ClientBody>,
        peer: Peer<'_>,
    ) -> Option<Box<Line>> {
        let edge = &core.edge;
        let (logged, watch) = (edge.access.wanted(core.index), edge.traffic.watch(core.index));
        if logged.is_none() && watch.is_none() {
            return None;
        }
        let mut wanted = logged.unwrap_or_default();
        wanted.watch = watch.filter(|_| core.is_counted());
        let peer = Peer { trusted: peer.trusted || settings.trusts(peer.address.ip()), ..peer };
        let sender = Sender {
            peer: peer.address.ip(),
            client: client(core, request.headers(), peer),
            scheme: peer.scheme(request.headers()),
            tls: peer.connection.tls(),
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
        let peer = self.client(&mut request, connection, address);
        let span = span::begin(&self.0.edge, &mut request, &peer);
        let marked = self.take_mark(&mut request);
        let core = marked.as_ref().unwrap_or(&self.0);
        if span.is_some() || core.is_rehearsal() || *request.method() != Method::GET {
            let busy = connection.begin();
            return Reply::Later(
                Self::admitted(core, &settings, &mut request, peer, busy, span).into_pending(),
            );
        }
        let line = Self::line(core, &settings, &request, peer);
        match fast_path::answer(core, &settings, &mut request, peer) {
            PlainAnswer::Hit(hit) => Reply::Written(hit.sent_to(connection, line)),
            PlainAnswer::Other(mut answer) => {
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
