//! The state of a client connection and its time limits. [`crate::downstream::socket`] has its
//! bytes.
//!
//! A timer per request would slow down hits. Instead a connection records what it does
//! ([`Connection`]), and each core regularly looks for connections that exceed a limit of
//! `[accept]` ([`Connection::overdue`]).
//!
//! # Invariants
//! - The time limit of a head starts with its first byte, also during protocol detection. This does
//!   not apply to HTTP/2, where bytes between requests usually concern the connection: there the
//!   idle timeout applies.
//! - A connection is idle only while it has no request in flight and no byte of a new one.

use std::mem::take;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime};

use meridian_control_node::http1_framing::Follows;
use meridian_control_node::http2_frames::Motion;
use meridian_control_node::interim::Http1Interims;
use meridian_control_node::stream::Handshake;
use meridian_control_tls::client_roots::ClientChain;
use meridian_edge_access::limit::in_flight::Places;
use parking_lot::Mutex;
use rustls::ProtocolVersion;

use crate::downstream::login::Logins;
use crate::downstream::tunnel::Tunnel;
use crate::http::least_rate::{LeastRate, Paced, Waits};
use crate::site::settings::Silence;
use crate::sys::clock::SharedClock;
use crate::sys::latch::Latch;
use crate::sys::net::WAITS_ALONE;

/// The time limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) head: Duration,
    pub(crate) idle: Duration,
    pub(crate) send: Duration,
    pub(crate) silence: Silence,
    pub(crate) least_rate: LeastRate,
}

const IDLE: u64 = 0;
const HEAD: u64 = 1;
const SERVING: u64 = 2;
/// A handshake or a tunnel, which have time limits of their own.
const APART: u64 = 3;

/// Body framing packed into a `u64`: values from `LENGTH` on encode a length.
const UNKNOWN: u64 = 0;
const NOTHING: u64 = 1;
const CHUNKS: u64 = 2;
const OPAQUE: u64 = 3;
const LENGTH: u64 = 4;

/// Requests in flight on the connections of one core. Has its own cache lines.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Load(AtomicU64);

impl Load {
    pub(crate) fn requests(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The state of a connection, shared by its parts.
#[derive(Debug)]
pub(crate) struct Connection {
    clock: SharedClock,
    load: Arc<Load>,
    /// Start of the phase in the upper bits, in milliseconds of the clock; the phase in the lowest
    /// two.
    phase: AtomicU64,
    /// The phase in which the task was asked to end because the client is silent.
    asked: AtomicU64,
    /// When writes started to block, in milliseconds plus one; 0: they do not.
    write_blocked: AtomicU64,
    /// Time of the last message byte in either direction, in milliseconds.
    last_byte: AtomicU64,
    /// The client's transfer rate while the edge waits for it.
    pub(crate) paced: Arc<Paced>,
    in_flight: AtomicU32,
    served: AtomicU32,
    max_requests: u32,
    retiring: AtomicBool,
    /// Whether bytes between requests may be something else than a request head.
    is_http2: AtomicBool,
    /// The client is an edge or a front door, which closes its side only to cancel a request.
    pub(crate) is_from_node: AtomicBool,
    /// A response has ended, but part of it may not have reached the socket yet.
    unsent: AtomicBool,
    /// hyper waits for the first byte of a request.
    awaits: AtomicBool,
    /// Set over TLS: the name that the client asked for in the handshake, if any.
    opened_for: OnceLock<Option<Box<str>>>,
    /// The minor version of TLS 1; 0: clear text.
    tls: AtomicU8,
    /// Set if the handshake has requested a client certificate for a site.
    pub(crate) client_chain: OnceLock<Box<ClientChain>>,
    /// Set over TLS with another node.
    node: OnceLock<Box<Handshake>>,
    /// Interim responses to send before the current response.
    pub(crate) interims: Http1Interims,
    pub(crate) logins: Logins,
    /// The tunnel that starts after the last response.
    tunnel: Mutex<Option<Tunnel>>,
    /// What ended responses hold until their last byte has reached the socket.
    places: Mutex<Places>,
    /// Whether there are any.
    has_places: AtomicBool,
    /// What follows the last read head, until the socket has processed it.
    follows: AtomicU64,
    /// The head that was read, but not yet handled, has a line that ends in a bare LF.
    bare_lf: AtomicBool,
    /// Wakes the connection's task to close gracefully, or to end while the client is silent.
    pub(crate) retire: Latch,
    /// Wakes the connection's task to close at once.
    pub(crate) cut: Latch,
}

impl Connection {
    pub(crate) fn new(clock: SharedClock, load: Arc<Load>, max_requests: u32) -> Arc<Self> {
        let opened = clock.millis();
        Arc::new(Self {
            paced: Paced::new(Arc::clone(&clock)),
            clock,
            load,
            phase: AtomicU64::new(opened << 2 | IDLE),
            asked: AtomicU64::new(0),
            write_blocked: AtomicU64::new(0),
            last_byte: AtomicU64::new(opened),
            in_flight: AtomicU32::new(0),
            served: AtomicU32::new(0),
            max_requests,
            retiring: AtomicBool::new(false),
            is_http2: AtomicBool::new(false),
            is_from_node: AtomicBool::new(false),
            unsent: AtomicBool::new(false),
            awaits: AtomicBool::new(false),
            opened_for: OnceLock::new(),
            tls: AtomicU8::new(0),
            client_chain: OnceLock::new(),
            node: OnceLock::new(),
            interims: Http1Interims::default(),
            logins: Logins::default(),
            tunnel: Mutex::default(),
            places: Mutex::default(),
            has_places: AtomicBool::new(false),
            follows: AtomicU64::new(UNKNOWN),
            bare_lf: AtomicBool::new(false),
            retire: Latch::default(),
            cut: Latch::default(),
        })
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.mono()
    }

    /// The wall-clock time for responses.
    pub(crate) fn date(&self) -> SystemTime {
        self.clock.now().wall
    }

    fn enter(&self, phase: u64) {
        self.phase.store(self.clock.millis() << 2 | phase, Ordering::Relaxed);
    }

    /// Marks a request as in flight until the guard is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> Busy {
        if self.in_flight.fetch_add(1, Ordering::Relaxed) == 0 {
            self.paced.pace.begin_anew();
        }
        self.load.0.fetch_add(1, Ordering::Relaxed);
        self.phase.store(SERVING, Ordering::Relaxed);
        if self.served.fetch_add(1, Ordering::Relaxed) + 1 >= self.max_requests {
            self.shutdown_gracefully();
        }
        Busy { connection: Arc::clone(self), is_stream: false, places: Places::NONE }
    }

    /// Records whether hyper waits for the first byte of a request.
    pub(crate) fn awaits(&self, awaits: bool) {
        self.awaits.store(awaits, Ordering::Relaxed);
    }

    /// Whether hyper has nothing left to do.
    pub(crate) fn is_done_for_now(&self) -> bool {
        self.awaits.load(Ordering::Relaxed) && self.is_at_rest()
    }

    /// Whether the next request may be answered without hyper: hyper has no request in progress and
    /// does not have to announce the end of the connection.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
            && !self.unsent.load(Ordering::Relaxed)
            && !self.retiring.load(Ordering::Relaxed)
            && self.served.load(Ordering::Relaxed) + 1 < self.max_requests
    }

    /// Wakes the connection's task if the client is silent for so many `millis` after a request: in clear text it can
    /// end, over HTTP/2 it has memory to free. The task looks itself whether that is still so.
    pub(crate) fn rest_if_silent(&self, millis: u64) {
        let (phase, now) = (self.phase.load(Ordering::Relaxed), self.clock.millis());
        let is_silent = phase & 3 == IDLE && (phase >> 2) + millis <= now;
        let has_served = self.requests() > 0 && self.is_at_rest() && !self.is_blocked();
        // Once: after a request with a body the task stays, and would wake at every sweep.
        let was_asked = || self.asked.swap(phase, Ordering::Relaxed) == phase;
        let pays = !self.is_secured() || self.is_http2();
        if WAITS_ALONE && is_silent && has_served && pays && !was_asked() {
            self.retire.raise();
        }
    }

    /// Ready when the connection has to close after its current request.
    pub(crate) async fn retires(&self) {
        while !self.is_retiring() {
            self.retire.raised().await;
        }
    }

    /// The result of a step before the first request; `None`: the connection has to close first.
    pub(crate) async fn unless_retired<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased; // read what has already arrived
            done = step => Some(done),
            () = self.retire.raised() => None,
        }
    }

    /// Continues a connection that had so many requests before.
    pub(crate) fn go_on_after(&self, requests: u32) {
        self.served.store(requests, Ordering::Relaxed);
    }

    /// Number of requests so far.
    pub(crate) fn requests(&self) -> u32 {
        self.served.load(Ordering::Relaxed)
    }

    /// Since when the current phase lasts, in milliseconds of the clock.
    pub(crate) fn since(&self) -> u64 {
        self.phase.load(Ordering::Relaxed) >> 2
    }

    /// Records a request that was answered as soon as it arrived.
    pub(crate) fn answered_at_once(&self) {
        self.paced.pace.begin_anew();
        self.served.fetch_add(1, Ordering::Relaxed);
        self.phase.store(self.last_byte.load(Ordering::Relaxed) << 2 | IDLE, Ordering::Relaxed);
    }

    /// Records that everything is written.
    pub(crate) fn flushed(&self) {
        if self.in_flight.load(Ordering::Relaxed) == 0 {
            self.unsent.store(false, Ordering::Relaxed);
            self.release_places();
        }
    }

    /// Gives back what ended responses hold: they are sent, or the client has left.
    pub(crate) fn release_places(&self) {
        if self.has_places.swap(false, Ordering::Relaxed) {
            drop(take(&mut *self.places.lock()));
        }
    }

    /// Whether the connection closes after its current request.
    pub(crate) fn is_retiring(&self) -> bool {
        self.retiring.load(Ordering::Relaxed)
    }

    /// Whether a request is in flight.
    pub(crate) fn is_serving(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Whether the client has not yet taken all that was sent.
    pub(crate) fn is_blocked(&self) -> bool {
        self.write_blocked.load(Ordering::Relaxed) > 0
    }

    /// Asks for a graceful close.
    pub(crate) fn shutdown_gracefully(&self) {
        if !self.retiring.swap(true, Ordering::Relaxed) {
            self.retire.raise();
        }
    }

    /// Lets the client send one more request, and tells it that this was the last one. Over HTTP/2 it is told at once,
    /// and loses none.
    pub(crate) fn ends_soon(&self) {
        if self.is_http2() {
            self.shutdown_gracefully();
        }
        self.served.fetch_max(self.max_requests.saturating_sub(1), Ordering::Relaxed);
    }

    /// Sends an idle client a GOAWAY (RFC 9113 §6.8) and starts its idle time anew. `false`: HTTP/1
    /// has no such message.
    pub(crate) fn send_goaway(&self) -> bool {
        let says = self.is_http2.load(Ordering::Relaxed) && !self.retiring.load(Ordering::Relaxed);
        if says {
            self.enter(IDLE);
            self.shutdown_gracefully();
        }
        says
    }

    /// A TLS handshake begins.
    pub(crate) fn begins_handshake(&self) {
        self.enter(APART);
    }

    /// The handshake has ended; the client asked for the certificate of `name`.
    pub(crate) fn is_secured_for(&self, name: Option<&str>) {
        let _set_once = self.opened_for.set(name.map(Box::from));
        self.enter(IDLE);
    }

    /// Records the version of TLS, for logs.
    pub(crate) fn uses_tls(&self, version: Option<ProtocolVersion>) {
        let minor = if version == Some(ProtocolVersion::TLSv1_2) { 2 } else { 3 };
        self.tls.store(minor, Ordering::Relaxed);
    }

    /// The version of TLS.
    pub(crate) fn tls(&self) -> Option<&'static str> {
        match self.tls.load(Ordering::Relaxed) {
            0 => None,
            2 => Some("1.2"),
            _ => Some("1.3"),
        }
    }

    /// The handshake with another node has ended.
    pub(crate) fn is_of_node(&self, handshake: Handshake) {
        let _set_once = self.node.set(Box::new(handshake));
        self.enter(IDLE);
    }

    /// What another node has shown in the handshake, if this is a connection of TLS between nodes.
    pub(crate) fn node(&self) -> Option<&Handshake> {
        self.node.get().map(Box::as_ref)
    }

    /// Over TLS: the name that the client asked for in the handshake, if it named any.
    pub(crate) fn opened_for(&self) -> Option<Option<&str>> {
        self.opened_for.get().map(Option::as_deref)
    }

    /// Whether its bytes are encrypted, for a client or for another node.
    pub(crate) fn is_secured(&self) -> bool {
        self.opened_for.get().is_some() || self.node.get().is_some()
    }

    /// The client takes bytes that were written before the socket was full.
    pub(crate) fn drains(&self) {
        if self.write_blocked.load(Ordering::Relaxed) > 0 {
            let now = self.clock.millis();
            self.write_blocked.store(now + 1, Ordering::Relaxed);
            self.last_byte.store(now, Ordering::Relaxed);
        }
    }

    /// Records that the connection uses HTTP/2, or HTTP/3, which has the same limits.
    pub(crate) fn speaks_http2(&self) {
        self.is_http2.store(true, Ordering::Relaxed);
        self.enter(IDLE);
    }

    /// The same for one that had no task: frames without a request do not start its idle time anew.
    pub(crate) fn speaks_http2_since(&self, idle_since: u64) {
        self.is_http2.store(true, Ordering::Relaxed);
        self.phase.store(idle_since << 2 | IDLE, Ordering::Relaxed);
    }

    /// Starts `tunnel` after the response that announces it.
    pub(crate) fn will_become(&self, tunnel: Tunnel) {
        self.is_followed_by(Follows::Tunnel);
        *self.tunnel.lock() = Some(tunnel);
    }

    /// The tunnel to start now, if any. A tunnel has its own time limits.
    pub(crate) fn become_tunnel(&self) -> Option<Tunnel> {
        let tunnel = self.tunnel.lock().take()?;
        self.enter(APART);
        Some(tunnel)
    }

    /// Records what follows the last read head.
    pub(crate) fn is_followed_by(&self, follows: Follows) {
        let word = match follows {
            Follows::Nothing => NOTHING,
            Follows::Chunks => CHUNKS,
            Follows::Tunnel => OPAQUE,
            Follows::Length(length) => length.saturating_add(LENGTH),
        };
        self.follows.store(word, Ordering::Relaxed);
    }

    /// Takes what follows the last read head.
    pub(crate) fn follows(&self) -> Option<Follows> {
        let word = self.follows.load(Ordering::Relaxed);
        if word != UNKNOWN {
            self.follows.store(UNKNOWN, Ordering::Relaxed);
        }
        match word {
            UNKNOWN => None,
            NOTHING => Some(Follows::Nothing),
            CHUNKS => Some(Follows::Chunks),
            OPAQUE => Some(Follows::Tunnel),
            length => Some(Follows::Length(length - LENGTH)),
        }
    }

    /// Whether the connection uses HTTP/2, as far as known.
    pub(crate) fn is_http2(&self) -> bool {
        self.is_http2.load(Ordering::Relaxed)
    }

    /// Records that a line of the current head ended in a bare LF.
    pub(crate) fn note_bare_lf(&self) {
        self.bare_lf.store(true, Ordering::Relaxed);
    }

    /// Whether the head of the current request had a line that ended in a bare LF.
    pub(crate) fn had_bare_lf(&self) -> bool {
        self.bare_lf.load(Ordering::Relaxed) && self.bare_lf.swap(false, Ordering::Relaxed)
    }

    /// Records a read; `is_motion`: it contained bytes of a message.
    pub(crate) fn read_some(&self, is_motion: bool) {
        let now = self.clock.millis();
        if is_motion {
            self.last_byte.store(now, Ordering::Relaxed);
        }
        let is_idle = self.phase.load(Ordering::Relaxed) & 3 == IDLE;
        if is_idle && !self.is_http2.load(Ordering::Relaxed) {
            self.phase.store(now << 2 | HEAD, Ordering::Relaxed);
        }
    }

    /// Records a write and its message bytes, or that the socket is full.
    pub(crate) fn wrote(&self, on: Poll<Motion>) {
        let now = self.clock.millis();
        let was_blocked = self.write_blocked.load(Ordering::Relaxed) > 0;
        if let Poll::Ready(Motion { moves, content }) = on {
            self.paced.pace.count(content);
            if moves {
                self.last_byte.store(now, Ordering::Relaxed);
            }
            if was_blocked {
                self.write_blocked.store(0, Ordering::Relaxed);
                self.paced.pace.go_on(now);
                // The request has ended, but its response was unsent: the idle time starts now.
                if self.phase.load(Ordering::Relaxed) & 3 == IDLE {
                    self.phase.store(now << 2 | IDLE, Ordering::Relaxed);
                }
            }
        } else if !was_blocked {
            self.write_blocked.store(now + 1, Ordering::Relaxed);
            self.paced.pace.wait(now);
        }
    }

    /// The limit that the connection exceeds, if any.
    pub(crate) fn overdue(&self, patience: &Patience) -> Option<Overdue> {
        let now = self.clock.millis();
        let since = |from: u64| Duration::from_millis(now.saturating_sub(from));
        let blocked = self.write_blocked.load(Ordering::Relaxed);
        if blocked > 0 && since(blocked - 1) > patience.send {
            return Some(Overdue::Send);
        }
        if self.paced.pace.is_below(patience.least_rate, now) {
            return Some(Overdue::Rate);
        }
        let phase = self.phase.load(Ordering::Relaxed);
        match phase & 3 {
            HEAD if since(phase >> 2) > patience.head => Some(Overdue::Head),
            IDLE if blocked == 0 && since(phase >> 2) > patience.idle => Some(Overdue::Idle),
            SERVING if since(self.last_byte.load(Ordering::Relaxed)) > self.silence(patience) => {
                Some(Overdue::Silence)
            }
            _ => None,
        }
    }

    fn silence(&self, patience: &Patience) -> Duration {
        let has_streams = self.paced.streams.load(Ordering::Relaxed) > 0;
        if has_streams { patience.silence.of_streams } else { patience.silence.usual }
    }
}

/// A limit that a connection exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overdue {
    Head,
    Idle,
    Send,
    Rate,
    Silence,
}

impl Overdue {
    pub(crate) const ALL: [Self; 5] =
        [Self::Head, Self::Idle, Self::Send, Self::Rate, Self::Silence];

    /// Its name in metrics and logs.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Head => "head_timeout",
            Self::Idle => "idle_timeout",
            Self::Send => "send_timeout",
            Self::Rate => "least_rate",
            Self::Silence => "silence",
        }
    }
}

/// A request in flight on a connection.
#[derive(Debug)]
pub(crate) struct Busy {
    connection: Arc<Connection>,
    is_stream: bool,
    /// Its places in limits of requests in flight.
    pub(crate) places: Places,
}

impl Drop for Busy {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.load.0.fetch_sub(1, Ordering::Relaxed);
        connection.unsent.store(true, Ordering::Relaxed);
        if self.is_stream {
            connection.paced.streams.fetch_sub(1, Ordering::Relaxed);
        }
        // Over HTTP/1 a response may have ended long before a slow client has got it.
        if !self.places.is_empty() && !connection.is_http2() {
            let mut places = connection.places.lock();
            places.append(take(&mut self.places));
            connection.has_places.store(true, Ordering::Relaxed);
        }
        if connection.in_flight.fetch_sub(1, Ordering::Relaxed) == 1 {
            connection.enter(IDLE);
        }
    }
}

impl Busy {
    /// Over HTTP/2 a body may wait for the client's flow-control window while the socket is idle
    /// (RFC 9113 §5.2).
    pub(crate) fn withheld(&self) -> Option<Waits> {
        let connection = &self.connection;
        connection.is_http2.load(Ordering::Relaxed).then(|| connection.paced.waits())
    }

    /// Reports that the answer is a stream, which may be silent.
    pub(crate) fn mark_stream(&mut self) {
        if !self.is_stream {
            self.is_stream = true;
            self.connection.paced.streams.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
