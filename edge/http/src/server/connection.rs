//! A client connection, as its task, its listener and its requests share it.
//!
//! Only the task owns the socket. The listener and the requests end a connection by sending the task
//! an `Order`, or by [`Connection::abort`].

use std::any::Any;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

use futures_util::FutureExt as _;
use http::HeaderValue;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::stream::Handshake;
use meridian_control_tls::client_roots::ClientChain;
use parking_lot::Mutex;

use crate::clock::TimeSource;
use crate::http1_framing::BodyFraming;
use crate::server::activity::{Activity, Phase};
use crate::server::http1_state::Http1State;
use crate::server::latch::Latch;
use crate::server::limits::{Limits, TimeoutKind};
use crate::server::rate::{ClientWaitGuard, ConnectionRate, StreamGuard};

/// Number of requests in flight on the connections of one core. Aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CoreLoad(AtomicU64);

impl CoreLoad {
    pub fn request_count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The result of a TLS handshake.
#[derive(Debug)]
pub struct TlsSession {
    pub handshake: Handshake,
    /// For logs: "1.2" or "1.3".
    pub version: &'static str,
    /// The port takes only HTTPS. Its clients are visitors, and never other nodes.
    pub is_https_port: bool,
    /// Set if the handshake has requested a client certificate for a site.
    pub client_chain: Option<ClientChain>,
}

/// What the task of a connection is woken to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// Give up the task, if the connection is still idle.
    Park,
    /// Close after the requests in flight.
    Close,
    /// Close now, with RST.
    Reset,
}

/// A client connection.
pub struct Connection {
    client: Client,
    pub(crate) activity: Activity,
    pub http1: Http1State,
    requests: Requests,
    ending: Ending,
    /// The connection uses HTTP/2 or HTTP/3.
    is_multiplexed: AtomicBool,
    /// State of the handler that lives as long as the connection.
    attachment: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// Who is at the other end.
#[derive(Default)]
struct Client {
    /// Unset until it is known whether a PROXY header names another one than the peer's.
    address: OnceLock<SocketAddr>,
    ip_header: OnceLock<HeaderValue>,
    tls: OnceLock<Box<TlsSession>>,
    /// An edge or a front door, which closes its side only to cancel a request.
    is_node: AtomicBool,
}

#[derive(Default)]
struct Requests {
    in_flight: AtomicU32,
    /// The number so far, and its limit.
    count: AtomicU32,
    max: u32,
    load: Arc<CoreLoad>,
    /// A response has ended, but part of it may not have reached the socket yet.
    has_unsent: AtomicBool,
    /// What ended responses hold until they are sent, and whether there is any.
    held: Mutex<Vec<Box<dyn Send>>>,
    has_held: AtomicBool,
}

/// How the connection, or its task, is to end.
#[derive(Default)]
struct Ending {
    /// The next response announces that it is the last.
    is_announced: AtomicBool,
    is_closing: AtomicBool,
    is_reset: AtomicBool,
    aborts_when_flushed: AtomicBool,
    /// The start of the idle time in which the task was last ordered to park.
    park_ordered_for: AtomicU64,
    /// Runs after the last response.
    tunnel: Mutex<Option<BoxFuture<'static, ()>>>,
    order: Latch,
    abort: Latch,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("activity", &self.activity).finish_non_exhaustive()
    }
}

/// The client.
impl Connection {
    pub fn new(clock: Arc<dyn TimeSource>, load: Arc<CoreLoad>, max_requests: u32) -> Arc<Self> {
        Arc::new(Self {
            client: Client::default(),
            activity: Activity::new(clock),
            http1: Http1State::default(),
            requests: Requests { max: max_requests, load, ..Requests::default() },
            ending: Ending::default(),
            is_multiplexed: AtomicBool::new(false),
            attachment: OnceLock::new(),
        })
    }

    /// Sets the client's address, before the first request.
    pub fn set_client_address(&self, address: SocketAddr) {
        let _set_once = self.client.address.set(address);
    }

    /// The address of the peer, or the one that a trusted proxy has reported in a PROXY header.
    #[inline]
    pub fn client_address(&self) -> SocketAddr {
        self.client.address.get().copied().unwrap_or(SocketAddr::from(([0; 4], 0)))
    }

    pub fn client_ip(&self) -> IpAddr {
        self.client_address().ip().to_canonical()
    }

    /// The client's address as a header value, formatted once for all its requests.
    pub fn client_ip_header(&self) -> &HeaderValue {
        self.client.ip_header.get_or_init(|| {
            HeaderValue::try_from(self.client_ip().to_string()).expect("an address is visible text")
        })
    }

    pub(crate) fn finish_handshake(&self, session: TlsSession) {
        let _set_once = self.client.tls.set(Box::new(session));
        self.activity.enter(Phase::Idle);
    }

    /// `None`: plaintext.
    #[inline]
    pub fn tls(&self) -> Option<&TlsSession> {
        self.client.tls.get().map(Box::as_ref)
    }

    /// The TLS session, if the client came to a port that takes only HTTPS.
    #[inline]
    pub fn https(&self) -> Option<&TlsSession> {
        self.tls().filter(|tls| tls.is_https_port)
    }

    /// The certificates that the client has presented for a site.
    pub fn client_chain(&self) -> Option<&ClientChain> {
        self.tls()?.client_chain.as_ref()
    }

    /// The handshake on any port.
    pub fn handshake(&self) -> Option<&Handshake> {
        self.tls().map(|tls| &tls.handshake)
    }

    /// The handshake on a port where other nodes present their certificates.
    #[inline]
    pub fn node(&self) -> Option<&Handshake> {
        self.tls().filter(|tls| !tls.is_https_port).map(|tls| &tls.handshake)
    }

    /// Records that the client is an edge or a front door.
    #[inline]
    pub fn mark_from_node(&self) {
        self.client.is_node.store(true, Ordering::Relaxed);
    }

    pub fn is_from_node(&self) -> bool {
        self.client.is_node.load(Ordering::Relaxed)
    }

    /// Records that the connection uses HTTP/2 or HTTP/3.
    pub(crate) fn mark_multiplexed(&self) {
        self.is_multiplexed.store(true, Ordering::Relaxed);
    }

    #[inline]
    fn is_multiplexed(&self) -> bool {
        self.is_multiplexed.load(Ordering::Relaxed)
    }

    /// The handler's state for this connection, which is created at the first call. A handler uses
    /// only one type. The connection is no longer parked then, since it would lose that state.
    pub fn attach<T: Any + Default + Send + Sync>(&self) -> &T {
        let attachment = self.attachment.get_or_init(|| Box::new(T::default()));
        attachment.downcast_ref().expect("a handler attaches only one type")
    }

    #[inline]
    pub fn find_attachment<T: Any>(&self) -> Option<&T> {
        self.attachment.get()?.downcast_ref()
    }

    #[inline]
    pub const fn rate(&self) -> &Arc<ConnectionRate> {
        &self.activity.rate
    }

    #[inline]
    pub fn now(&self) -> Instant {
        self.activity.clock.mono()
    }

    /// The wall-clock time for responses.
    pub fn date(&self) -> SystemTime {
        self.activity.clock.wall()
    }
}

/// Its requests.
impl Connection {
    /// Marks a request as in flight until the guard is dropped.
    #[inline]
    pub fn begin_request(self: &Arc<Self>) -> RequestGuard {
        let requests = &self.requests;
        if requests.in_flight.fetch_add(1, Ordering::Relaxed) == 0 {
            self.rate().meter.reset();
        }
        requests.load.0.fetch_add(1, Ordering::Relaxed);
        self.activity.enter_at_last_byte(Phase::Serving);
        if requests.count.fetch_add(1, Ordering::Relaxed).saturating_add(1) >= requests.max {
            self.close_gracefully();
        }
        RequestGuard { connection: Arc::clone(self), stream: None }
    }

    /// Records a request that was answered as soon as it arrived.
    #[inline]
    pub(super) fn record_fast_path_request(&self) {
        self.rate().meter.reset();
        self.requests.count.fetch_add(1, Ordering::Relaxed);
        self.activity.enter_at_last_byte(Phase::Idle);
    }

    /// Whether a request is in flight.
    #[inline]
    pub(super) fn is_serving(&self) -> bool {
        self.requests.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Whether part of an ended response may not have reached the socket yet.
    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        self.requests.has_unsent.load(Ordering::Relaxed)
    }

    /// Number of requests so far.
    #[inline]
    pub(super) fn request_count(&self) -> u32 {
        self.requests.count.load(Ordering::Relaxed)
    }

    /// Restores the request count of a parked connection.
    pub(super) fn set_request_count(&self, count: u32) {
        self.requests.count.store(count, Ordering::Relaxed);
    }

    /// Whether the next request may be answered without hyper: no request is in progress, and the
    /// response need not announce the end of the connection.
    #[inline]
    pub(super) fn can_use_fast_path(&self) -> bool {
        !self.is_serving()
            && !self.has_unsent()
            && !self.must_announce_close()
            && self.request_count() + 1 < self.requests.max
    }

    /// Records that everything is written.
    #[inline]
    pub(super) fn record_flush(&self) {
        if !self.is_serving() {
            self.requests.has_unsent.store(false, Ordering::Relaxed);
            self.release_held();
        } else if self.ending.aborts_when_flushed.load(Ordering::Relaxed) {
            self.abort();
        }
    }

    /// Releases what ended responses hold, once they are sent or the client has left.
    #[inline]
    pub(super) fn release_held(&self) {
        if self.requests.has_held.swap(false, Ordering::Relaxed) {
            self.requests.held.lock().clear();
        }
    }
}

/// Its end.
impl Connection {
    /// Lets the next response announce the close. HTTP/2 sends GOAWAY now, which loses no request.
    pub(super) fn close_after_next_response(&self) {
        self.ending.is_announced.store(true, Ordering::Relaxed);
        if self.is_multiplexed() {
            self.close_gracefully();
        }
    }

    /// Closes the connection after the requests in flight. It then has the `close_timeout`.
    pub(crate) fn close_gracefully(&self) {
        if self.is_closing() {
            return;
        }
        self.activity.restart_idle_time();
        self.ending.is_announced.store(true, Ordering::Relaxed);
        self.ending.is_closing.store(true, Ordering::Release);
        self.ending.order.set();
    }

    /// Closes the connection now. Buffered data is lost.
    pub fn abort(&self) {
        self.ending.abort.set();
    }

    /// Like [`Self::abort`], once all that was written so far has reached the kernel.
    pub fn abort_when_flushed(&self) {
        self.ending.aborts_when_flushed.store(true, Ordering::Relaxed);
    }

    /// Like [`Self::abort`], with RST instead of FIN.
    pub fn reset(&self) {
        self.ending.is_reset.store(true, Ordering::Relaxed);
        self.ending.order.set();
    }

    /// Runs `tunnel` once the 101 response is sent. It keeps the connection's permit, and ends at the
    /// latest when the listener drains.
    pub fn upgrade_to_tunnel(&self, tunnel: impl Future<Output = ()> + Send + 'static) {
        self.http1.set_body_framing(BodyFraming::Tunnel);
        *self.ending.tunnel.lock() = Some(Box::pin(tunnel));
    }

    /// The tunnel to start now, if any.
    pub(super) fn take_tunnel(&self) -> Option<BoxFuture<'static, ()>> {
        let tunnel = self.ending.tunnel.lock().take()?;
        self.activity.enter(Phase::Untimed);
        Some(tunnel)
    }

    #[inline]
    pub(super) fn must_announce_close(&self) -> bool {
        self.ending.is_announced.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn is_closing(&self) -> bool {
        self.ending.is_closing.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_reset(&self) -> bool {
        self.ending.is_reset.load(Ordering::Relaxed)
    }

    /// Since when the connection is idle, in milliseconds of the clock. `None`: it is not.
    pub(super) fn find_idle_since(&self) -> Option<u64> {
        // Requests of HTTP/3 run on several threads, where one can end just after another has begun.
        self.activity.find_idle_since().filter(|_| !self.is_serving())
    }

    /// The limit that the connection exceeds, if any.
    pub(super) fn find_timeout(&self, limits: &Limits) -> Option<TimeoutKind> {
        let mut idle_timeout = limits.idle_timeout;
        if self.is_closing() {
            idle_timeout = idle_timeout.min(limits.close_timeout);
        }
        let timeout = self.activity.find_timeout(limits, idle_timeout)?;
        (timeout != TimeoutKind::Idle || !self.is_serving()).then_some(timeout)
    }

    /// Orders the task to park if the client has been idle since `cutoff`, after a request. Over TLS
    /// it keeps running, but HTTP/2 frees memory.
    pub(super) fn park_if_idle(&self, cutoff: u64) {
        let Some(since) = self.find_idle_since().filter(|since| *since <= cutoff) else { return };
        let saves_memory = self.tls().is_none() || self.is_multiplexed();
        if !saves_memory || self.request_count() == 0 || !self.can_park() {
            return;
        }
        // Only once: after a request with a body the task cannot park, and would wake at every sweep.
        if self.ending.park_ordered_for.swap(since, Ordering::Relaxed) != since {
            self.ending.order.set();
        }
    }

    pub(super) fn can_park(&self) -> bool {
        self.can_use_fast_path() && self.attachment.get().is_none()
    }

    /// Waits for the next order. Cancel safe.
    #[inline]
    pub(super) fn wait_for_order(&self) -> impl Future<Output = Order> {
        self.ending.order.wait().map(|()| {
            if self.is_reset() {
                return Order::Reset;
            }
            if self.is_closing() { Order::Close } else { Order::Park }
        })
    }

    /// Resolves when the connection has to close after the requests in flight.
    pub(crate) async fn wait_for_close(&self) {
        while !self.is_closing() {
            self.ending.order.wait().await;
        }
    }

    #[inline]
    pub(crate) fn wait_for_abort(&self) -> impl Future<Output = ()> {
        self.ending.abort.wait()
    }

    /// Runs `step` before the first request. `None` if the connection has to close before it
    /// completes.
    pub(super) async fn unless_closing<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased; // read what has already arrived
            done = step => Some(done),
            () = self.wait_for_close() => None,
        }
    }
}

/// A request in flight on a connection.
#[derive(Debug)]
pub struct RequestGuard {
    connection: Arc<Connection>,
    stream: Option<StreamGuard>,
}

impl RequestGuard {
    /// Over HTTP/2 a body may wait for the client's flow-control window while the socket is idle
    /// (RFC 9113 §5.2).
    #[inline]
    pub fn begin_client_wait(&self) -> Option<ClientWaitGuard> {
        self.connection.is_multiplexed().then(|| self.connection.rate().start_wait())
    }

    /// Marks the response as a stream, which may be idle.
    pub fn mark_stream(&mut self) {
        self.stream = Some(self.connection.rate().begin_stream());
    }

    /// Keeps `resource` until the response has reached the socket. Over HTTP/1 a response may end long
    /// before a slow client has received it.
    pub fn hold_until_sent(&self, resource: impl Send + 'static) {
        if !self.connection.is_multiplexed() {
            self.connection.requests.held.lock().push(Box::new(resource));
            self.connection.requests.has_held.store(true, Ordering::Relaxed);
        }
    }
}

impl Drop for RequestGuard {
    #[inline]
    fn drop(&mut self) {
        let requests = &self.connection.requests;
        requests.load.0.fetch_sub(1, Ordering::Relaxed);
        requests.has_unsent.store(true, Ordering::Relaxed);
        if requests.in_flight.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.connection.activity.enter(Phase::Idle);
        }
    }
}

#[cfg(test)]
mod tests;
