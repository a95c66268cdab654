//! The listener of one link: open, blocked so that connection attempts hang, or closed while its
//! origin refuses connections.
//!
//! A cut link must not answer SYN packets. A listener with a full accept queue does not answer
//! them, so its backlog is reduced to the minimum and filled with the proxy's own connections.
//! Other connections that get into the queue stay there without a response, which looks the same to
//! the client. This also covers kernels that count backlogs differently.
//!
//! # Invariants
//! - A connection made while the link was cut is never served: it is reset when the link is healed.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::link::Link;
use crate::relay::{MemoryBudget, abort, relay};

/// Max connections per link; more wait in the backlog.
const MAX_CONNECTIONS: usize = 4_096;

/// The listen backlog.
const BACKLOG: i32 = 1_024;

/// If connecting to a local listener takes longer, its queue is full.
const QUEUE_FULL_TIMEOUT: Duration = Duration::from_millis(20);

/// Max connections used to fill an accept queue: Linux needs only one.
const MAX_FILLERS: usize = 8;

/// Pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection to a listener with a full queue would wait for ever.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Min pause between connections to an origin that refuses them.
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// Accepts and relays the connections of `link` until the future is dropped.
pub(crate) async fn serve(link: Arc<Link>, mut listener: TcpListener, pool: Arc<MemoryBudget>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut connections = JoinSet::<Option<TcpStream>>::new();
    let mut states = link.subscribe();
    loop {
        let state = *states.borrow_and_update();
        if state.is_cut() {
            let fillers = block_listener(&listener, link.listen).await;
            link.mark_applied(&state);
            loop {
                if states.changed().await.is_err() {
                    return;
                }
                let state = *states.borrow_and_update();
                if !state.is_cut() {
                    break;
                }
                link.mark_applied(&state);
            }
            drop(fillers);
            unblock_listener(&listener, &link);
            states.mark_changed(); // the current state was just applied
            continue;
        }
        link.mark_applied(&state);
        let accepted = async {
            let permit = Arc::clone(&permits).acquire_owned().await;
            (listener.accept().await, permit)
        };
        tokio::select! { // cancel safe
            biased;
            changed = states.changed() => if changed.is_err() { return },
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Ok(Some(refused)) = ended
                    && link.to.role == "origin"
                    && let Ok(Ok(_held)) = timeout(HOLD_TIMEOUT, hold_port(&listener)).await
                {
                    drop(listener); // first, so that a retry is refused
                    drop(refused);
                    let mut returned = pin!(wait_for_target(&link));
                    loop {
                        tokio::select! { // cancel safe
                            () = &mut returned => break,
                            _ = states.changed() => break,
                            Some(_ended) = connections.join_next() => {}
                        }
                    }
                    listener = listen_again(link.listen).await;
                }
            }
            (accepted, permit) = accepted => match (accepted, permit) {
                (Ok((stream, _)), Ok(permit)) => {
                    let number = link.accepted.fetch_add(1, Ordering::Relaxed);
                    let relayed = relay(Arc::clone(&link), stream, state, number, Arc::clone(&pool));
                    connections.spawn(async move {
                        let _permit = permit;
                        relayed.await
                    });
                }
                (Ok(_), Err(_closed)) => return, // never happens: the semaphore is never closed
                (Err(_refused), _) => sleep_until(Instant::now() + ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Both ends of a connection to `listener`. They keep the system from giving its port away.
async fn hold_port(listener: &TcpListener) -> io::Result<[TcpStream; 2]> {
    let client = TcpStream::connect(listener.local_addr()?).await?;
    loop {
        let (server, peer) = listener.accept().await?;
        abort(&server);
        if peer == client.local_addr()? {
            return Ok([client, server]);
        }
    }
}

/// Returns when the target no longer refuses connections. A distant one is tried less often.
async fn wait_for_target(link: &Link) {
    loop {
        let started_at = Instant::now();
        let result = TcpStream::connect(link.dial.as_str()).await;
        if !result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            return;
        }
        sleep_until(Instant::now() + PROBE_PAUSE.max(started_at.elapsed())).await;
    }
}

async fn listen_again(address: SocketAddr) -> TcpListener {
    loop {
        if let Ok(listener) = TcpListener::bind(address).await {
            drop(SockRef::from(&listener).listen(BACKLOG)); // or else the default backlog stays
            return listener;
        }
        sleep_until(Instant::now() + ACCEPT_PAUSE).await;
    }
}

/// Blocks the listener at `address`: connection attempts hang until the returned streams are
/// dropped.
async fn block_listener(listener: &TcpListener, address: SocketAddr) -> Vec<TcpStream> {
    let mut fillers = Vec::new();
    if SockRef::from(listener).listen(0).is_err() {
        return fillers; // attempts will wait in the queue instead
    }
    while fillers.len() < MAX_FILLERS {
        let Ok(socket) = TcpSocket::new_v4() else { break };
        match timeout(QUEUE_FULL_TIMEOUT, socket.connect(address)).await {
            Ok(Ok(filler)) => fillers.push(filler),
            Ok(Err(_)) | Err(_) => break,
        }
    }
    fillers
}

/// Restores the backlog, and resets the connections that were made while the listener was blocked.
fn unblock_listener(listener: &TcpListener, link: &Link) {
    let socket = SockRef::from(listener);
    loop {
        match socket.accept() {
            Ok((stream, _)) => {
                link.reset.fetch_add(1, Ordering::Relaxed);
                abort(&stream);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_none_left) => break,
        }
    }
    // Cannot fail, because it listened with this backlog before.
    drop(socket.listen(BACKLOG));
}
