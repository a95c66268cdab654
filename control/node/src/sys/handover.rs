//! Graceful upgrade: a new process inherits the sockets of the old process of the same node, in
//! these steps.
//!
//! 1. The new process has the old one's sockets from the start ([`inherit`]), but accepts nothing.
//!    When everything else is prepared, it reaches [`Step::Ready`]. Until then the old one can
//!    continue as if nothing had happened.
//! 2. The old one stops accepting ([`mark_replaced`]), and stops announcing the node
//!    ([`AnnounceGuard`]). Connections that neither has accepted wait in the shared sockets.
//! 3. The new one reaches [`Step::OldStopped`]. Once it has the current state, it reaches
//!    [`Step::Accepting`].
//! 4. The old one takes a last request on each open connection ([`ListenerGuard`]). The new one then
//!    reaches [`Step::OldClosed`].
//! 5. Two processes cannot share the datagrams of QUIC. When the old one has no more such connections
//!    ([`DatagramGuard`]), the new one reaches [`Step::OldReleased`].
//! 6. The old one finishes its transfers, for up to [`MAX_DRAIN`], and exits: [`Step::OldExited`].
//!    If the new one is replaced meanwhile, it stays until then, to pass on what the old one sends.
//!
//! From the start, the two also have a link for whatever else their role passes on, such as an edge's
//! disk ([`take_predecessor_link`], [`wait_for_successor_link`]).
//!
//! # Invariants
//! - In a process that replaces none, nothing here waits.
//! - A socket is offered only as long as its owner uses it: closing a listener closes its port.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockRef, Type};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// How long a process that was replaced goes on with transfers. The usual timeouts end those that stall.
pub const MAX_DRAIN: Duration = Duration::from_hours(6);

/// Duplicates of this process's sockets, offered to its successor, in the order in which they were
/// opened.
static OFFERED: Mutex<BTreeMap<u64, OwnedFd>> = Mutex::new(BTreeMap::new());
/// The next key for `OFFERED`.
static NEXT_OFFER: AtomicU64 = AtomicU64::new(0);
/// Set if this process replaces another one.
static TAKEOVER: OnceLock<Takeover> = OnceLock::new();
/// Cancelled when another process replaces this one.
static REPLACED: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);
/// Cancelled when the node as a whole stops.
static STOPPING: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);
/// Tracks the tasks that read from UDP sockets for QUIC.
static DATAGRAM_READERS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);
/// Tracks the tasks that announce this node.
static ANNOUNCERS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);
/// Tracks the listeners whose connections may get new requests.
static LISTENERS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);
/// The links to the old and to the new process, until the role takes them.
static PREDECESSOR_LINK: Mutex<Option<UnixStream>> = Mutex::new(None);
static SUCCESSOR_LINK: Mutex<Option<UnixStream>> = Mutex::new(None);
static SUCCESSOR_LINKED: Notify = Notify::const_new();

/// The progress of a new process that replaces an old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The new process is ready to accept connections.
    Ready,
    /// The old process has stopped accepting.
    OldStopped,
    /// Listeners may accept.
    Accepting,
    /// The old process takes no more requests.
    OldClosed,
    /// The old process reads no more datagrams.
    OldReleased,
    /// The old process has exited.
    OldExited,
}

/// The state of a process that replaces another one.
#[derive(Debug, Default)]
struct Takeover {
    sockets: Mutex<Inherited>,
    steps: [CancellationToken; 6],
}

impl Takeover {
    fn step(&self, step: Step) -> &CancellationToken {
        let [ready, old_stopped, accepting, old_closed, old_released, old_exited] = &self.steps;
        match step {
            Step::Ready => ready,
            Step::OldStopped => old_stopped,
            Step::Accepting => accepting,
            Step::OldClosed => old_closed,
            Step::OldReleased => old_released,
            Step::OldExited => old_exited,
        }
    }
}

/// The sockets of the old process.
#[derive(Debug, Default)]
struct Inherited(VecDeque<Socket>);

#[derive(Debug)]
struct Socket {
    address: SocketAddr,
    kind: Type,
    socket: OwnedFd,
}

impl Inherited {
    fn from_fds(sockets: Vec<OwnedFd>) -> io::Result<Self> {
        let describe = |socket: OwnedFd| -> io::Result<Socket> {
            let reference = SockRef::from(&socket);
            let kind = reference.r#type()?;
            let address = reference.local_addr()?.as_socket();
            let address = address.ok_or(io::ErrorKind::InvalidInput)?;
            Ok(Socket { address, kind, socket })
        };
        sockets.into_iter().map(describe).collect::<io::Result<_>>().map(Self)
    }

    /// Duplicates one of the sockets at `address`, round-robin. If this process has more listeners
    /// than the old one, some share a socket.
    fn next_socket(&mut self, address: SocketAddr, kind: Type) -> Option<io::Result<OwnedFd>> {
        let is_match = |socket: &Socket| (socket.address, socket.kind) == (address, kind);
        let found = self.0.iter().position(is_match).and_then(|at| self.0.remove(at))?;
        let copy = found.socket.try_clone();
        self.0.push_back(found);
        Some(copy)
    }

    fn listeners_at(&self, address: SocketAddr) -> usize {
        let is_match = |socket: &&Socket| (socket.address, socket.kind) == (address, Type::STREAM);
        self.0.iter().filter(is_match).count()
    }
}

/// Offers a socket to the next process until it is dropped.
#[derive(Debug)]
pub struct SocketOffer(u64);

impl SocketOffer {
    /// Offers `socket`, which its owner continues to use.
    ///
    /// # Errors
    /// If no file descriptor is left.
    pub fn new(socket: &impl AsFd) -> io::Result<Self> {
        let copy = socket.as_fd().try_clone_to_owned()?;
        let number = NEXT_OFFER.fetch_add(1, Ordering::Relaxed);
        OFFERED.lock().insert(number, copy);
        Ok(Self(number))
    }
}

impl Drop for SocketOffer {
    fn drop(&mut self) {
        OFFERED.lock().remove(&self.0);
    }
}

/// Copies of all sockets that are offered, for the next process.
///
/// # Errors
/// If no file descriptor is left.
pub fn offered_sockets() -> io::Result<Vec<OwnedFd>> {
    OFFERED.lock().values().map(OwnedFd::try_clone).collect()
}

/// Makes this process the replacement of the one that had these sockets. Call it before opening any
/// socket.
///
/// # Errors
/// If one of them is not bound to an IP address.
pub fn inherit(sockets: Vec<OwnedFd>) -> io::Result<()> {
    let sockets = Mutex::new(Inherited::from_fds(sockets)?);
    let takeover = Takeover { sockets, ..Takeover::default() };
    TAKEOVER.set(takeover).map_err(|_set| io::ErrorKind::AlreadyExists.into())
}

/// Sets the link to the process that this one replaces.
pub fn set_predecessor_link(link: UnixStream) {
    *PREDECESSOR_LINK.lock() = Some(link);
}

/// Takes the link to the process that this one replaces, if that supports one.
pub fn take_predecessor_link() -> Option<UnixStream> {
    PREDECESSOR_LINK.lock().take()
}

/// Sets the link to a new process, which may still fail to start.
pub fn set_successor_link(link: UnixStream) {
    *SUCCESSOR_LINK.lock() = Some(link);
    SUCCESSOR_LINKED.notify_one();
}

/// Takes the link to the next process that tries to replace this one. Cancel-safe.
pub async fn wait_for_successor_link() -> UnixStream {
    loop {
        let link = SUCCESSOR_LINK.lock().take();
        if let Some(link) = link {
            return link;
        }
        SUCCESSOR_LINKED.notified().await;
    }
}

/// Whether this process replaces another one.
pub fn has_predecessor() -> bool {
    TAKEOVER.get().is_some()
}

/// Whether the old process still does all the work.
pub fn is_preparing() -> bool {
    !has_reached(Step::Ready)
}

/// Whether [`wait_for`] would complete immediately.
pub fn has_reached(step: Step) -> bool {
    TAKEOVER.get().is_none_or(|takeover| takeover.step(step).is_cancelled())
}

/// The number of listeners that the old process has at `address`; 0 once this process is ready.
/// Each needs a counterpart here, because closing a listener drops the connections in its backlog.
pub fn listeners_at(address: SocketAddr) -> usize {
    TAKEOVER.get().map_or(0, |takeover| takeover.sockets.lock().listeners_at(address))
}

fn inherited_socket(address: SocketAddr, kind: Type) -> Option<io::Result<OwnedFd>> {
    TAKEOVER.get()?.sockets.lock().next_socket(address, kind)
}

/// A listener of the old process.
#[cfg(not(feature = "simulation"))]
pub(super) fn inherited_listener(address: SocketAddr) -> Option<io::Result<std::net::TcpListener>> {
    inherited_socket(address, Type::STREAM).map(|socket| socket.map(Into::into))
}

/// A UDP socket of the old process.
pub(super) fn inherited_datagrams(address: SocketAddr) -> Option<io::Result<UdpSocket>> {
    inherited_socket(address, Type::DGRAM).map(|socket| socket.map(Into::into))
}

/// Records that this process has reached `step`. When it is ready, it releases the inherited
/// sockets that it does not use.
pub fn advance_to(step: Step) {
    let Some(takeover) = TAKEOVER.get() else { return };
    if step == Step::Ready {
        takeover.sockets.lock().0.clear();
    }
    takeover.step(step).cancel();
}

/// Completes when this process has reached `step`; immediately if it replaces none.
pub async fn wait_for(step: Step) {
    if let Some(takeover) = TAKEOVER.get() {
        takeover.step(step).cancelled().await;
    }
}

/// Marks this process as ready, and lets it accept as soon as the old process has stopped
/// accepting. Returns when `stop` is cancelled.
pub async fn take_over(stop: CancellationToken) {
    advance_to(Step::Ready);
    stop.run_until_cancelled(wait_for(Step::OldStopped)).await;
    advance_to(Step::Accepting);
    stop.cancelled().await;
}

/// Records that another process replaces this one, which accepts nothing from now on.
pub fn mark_replaced() {
    REPLACED.cancel();
}

/// Whether another process replaces this one.
pub fn is_replaced() -> bool {
    REPLACED.is_cancelled()
}

/// Completes when another process replaces this one.
pub async fn wait_until_replaced() {
    REPLACED.cancelled().await;
}

/// Records that the node stops, so that a process that was replaced has no more time than any other.
pub fn mark_stopping() {
    STOPPING.cancel();
}

/// Completes when a drain that starts now must end: `limit` after the node has begun to stop, or
/// after [`MAX_DRAIN`] if another process continues the node.
pub async fn wait_for_drain_end(limit: Duration) {
    if is_replaced() {
        timeout(MAX_DRAIN, STOPPING.cancelled()).await.ok();
    }
    sleep(limit).await;
}

/// If this process was replaced, completes when its own predecessor has exited, or the node stops.
pub async fn outlast_predecessor() {
    if is_replaced() {
        STOPPING.run_until_cancelled(wait_for(Step::OldExited)).await;
    }
}

/// Whether the process that this one has replaced still finishes transfers.
pub fn is_predecessor_draining() -> bool {
    !has_reached(Step::OldExited)
}

/// Awaits `accept`. `None` once this process has to stop or is replaced, even if a connection is
/// waiting: that one belongs to the new process.
pub async fn accept_unless_stopped<T>(
    stop: &CancellationToken,
    accept: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = stop.cancelled() => None,
        () = wait_until_replaced() => None,
        accepted = accept => Some(accepted),
    }
}

/// Held while this process announces the node to others, such as in the edge registry.
#[derive(Debug)]
pub struct AnnounceGuard {
    _token: TaskTrackerToken,
}

impl AnnounceGuard {
    pub fn acquire() -> Self {
        Self { _token: ANNOUNCERS.token() }
    }
}

/// Completes when this process no longer announces the node.
pub async fn wait_for_announcers() {
    ANNOUNCERS.close();
    ANNOUNCERS.wait().await;
}

/// Held while the connections of a listener may get new requests.
#[derive(Debug)]
pub struct ListenerGuard {
    _token: TaskTrackerToken,
}

impl ListenerGuard {
    pub fn acquire() -> Self {
        Self { _token: LISTENERS.token() }
    }
}

/// Held while a task reads the datagrams of QUIC connections.
#[derive(Debug)]
pub struct DatagramGuard {
    _token: TaskTrackerToken,
}

impl DatagramGuard {
    pub fn acquire() -> Self {
        Self { _token: DATAGRAM_READERS.token() }
    }
}

/// Completes when neither this process nor an older one reads datagrams.
pub async fn wait_for_last_datagrams() {
    wait_for(Step::OldReleased).await;
    DATAGRAM_READERS.close();
    DATAGRAM_READERS.wait().await;
}

/// Completes when this process takes no more requests.
pub async fn wait_for_last_requests() {
    LISTENERS.close();
    LISTENERS.wait().await;
}

#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

    use socket2::Type;

    use super::{Inherited, SocketOffer, offered_sockets};
    use crate::sys::bind_listener;
    use crate::sys::platform::BALANCES_LISTENERS;

    const ANY: ([u8; 4], u16) = ([127, 0, 0, 1], 0);

    #[test]
    fn each_listener_is_used_before_one_is_shared() {
        let first = bind_listener(ANY.into()).unwrap();
        let address = first.local_addr().unwrap();
        let second = bind_listener(address).unwrap();
        let datagrams = UdpSocket::bind(SocketAddr::from(ANY)).unwrap();
        let of_datagrams = datagrams.local_addr().unwrap();
        let sockets = vec![first.into(), datagrams.into(), second.into()];
        let mut inherited = Inherited::from_fds(sockets).unwrap();
        assert_eq!((inherited.listeners_at(address), inherited.listeners_at(ANY.into())), (2, 0));
        assert!(inherited.next_socket(of_datagrams, Type::STREAM).is_none());
        assert!(inherited.next_socket(of_datagrams, Type::DGRAM).is_some());

        let mut next =
            || TcpListener::from(inherited.next_socket(address, Type::STREAM).unwrap().unwrap());
        let taken = [next(), next()];
        next(); // a third one shares the queue of the first
        drop(inherited);
        // The system spreads connections over both queues: a process with only one of them misses some.
        let clients = [(); 64].map(|()| TcpStream::connect(address).unwrap());
        let mut accepted = [0, 0];
        while accepted.iter().sum::<usize>() < clients.len() {
            for (listener, accepted) in taken.iter().zip(&mut accepted) {
                *accepted += std::iter::from_fn(|| listener.accept().ok()).count();
            }
            std::thread::yield_now();
        }
        assert!(!BALANCES_LISTENERS || !accepted.contains(&0), "{accepted:?}");
    }

    #[test]
    fn closed_sockets_are_offered_no_more() {
        let socket = UdpSocket::bind(SocketAddr::from(ANY)).unwrap();
        let address = socket.local_addr().unwrap();
        let is_offered = || {
            let all = offered_sockets().unwrap().into_iter().map(UdpSocket::from);
            all.filter_map(|one| one.local_addr().ok()).any(|one| one == address)
        };
        let offer = SocketOffer::new(&socket).unwrap();
        assert!(is_offered());
        drop(offer);
        assert!(!is_offered());
    }
}
