//! Zero-downtime binary upgrade: replaces a running node by a new process of the binary that is now
//! on disk.
//!
//! SIGUSR2 or `POST /v1/upgrade` starts that process with the same arguments. Its standard input is
//! a Unix socket, over which it receives the sockets of the old process (`SCM_RIGHTS`). Both
//! processes then exchange progress messages over it; [`handover`] lists the steps.
//!
//! Only one process can open the data of a replica. So a replica lets the new binary check its
//! configuration, drains, and then becomes that binary (`exec`).
//!
//! # Invariants
//! - Until the new process is ready, the old one closes nothing. It keeps running if the new one
//!   exits or times out.
//! - A new process that has not been told to accept connections exits with the old one.

use std::ffi::OsString;
use std::future::pending;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{self, ExitStatus, Stdio};
use std::time::Duration;
use std::{env, io};

use meridian_config::control::Control;
use meridian_config::role::Role;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::socket_passing::{MAX_PASSED, receive_sockets, send_sockets};
use meridian_control_node::upgrade::{self, START_TIMEOUT, UpgradeRequest};
use meridian_support::error::CommandError;
use meridian_support::service_manager;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cli::node::ProcessArgs;

/// Environment variable with the PID of the old process, which is the parent of the new one.
const REPLACES_VAR: &str = "MERIDIAN_REPLACES";
/// Has the same value if the old process understands [`MSG_LINK`].
const LINK_VAR: &str = "MERIDIAN_REPLACES_WITH_LINK";

/// Accompanies each batch of sockets.
const MSG_SOCKETS: u8 = b's';
/// Follows the last batch of sockets.
const MSG_SOCKETS_END: u8 = b'.';
/// Accompanies the old process's end of the link: see [`handover`].
const MSG_LINK: u8 = b'l';
/// The new process is ready to serve.
const MSG_READY: u8 = b'r';
/// The old process has stopped accepting connections, and the new one may start.
const MSG_ACCEPT: u8 = b'e';
/// The old process takes no more requests on its open connections.
const MSG_CLOSED: u8 = b'c';
/// The old process reads no more datagrams.
const MSG_RELEASED: u8 = b'd';

/// Timeout for receiving the sockets, which are sent before the new process starts.
const SOCKETS_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the old process to stop acting as this node towards the control plane. Only CPU load
/// can delay that. If both processes acted as the node, purged responses could be served.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);

/// The running process that this one replaces.
#[derive(Debug)]
pub(super) struct Predecessor(StdStream);

impl Predecessor {
    /// Finds the old process and inherits its sockets. `None` on a normal start.
    pub(super) fn find() -> Result<Option<Self>, CommandError> {
        // A program that this process starts inherits the variable, too, but has another parent.
        let names_parent = |name| env::var(name).is_ok_and(|id| id == parent_id().to_string());
        if !names_parent(REPLACES_VAR) {
            return Ok(None);
        }
        let take = || {
            let channel = StdStream::from(io::stdin().as_fd().try_clone_to_owned()?);
            channel.set_read_timeout(Some(SOCKETS_TIMEOUT))?;
            handover::inherit(receive_listeners(&channel)?)?;
            if names_parent(LINK_VAR) {
                let (ours, theirs) = StdStream::pair()?;
                send_sockets(&channel, MSG_LINK, &[theirs])?;
                handover::set_predecessor_link(ours);
            }
            channel.set_nonblocking(true)?;
            Ok(Some(Self(channel)))
        };
        let action = "take over the sockets of the running process";
        take().map_err(|source| CommandError::System { action, source })
    }

    /// Takes over from the old process once this one is ready. Returns the channel when the old
    /// process takes no more requests.
    async fn take_over(self) -> io::Result<UnixStream> {
        let mut channel = UnixStream::from_std(self.0)?;
        handover::wait_for(Step::Ready).await;
        channel.write_all(&[MSG_READY]).await?;
        if channel.read_u8().await? != MSG_ACCEPT {
            return Err(io::ErrorKind::InvalidData.into());
        }
        handover::advance_to(Step::OldStopped);
        tracing::info!(
            "the old process has stopped accepting connections; this one accepts them now"
        );
        let _closed = channel.read_u8().await; // `MSG_CLOSED`, or EOF if it has died
        handover::advance_to(Step::OldClosed);
        Ok(channel)
    }
}

/// Follows the drain of the old process, until that has exited.
async fn watch_predecessor(mut channel: UnixStream) {
    let _released = channel.read_u8().await; // `MSG_RELEASED`, or EOF
    handover::advance_to(Step::OldReleased);
    let _end = channel.read_u8().await; // waits for EOF; no further messages follow
    handover::advance_to(Step::OldExited);
    tracing::info!("the old process has exited");
}

/// Waits for the signal or the request that starts an upgrade.
pub(super) struct Upgrader {
    sigusr2: Signal,
    requests: mpsc::Receiver<UpgradeRequest>,
    predecessor: Option<Predecessor>,
    /// The reason why this node cannot be upgraded in place, if any.
    unsupported: Option<&'static str>,
    /// The configuration file, if this node is a replica.
    replica_file: Option<PathBuf>,
}

impl Upgrader {
    /// Creates the upgrader for a node of the role `C`. `predecessor` is the process that this one
    /// replaces.
    pub(super) fn new<C: Role>(
        args: &ProcessArgs,
        file: Option<&Path>,
        predecessor: Option<Predecessor>,
    ) -> Result<Self, CommandError> {
        let sigusr2 = signal(SignalKind::user_defined2())
            .map_err(|source| CommandError::System { action: "listen to signals", source })?;
        let replica_file = file.filter(|_| C::NAME == Control::NAME).map(Path::to_owned);
        let unsupported = if args.supervised {
            Some("`meridian up` would lose track of it: restart `meridian up` instead")
        } else if process::id() == 1 {
            Some("the container exits with this process: recreate the container")
        } else {
            None
        };
        let requests = upgrade::take_requests();
        Ok(Self { sigusr2, requests, predecessor, unsupported, replica_file })
    }

    /// Takes over from the predecessor, if there is one, and then serves upgrade requests.
    pub(super) async fn serve(mut self, stop: &CancellationToken) -> ! {
        let Some(predecessor) = self.predecessor.take() else { self.serve_requests(stop).await };
        match predecessor.take_over().await {
            Ok(channel) => tokio::join!(watch_predecessor(channel), self.serve_requests(stop)).1,
            Err(error) => {
                tracing::error!(%error, "the old process did not hand over; exiting");
                process::exit(1);
            }
        }
    }

    async fn serve_requests(mut self, stop: &CancellationToken) -> ! {
        let mut successor = loop {
            let UpgradeRequest { by, outcome } = self.next_request().await;
            if let Some(file) = &self.replica_file {
                let restarting = begin_restart(&by, file, stop).await;
                drop(outcome.send(restarting.map(|()| process::id())));
                continue;
            }
            let replaced = self.upgrade(&by, stop).await;
            // The client may have disconnected, and a signal has no client.
            drop(outcome.send(replaced.as_ref().map(Successor::id).map_err(Problem::clone)));
            if let Ok(successor) = replaced {
                break successor; // keeps the channel open, so that the new process sees EOF when this one exits
            }
        };
        drop(self.requests);
        let (mut reader, mut writer) = successor.channel.split();
        let reporting = async {
            // Report only to a successor with a link: an older release would take a message for the
            // exit.
            if successor.has_link {
                handover::wait_for_last_requests().await;
                drop(writer.write_all(&[MSG_CLOSED]).await);
                handover::wait_for_last_datagrams().await;
                drop(writer.write_all(&[MSG_RELEASED]).await);
            }
        };
        let watching = async {
            let _end = reader.read_u8().await;
            handover::mark_stopping(); // the new process has exited, and the node with it
        };
        tokio::join!(reporting, watching);
        pending().await
    }

    async fn next_request(&mut self) -> UpgradeRequest {
        tokio::select! {
            Some(request) = self.requests.recv() => request,
            Some(()) = self.sigusr2.recv() => {
                UpgradeRequest { by: "SIGUSR2".to_owned(), outcome: oneshot::channel().0 }
            }
            else => pending().await,
        }
    }

    /// Starts a new process and hands over to it. On an error, this process keeps running, unless
    /// the handover had already begun.
    async fn upgrade(&self, by: &str, stop: &CancellationToken) -> Result<Successor, Problem> {
        if let Some(reason) = self.unsupported {
            tracing::warn!(
                by,
                why = reason,
                "upgrade refused: this node cannot be replaced while it runs"
            );
            let detail = format!("this node cannot be replaced while it runs; {reason}");
            return Err(Problem::new(Code::NotOffered, detail));
        }
        tracing::info!(by, "starting a new process in place of this one");
        let mut successor = Successor::start(stop).await.map_err(|error| report_failure(&error))?;
        let preparation = PREPARATION.lock().take();
        if let Some(preparation) = preparation {
            preparation.await;
        }
        successor.hand_over(stop).await.map_err(|error| {
            tracing::error!(%error, process = successor.id(), "the new process has exited");
            Problem::new(Code::Internal, "the new process exited after the handover")
        })?;
        Ok(successor)
    }
}

fn report_failure(error: &UpgradeError) -> Problem {
    tracing::error!(target: "event", %error, "not upgraded; this process keeps running");
    let detail = format!("not upgraded: {error}");
    service_manager::set_status(&detail);
    Problem::new(Code::Conflict, detail)
}

/// Starts the drain of a replica, if the binary on disk accepts its configuration `file`.
async fn begin_restart(by: &str, file: &Path, stop: &CancellationToken) -> Result<(), Problem> {
    let check = async {
        let program = env::args_os().next().unwrap_or_default();
        let mut command = Command::new(&program);
        command.arg("check").arg(file).stdin(Stdio::null()).kill_on_drop(true);
        let ended = timeout(START_TIMEOUT, command.status()).await;
        let ended = ended.map_err(|_elapsed| UpgradeError::Timeout)?;
        match ended.map_err(|source| UpgradeError::Start { program, source })? {
            status if !status.success() => Err(UpgradeError::Exited(status)),
            _ if stop.is_cancelled() => Err(UpgradeError::Stopping),
            _ => Ok(()),
        }
    };
    check.await.map_err(|error| report_failure(&error))?;
    tracing::info!(target: "event", by, "upgrading; this replica drains and restarts");
    upgrade::set_restarting(true);
    service_manager::notify_reloading(); // the new binary reports that it is ready
    stop.cancel();
    Ok(())
}

/// Becomes the binary on disk, with the same arguments. Returns only if that fails.
pub(super) fn exec_binary() -> CommandError {
    let mut arguments = env::args_os();
    let source = process::Command::new(arguments.next().unwrap_or_default()).args(arguments).exec();
    CommandError::System { action: "restart the replica", source }
}

type Preparation = Pin<Box<dyn Future<Output = ()> + Send>>;

static PREPARATION: Mutex<Option<Preparation>> = Mutex::new(None);

/// Sets what the node does once a new process is ready, while this one still serves.
pub(super) fn set_preparation(preparation: Preparation) {
    *PREPARATION.lock() = Some(preparation);
}

/// Why an upgrade failed.
#[derive(Debug, thiserror::Error)]
enum UpgradeError {
    #[error("cannot start {}: {source}", .program.display())]
    Start { program: OsString, source: io::Error },
    #[error("a system call has failed: {0}")]
    System(#[from] io::Error),
    #[error("the new process has exited ({0}); see its log for the reason")]
    Exited(ExitStatus),
    #[error("the new process was not ready within {} s", START_TIMEOUT.as_secs())]
    Timeout,
    #[error("this process is stopping")]
    Stopping,
}

/// A new process that is ready.
#[derive(Debug)]
struct Successor {
    child: Child,
    channel: UnixStream,
    has_link: bool,
}

impl Successor {
    /// Starts the new process, and waits until it is ready.
    async fn start(stop: &CancellationToken) -> Result<Self, UpgradeError> {
        let (ours, theirs) = StdStream::pair()?;
        send_listeners(&ours, &handover::offered_sockets()?)?;
        ours.set_nonblocking(true)?;
        let channel = UnixStream::from_std(ours)?;
        let mut child = spawn_successor(theirs)?;
        let ready = wait_until_ready(&channel);
        let error = tokio::select! {
            Some(has_link) = ready => return Ok(Self { child, channel, has_link }),
            status = child.wait() => return Err(UpgradeError::Exited(status?)),
            () = sleep(START_TIMEOUT) => UpgradeError::Timeout,
            () = stop.cancelled() => UpgradeError::Stopping,
        };
        child.kill().await?;
        Err(error)
    }

    fn id(&self) -> u32 {
        self.child.id().unwrap_or_default()
    }

    /// Hands over to the new process, and starts draining this one.
    async fn hand_over(&mut self, stop: &CancellationToken) -> io::Result<()> {
        let process = self.id();
        service_manager::set_main_pid(process);
        handover::mark_replaced();
        stop.cancel();
        if timeout(DETACH_TIMEOUT, handover::wait_for_announcers()).await.is_err() {
            tracing::warn!(
                "this process may still be registered as the node; the new one starts anyway"
            );
        }
        self.channel.write_all(&[MSG_ACCEPT]).await?;
        tracing::info!(target: "event", process, "upgraded; this process drains its connections");
        Ok(())
    }
}

/// Reads the messages of the new process, and returns whether it has sent a link. `None`: it has
/// closed the channel before it was ready.
async fn wait_until_ready(channel: &UnixStream) -> Option<bool> {
    let mut has_link = false;
    loop {
        let mut tag = [0];
        let received = channel.async_io(Interest::READABLE, || receive_sockets(channel, &mut tag));
        let (_, mut sockets) = received.await.ok()?;
        match sockets.pop() {
            Some(link) if tag == [MSG_LINK] => {
                handover::set_successor_link(link.into());
                has_link = true;
            }
            _ => return (tag == [MSG_READY]).then_some(has_link),
        }
    }
}

/// Starts the binary that is now on disk, with the arguments of this process.
fn spawn_successor(channel: StdStream) -> Result<Child, UpgradeError> {
    let mut arguments = env::args_os();
    let program = arguments.next().unwrap_or_default();
    let spawned = Command::new(&program)
        .args(arguments)
        .env(REPLACES_VAR, process::id().to_string())
        .env(LINK_VAR, process::id().to_string())
        .env_remove("WATCHDOG_PID") // it names this process; if unset, the watchdog applies to the new one
        .stdin(Stdio::from(OwnedFd::from(channel)))
        .spawn();
    spawned.map_err(|source| UpgradeError::Start { program, source })
}

/// Sends duplicates of `sockets` to the new process.
fn send_listeners(mut channel: &StdStream, sockets: &[OwnedFd]) -> io::Result<()> {
    for batch in sockets.chunks(MAX_PASSED) {
        send_sockets(channel, MSG_SOCKETS, batch)?;
    }
    io::Write::write_all(&mut channel, &[MSG_SOCKETS_END])
}

/// Receives the sockets of the old process.
fn receive_listeners(channel: &StdStream) -> io::Result<Vec<OwnedFd>> {
    let mut sockets = Vec::new();
    loop {
        let mut tag = [0];
        let (length, batch) = receive_sockets(channel, &mut tag)?;
        sockets.extend(batch);
        match (length, tag) {
            (1, [MSG_SOCKETS]) => {}
            (1, [MSG_SOCKETS_END]) => return Ok(sockets),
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

    use super::{MAX_PASSED, receive_listeners, send_listeners};

    #[test]
    fn sockets_pass_on_in_their_order() {
        let sockets: Vec<_> =
            (0..=MAX_PASSED).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
        let address = |socket: &UdpSocket| socket.local_addr().unwrap();
        let sent: Vec<_> = sockets.iter().map(address).collect();
        let (old, new) = UnixStream::pair().unwrap();
        let sockets: Vec<OwnedFd> = sockets.into_iter().map(OwnedFd::from).collect();
        send_listeners(&old, &sockets).unwrap();
        drop(sockets);
        let got = receive_listeners(&new).unwrap();
        assert!(got.iter().all(|socket| fcntl_getfd(socket) == Ok(FdFlags::CLOEXEC)));
        let got = got.into_iter().map(UdpSocket::from);
        assert_eq!(got.map(|socket| address(&socket)).collect::<Vec<_>>(), sent);
        drop(old);
        assert!(receive_listeners(&new).is_err(), "the other process has ended");
    }
}
