//! Runs one node in the foreground: start, signals, drain.
//!
//! # Invariants
//! - The process always exits: within a limited time after the first stop signal, or immediately
//!   after the second.

mod delivery;
pub(crate) mod edge;
pub(crate) mod edge_flags;
pub(crate) mod joined;
pub(crate) mod own_token;
pub(crate) mod reload;
pub(crate) mod state_dir;
pub(crate) mod traces;
mod upgrade;

use std::error::Error;
use std::net::SocketAddr;
use std::process;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use meridian_config::shared::Level;
use meridian_config::units::NodeName;
use meridian_control_node::metrics::record_process_start;
use meridian_control_node::open_files;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys::handover;
use meridian_control_node::upgrade::{is_restarting, set_restarting};
use meridian_edge_front as front;
use meridian_support::error::CommandError;
use meridian_support::reachable::check_addr_free;
use meridian_support::runtime::runtime;
use meridian_support::service_manager::{find_handover_timeout, notify_loop};
use meridian_support::signals::{Signals, on_stdin_closed};
use meridian_support::telemetry;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::cli::node::{HoldArgs, ProcessArgs};
use crate::commands::run::own_token::{OwnToken, add_own_token};
use crate::commands::run::state_dir::{SavedState, add_default_state};
use crate::commands::run::traces::TracedRole;
use crate::commands::run::upgrade::{Predecessor, Upgrader};

/// Time for a role's cleanup after `drain_timeout`. An edge reserves two seconds of it for its disk
/// cache.
const CLEANUP_GRACE: Duration = Duration::from_secs(3);

/// Time for blocking tasks (files, DNS) at the very end.
const BLOCKING_GRACE: Duration = Duration::from_millis(500);

/// The process-level settings that the configuration of every role has.
pub(crate) trait NodeConfig: Role + Clone + Send + 'static {
    /// The path on the health listener that succeeds once a service manager may consider the node
    /// started.
    const READY_PATH: &'static str;
    /// Threads of its runtime; an edge has additional threads for requests.
    fn workers(&self) -> usize;
    fn name(&self) -> &NodeName;
    fn listen(&self) -> SocketAddr;
    /// The address of the health endpoints.
    fn health_addr(&self) -> SocketAddr;
    /// The addresses that the node binds itself.
    fn listen_addrs(&self) -> Vec<SocketAddr>;
    /// The plaintext addresses of a front door for clients, which `listen_addrs` omits.
    fn site_addrs(&self) -> Vec<SocketAddr> {
        Vec::new()
    }
    fn log_level(&self) -> Level;
    /// Timeout for in-flight requests after the stop signal.
    fn drain_timeout(&self) -> Duration;
    /// How long the node may keep serving after the stop signal, before it drains.
    fn handover_timeout(&self) -> Duration {
        Duration::ZERO
    }
    /// Whether a changed file is reloaded without a signal.
    fn watch(&self) -> bool;
}

macro_rules! node {
    ($role:ty, $limits:ident, $health:ident, $ready:literal, $workers:expr, $own:expr $(, $handover:expr)? $(; $site:expr)?) => {
        impl NodeConfig for $role {
            const READY_PATH: &'static str = $ready;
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
            fn health_addr(&self) -> SocketAddr {
                self.$health
            }
            fn listen_addrs(&self) -> Vec<SocketAddr> {
                let own: fn(&Self) -> Vec<SocketAddr> = $own;
                own(self)
            }
            fn log_level(&self) -> Level {
                self.log.level
            }
            fn drain_timeout(&self) -> Duration {
                self.$limits.drain_timeout.get()
            }
            $(fn site_addrs(&self) -> Vec<SocketAddr> {
                $site(self)
            })?
            $(fn handover_timeout(&self) -> Duration {
                $handover(self)
            })?
            fn watch(&self) -> bool {
                self.watch
            }
        }
    };
}

node!(
    Edge,
    accept,
    admin,
    "/readyz",
    |_| 2,
    |edge| {
        let tls = edge.tls.as_ref().map(|tls| tls.listen);
        [edge.listen, edge.admin].into_iter().chain(tls).collect()
    },
    find_handover_timeout
);
node!(Origin, limits, admin, "/readyz", |_| 2, |origin| vec![origin.listen, origin.admin]);
// One thread: a purge passes through a dozen tasks, which then never have to wake another thread.
// `/healthz` instead of `/readyz`: the first replica is not ready until others have started, so a
// service manager would kill it.
node!(Control, limits, listen, "/healthz", |_| 1, |control| vec![control.listen]);
node!(
    Front,
    limits,
    admin,
    "/readyz",
    |front| front.cores.get().into(),
    |front| match front.holder {
        Some(_) => Vec::new(), // the sockets belong to `meridian hold`, and are shared by several front doors
        None => {
            let tls = front.tls.as_ref().map(|tls| tls.listen);
            [front.listen, front.admin].into_iter().chain(tls).collect()
        }
    };
    |front: &Front| front.site.into_iter().chain(front.site_alias).collect()
);

/// Runs a node until a stop signal. `run` is the entry point of its role.
pub(crate) fn run_node<C, F, E>(
    reloader: Arc<Reloader<C>>,
    args: &ProcessArgs,
    run: impl FnOnce(Arc<Reloader<C>>, CancellationToken) -> F,
) -> Result<(), CommandError>
where
    C: NodeConfig + OwnToken + SavedState + TracedRole,
    F: Future<Output = Result<(), E>>,
    E: Error + Send + Sync + 'static,
{
    let mut built_from = env!("MERIDIAN_BUILT_FROM").split([' ', '(', ')', ',']);
    record_process_start(built_from.find(|word| !word.is_empty()));
    open_files::raise_limit();
    let config = reloader.running();
    let fingerprint = reload::fingerprint_blocking(&reloader); // before any slow step, so that a change during startup is detected
    let predecessor = Predecessor::find()?;
    if !args.supervised && !args.take_over {
        let addrs = config.listen_addrs().into_iter();
        addrs.filter(|addr| handover::listeners_at(*addr) == 0).try_for_each(check_addr_free)?;
    }
    telemetry::log_functions(args.supervised);
    telemetry::init(config.log_level());
    reloader.set_process_hook(|config| telemetry::set_level(config.log_level()));
    let port = config.health_addr().port();
    reloader.set_completion(Box::new(move |config| {
        add_own_token(config, port);
        add_default_state(config);
    }));
    let name = config.name().to_string();
    traces::start_tracing(&config, &name)?;
    let stop_timeout = config.handover_timeout() + config.drain_timeout() + CLEANUP_GRACE;
    tracing::info!(role = C::NAME, node = name, listen = %config.listen(), "starting");

    let stop = CancellationToken::new();
    if args.supervised {
        let stop = stop.clone();
        on_stdin_closed(move || stop.cancel());
    }
    let health = config.health_addr();
    let runtime = runtime(config.workers())?;
    let mut stopped_at = None;
    let outcome = runtime.block_on(async {
        let reload_signal = Arc::new(Notify::new());
        let on_sighup = Arc::clone(&reload_signal);
        let signals = Signals::new(move || on_sighup.notify_one())?;
        let upgrades = Upgrader::new::<C>(args, reloader.file(), predecessor)?;
        let running = run(Arc::clone(&reloader), stop.clone());
        let running = async {
            let outcome = running.await;
            handover::outlast_predecessor().await;
            outcome
        };
        tokio::select! { // the other futures are not needed any more
            biased; // a successor must be notified before this process exits
            never = upgrades.serve(&stop) => match never {},
            outcome = running => {
                outcome.map_err(|source| CommandError::Node { node: name, source: source.into() })
            }
            () = drain_deadline(&stop, stop_timeout, &mut stopped_at) => {
                Err(CommandError::StopTimeout { node: name, seconds: stop_timeout.as_secs() })
            }
            () = drain_on_signal(signals, &stop) => process::exit(1), // second signal: exit immediately
            never = notify_loop(health, C::READY_PATH, &stop) => match never {},
            never = reload::reload_loop(reloader, fingerprint, reload_signal, C::watch) => match never {},
        }
    });
    runtime.shutdown_timeout(BLOCKING_GRACE);
    meridian_control_client::traces::finish(traces::FLUSH_TIMEOUT);
    if outcome.is_ok() {
        // Wait until the kernel has sent the responses, unless a supervisor or a successor keeps
        // the network.
        if !args.supervised && !handover::is_replaced() && !is_restarting() {
            let deadline = stopped_at.unwrap_or_else(Instant::now)
                + config.handover_timeout()
                + config.drain_timeout();
            let addrs = [config.listen_addrs(), config.site_addrs()].concat();
            let ports: Vec<_> = addrs.iter().map(SocketAddr::port).collect();
            run_until_signal(delivery::wait_for_delivery(&ports, deadline))?;
        }
        tracing::info!("drained");
    }
    if is_restarting() {
        // Restart even after a slow drain: a replica recovers from a crash, and nothing else may
        // restart it.
        return Err(upgrade::exec_binary());
    }
    outcome
}

/// Runs a last step after the node's runtime has ended. A further stop signal still ends the process.
fn run_until_signal(step: impl Future<Output = ()>) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        let mut signals = Signals::new(|| {})?;
        tokio::select! {
            biased; // a step with nothing to wait for succeeds
            () = step => Ok(()),
            _ = signals.recv() => process::exit(1),
        }
    })
}

/// `meridian hold`: keeps the listening sockets of front doors open until a signal.
pub(crate) fn run_hold(args: &HoldArgs) -> Result<(), CommandError> {
    telemetry::init(Level::Info);
    runtime(1)?.block_on(async {
        let mut signals =
            Signals::new(|| tracing::info!("SIGHUP ignored: there is no configuration"))?;
        tokio::select! { // nothing to drain: front doors own the sockets that they got
            result = front::hold_sockets(&args.socket) => result.map_err(|source| {
                CommandError::Node { node: "hold".to_owned(), source: source.into() }
            }),
            _ = signals.recv() => Ok(()),
        }
    })
}

/// Completes when the time for the drain and the cleanup is over.
async fn drain_deadline(
    stop: &CancellationToken,
    stop_timeout: Duration,
    stopped_at: &mut Option<Instant>,
) {
    stop.cancelled().await;
    *stopped_at = Some(Instant::now());
    handover::wait_for_drain_end(stop_timeout).await;
}

/// Starts the drain at the first signal; completes at the second.
async fn drain_on_signal(mut signals: Signals, stop: &CancellationToken) {
    let first = signals.recv().await;
    tracing::info!(signal = first, "stop signal received; draining");
    set_restarting(false);
    handover::mark_stopping();
    stop.cancel();
    signals.recv().await;
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use meridian_support::reachable::check_addr_free;
    use socket2::{Domain, Socket, Type};

    use super::{Front, NodeConfig, runtime};

    #[test]
    fn a_front_door_has_one_thread_per_configured_core() {
        let example = include_str!("../../../config/examples/front.toml");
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
        assert!(check_addr_free(address).is_ok(), "reserved, but free");
        socket.listen(1).unwrap();
        let error = check_addr_free(address).unwrap_err().to_string();
        assert!(error.contains(&address.to_string()) && error.contains("--take-over"), "{error}");
    }
}
