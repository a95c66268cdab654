//! The state of a connection, its deadlines, and how a request can end it.
//!
//! A connection's task, socket and requests share a [`Connection`]. A service may end it during its
//! own response, which test servers need: [`Connection::close`], [`Connection::reset`],
//! [`Connection::close_when_flushed`]. With a 101 it becomes a tunnel: [`Connection::upgrade_to_tunnel`].
//!
//! # Invariants
//! - A head is timed from its first byte; a connection is idle only without a request in flight.
//! - A response is timed only while the client reads nothing, not while the service produces it.
//! - A connection that closes after a number of bytes has passed all of them to the kernel.

use std::any::Any;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::HeaderValue;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::sleep_until;

use crate::close_delimited::CloseDelimited;
use crate::http1_framing::BodyFraming;
use crate::interim::Http1Interims;
use crate::listener::idle::{CLOSE_TIMEOUT, Entry, FIRST_REQUEST_GRACE, IdleConnections};
use crate::listener::limits::{Limits, TimeoutKind};
use crate::rate_meter::{MinRate, RateMeter};

/// The protocol of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

/// The future that relays an upgraded connection.
struct Tunnel(Pin<Box<dyn Future<Output = ()> + Send>>);

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tunnel")
    }
}

/// A connection of a listener.
#[derive(Debug)]
pub struct Connection {
    peer_ip: IpAddr,
    /// The client address reported by a trusted proxy.
    proxied_ip: OnceLock<IpAddr>,
    client_ip_header: OnceLock<HeaderValue>,
    /// Set for TLS connections.
    handshake: OnceLock<Handshake>,
    idle: Arc<IdleConnections>,
    state: Mutex<State>,
    min_rate: Option<MinRate>,
    /// Its times are milliseconds since `opened_at`.
    rate: RateMeter,
    opened_at: Instant,
    /// Notified when a head or handshake begins, which brings the deadline forward.
    head_started: Notify,
    /// Tells the connection's task to close it immediately.
    pub(super) closed: Notify,
    /// Tells the task to close the connection after the current requests, because another one needs
    /// its permit.
    pub(super) drain: Arc<Notify>,
    /// Tells the task to poll the connection again, because there is data to flush.
    pub(super) repoll: Notify,
    pub(super) interims: Http1Interims,
    pub(super) close_delimited: CloseDelimited,
    is_reset: AtomicBool,
    closes_when_flushed: AtomicBool,
    tunnel: Mutex<Option<Tunnel>>,
    /// State of the service that lives as long as this connection.
    attached: Mutex<Option<Box<dyn Any + Send>>>,
}

#[derive(Debug)]
struct State {
    protocol: Protocol,
    requests: u32,
    /// Number of responses that wait for the client.
    sending: u32,
    idle_since: Instant,
    handshake_since: Option<Instant>,
    head_since: Option<Instant>,
    /// When writes to the socket became blocked.
    blocked_since: Option<Instant>,
    written_at: Instant,
    /// Bytes arrived between two requests: the next head has begun.
    has_partial_head: bool,
    /// The last request has a body that may not be read completely.
    has_body: bool,
    /// A response has ended, but the kernel may not have all its bytes yet.
    is_unsent: bool,
    /// Set once the connection is draining: how long it may then stay idle.
    drain_timeout: Option<Duration>,
    /// The body framing of the last HTTP/1 head, until the socket has taken it.
    body_framing: Option<BodyFraming>,
    /// A line of the last HTTP/1 head ended with a bare LF.
    has_bare_lf: bool,
    entry: Option<Entry>,
}

impl Connection {
    pub(super) fn new(
        peer_ip: IpAddr,
        idle: Arc<IdleConnections>,
        min_rate: Option<MinRate>,
    ) -> Arc<Self> {
        let now = sys::now();
        let drain = Arc::new(Notify::new());
        let state = State {
            protocol: Protocol::Http1,
            requests: 0,
            sending: 0,
            idle_since: now,
            handshake_since: None,
            head_since: None,
            blocked_since: None,
            written_at: now,
            has_partial_head: false,
            has_body: false,
            is_unsent: false,
            drain_timeout: None,
            body_framing: None,
            has_bare_lf: false,
            entry: Some(idle.insert(now + FIRST_REQUEST_GRACE, Arc::clone(&drain))),
        };
        Arc::new(Self {
            peer_ip,
            proxied_ip: OnceLock::new(),
            client_ip_header: OnceLock::new(),
            handshake: OnceLock::new(),
            idle,
            state: Mutex::new(state),
            min_rate,
            rate: RateMeter::default(),
            opened_at: now,
            head_started: Notify::new(),
            closed: Notify::new(),
            drain,
            repoll: Notify::new(),
            interims: Http1Interims::default(),
            close_delimited: CloseDelimited::default(),
            is_reset: AtomicBool::new(false),
            closes_when_flushed: AtomicBool::new(false),
            tunnel: Mutex::new(None),
            attached: Mutex::new(None),
        })
    }

    /// Records the client address reported by a trusted proxy.
    pub(super) fn set_proxied_ip(&self, client: IpAddr) {
        let _set_once = self.proxied_ip.set(client);
    }

    /// Keeps `state` for the next request on this connection.
    pub fn attach<T: Any + Send>(&self, state: T) {
        *self.attached.lock() = Some(Box::new(state));
    }

    /// Takes the state that an earlier request attached.
    pub fn detach<T: Any + Send>(&self) -> Option<T> {
        self.attached.lock().take()?.downcast().ok().map(|state| *state)
    }

    /// The client's address.
    pub fn client_ip(&self) -> IpAddr {
        self.proxied_ip.get().copied().unwrap_or(self.peer_ip)
    }

    /// The client's address as a header value, formatted once for all its requests.
    pub fn client_ip_header(&self) -> &HeaderValue {
        self.client_ip_header.get_or_init(|| {
            HeaderValue::try_from(self.client_ip().to_string()).expect("an address is visible text")
        })
    }

    /// The result of the TLS handshake: the SNI name, and the names in the client's certificate.
    /// `None`: plaintext.
    pub fn handshake(&self) -> Option<&Handshake> {
        self.handshake.get()
    }

    /// Runs `tunnel` once the 101 response is sent. The tunnel keeps the connection's permit, and
    /// is dropped when the listener closes idle connections.
    pub fn upgrade_to_tunnel(&self, tunnel: impl Future<Output = ()> + Send + 'static) {
        let tunnel = Tunnel(Box::pin(tunnel));
        self.set_body_framing(BodyFraming::Tunnel);
        *self.tunnel.lock() = Some(tunnel);
    }

    /// Takes the tunnel, if the connection was upgraded. The connection is then never idle again.
    pub(super) fn take_tunnel(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let tunnel = self.tunnel.lock().take()?;
        self.start_drain(CLOSE_TIMEOUT);
        Some(tunnel.0)
    }

    /// Closes the connection immediately; buffered data is lost.
    pub fn close(&self) {
        self.closed.notify_one();
    }

    /// Closes the connection immediately with RST instead of FIN.
    pub fn reset(&self) {
        self.is_reset.store(true, Ordering::Relaxed);
        self.closed.notify_one();
    }

    /// Closes the connection as soon as everything written so far is flushed to the kernel.
    pub fn close_when_flushed(&self) {
        self.closes_when_flushed.store(true, Ordering::Release);
        self.repoll.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The state is only counters and times, so it stays usable after a panic.
        self.state.lock()
    }

    /// Removes the connection from the listener's idle list.
    fn leave_idle(&self, state: &mut State) {
        if let Some(entry) = state.entry.take() {
            self.idle.remove(entry);
        }
    }

    fn enter_idle(&self, state: &mut State) {
        if state.entry.is_none() && state.drain_timeout.is_none() {
            state.entry = Some(self.idle.insert(state.idle_since, Arc::clone(&self.drain)));
        }
    }

    /// Sets the protocol. With HTTP/2, bytes between requests do not begin a head.
    pub(super) fn set_protocol(&self, protocol: Protocol) {
        let mut state = self.state();
        state.protocol = protocol;
        if protocol == Protocol::Http2 {
            self.await_first_request(&mut state);
        }
    }

    /// Restarts the wait for the first request: the bytes received so far are not part of one.
    fn await_first_request(&self, state: &mut State) {
        let now = sys::now();
        (state.idle_since, state.head_since, state.has_partial_head) = (now, None, false);
        self.leave_idle(state);
        state.entry = Some(self.idle.insert(now + FIRST_REQUEST_GRACE, Arc::clone(&self.drain)));
    }

    /// The client has begun a handshake.
    pub(super) fn on_handshake_start(&self) {
        let mut state = self.state();
        self.await_first_request(&mut state);
        state.handshake_since = Some(state.idle_since);
        drop(state);
        self.head_started.notify_one();
    }

    /// The handshake is complete.
    pub(super) fn on_handshake_done(&self, handshake: Handshake) {
        let mut state = self.state();
        self.await_first_request(&mut state);
        state.handshake_since = None;
        let _set_once = self.handshake.set(handshake);
    }

    /// A request has arrived. `has_body`: a body may follow.
    pub(super) fn on_request_start(&self, has_body: bool) {
        let mut state = self.state();
        self.leave_idle(&mut state);
        state.requests += 1;
        (state.head_since, state.has_partial_head, state.has_body) = (None, false, has_body);
    }

    /// A request has ended. `was_sending`: its response was waiting for the client. With HTTP/1.1
    /// the rest of the response is flushed next.
    pub(super) fn on_request_end(&self, was_sending: bool) {
        let mut state = self.state();
        state.requests -= 1;
        if was_sending {
            self.end_sending(&mut state);
        }
        if state.requests == 0 {
            self.rate.reset();
            state.idle_since = sys::now();
            match state.protocol {
                Protocol::Http1 => state.is_unsent = true,
                Protocol::Http2 => self.enter_idle(&mut state),
            }
        }
    }

    /// A response starts or stops waiting for the client.
    pub(super) fn set_sending(&self, is_sending: bool) {
        let mut state = self.state();
        if is_sending {
            if state.sending == 0 {
                state.written_at = sys::now();
                if state.protocol == Protocol::Http2 {
                    self.rate.start_wait(self.to_millis(state.written_at));
                }
            }
            state.sending += 1;
        } else {
            self.end_sending(&mut state);
        }
    }

    fn end_sending(&self, state: &mut State) {
        state.sending -= 1;
        if state.sending == 0 && state.protocol == Protocol::Http2 {
            self.rate.end_wait(self.to_millis(sys::now()));
        }
    }

    fn to_millis(&self, time: Instant) -> u64 {
        sys::millis(time.saturating_duration_since(self.opened_at))
    }

    /// Counts sent bytes of response bodies, over HTTP/2 or HTTP/3.
    pub(super) fn record_body_bytes(&self, bytes: usize) {
        self.rate.record_bytes(bytes);
    }

    fn is_below_min_rate(&self, now: Instant) -> bool {
        let _state = self.state(); // the streams of HTTP/3 start and end waits on other threads
        self.min_rate.is_some_and(|min| self.rate.is_below(min, self.to_millis(now)))
    }

    /// Marks the connection as closing after its current requests. It is aborted if it is still
    /// open `timeout` after the last one.
    pub(super) fn start_drain(&self, timeout: Duration) {
        let mut state = self.state();
        self.leave_idle(&mut state);
        (state.drain_timeout, state.idle_since) = (Some(timeout), sys::now());
        state.has_body &= state.requests > 0; // an idle connection has read everything
    }

    /// Whether the connection closes after its current requests.
    pub(super) fn is_draining(&self) -> bool {
        self.state().drain_timeout.is_some()
    }

    pub(super) fn set_body_framing(&self, body_framing: BodyFraming) {
        self.state().body_framing = Some(body_framing);
    }

    pub(super) fn take_body_framing(&self) -> Option<BodyFraming> {
        self.state().body_framing.take()
    }

    pub(super) fn record_bare_lf(&self) {
        self.state().has_bare_lf = true;
    }

    pub(super) fn take_bare_lf(&self) -> bool {
        std::mem::take(&mut self.state().has_bare_lf)
    }

    /// The socket delivered bytes.
    pub(super) fn on_read(&self) {
        let mut state = self.state();
        if state.requests == 0 && state.protocol == Protocol::Http1 && !state.has_partial_head {
            state.has_partial_head = true;
            self.leave_idle(&mut state);
        }
    }

    /// A read would block. Starts the head timeout if part of a head has arrived.
    pub(super) fn on_read_pending(&self) {
        let mut state = self.state();
        if state.requests == 0 && state.has_partial_head && state.head_since.is_none() {
            state.head_since = Some(sys::now());
            drop(state);
            self.head_started.notify_one();
        }
    }

    /// Records whether the socket accepted bytes.
    pub(super) fn on_write(&self, is_accepted: bool) {
        let mut state = self.state();
        if is_accepted {
            (state.written_at, state.blocked_since) = (sys::now(), None);
        } else if state.blocked_since.is_none() {
            state.blocked_since = Some(sys::now());
        }
    }

    /// Everything written so far has been flushed to the kernel.
    pub(super) fn on_flush(&self) {
        let mut state = self.state();
        if state.requests == 0 && std::mem::take(&mut state.is_unsent) && !state.has_partial_head {
            self.enter_idle(&mut state);
        }
        drop(state);
        if self.closes_when_flushed.load(Ordering::Acquire) {
            self.close();
        }
    }

    /// Whether the connection must close with RST.
    pub(super) fn is_reset(&self) -> bool {
        self.is_reset.load(Ordering::Relaxed)
    }

    /// Whether closing now would cause a RST because of unread input, which can destroy the last
    /// response (RFC 9112 §9.6).
    pub(super) fn has_unread(&self) -> bool {
        let state = self.state();
        state.protocol == Protocol::Http1 && (state.has_partial_head || state.has_body)
    }

    /// Waits until one of `limits` is exceeded. Cancel safe.
    pub(super) async fn wait_for_timeout(&self, limits: &Limits) -> TimeoutKind {
        // Limits the delay for events without a notification, such as a blocked socket.
        let max_sleep = limits.head_timeout.min(limits.idle_timeout).min(limits.send_timeout);
        loop {
            let now = sys::now();
            if self.is_below_min_rate(now) {
                return TimeoutKind::Send;
            }
            let next_check = match self.deadline(limits) {
                Some((at, limit)) if at <= now => return limit,
                Some((at, _)) => at.min(now + max_sleep),
                None => now + max_sleep,
            };
            tokio::select! {
                () = sleep_until(next_check.into()) => {}
                () = self.head_started.notified() => {}
            }
        }
    }

    fn deadline(&self, limits: &Limits) -> Option<(Instant, TimeoutKind)> {
        let state = self.state();
        if let (Some(since), Some(tls)) = (state.handshake_since, &limits.tls) {
            return Some((since + tls.handshake_timeout, TimeoutKind::Handshake));
        }
        if let Some(since) = state.blocked_since {
            return Some((since + limits.send_timeout, TimeoutKind::Send));
        }
        if state.requests > 0 {
            let is_sending = state.sending > 0;
            return is_sending.then(|| (state.written_at + limits.send_timeout, TimeoutKind::Send));
        }
        if let Some(since) = state.head_since {
            return Some((since + limits.head_timeout, TimeoutKind::Head));
        }
        let limit = state.drain_timeout.unwrap_or(limits.idle_timeout);
        Some((state.idle_since + limit, TimeoutKind::Idle))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if let Some(entry) = state.entry.take() {
            self.idle.remove(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Whether a client of HTTP/2 times out that reads this many body bytes each second.
    async fn times_out(bytes: usize, min_rate: Option<MinRate>) -> bool {
        let limits = crate::start::listener_limits(&Default::default());
        let connection = Connection::new([127, 0, 0, 1].into(), Arc::default(), min_rate);
        connection.set_protocol(Protocol::Http2);
        connection.on_request_start(false);
        connection.set_sending(true);
        for _ in 0..200 {
            connection.on_write(true);
            connection.record_body_bytes(bytes);
            if timeout(Duration::from_secs(1), connection.wait_for_timeout(&limits)).await.is_ok() {
                return true;
            }
        }
        false
    }

    #[tokio::test(start_paused = true)]
    async fn pings_and_tiny_windows_do_not_keep_a_response_open() {
        let min_rate = Some(MinRate { bytes: 256, grace: Duration::from_secs(60) });
        assert!(times_out(0, min_rate).await);
        assert!(times_out(200, min_rate).await);
        assert!(!times_out(300, min_rate).await);
        assert!(!times_out(0, None).await, "the send timeout alone misses it");
    }
}
