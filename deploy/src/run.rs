//! Runs one node in the foreground: start, signals, drain.
//!
//! # Invariants
//! - The process always ends: a limited time after the first stop signal, or at once after the
//!   second.

pub(crate) mod edge;
pub(crate) mod joined;
pub(crate) mod reload;
mod runtime;
mod upgrade;

use std::error::Error;
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::process;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use meridian_config::shared::Log;
use meridian_config::units::NodeName;
use meridian_control_front as front;
use meridian_control_node::open_files;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys::{handover, platform};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cli::node::{HoldArgs, ProcessArgs};
use crate::error::CommandError;
use crate::run::traces::Recorded;
use crate::run::upgrade::{Predecessor, Upgrades};
use crate::service_manager::inform;
use crate::telemetry;

pub(crate) use crate::run::runtime::runtime;

pub(crate) mod traces;

/// Time for the cleanup of a role after `drain_timeout`. An edge leaves two seconds of it to its disk.
const GRACE: Duration = Duration::from_secs(3);

/// Time for blocking tasks (files, DNS) at the very end.
const BLOCKING_GRACE: Duration = Duration::from_millis(500);

/// The settings of a process in the configuration of every role.
pub(crate) trait Node: Role + Clone + Send + 'static {
    /// What its health listener answers when a service manager may go on.
    const READY: &'static str;
    /// Threads of its runtime; an edge has additional threads for requests.
    fn workers(&self) -> usize;
    fn name(&self) -> &NodeName;
    fn listen(&self) -> SocketAddr;
    /// Where it answers whether it is ready.
    fn health(&self) -> SocketAddr;
    /// The addresses that it opens itself.
    fn own_addresses(&self) -> Vec<SocketAddr>;
    fn log(&self) -> &Log;
    /// Time limit for running requests after the stop signal.
    fn drain_timeout(&self) -> Duration;
    /// Whether a changed file counts without a signal.
    fn watch(&self) -> bool;
}

macro_rules! node {
    ($role:ty, $limits:ident, $health:ident, $ready:literal, $workers:expr, $own:expr) => {
        impl Node for $role {
            const READY: &'static str = $ready;
            fn workers(&self) -> usize {
                let workers: fn(&Self) -> usize = $workers;
                workers(self)
            }
            fn name(&self) -> &NodeName {
                &self.name
            }
            fn listen(&self) -> SocketAddr {
                self.listen
            }
            fn health(&self) -> SocketAddr {
                self.$health
            }
            fn own_addresses(&self) -> Vec<SocketAddr> {
                let own: fn(&Self) -> Vec<SocketAddr> = $own;
                own(self)
            }
            fn log(&self) -> &Log {
                &self.log
            }
            fn drain_timeout(&self) -> Duration {
                self.$limits.drain_timeout.get()
            }
            fn watch(&self) -> bool {
                self.watch
            }
        }
    };
}

node!(Edge, accept, admin, "/readyz", |_| 2, |edge| {
    let tls = edge.tls.as_ref().map(|tls| tls.listen);
    [edge.listen, edge.admin].into_iter().chain(tls).collect()
});
node!(Origin, limits, admin, "/readyz", |_| 2, |origin| vec![origin.listen, origin.admin]);
// A purge passes through a dozen tasks: on a single thread none of them has to wake another thread. The first replica
// that starts is not ready before others have: a service manager would end it.
node!(Control, limits, listen, "/healthz", |_| 1, |control| vec![control.listen]);
node!(
    Front,
    limits,
    admin,
    "/readyz",
    |front| front.cores.get().into(),
    |front| match front.holder {
        Some(_) => Vec::new(), // several front doors share the sockets of their holder
        None => {
            let tls = front.tls.as_ref().map(|tls| tls.listen);
            [front.listen, front.admin].into_iter().chain(tls).collect()
        }
    }
);

/// Runs the node with the configuration of `reloads` by the `run` function of its role, until a signal.
pub(crate) fn node<C, F, E>(
    reloads: Arc<Reloader<C>>,
    args: &ProcessArgs,
    run: impl FnOnce(Arc<Reloader<C>>, CancellationToken) -> F,
) -> Result<(), CommandError>
where
    C: Node + Recorded,
    F: Future<Output = Result<(), E>>,
    E: Error + Send + Sync + 'static,
{
    open_files::raise_limit();
    let config = reloads.running();
    let read = reload::read(&reloads); // before all that takes time: a change meanwhile counts, too
    let before = Predecessor::find()?;
    if !args.supervised && !args.take_over {
        let own = config.own_addresses().into_iter();
        own.filter(|own| handover::listeners_at(*own) == 0).try_for_each(refuse_taken)?;
    }
    telemetry::log_functions(args.supervised);
    telemetry::init(config.log());
    reloads.set_process_hook(|config| telemetry::set_level(config.log()));
    let name = config.name().to_string();
    traces::start(&config, &name)?;
    let limit = config.drain_timeout() + GRACE;
    tracing::info!(role = C::NAME, node = name, listen = %config.listen(), "starting");

    let stop = CancellationToken::new();
    if args.supervised {
        let stop = stop.clone();
        follow_stdin(move || stop.cancel());
    }
    let (health, runtime) = (config.health(), runtime(config.workers())?);
    let outcome = runtime.block_on(async {
        let asked = Arc::new(Notify::new());
        let hung_up = Arc::clone(&asked);
        let signals = Signals::new(move || hung_up.notify_one())?;
        let upgrades = Upgrades::of::<C>(args, before)?;
        let running = run(Arc::clone(&reloads), stop.clone());
        tokio::select! { // the other futures are not needed any more
            biased; // a process that takes over has to hear so before this one ends
            never = upgrades.serve(&stop) => match never {},
            outcome = running => {
                outcome.map_err(|source| CommandError::Node { node: name, source: source.into() })
            }
            () = overdue(&stop, limit) => {
                Err(CommandError::Overdue { node: name, seconds: limit.as_secs() })
            }
            () = drain_on_signal(signals, &stop) => process::exit(1), // second signal: stop at once
            never = inform(health, C::READY, &stop) => match never {},
            never = reload::follow(reloads, read, asked, C::watch) => match never {},
        }
    });
    runtime.shutdown_timeout(BLOCKING_GRACE);
    meridian_control_node::traces::finish(traces::LAST);
    if outcome.is_ok() {
        tracing::info!("drained");
    }
    outcome
}

/// Rejects an address at which another process listens. Nodes could share it, but then each would get
/// a part of the clients.
pub(crate) fn refuse_taken(address: SocketAddr) -> Result<(), CommandError> {
    // It does not listen: a TCP health check could succeed before the node serves.
    let bind = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?; // ignores the connections of an earlier process
        socket.bind(&address.into())
    };
    match bind() {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err(CommandError::Failed(format!(
                "another process listens at {address} already; --take-over shares the address with it \
             until it ends"
            )))
        }
        _ => Ok(()), // the node itself reports any other error
    }
}

/// Holds the listeners of front doors until a signal.
pub(crate) fn hold(args: &HoldArgs) -> Result<(), CommandError> {
    telemetry::init(&Log::default());
    runtime(1)?.block_on(async {
        let mut signals =
            Signals::new(|| tracing::info!("SIGHUP ignored: there is no configuration"))?;
        tokio::select! { // nothing to drain: front doors own the sockets that they got
            held = front::hold_sockets(&args.socket) => held.map_err(|source| {
                CommandError::Node { node: "hold".to_owned(), source: source.into() }
            }),
            _ = signals.next() => Ok(()),
        }
    })
}

/// Completes when the time for the drain and the cleanup is over.
async fn overdue(stop: &CancellationToken, limit: Duration) {
    stop.cancelled().await;
    sleep(limit).await;
}

/// Starts the drain at the first signal; completes at the second.
async fn drain_on_signal(mut signals: Signals, stop: &CancellationToken) {
    let first = signals.next().await;
    tracing::info!(signal = first, "stop signal received; draining");
    stop.cancel();
    signals.next().await;
}

/// Calls `end` when standard input closes, because the parent process has ended or requests a stop.
/// Needs its own thread, since a read of standard input cannot be cancelled.
pub(crate) fn follow_stdin(end: impl FnOnce() + Send + 'static) {
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        let mut bytes = [0; 64];
        loop {
            match input.read(&mut bytes) {
                Ok(1..) => {} // input is ignored
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
            }
        }
        end();
    });
}

/// The signals that stop a process. SIGHUP is not one, since daemons get it after changes of their
/// files, unless it says that the terminal of the process was closed.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
    /// Whether the end of the terminal ends the process: not after `nohup`, and not for daemons.
    needs_terminal: bool,
    /// Takes any other SIGHUP.
    on_hang_up: Box<dyn Fn() + Send + Sync>,
}

impl Signals {
    /// Installs handlers, so that these signals no longer kill the process.
    pub(crate) fn new(on_hang_up: impl Fn() + Send + Sync + 'static) -> Result<Self, CommandError> {
        let needs_terminal = has_terminal() && !platform::ignores_hang_up();
        let listen = |kind| {
            signal(kind)
                .map_err(|source| CommandError::System { what: "listen to signals", source })
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
            needs_terminal,
            on_hang_up: Box::new(on_hang_up),
        })
    }

    /// The name of the next signal that stops the process. Cancel-safe.
    pub(crate) async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.hang_up.recv() => {}
            }
            if self.needs_terminal && !has_terminal() {
                return "SIGHUP";
            }
            (self.on_hang_up)();
        }
    }
}

/// Whether this process has a terminal that is open.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use socket2::{Domain, Socket, Type};

    use super::{Front, Node, refuse_taken, runtime};

    #[test]
    fn a_front_door_has_one_thread_per_configured_core() {
        let example = include_str!("../../config/examples/front.toml");
        let front: Front = toml::from_str(example).unwrap();
        for cores in [1_u16, 2, 5] {
            let front = Front { cores: cores.try_into().unwrap(), ..front.clone() };
            assert_eq!(
                runtime(front.workers()).unwrap().0.metrics().num_workers(),
                usize::from(cores)
            );
        }
    }

    #[test]
    fn refuses_addresses_where_another_node_listens() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.set_reuse_port(true).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        #[cfg(target_os = "linux")]
        assert!(refuse_taken(address).is_ok(), "reserved, but free");
        socket.listen(1).unwrap();
        let error = refuse_taken(address).unwrap_err().to_string();
        assert!(error.contains(&address.to_string()) && error.contains("--take-over"), "{error}");
    }
}
