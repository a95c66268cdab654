//! The state of a connection, its deadlines, and how a request can end it.
//!
//! A connection's task, socket and requests share a [`Connection`]. A service may end it during its
//! own response, which test servers need: [`Connection::close`], [`Connection::reset`],
//! [`Connection::close_when_flushed`]. With a 101 it becomes a tunnel: [`Connection::becomes`].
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
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::sleep_until;

use crate::http1_framing::Follows;
use crate::interim::Http1Interims;
use crate::listener::idle::{Entry, FIRST_REQUEST, IdleConnections, LAST_WORDS};
use crate::listener::limits::{Limits, Overdue};
use crate::stream::Handshake;
use crate::sys;

/// The protocol of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

/// What carries the bytes of another protocol.
struct Tunnel(Pin<Box<dyn Future<Output = ()> + Send>>);

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tunnel")
    }
}

/// A connection of a listener.
#[derive(Debug)]
pub struct Connection {
    from: IpAddr,
    /// The client that a trusted proxy has named.
    announced: OnceLock<IpAddr>,
    from_header: OnceLock<HeaderValue>,
    /// Over TLS.
    handshake: OnceLock<Handshake>,
    idle: Arc<IdleConnections>,
    state: Mutex<State>,
    /// A head has begun, which brings the deadline forward.
    head_began: Notify,
    /// The task must end the connection at once.
    pub(super) closed: Notify,
    /// The task must end it after the current requests: another connection needs its permit.
    pub(super) retired: Arc<Notify>,
    /// The task must poll again: there is data to flush.
    pub(super) polled: Notify,
    pub(super) interims: Http1Interims,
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
    /// Since when the socket accepts no data.
    blocked_since: Option<Instant>,
    wrote: Instant,
    /// Bytes arrived between two requests: the next head has begun.
    has_partial_head: bool,
    /// The last request has a body that may not be read completely.
    has_body: bool,
    /// A response has ended, but the kernel may not have all its bytes yet.
    is_unsent: bool,
    /// Set once it is asked to end: how long it may then be without a request.
    ends_within: Option<Duration>,
    /// What follows the last HTTP/1 head, until the socket has taken it.
    follows: Option<Follows>,
    /// A line of the last HTTP/1 head ended with a bare LF.
    has_bare_lf: bool,
    entry: Option<Entry>,
}

impl Connection {
    pub(super) fn new(from: IpAddr, idle: Arc<IdleConnections>) -> Arc<Self> {
        let (now, retired) = (sys::now(), Arc::new(Notify::new()));
        let state = State {
            protocol: Protocol::Http1,
            requests: 0,
            sending: 0,
            idle_since: now,
            handshake_since: None,
            head_since: None,
            blocked_since: None,
            wrote: now,
            has_partial_head: false,
            has_body: false,
            is_unsent: false,
            ends_within: None,
            follows: None,
            has_bare_lf: false,
            entry: Some(idle.add(now + FIRST_REQUEST, Arc::clone(&retired))),
        };
        Arc::new(Self {
            from,
            announced: OnceLock::new(),
            from_header: OnceLock::new(),
            handshake: OnceLock::new(),
            idle,
            state: Mutex::new(state),
            head_began: Notify::new(),
            closed: Notify::new(),
            retired,
            polled: Notify::new(),
            interims: Http1Interims::default(),
            is_reset: AtomicBool::new(false),
            closes_when_flushed: AtomicBool::new(false),
            tunnel: Mutex::new(None),
            attached: Mutex::new(None),
        })
    }

    /// A trusted proxy has named its client.
    pub(super) fn is_announced(&self, client: IpAddr) {
        let _set_once = self.announced.set(client);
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
    pub fn from(&self) -> IpAddr {
        self.announced.get().copied().unwrap_or(self.from)
    }

    /// The same as a header value, which is formatted once for all its requests.
    pub fn format_from(&self) -> &HeaderValue {
        self.from_header.get_or_init(|| {
            HeaderValue::try_from(self.from().to_string()).expect("an address is visible text")
        })
    }

    /// What the handshake has said: the name that the client asked for, and the names in its certificate.
    /// `None`: clear text.
    pub fn handshake(&self) -> Option<&Handshake> {
        self.handshake.get()
    }

    /// Has `tunnel` run once the response, a 101, is sent: it keeps the connection's permit, and is
    /// dropped when the listener ends what is idle.
    pub fn becomes(&self, tunnel: impl Future<Output = ()> + Send + 'static) {
        let tunnel = Tunnel(Box::pin(tunnel));
        self.set_follows(Follows::Tunnel);
        *self.tunnel.lock() = Some(tunnel);
    }

    /// What it has become, if anything: then it is never idle again.
    pub(super) fn tunnel(&self) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let tunnel = self.tunnel.lock().take()?;
        self.is_asked_to_end(LAST_WORDS);
        Some(tunnel.0)
    }

    /// Closes it at once; buffered data is lost.
    pub fn close(&self) {
        self.closed.notify_one();
    }

    /// Closes it at once with RST instead of FIN.
    pub fn reset(&self) {
        self.is_reset.store(true, Ordering::Relaxed);
        self.closed.notify_one();
    }

    /// Closes it as soon as the kernel has everything written so far.
    pub fn close_when_flushed(&self) {
        self.closes_when_flushed.store(true, Ordering::Release);
        self.polled.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Only counters and times, so a panic leaves them usable.
        self.state.lock()
    }

    /// Removes it from the idle connections.
    fn leave_idle(&self, state: &mut State) {
        if let Some(entry) = state.entry.take() {
            self.idle.remove(entry);
        }
    }

    fn enter_idle(&self, state: &mut State) {
        if state.entry.is_none() && state.ends_within.is_none() {
            state.entry = Some(self.idle.add(state.idle_since, Arc::clone(&self.retired)));
        }
    }

    /// Sets the protocol. With HTTP/2, bytes between requests do not begin a head.
    pub(super) fn speaks(&self, protocol: Protocol) {
        let mut state = self.state();
        state.protocol = protocol;
        if protocol == Protocol::Http2 {
            self.has_no_request_yet(&mut state);
        }
    }

    /// What came so far is no part of a request.
    fn has_no_request_yet(&self, state: &mut State) {
        let now = sys::now();
        (state.idle_since, state.head_since, state.has_partial_head) = (now, None, false);
        self.leave_idle(state);
        state.entry = Some(self.idle.add(now + FIRST_REQUEST, Arc::clone(&self.retired)));
    }

    /// The client has begun a handshake.
    pub(super) fn begins_handshake(&self) {
        let mut state = self.state();
        self.has_no_request_yet(&mut state);
        state.handshake_since = Some(state.idle_since);
        drop(state);
        self.head_began.notify_one();
    }

    /// The handshake is complete.
    pub(super) fn ended_handshake(&self, handshake: Handshake) {
        let mut state = self.state();
        self.has_no_request_yet(&mut state);
        state.handshake_since = None;
        let _set_once = self.handshake.set(handshake);
    }

    /// A request has arrived; `has_body` tells whether a body may follow.
    pub(super) fn begin(&self, has_body: bool) {
        let mut state = self.state();
        self.leave_idle(&mut state);
        state.requests += 1;
        (state.head_since, state.has_partial_head, state.has_body) = (None, false, has_body);
    }

    /// A request has ended; `was_sending` tells whether its response waited for the client. With
    /// HTTP/1.1 the rest of the response is flushed next.
    pub(super) fn end(&self, was_sending: bool) {
        let mut state = self.state();
        state.requests -= 1;
        state.sending -= u32::from(was_sending);
        if state.requests == 0 {
            state.idle_since = sys::now();
            match state.protocol {
                Protocol::Http1 => state.is_unsent = true,
                Protocol::Http2 => self.enter_idle(&mut state),
            }
        }
    }

    /// A response starts or stops waiting for the client.
    pub(super) fn sends(&self, sends: bool) {
        let mut state = self.state();
        if sends {
            if state.sending == 0 {
                state.wrote = sys::now();
            }
            state.sending += 1;
        } else {
            state.sending -= 1;
        }
    }

    /// The task asks it to end after the current requests, and cuts it so long after the last one.
    pub(super) fn is_asked_to_end(&self, within: Duration) {
        let mut state = self.state();
        self.leave_idle(&mut state);
        (state.ends_within, state.idle_since) = (Some(within), sys::now());
        state.has_body &= state.requests > 0; // an idle connection has read everything
    }

    pub(super) fn set_follows(&self, follows: Follows) {
        self.state().follows = Some(follows);
    }

    pub(super) fn take_follows(&self) -> Option<Follows> {
        self.state().follows.take()
    }

    pub(super) fn note_bare_lf(&self) {
        self.state().has_bare_lf = true;
    }

    pub(super) fn take_bare_lf(&self) -> bool {
        std::mem::take(&mut self.state().has_bare_lf)
    }

    /// The socket delivered bytes.
    pub(super) fn read_some(&self) {
        let mut state = self.state();
        if state.requests == 0 && state.protocol == Protocol::Http1 && !state.has_partial_head {
            state.has_partial_head = true;
            self.leave_idle(&mut state);
        }
    }

    /// The socket has no more bytes for now: an incomplete request is a partial head.
    pub(super) fn read_none(&self) {
        let mut state = self.state();
        if state.requests == 0 && state.has_partial_head && state.head_since.is_none() {
            state.head_since = Some(sys::now());
            drop(state);
            self.head_began.notify_one();
        }
    }

    /// Whether the socket accepted bytes.
    pub(super) fn wrote(&self, some: bool) {
        let mut state = self.state();
        if some {
            (state.wrote, state.blocked_since) = (sys::now(), None);
        } else if state.blocked_since.is_none() {
            state.blocked_since = Some(sys::now());
        }
    }

    /// The kernel has everything written so far.
    pub(super) fn flushed(&self) {
        let mut state = self.state();
        if state.requests == 0 && std::mem::take(&mut state.is_unsent) && !state.has_partial_head {
            self.enter_idle(&mut state);
        }
        drop(state);
        if self.closes_when_flushed.load(Ordering::Acquire) {
            self.close();
        }
    }

    /// Whether it closes with RST.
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
    pub(super) async fn overdue(&self, limits: &Limits) -> Overdue {
        // Limits the delay for events without a notification, such as a blocked socket.
        let glance = limits.head_timeout.min(limits.idle_timeout).min(limits.send_timeout);
        loop {
            let now = sys::now();
            let look_again = match self.deadline(limits) {
                Some((at, limit)) if at <= now => return limit,
                Some((at, _)) => at.min(now + glance),
                None => now + glance,
            };
            tokio::select! {
                () = sleep_until(look_again.into()) => {}
                () = self.head_began.notified() => {}
            }
        }
    }

    fn deadline(&self, limits: &Limits) -> Option<(Instant, Overdue)> {
        let state = self.state();
        if let (Some(since), Some(tls)) = (state.handshake_since, &limits.tls) {
            return Some((since + tls.handshake_timeout, Overdue::Handshake));
        }
        if let Some(since) = state.blocked_since {
            return Some((since + limits.send_timeout, Overdue::Send));
        }
        if state.requests > 0 {
            let waits = state.sending > 0;
            return waits.then(|| (state.wrote + limits.send_timeout, Overdue::Send));
        }
        if let Some(since) = state.head_since {
            return Some((since + limits.head_timeout, Overdue::Head));
        }
        let limit = state.ends_within.unwrap_or(limits.idle_timeout);
        Some((state.idle_since + limit, Overdue::Idle))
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
