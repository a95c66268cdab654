//! Replaces a running node by a new process of the program that is on disk now, without an error for clients.
//!
//! SIGUSR2 or `POST /v1/upgrade` starts that process with the same arguments. Its standard input is a socket: over it
//! come the sockets of the old process (`SCM_RIGHTS`), and then both tell each other how far they are: [`handover`] has
//! the steps.
//!
//! # Invariants
//! - Until the new process is ready, the old one closes nothing. It goes on if the new one ends, or takes too long.
//! - A new process that was not told to enter ends with the old one.

use std::convert::Infallible;
use std::env;
use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::parent_id;
use std::process::{self, ExitStatus, Stdio};
use std::time::Duration;

use meridian_config::control::Control;
use meridian_config::role::Role;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::socket_passing::{MAX_PASSED, receive_sockets, send_sockets};
use meridian_control_node::upgrade::{self, UpgradeRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cli::node::ProcessArgs;
use crate::error::CommandError;
use crate::service_manager;

/// Names the process that is replaced, which is the parent of the new one.
const REPLACES: &str = "MERIDIAN_REPLACES";

/// With each message of sockets.
const SOCKETS: u8 = b's';
/// After the last of them.
const NO_MORE: u8 = b'.';
/// The new process can serve.
const READY: u8 = b'r';
/// The old one accepts no more.
const ENTER: u8 = b'e';

/// How long a new process may take until it is ready: it may have to wait for a slow disk.
const MAX_START: Duration = Duration::from_secs(60);
/// How long the new process waits for the sockets, which are there already.
const MAX_SOCKETS: Duration = Duration::from_secs(5);
/// How long the old one may take until it no longer speaks for the node. Nothing there waits for anything, but a busy
/// machine; two that speak could answer with what is purged.
const MAX_SPEECH: Duration = Duration::from_secs(5);

/// The running process that this one replaces.
#[derive(Debug)]
pub(super) struct Predecessor(StdStream);

impl Predecessor {
    /// Finds it, and takes its sockets. `None`: this is an ordinary start.
    pub(super) fn find() -> Result<Option<Self>, CommandError> {
        // A program that this process starts inherits the variable, too, but has another parent.
        let replaced = env::var(REPLACES).ok().and_then(|id| id.parse().ok());
        if replaced != Some(parent_id()) {
            return Ok(None);
        }
        let take = || {
            let channel = StdStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            channel.set_read_timeout(Some(MAX_SOCKETS))?;
            handover::inherit(received(&channel)?)?;
            channel.set_nonblocking(true)?;
            Ok(Some(Self(channel)))
        };
        let what = "take over the sockets of the running process";
        take().map_err(|source| CommandError::System { what, source })
    }

    /// Takes its place when this process is ready. Completes when it has ended.
    async fn succeed(self) -> io::Result<()> {
        let mut channel = UnixStream::from_std(self.0)?;
        handover::wait_for(Step::Ready).await;
        channel.write_all(&[READY]).await?;
        if channel.read_u8().await? != ENTER {
            return Err(io::ErrorKind::InvalidData.into());
        }
        handover::advance_to(Step::OldStopped);
        tracing::info!(
            "the old process has stopped accepting connections; this one accepts them now"
        );
        let _end = channel.read_u8().await; // it says nothing more
        handover::advance_to(Step::OldExited);
        tracing::info!("the old process has exited");
        Ok(())
    }
}

/// Waits for the signal or the request that starts an upgrade.
pub(super) struct Upgrades {
    asked: Signal,
    orders: mpsc::Receiver<UpgradeRequest>,
    before: Option<Predecessor>,
    /// Why this node cannot be replaced.
    refusal: Option<&'static str>,
}

impl Upgrades {
    /// For a node of the role `C`; `before` is the process that it replaces itself.
    pub(super) fn of<C: Role>(
        args: &ProcessArgs,
        before: Option<Predecessor>,
    ) -> Result<Self, CommandError> {
        let asked = signal(SignalKind::user_defined2())
            .map_err(|source| CommandError::System { what: "listen to signals", source })?;
        let refusal = if C::NAME == Control::NAME {
            Some("only one process can open its data: restart the replicas one by one")
        } else if args.supervised {
            Some("`meridian up` would lose track of it: restart `meridian up` instead")
        } else if process::id() == 1 {
            Some("the container exits with this process: recreate the container")
        } else {
            None
        };
        Ok(Self { asked, orders: upgrade::take_requests(), before, refusal })
    }

    /// Takes the place of the process before, if there is one, and then replaces this one when it is asked for that.
    pub(super) async fn serve(mut self, stop: &CancellationToken) -> Infallible {
        if let Some(before) = self.before.take()
            && let Err(error) = before.succeed().await
        {
            tracing::error!(%error, "the old process did not hand over; exiting");
            process::exit(1);
        }
        let _successor = loop {
            let UpgradeRequest { by, outcome } = self.next().await;
            let replaced = self.replace(&by, stop).await;
            // The client may have left, and a signal has none.
            drop(outcome.send(replaced.as_ref().map(Successor::id).map_err(Problem::clone)));
            if let Ok(successor) = replaced {
                break successor; // kept, so that the new process sees the end of this one
            }
        };
        drop(self.orders);
        pending().await
    }

    async fn next(&mut self) -> UpgradeRequest {
        tokio::select! {
            Some(order) = self.orders.recv() => order,
            Some(()) = self.asked.recv() => {
                UpgradeRequest { by: "SIGUSR2".to_owned(), outcome: oneshot::channel().0 }
            }
            else => pending().await,
        }
    }

    /// Lets a new process take over, or tells why this one goes on.
    async fn replace(&self, by: &str, stop: &CancellationToken) -> Result<Successor, Problem> {
        if let Some(why) = self.refusal {
            tracing::warn!(by, why, "upgrade refused: this node cannot be replaced while it runs");
            let detail = format!("this node cannot be replaced while it runs; {why}");
            return Err(Problem::new(Code::NotOffered, detail));
        }
        tracing::info!(by, "starting a new process in place of this one");
        let mut successor = Successor::start(stop).await.map_err(|error| {
            tracing::error!(target: "event", %error, "not upgraded; this process keeps running");
            let detail = format!("not upgraded: {error}");
            service_manager::explain(&detail);
            Problem::new(Code::Conflict, detail)
        })?;
        successor.enters(stop).await.map_err(|error| {
            tracing::error!(%error, process = successor.id(), "the new process has exited");
            Problem::new(Code::Internal, "the new process exited after the handover")
        })?;
        Ok(successor)
    }
}

/// Why the old process goes on.
#[derive(Debug, thiserror::Error)]
enum UpgradeError {
    #[error("cannot start {}: {source}", .program.display())]
    Start { program: OsString, source: io::Error },
    #[error("a system call has failed: {0}")]
    System(#[from] io::Error),
    #[error("the new process has exited ({0}); see its log for the reason")]
    Ended(ExitStatus),
    #[error("the new process was not ready within {} s", MAX_START.as_secs())]
    Late,
    #[error("this process is stopping")]
    Stopping,
}

/// A new process that is ready.
#[derive(Debug)]
struct Successor {
    child: Child,
    channel: UnixStream,
}

impl Successor {
    /// Starts it, and waits until it is ready.
    async fn start(stop: &CancellationToken) -> Result<Self, UpgradeError> {
        let (own, its) = StdStream::pair()?;
        give(&own, &handover::offered_sockets()?)?;
        own.set_nonblocking(true)?;
        let mut channel = UnixStream::from_std(own)?;
        let mut child = spawn(its)?;
        let ready = async { matches!(channel.read_u8().await, Ok(READY)) };
        let error = tokio::select! {
            true = ready => return Ok(Self { child, channel }),
            ended = child.wait() => return Err(UpgradeError::Ended(ended?)),
            () = sleep(MAX_START) => UpgradeError::Late,
            () = stop.cancelled() => UpgradeError::Stopping,
        };
        child.kill().await?;
        Err(error)
    }

    fn id(&self) -> u32 {
        self.child.id().unwrap_or_default()
    }

    /// Lets it enter, and stops this process, which finishes what is in flight.
    async fn enters(&mut self, stop: &CancellationToken) -> io::Result<()> {
        let process = self.id();
        service_manager::follow(process);
        handover::mark_replaced();
        stop.cancel();
        if timeout(MAX_SPEECH, handover::wait_for_announcers()).await.is_err() {
            tracing::warn!(
                "this process may still be registered as the node; the new one starts anyway"
            );
        }
        self.channel.write_all(&[ENTER]).await?;
        tracing::info!(target: "event", process, "upgraded; this process drains its connections");
        Ok(())
    }
}

/// Starts the program that is on disk now as this process was started.
fn spawn(channel: StdStream) -> Result<Child, UpgradeError> {
    let mut arguments = env::args_os();
    let program = arguments.next().unwrap_or_default();
    let spawned = Command::new(&program)
        .args(arguments)
        .env(REPLACES, process::id().to_string())
        .env_remove("WATCHDOG_PID") // names this process; without it, the watchdog is for the one that reads it
        .stdin(Stdio::from(OwnedFd::from(channel)))
        .spawn();
    spawned.map_err(|source| UpgradeError::Start { program, source })
}

/// Passes on copies of `sockets`.
fn give(mut channel: &StdStream, sockets: &[OwnedFd]) -> io::Result<()> {
    for some in sockets.chunks(MAX_PASSED) {
        send_sockets(channel, SOCKETS, some)?;
    }
    io::Write::write_all(&mut channel, &[NO_MORE])
}

/// The sockets that were passed on.
fn received(channel: &StdStream) -> io::Result<Vec<OwnedFd>> {
    let mut sockets = Vec::new();
    loop {
        let mut word = [0];
        let (length, some) = receive_sockets(channel, &mut word)?;
        sockets.extend(some);
        match (length, word) {
            (1, [SOCKETS]) => {}
            (1, [NO_MORE]) => return Ok(sockets),
            _ => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use rustix::io::{FdFlags, fcntl_getfd};

    use super::{MAX_PASSED, give, received};

    #[test]
    fn sockets_pass_on_in_their_order() {
        let sockets: Vec<_> =
            (0..=MAX_PASSED).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
        let address = |socket: &UdpSocket| socket.local_addr().unwrap();
        let sent: Vec<_> = sockets.iter().map(address).collect();
        let (old, new) = UnixStream::pair().unwrap();
        let sockets: Vec<OwnedFd> = sockets.into_iter().map(OwnedFd::from).collect();
        give(&old, &sockets).unwrap();
        drop(sockets);
        let got = received(&new).unwrap();
        assert!(got.iter().all(|socket| fcntl_getfd(socket) == Ok(FdFlags::CLOEXEC)));
        let got = got.into_iter().map(UdpSocket::from);
        assert_eq!(got.map(|socket| address(&socket)).collect::<Vec<_>>(), sent);
        drop(old);
        assert!(received(&new).is_err(), "the other process has ended");
    }
}
