//! The state and timeouts of a client connection. [`crate::downstream::http1_socket`] does its I/O.
//!
//! A timer per request would slow down hits. Instead a connection records its activity
//! ([`Connection`]), and each core regularly checks for connections that exceed a limit of
//! `[accept]` ([`Connection::find_timeout`]).
//!
//! # Invariants
//! - The header timeout starts with the first byte of a head, also during protocol detection. This
//!   does not apply to HTTP/2, where bytes between requests usually concern the connection: there
//!   the idle timeout applies.
//! - A connection is idle only while it has no request in flight and no byte of a new one.

use std::mem::take;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::{Duration, Instant, SystemTime};

use meridian_control_node::stream::Handshake;
use meridian_control_tls::client_roots::ClientChain;
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_base::message::min_rate::{ClientWaitGuard, ConnectionRate, StreamGuard};
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_base::sys::latch::Latch;
use meridian_edge_base::sys::net::CAN_PARK_IDLE;
use meridian_edge_http::close_delimited::CloseDelimited;
use meridian_edge_http::http1_framing::BodyFraming;
use meridian_edge_http::http2_frames::IoProgress;
use meridian_edge_http::interim::Http1Interims;
use meridian_edge_http::rate_meter::MinRate;
use parking_lot::Mutex;
use rustls::ProtocolVersion;

use crate::downstream::login::ConnectionLogins;
use crate::downstream::tunnel::Tunnel;
use crate::site::settings::StallTimeouts;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientTimeouts {
    pub(crate) head: Duration,
    pub(crate) idle: Duration,
    pub(crate) send: Duration,
    pub(crate) stall: StallTimeouts,
    pub(crate) min_rate: MinRate,
}

const IDLE: u64 = 0;
const HEAD: u64 = 1;
const SERVING: u64 = 2;
/// The phase of a handshake or a tunnel, which have their own timeouts.
const EXEMPT: u64 = 3;

/// Body framing packed into a `u64`: values from `LENGTH` on encode a length.
const UNKNOWN: u64 = 0;
const NO_BODY: u64 = 1;
const CHUNKED: u64 = 2;
const TUNNEL: u64 = 3;
const LENGTH: u64 = 4;

/// Number of requests in flight on the connections of one core. Aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CoreLoad(AtomicU64);

impl CoreLoad {
    pub fn request_count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The state of a connection, shared by its parts.
#[derive(Debug)]
pub struct Connection {
    clock: SharedClock,
    load: Arc<CoreLoad>,
    /// Start of the phase in the upper bits, in milliseconds of the clock; the phase in the lowest
    /// two.
    phase: AtomicU64,
    /// The `phase` in which the task was last woken to park the connection.
    park_requested: AtomicU64,
    /// When writes started to block, in milliseconds plus one; 0: not blocked.
    write_blocked: AtomicU64,
    /// Time of the last message byte in either direction, in milliseconds.
    last_byte: AtomicU64,
    /// The client's transfer rate while the edge waits for it.
    pub rate: Arc<ConnectionRate>,
    in_flight: AtomicU32,
    served: AtomicU32,
    max_requests: u32,
    is_closing: AtomicBool,
    /// Set for HTTP/2 and HTTP/3, where bytes between requests need not be a request head.
    is_http2: AtomicBool,
    /// The client is an edge or a front door, which closes its side only to cancel a request.
    pub(crate) is_from_node: AtomicBool,
    /// A response has ended, but part of it may not have reached the socket yet.
    has_unsent: AtomicBool,
    /// hyper waits for the first byte of a request.
    awaits_request: AtomicBool,
    /// Set over TLS: the server name (SNI) of the handshake, if any.
    sni: OnceLock<Option<Box<str>>>,
    /// The minor version of TLS 1; 0: plaintext.
    tls_minor: AtomicU8,
    /// Set if the handshake has requested a client certificate for a site.
    pub(crate) client_chain: OnceLock<Box<ClientChain>>,
    /// Set over TLS with another node.
    node: OnceLock<Box<Handshake>>,
    /// Interim responses to send before the current response.
    pub(crate) interims: Http1Interims,
    pub(crate) close_delimited: CloseDelimited,
    pub(crate) logins: ConnectionLogins,
    /// The tunnel that starts after the last response.
    tunnel: Mutex<Option<Tunnel>>,
    /// The permits of finished responses, held until their last byte has reached the socket.
    permits: Mutex<InFlightPermits>,
    /// Whether `permits` is non-empty.
    has_permits: AtomicBool,
    /// The body framing of the last read head, until the socket has processed it.
    framing: AtomicU64,
    /// The head that was read, but not yet handled, has a line that ends in a bare LF.
    bare_lf: AtomicBool,
    /// Wakes the connection's task to close gracefully, or to park the idle connection.
    pub(crate) close_signal: Latch,
    /// Wakes the connection's task to close immediately.
    pub(crate) abort_signal: Latch,
}

impl Connection {
    pub fn new(clock: SharedClock, load: Arc<CoreLoad>, max_requests: u32) -> Arc<Self> {
        let opened_at = clock.millis();
        Arc::new(Self {
            rate: ConnectionRate::new(Arc::clone(&clock)),
            clock,
            load,
            phase: AtomicU64::new(opened_at << 2 | IDLE),
            park_requested: AtomicU64::new(0),
            write_blocked: AtomicU64::new(0),
            last_byte: AtomicU64::new(opened_at),
            in_flight: AtomicU32::new(0),
            served: AtomicU32::new(0),
            max_requests,
            is_closing: AtomicBool::new(false),
            is_http2: AtomicBool::new(false),
            is_from_node: AtomicBool::new(false),
            has_unsent: AtomicBool::new(false),
            awaits_request: AtomicBool::new(false),
            sni: OnceLock::new(),
            tls_minor: AtomicU8::new(0),
            client_chain: OnceLock::new(),
            node: OnceLock::new(),
            interims: Http1Interims::default(),
            close_delimited: CloseDelimited::default(),
            logins: ConnectionLogins::default(),
            tunnel: Mutex::default(),
            permits: Mutex::default(),
            has_permits: AtomicBool::new(false),
            framing: AtomicU64::new(UNKNOWN),
            bare_lf: AtomicBool::new(false),
            close_signal: Latch::default(),
            abort_signal: Latch::default(),
        })
    }

    pub(crate) fn now(&self) -> Instant {
        self.clock.mono()
    }

    /// The wall-clock time for responses.
    pub fn date(&self) -> SystemTime {
        self.clock.now().wall
    }

    fn enter_phase(&self, phase: u64) {
        self.phase.store(self.clock.millis() << 2 | phase, Ordering::Relaxed);
    }

    /// Marks a request as in flight until the guard is dropped.
    pub fn begin_request(self: &Arc<Self>) -> RequestGuard {
        if self.in_flight.fetch_add(1, Ordering::Relaxed) == 0 {
            self.rate.meter.reset();
        }
        self.load.0.fetch_add(1, Ordering::Relaxed);
        self.phase.store(SERVING, Ordering::Relaxed);
        if self.served.fetch_add(1, Ordering::Relaxed) + 1 >= self.max_requests {
            self.shutdown_gracefully();
        }
        RequestGuard { connection: Arc::clone(self), stream: None, permits: InFlightPermits::NONE }
    }

    /// Records whether hyper waits for the first byte of a request.
    pub(crate) fn set_awaits_request(&self, awaits_request: bool) {
        self.awaits_request.store(awaits_request, Ordering::Relaxed);
    }

    /// Whether hyper has nothing left to do.
    pub(crate) fn is_hyper_idle(&self) -> bool {
        self.awaits_request.load(Ordering::Relaxed) && self.can_use_fast_path()
    }

    /// Whether the next request may be answered without hyper: hyper has no request in progress and
    /// does not have to announce the end of the connection.
    pub(crate) fn can_use_fast_path(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) == 0
            && !self.has_unsent.load(Ordering::Relaxed)
            && !self.is_closing.load(Ordering::Relaxed)
            && self.served.load(Ordering::Relaxed) + 1 < self.max_requests
    }

    /// Wakes the connection's task if the client has been idle for `millis` after a request: a
    /// plaintext connection can be parked, and HTTP/2 can free memory. The task checks again that
    /// it is still idle.
    pub(crate) fn park_if_idle(&self, millis: u64) {
        let phase = self.phase.load(Ordering::Relaxed);
        let now = self.clock.millis();
        let is_idle = phase & 3 == IDLE && (phase >> 2) + millis <= now;
        let has_served = self.request_count() > 0 && self.can_use_fast_path() && !self.is_blocked();
        // Only once per phase: after a request with a body the task cannot park, and would wake at
        // every sweep.
        let was_requested = || self.park_requested.swap(phase, Ordering::Relaxed) == phase;
        let saves_memory = !self.is_tls() || self.is_http2();
        if CAN_PARK_IDLE && is_idle && has_served && saves_memory && !was_requested() {
            self.close_signal.set();
        }
    }

    /// Resolves when the connection has to close after its current request.
    pub(crate) async fn wait_for_close(&self) {
        while !self.is_closing() {
            self.close_signal.wait().await;
        }
    }

    /// Runs `step` before the first request. `None` if the connection is asked to close before it
    /// completes.
    pub(crate) async fn unless_closing<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased; // read what has already arrived
            done = step => Some(done),
            () = self.close_signal.wait() => None,
        }
    }

    /// Restores the request count of a parked connection.
    pub(crate) fn set_request_count(&self, requests: u32) {
        self.served.store(requests, Ordering::Relaxed);
    }

    /// Number of requests so far.
    pub(crate) fn request_count(&self) -> u32 {
        self.served.load(Ordering::Relaxed)
    }

    /// Start of the current phase, in milliseconds of the clock.
    pub(crate) fn phase_start(&self) -> u64 {
        self.phase.load(Ordering::Relaxed) >> 2
    }

    /// Records a request that was answered as soon as it arrived.
    pub(crate) fn record_fast_path_request(&self) {
        self.rate.meter.reset();
        self.served.fetch_add(1, Ordering::Relaxed);
        self.phase.store(self.last_byte.load(Ordering::Relaxed) << 2 | IDLE, Ordering::Relaxed);
    }

    /// Records that everything is written.
    pub(crate) fn record_flush(&self) {
        if self.in_flight.load(Ordering::Relaxed) == 0 {
            self.has_unsent.store(false, Ordering::Relaxed);
            self.release_permits();
        }
    }

    /// Releases the permits of finished responses, once they are sent or the client has left.
    pub(crate) fn release_permits(&self) {
        if self.has_permits.swap(false, Ordering::Relaxed) {
            drop(take(&mut *self.permits.lock()));
        }
    }

    /// Whether the connection closes after its current request.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Whether a request is in flight.
    pub(crate) fn is_serving(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Whether writes are blocked because the socket is full.
    pub(crate) fn is_blocked(&self) -> bool {
        self.write_blocked.load(Ordering::Relaxed) > 0
    }

    /// Whether a response without a length has had nothing to send for `time`.
    pub(crate) fn is_silent_stream(&self, time: Duration) -> bool {
        let silence = self.clock.millis().saturating_sub(self.last_byte.load(Ordering::Relaxed));
        self.rate.find_end_of_streams().is_none()
            && !self.is_blocked()
            && Duration::from_millis(silence) >= time
    }

    /// Requests a graceful close.
    pub(crate) fn shutdown_gracefully(&self) {
        if !self.is_closing.swap(true, Ordering::Relaxed) {
            self.close_signal.set();
        }
    }

    /// Allows one more request, whose response announces the close. HTTP/2 sends GOAWAY
    /// immediately, which loses no request.
    pub(crate) fn close_after_next_request(&self) {
        if self.is_http2() {
            self.shutdown_gracefully();
        }
        self.served.fetch_max(self.max_requests.saturating_sub(1), Ordering::Relaxed);
    }

    /// Sends an idle client a GOAWAY (RFC 9113 §6.8) and restarts its idle timer. `false`: HTTP/1
    /// has no such message.
    pub(crate) fn send_goaway(&self) -> bool {
        let can_send =
            self.is_http2.load(Ordering::Relaxed) && !self.is_closing.load(Ordering::Relaxed);
        if can_send {
            self.enter_phase(IDLE);
            self.shutdown_gracefully();
        }
        can_send
    }

    /// Records the start of a TLS handshake.
    pub(crate) fn begin_handshake(&self) {
        self.enter_phase(EXEMPT);
    }

    /// Records the end of the handshake, in which the client requested the server `name`.
    pub(crate) fn finish_handshake(&self, name: Option<&str>) {
        let _set_once = self.sni.set(name.map(Box::from));
        self.enter_phase(IDLE);
    }

    /// Records the version of TLS, for logs.
    pub(crate) fn set_tls_version(&self, version: Option<ProtocolVersion>) {
        let minor = if version == Some(ProtocolVersion::TLSv1_2) { 2 } else { 3 };
        self.tls_minor.store(minor, Ordering::Relaxed);
    }

    pub(crate) fn tls_version(&self) -> Option<&'static str> {
        match self.tls_minor.load(Ordering::Relaxed) {
            0 => None,
            2 => Some("1.2"),
            _ => Some("1.3"),
        }
    }

    /// Records the end of a handshake with another node.
    pub(crate) fn finish_node_handshake(&self, handshake: Handshake) {
        let _set_once = self.node.set(Box::new(handshake));
        self.enter_phase(IDLE);
    }

    /// The peer's credentials, if this is a TLS connection from another node.
    pub fn node(&self) -> Option<&Handshake> {
        self.node.get().map(Box::as_ref)
    }

    /// Over TLS: the server name (SNI) of the handshake, if any.
    pub(crate) fn sni(&self) -> Option<Option<&str>> {
        self.sni.get().map(Option::as_deref)
    }

    /// Whether the connection uses TLS, with a client or with another node.
    pub(crate) fn is_tls(&self) -> bool {
        self.sni.get().is_some() || self.node.get().is_some()
    }

    /// Records that the client reads buffered bytes while writes are blocked.
    pub(crate) fn record_drain(&self) {
        if self.write_blocked.load(Ordering::Relaxed) > 0 {
            let now = self.clock.millis();
            self.write_blocked.store(now + 1, Ordering::Relaxed);
            self.last_byte.store(now, Ordering::Relaxed);
        }
    }

    /// Records that the connection uses HTTP/2, or HTTP/3, which has the same limits.
    pub(crate) fn set_http2(&self) {
        self.is_http2.store(true, Ordering::Relaxed);
        self.enter_phase(IDLE);
    }

    /// Like `set_http2` for a parked connection: frames without a request do not restart its idle
    /// timer.
    pub(crate) fn resume_http2(&self, idle_since: u64) {
        self.is_http2.store(true, Ordering::Relaxed);
        self.phase.store(idle_since << 2 | IDLE, Ordering::Relaxed);
    }

    /// Starts `tunnel` after the response that announces it.
    pub(crate) fn set_tunnel(&self, tunnel: Tunnel) {
        self.set_body_framing(BodyFraming::Tunnel);
        *self.tunnel.lock() = Some(tunnel);
    }

    /// The tunnel to start now, if any. A tunnel has its own timeouts.
    pub(crate) fn take_tunnel(&self) -> Option<Tunnel> {
        let tunnel = self.tunnel.lock().take()?;
        self.enter_phase(EXEMPT);
        Some(tunnel)
    }

    /// Records the body framing of the last read head.
    pub(crate) fn set_body_framing(&self, framing: BodyFraming) {
        let packed = match framing {
            BodyFraming::Empty => NO_BODY,
            BodyFraming::Chunked => CHUNKED,
            BodyFraming::Tunnel => TUNNEL,
            BodyFraming::Length(length) => length.saturating_add(LENGTH),
        };
        self.framing.store(packed, Ordering::Relaxed);
    }

    /// Takes the body framing of the last read head.
    pub(crate) fn take_body_framing(&self) -> Option<BodyFraming> {
        let packed = self.framing.load(Ordering::Relaxed);
        if packed != UNKNOWN {
            self.framing.store(UNKNOWN, Ordering::Relaxed);
        }
        match packed {
            UNKNOWN => None,
            NO_BODY => Some(BodyFraming::Empty),
            CHUNKED => Some(BodyFraming::Chunked),
            TUNNEL => Some(BodyFraming::Tunnel),
            length => Some(BodyFraming::Length(length - LENGTH)),
        }
    }

    /// Whether the connection uses HTTP/2, as far as known.
    pub(crate) fn is_http2(&self) -> bool {
        self.is_http2.load(Ordering::Relaxed)
    }

    /// Records that a line of the current head ended in a bare LF.
    pub(crate) fn record_bare_lf(&self) {
        self.bare_lf.store(true, Ordering::Relaxed);
    }

    /// Whether the head of the current request had a line that ended in a bare LF.
    pub(crate) fn take_bare_lf(&self) -> bool {
        self.bare_lf.load(Ordering::Relaxed) && self.bare_lf.swap(false, Ordering::Relaxed)
    }

    /// Records a read; `is_progress`: it contained bytes of a message.
    pub(crate) fn record_read(&self, is_progress: bool) {
        let now = self.clock.millis();
        if is_progress {
            self.last_byte.store(now, Ordering::Relaxed);
        }
        let is_idle = self.phase.load(Ordering::Relaxed) & 3 == IDLE;
        if is_idle && !self.is_http2.load(Ordering::Relaxed) {
            self.phase.store(now << 2 | HEAD, Ordering::Relaxed);
        }
    }

    /// Records a write and its message bytes, or that the socket is full.
    pub(crate) fn record_write(&self, progress: Poll<IoProgress>) {
        let now = self.clock.millis();
        let was_blocked = self.write_blocked.load(Ordering::Relaxed) > 0;
        if let Poll::Ready(IoProgress { has_message, body_bytes }) = progress {
            self.rate.meter.record_bytes(body_bytes);
            if has_message {
                self.last_byte.store(now, Ordering::Relaxed);
            }
            if was_blocked {
                self.write_blocked.store(0, Ordering::Relaxed);
                self.rate.meter.end_wait(now);
                // The request has ended, but its response was unsent: the idle time starts now.
                if self.phase.load(Ordering::Relaxed) & 3 == IDLE {
                    self.phase.store(now << 2 | IDLE, Ordering::Relaxed);
                }
            }
        } else if !was_blocked {
            self.write_blocked.store(now + 1, Ordering::Relaxed);
            self.rate.meter.start_wait(now);
        }
    }

    /// The limit that the connection exceeds, if any.
    pub(crate) fn find_timeout(&self, timeouts: &ClientTimeouts) -> Option<TimeoutKind> {
        let now = self.clock.millis();
        let elapsed = |from: u64| Duration::from_millis(now.saturating_sub(from));
        let blocked = self.write_blocked.load(Ordering::Relaxed);
        if blocked > 0 && elapsed(blocked - 1) > timeouts.send {
            return Some(TimeoutKind::Send);
        }
        if self.rate.meter.is_below(timeouts.min_rate, now) {
            return Some(TimeoutKind::Rate);
        }
        let phase = self.phase.load(Ordering::Relaxed);
        match phase & 3 {
            HEAD if elapsed(phase >> 2) > timeouts.head => Some(TimeoutKind::Head),
            IDLE if blocked == 0 && elapsed(phase >> 2) > timeouts.idle => Some(TimeoutKind::Idle),
            SERVING if self.is_stalled(timeouts.stall, now) => Some(TimeoutKind::Stall),
            _ => None,
        }
    }

    /// The silence of a stream does not count once it has ended: the upload of a gRPC call is
    /// dropped a moment before its response is sent.
    fn is_stalled(&self, timeouts: StallTimeouts, now: u64) -> bool {
        let last_byte = self.last_byte.load(Ordering::Relaxed);
        let (since, limit) = match self.rate.find_end_of_streams() {
            Some(end) => (last_byte.max(end), timeouts.default),
            None => (last_byte, timeouts.streams),
        };
        Duration::from_millis(now.saturating_sub(since)) > limit
    }
}

/// A limit that a connection exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutKind {
    Head,
    Idle,
    Send,
    Rate,
    Stall,
}

impl TimeoutKind {
    pub const ALL: [Self; 5] = [Self::Head, Self::Idle, Self::Send, Self::Rate, Self::Stall];

    /// The label used in metrics and logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Head => "head_timeout",
            Self::Idle => "idle_timeout",
            Self::Send => "send_timeout",
            Self::Rate => "least_rate",
            Self::Stall => "silence",
        }
    }
}

/// A request in flight on a connection.
#[derive(Debug)]
pub struct RequestGuard {
    connection: Arc<Connection>,
    stream: Option<StreamGuard>,
    /// The request's concurrency limit permits.
    pub(crate) permits: InFlightPermits,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.load.0.fetch_sub(1, Ordering::Relaxed);
        connection.has_unsent.store(true, Ordering::Relaxed);
        // Over HTTP/1 a response may end long before a slow client has received it.
        if !self.permits.is_empty() && !connection.is_http2() {
            let mut permits = connection.permits.lock();
            permits.append(take(&mut self.permits));
            connection.has_permits.store(true, Ordering::Relaxed);
        }
        if connection.in_flight.fetch_sub(1, Ordering::Relaxed) == 1 {
            connection.enter_phase(IDLE);
        }
    }
}

impl RequestGuard {
    /// Over HTTP/2 a body may wait for the client's flow-control window while the socket is idle
    /// (RFC 9113 §5.2).
    pub(crate) fn begin_client_wait(&self) -> Option<ClientWaitGuard> {
        let connection = &self.connection;
        connection.is_http2.load(Ordering::Relaxed).then(|| connection.rate.start_wait())
    }

    /// Marks the response as a stream, which may be idle.
    pub(crate) fn mark_stream(&mut self) {
        self.stream = Some(self.connection.rate.begin_stream());
    }
}

#[cfg(test)]
mod tests;
