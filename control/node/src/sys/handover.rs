//! How a process replaces another one that runs the same node: its sockets pass on, and these steps follow.
//!
//! 1. The new process has the sockets of the old one from the start ([`inherit`]), but accepts nothing. When all else
//!    is prepared, it is [`Step::Ready`]. Until then the old one can go on as if nothing had happened.
//! 2. The old one accepts no more ([`replace`]), and no longer speaks for the node ([`Speaking`]). Connections that
//!    neither has accepted wait in the shared sockets.
//! 3. The new one has [`Step::Entered`]. When it knows what counts now, it has [`Step::Begun`] to accept.
//! 4. The old one finishes what is in flight, and ends. Only now the new one is [`Step::Alone`], and may use what
//!    two processes cannot share: the disk, and datagrams of connections.
//!
//! # Invariants
//! - In a process that replaces none, nothing here waits.
//! - A socket is offered only as long as its owner uses it: closing a listener closes its port.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};

use parking_lot::Mutex;
use socket2::{SockRef, Type};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Copies of the sockets that this process uses, in the order in which it opened them.
static OFFERED: Mutex<BTreeMap<u64, OwnedFd>> = Mutex::new(BTreeMap::new());
/// Number of the next offer.
static NEXT: AtomicU64 = AtomicU64::new(0);
/// Set if this process replaces another one.
static SUCCESSION: OnceLock<Succession> = OnceLock::new();
/// Cancelled when another process replaces this one.
static REPLACED: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);
/// What speaks for this node.
static SPEAKING: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

/// How far a process is that replaces another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// It could accept now.
    Ready,
    /// The process before accepts no more.
    Entered,
    /// Listeners may accept.
    Begun,
    /// The process before has ended.
    Alone,
}

/// What a process has that replaces another one.
#[derive(Debug, Default)]
struct Succession {
    sockets: Mutex<Inherited>,
    steps: [CancellationToken; 4],
}

impl Succession {
    fn step(&self, step: Step) -> &CancellationToken {
        let [ready, entered, begun, alone] = &self.steps;
        match step {
            Step::Ready => ready,
            Step::Entered => entered,
            Step::Begun => begun,
            Step::Alone => alone,
        }
    }
}

/// Sockets of the process before.
#[derive(Debug, Default)]
struct Inherited(VecDeque<Socket>);

#[derive(Debug)]
struct Socket {
    address: SocketAddr,
    kind: Type,
    socket: OwnedFd,
}

impl Inherited {
    fn of(sockets: Vec<OwnedFd>) -> io::Result<Self> {
        let described = |socket: OwnedFd| -> io::Result<Socket> {
            let known = SockRef::from(&socket);
            let (kind, address) = (known.r#type()?, known.local_addr()?.as_socket());
            let address = address.ok_or(io::ErrorKind::InvalidInput)?;
            Ok(Socket { address, kind, socket })
        };
        sockets.into_iter().map(described).collect::<io::Result<_>>().map(Self)
    }

    /// One of the sockets at `address`, each in its turn. With more listeners than before, some share one.
    fn next(&mut self, address: SocketAddr, kind: Type) -> Option<io::Result<OwnedFd>> {
        let is_it = |socket: &Socket| (socket.address, socket.kind) == (address, kind);
        let found = self.0.iter().position(is_it).and_then(|at| self.0.remove(at))?;
        let copy = found.socket.try_clone();
        self.0.push_back(found);
        Some(copy)
    }

    fn listeners_at(&self, address: SocketAddr) -> usize {
        let is_it = |socket: &&Socket| (socket.address, socket.kind) == (address, Type::STREAM);
        self.0.iter().filter(is_it).count()
    }
}

/// Offers a socket to the next process until it is dropped.
#[derive(Debug)]
pub struct Offer(u64);

impl Offer {
    /// Offers `socket`, which its owner goes on using.
    ///
    /// # Errors
    /// If no file descriptor is left.
    pub fn of(socket: &impl AsFd) -> io::Result<Self> {
        let copy = socket.as_fd().try_clone_to_owned()?;
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        OFFERED.lock().insert(number, copy);
        Ok(Self(number))
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        OFFERED.lock().remove(&self.0);
    }
}

/// Copies of all sockets that are offered, for the next process.
///
/// # Errors
/// If no file descriptor is left.
pub fn offered() -> io::Result<Vec<OwnedFd>> {
    OFFERED.lock().values().map(OwnedFd::try_clone).collect()
}

/// This process replaces the one that had these sockets. To be called before it opens any.
///
/// # Errors
/// If one of them is not at an address.
pub fn inherit(sockets: Vec<OwnedFd>) -> io::Result<()> {
    let sockets = Mutex::new(Inherited::of(sockets)?);
    let succession = Succession { sockets, ..Succession::default() };
    SUCCESSION.set(succession).map_err(|_set| io::ErrorKind::AlreadyExists.into())
}

/// Whether this process replaces another one.
pub fn has_predecessor() -> bool {
    SUCCESSION.get().is_some()
}

/// Whether the process before still does all the work.
pub fn is_preparing() -> bool {
    SUCCESSION.get().is_some_and(|succession| !succession.step(Step::Ready).is_cancelled())
}

/// How many listeners the process before has at `address`, until this one is ready. Each needs one here: a
/// client that waits at a closed listener is lost.
pub fn listeners_at(address: SocketAddr) -> usize {
    SUCCESSION.get().map_or(0, |before| before.sockets.lock().listeners_at(address))
}

fn inherited(address: SocketAddr, kind: Type) -> Option<io::Result<OwnedFd>> {
    SUCCESSION.get()?.sockets.lock().next(address, kind)
}

/// A listener of the process before.
#[cfg(not(feature = "simulation"))]
pub(super) fn listener(address: SocketAddr) -> Option<io::Result<std::net::TcpListener>> {
    inherited(address, Type::STREAM).map(|socket| socket.map(Into::into))
}

/// A socket for datagrams of the process before.
pub(super) fn datagrams(address: SocketAddr) -> Option<io::Result<UdpSocket>> {
    inherited(address, Type::DGRAM).map(|socket| socket.map(Into::into))
}

/// This process is that far. When it is ready, it lets go of the sockets that it does not use.
pub fn reach(step: Step) {
    let Some(succession) = SUCCESSION.get() else { return };
    if step == Step::Ready {
        succession.sockets.lock().0.clear();
    }
    succession.step(step).cancel();
}

/// Completes when this process is that far; at once if it replaces none.
pub async fn reached(step: Step) {
    if let Some(succession) = SUCCESSION.get() {
        succession.step(step).cancelled().await;
    }
}

/// For a node that is prepared, and may begin as soon as the process before has stopped. Ends with `stop`.
pub async fn take_over(stop: CancellationToken) {
    reach(Step::Ready);
    stop.run_until_cancelled(reached(Step::Entered)).await;
    reach(Step::Begun);
    stop.cancelled().await;
}

/// Another process replaces this one: it accepts nothing from now on.
pub fn replace() {
    REPLACED.cancel();
}

/// Whether another process replaces this one.
pub fn is_replaced() -> bool {
    REPLACED.is_cancelled()
}

/// Completes when another process replaces this one.
pub async fn replaced() {
    REPLACED.cancelled().await;
}

/// Held while this process speaks for the node, such as in the register of edges.
#[derive(Debug)]
pub struct Speaking {
    _token: TaskTrackerToken,
}

impl Speaking {
    /// Begins to speak.
    pub fn begin() -> Self {
        Self { _token: SPEAKING.token() }
    }
}

/// Completes when nothing here speaks for the node any more.
pub async fn silent() {
    SPEAKING.close();
    SPEAKING.wait().await;
}

#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

    use socket2::Type;

    use super::{Inherited, Offer, offered};
    use crate::sys::listener;
    use crate::sys::platform::BALANCES_LISTENERS;

    const ANY: ([u8; 4], u16) = ([127, 0, 0, 1], 0);

    #[test]
    fn each_listener_is_used_before_one_is_shared() {
        let first = listener(ANY.into()).unwrap();
        let address = first.local_addr().unwrap();
        let second = listener(address).unwrap();
        let datagrams = UdpSocket::bind(SocketAddr::from(ANY)).unwrap();
        let of_datagrams = datagrams.local_addr().unwrap();
        let sockets = vec![first.into(), datagrams.into(), second.into()];
        let mut inherited = Inherited::of(sockets).unwrap();
        assert_eq!((inherited.listeners_at(address), inherited.listeners_at(ANY.into())), (2, 0));
        assert!(inherited.next(of_datagrams, Type::STREAM).is_none());
        assert!(inherited.next(of_datagrams, Type::DGRAM).is_some());

        let mut next =
            || TcpListener::from(inherited.next(address, Type::STREAM).unwrap().unwrap());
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
            let all = offered().unwrap().into_iter().map(UdpSocket::from);
            all.filter_map(|one| one.local_addr().ok()).any(|one| one == address)
        };
        let offer = Offer::of(&socket).unwrap();
        assert!(is_offered());
        drop(offer);
        assert!(!is_offered());
    }
}
