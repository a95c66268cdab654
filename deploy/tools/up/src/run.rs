//! Starts, monitors and stops the nodes.

mod regions;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::tokens::read_secret;
use meridian_control_node::{open_files, sys};
use meridian_links::net::Net;
use meridian_origin::releases::withdraw;
use meridian_support::cluster::{Cluster, EdgeEntry};
use meridian_support::console_key::login_link;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::local_authority::CaDir;
use meridian_support::output::{
    Format, tolerate_failed_output, warn_of_debug_build, write_result, write_text,
};
use meridian_support::runtime::runtime;
use meridian_support::served::describe_served;
use meridian_support::signals::{Signals, on_stdin_closed};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::admin_socket::{AdminSocket, ChangeRequest};
use crate::args::UpArgs;
use crate::build_hint;
use crate::child;
use crate::child::{ChildSpec, Event, EventKind, supervise, wait_ready};
use crate::detach;
use crate::dir::ClusterDir;
use crate::disks::{CacheId, DiskPlan};
use crate::error::UpError;
use crate::function::LogDedup;
use crate::hints::{build_advisor, print_advice};
use crate::log;
use crate::log::ERROR_PREFIX;
use crate::options::{Options, SiteSource};
use crate::plan::{Node, NodeKind, Plan};
use crate::ports::Ports;
use crate::registry;
use crate::report;
use crate::scrape_targets::format_targets;
use crate::site_file;
use crate::stored_site;
use crate::topology::{PendingChange, Topology};

/// Startup timeout. It restarts whenever a node becomes ready or reports progress.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Max queued events. Beyond that, log lines of nodes are only written to their log files.
const MAX_EVENTS: usize = 1_024;

/// Log lines to print when a node fails.
const TAIL_LINES: usize = 12;

/// The pause before files that could not be written are tried again.
const WRITE_RETRY: Duration = Duration::from_secs(1);

/// Threads that monitor the nodes and read their output.
const WORKERS: usize = 2;

/// Runs the CDN until a signal.
pub fn run_up(args: &UpArgs) -> Result<(), CommandError> {
    if args.detach {
        return detach::start_detached();
    }
    if args.detached {
        detach::leave_session()?;
    }
    let started = Instant::now();
    let mut options = Options::from_args(args)?;
    let dir = ClusterDir::open(&options.dir, options.start, &options.to_saved())?;
    meridian_config::own_paths::record(&options.dir);
    if let Some(last) = dir.last_options() {
        options.keep_directory(last);
        options.keep_site_address(last);
        options.region_cache.get_or_insert(last.region_cache);
    }
    options.is_preset_ignored = stored_site::lacks_preset(&options, &dir);
    let (mut ports, front) = Ports::starting_at(options.port)?;
    if let SiteSource::Server(server) = &options.site
        && server.is_at(front)
    {
        let text = format!("the origin {server} and Meridian need different ports: use --port");
        return Err(UpError::Option(text).into());
    }
    let mut plan = Plan::new(&options, &dir, &mut ports, front, ensure_local_ca())?;
    if let Some(error) = ports.udp_error() {
        report::print_event("up", &format!("continuing without HTTP/3: {error}"));
    }
    if let Some(text) = report::explain_site_port(&options, plan.layout.site.port()) {
        report::print_event("up", &text);
    }
    dir.create_dirs(options.start)?;
    dir.ensure_secrets()?;
    let cache_id = CacheId::from_options(&options, plan.layout.site.port());
    let edges: Vec<_> = plan.nodes.iter().filter(|node| node.kind == NodeKind::Edge).collect();
    stored_site::check_site_options(args, &options, &dir, &edges)?;
    let disks = DiskPlan::new(&dir, cache_id, &edges)?;
    let runtime = runtime(WORKERS)?;
    runtime.block_on(disks.check_loss(&options, &dir))?;
    resume_last_run(&options, &dir)?;
    disks.apply(&dir)?;
    open_files::raise_limit(); // each connection over a link needs two file descriptors
    if args.supervised {
        on_stdin_closed(terminate_self);
    }
    let links = plan.links.take().map(Net::start).transpose().map_err(UpError::Links)?;
    for Node { name, kind, config, .. } in &plan.nodes {
        let Some(role) = kind.role() else { continue };
        dir.prepare_node(name, role, config)?;
    }
    warn_of_debug_build();
    let outcome = runtime.block_on(async {
        let signals = Signals::new(|| {
            report::print_event("up", "SIGHUP ignored: Ctrl-C or SIGTERM stops all nodes");
        })?;
        let nodes = plan.nodes.into_iter().chain(plan.console);
        let mut supervisor = Supervisor::start(nodes, plan.cluster, &dir);
        let layout = plan.layout;
        let ports = &mut ports;
        let net = links.as_ref();
        let topology = Topology { options: &options, dir: &dir, layout, ports, net };
        let outcome = supervisor.run(topology, &disks, signals, started).await;
        supervisor.kill_all().await;
        outcome
    });
    dir.remove_addresses()?;
    drop(links); // needed until the last node has drained
    drop(ports); // held until no node listens any more
    outcome
}

/// The directory of the CA for `localhost`. The cluster works without it.
fn ensure_local_ca() -> Option<PathBuf> {
    let dir = CaDir::for_user();
    let dir = dir.and_then(|dir| dir.ensure(sys::wall()).map(|_ca| dir));
    match dir {
        Ok(dir) => Some(dir.path().to_owned()),
        Err(error) => {
            report::print_event("up", &format!("continuing without HTTPS: {error}"));
            None
        }
    }
}

/// Reports the differences from the last run in this directory. If the site has changed,
/// deactivates the published release.
fn resume_last_run(options: &Options, dir: &ClusterDir) -> Result<(), UpError> {
    let (Some(previous), current) = (dir.last_options(), options.to_saved()) else { return Ok(()) };
    let differences = previous.differences(&current);
    if !differences.is_empty() {
        report::print_event(
            "up",
            &format!("reusing the data of the last run, with other options: {differences}"),
        );
    }
    if previous.site == current.site || matches!(options.site, SiteSource::Server(_)) {
        return Ok(());
    }
    let releases = dir.releases_dir();
    if let Some(release) = withdraw(&releases, "up").map_err(UpError::file("change", releases))? {
        let text = format!(
            "serving the new site; to serve release {release} again: meridian rollback {release}"
        );
        report::print_event("up", &text);
    }
    Ok(())
}

/// Sends SIGTERM to this process, so that it drains as on an external signal, even during startup.
fn terminate_self() {
    kill_process(getpid(), Signal::TERM).ok(); // a process may always signal itself
}

/// Supervises the running nodes.
struct Supervisor {
    nodes: Vec<NodeState>,
    cluster: Cluster,
    sender: mpsc::Sender<Event>,
    events: mpsc::Receiver<Event>,
    stages: BTreeMap<NodeKind, DrainStage>,
    kill: CancellationToken,
    /// Region changes in progress.
    pending: Vec<PendingChange>,
    dedup: LogDedup,
    /// When to write the files again, after a failure.
    rewrite_at: Option<Instant>,
}

/// The state of a node.
struct NodeState {
    node: Node,
    spec: Arc<ChildSpec>,
    /// The PID of its last process that became ready.
    pid: Option<u32>,
    /// Drains and stops only this node.
    stop: CancellationToken,
    /// Its entry in cluster.json, for nodes that were added later. Written when the node is ready.
    entry: Option<EdgeEntry>,
}

impl NodeState {
    /// Whether the node has not been ready yet, and has not been stopped.
    fn is_starting(&self) -> bool {
        self.pid.is_none() && !self.stop.is_cancelled()
    }
}

/// Builds the `ChildSpec` for `node`; `index` is its position in `Supervisor::nodes`.
fn child_spec(index: usize, node: &Node, dir: &ClusterDir) -> ChildSpec {
    ChildSpec {
        index,
        kind: node.kind,
        arguments: child_args(node, dir),
        log: dir.log_file(&node.name),
        state: dir.path().to_owned(),
        health: format!("http://{}", node.health),
        drain_timeout: node.drain_timeout,
    }
}

/// The command-line arguments of a node.
fn child_args(node: &Node, dir: &ClusterDir) -> Vec<OsString> {
    if node.kind != NodeKind::Console {
        return vec!["--config".into(), dir.node_file(&node.name).into()];
    }
    let listen = node.listen.to_string();
    let key = dir.console_key_file();
    vec![
        "--listen".into(),
        listen.into(),
        "--dir".into(),
        dir.path().into(),
        "--key-file".into(),
        key.into(),
    ]
}

/// Nodes that are drained together.
struct DrainStage {
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Supervisor {
    /// Starts all nodes concurrently: a node that depends on another one retries until that is
    /// ready.
    fn start(nodes: impl Iterator<Item = Node>, cluster: Cluster, dir: &ClusterDir) -> Self {
        let (sender, events) = mpsc::channel(MAX_EVENTS);
        let kill = CancellationToken::new();
        let stage = || DrainStage { stop: CancellationToken::new(), tasks: JoinSet::new() };
        let stages = NodeKind::ALL.map(|kind| (kind, stage())).into();
        let mut supervisor = Self {
            nodes: Vec::new(),
            cluster,
            sender,
            events,
            stages,
            kill,
            pending: Vec::new(),
            dedup: LogDedup::default(),
            rewrite_at: None,
        };
        for node in nodes {
            supervisor.spawn_node(node, None, dir);
        }
        supervisor
    }

    /// Spawns the task that supervises a node until it is stopped.
    fn spawn_node(&mut self, node: Node, entry: Option<EdgeEntry>, dir: &ClusterDir) {
        let spec = Arc::new(child_spec(self.nodes.len(), &node, dir));
        let Some(stage) = self.stages.get_mut(&spec.kind) else { return }; // all nodes are already draining
        let stop = stage.stop.child_token();
        let tokens = child::StopTokens { stop: stop.clone(), kill: self.kill.clone() };
        stage.tasks.spawn(supervise(Arc::clone(&spec), self.sender.clone(), tokens));
        self.nodes.push(NodeState { node, spec, pid: None, stop, entry });
    }

    /// Runs the cluster, from startup until all nodes have drained.
    async fn run(
        &mut self,
        mut topology: Topology<'_>,
        disks: &DiskPlan,
        mut signals: Signals,
        started: Instant,
    ) -> Result<(), CommandError> {
        let options = topology.options;
        let dir = topology.dir;
        let early = tokio::select! { // a signal during the start cancels it
            ready = self.wait_all_ready(started + READY_TIMEOUT) => ready.map(|()| None),
            signal = signals.recv() => Ok(Some(signal)),
        }?;
        let signal = if let Some(signal) = early {
            signal
        } else {
            self.prune_registry(dir).await;
            if let Some(edit) = &disks.edit {
                site_file::show_stopped_edit(edit, options, &self.cluster, dir).await;
            }
            let listener = AdminSocket::bind(dir.path())?; // commands connect once cluster.json exists
            self.write_files(&topology);
            tolerate_failed_output(self.print_summary(options, dir, started.elapsed()).await)?;
            warn_if_unreachable(&options.site).await;
            if let Some(file) = &options.site_file {
                site_file::print_warnings(&file.path, &file.loaded);
            }
            if options.is_detached {
                detach::release_caller(&dir.own_log_file())?;
            }
            self.event_loop(listener, &mut topology, &mut signals).await
        };
        let text = format!("{signal} received: stopping gracefully (repeat to stop immediately)");
        report::print_event("up", &text);
        self.drain(dir, &mut signals).await
    }

    /// Waits until all nodes are ready. Fails when one dies, or at the deadline, which is extended
    /// whenever a node makes progress. Only the console may fail to start: clients do not need it.
    async fn wait_all_ready(&mut self, deadline: Instant) -> Result<(), UpError> {
        let timeout = sleep_until(deadline.into());
        tokio::pin!(timeout);
        while self.nodes.iter().any(NodeState::is_starting) {
            tokio::select! { // `recv` is cancel-safe
                biased; // queued events take precedence over the deadline
                event = self.events.recv() => {
                    if self.on_startup_event(event)? {
                        timeout.as_mut().reset((Instant::now() + READY_TIMEOUT).into());
                    }
                }
                () = &mut timeout => {
                    let reason = format!("was not ready within {} s", READY_TIMEOUT.as_secs());
                    let mut starting = self.nodes.iter().filter(|state| state.is_starting());
                    if let Some(node) = starting.find(|state| state.node.kind != NodeKind::Console) {
                        return Err(startup_error(node, reason));
                    }
                    self.disable_console(&reason);
                    timeout.as_mut().reset((Instant::now() + READY_TIMEOUT).into());
                }
            }
        }
        self.wait_front_ready(timeout.deadline().into()).await
    }

    /// Waits until the front door knows every edge. Until then it would send clients to the edges
    /// that registered first, not to the nearest ones.
    async fn wait_front_ready(&self, deadline: Instant) -> Result<(), UpError> {
        let edges = self.nodes.iter().filter(|state| state.node.kind == NodeKind::Edge).count();
        let Some(front) = self.nodes.iter().find(|state| state.node.kind == NodeKind::Front) else {
            return Ok(());
        };
        let target = format!("/readyz?edges={edges}");
        let ready = wait_ready(&front.spec.health, &target);
        timeout_at(deadline.into(), ready).await.map_err(|_elapsed| {
            let within = READY_TIMEOUT.as_secs();
            startup_error(front, format!("did not find all {edges} edges within {within} s"))
        })
    }

    /// Handles an event during startup. Returns whether the node has made progress.
    fn on_startup_event(&mut self, event: Option<Event>) -> Result<bool, UpError> {
        let Some(Event { index, kind }) = event else { return Ok(false) };
        let Some(state) = self.nodes.get_mut(index) else { return Ok(false) };
        match kind {
            EventKind::Ready { pid } => return Ok(state.pid.replace(pid).is_none()),
            EventKind::Died(death) if state.node.kind == NodeKind::Console => {
                // A console that was ready before is restarted, and waited for again.
                if state.pid.take().is_none() {
                    self.disable_console(&report::format_exit(&death));
                }
            }
            EventKind::Died(death) => {
                return Err(startup_error(state, report::format_exit(&death)));
            }
            EventKind::Progress(text) => {
                report::print_event(state.node.name.as_str(), &text);
                return Ok(true);
            }
            EventKind::Log(text) if text.starts_with(ERROR_PREFIX) => {
                report::print_event(state.node.name.as_str(), &text);
            }
            // Warnings are expected while nodes wait for each other.
            EventKind::Log(_)
            | EventKind::StillStarting
            | EventKind::Killed
            | EventKind::Stopped => {}
        }
        Ok(false)
    }

    /// Stops a console that cannot start, and reports it.
    fn disable_console(&mut self, reason: &str) {
        self.cluster.console = None;
        let consoles = self.nodes.iter().filter(|state| state.node.kind == NodeKind::Console);
        for console in consoles.filter(|state| state.is_starting()) {
            console.stop.cancel();
            let log = console.spec.log.display();
            let text = format!("{reason}: the cluster continues without it; see {log}");
            report::print_event(console.node.name.as_str(), &text);
        }
    }

    /// Reports node events and handles requests, until a signal.
    async fn event_loop(
        &mut self,
        listener: AdminSocket,
        topology: &mut Topology<'_>,
        signals: &mut Signals,
    ) -> &'static str {
        let (sender, mut requests): (_, mpsc::Receiver<ChangeRequest>) = mpsc::channel(1);
        let mut tasks = JoinSet::new(); // dropping it stops the admin socket and the other tasks
        tasks.spawn(listener.serve(sender));
        if let SiteSource::Server(server) = &topology.options.site
            && topology.options.bucket.is_none()
        {
            let address = topology.layout.site;
            let advisor = build_advisor(server, topology.options, address, topology.dir.path());
            let site = topology.layout.plan_site(topology.options, topology.dir);
            tasks.spawn(print_advice(advisor, site));
        }
        for warning in build_hint::list_unapplied_files(topology.options) {
            report::print_event("up", &warning);
        }
        if let Some(hint) = build_hint::suggest_try_files(topology.options) {
            hint.lines().for_each(|line| report::print_event("up", line));
        }
        let (sender, mut saves) = mpsc::channel(1);
        if let Some(file) = &topology.options.site_file {
            tasks.spawn(file.clone().watch(sender));
        }
        loop {
            let rewrite = sleep_until(self.rewrite_at.unwrap_or_else(Instant::now).into());
            tokio::select! { // all of these are cancel-safe
                signal = signals.recv() => return signal,
                () = rewrite, if self.rewrite_at.is_some() => self.write_files(topology),
                Some(event) = self.events.recv() => self.report_event(event, Some(topology)),
                Some(request) = requests.recv() => self.apply_change(topology, request),
                Some(()) = saves.recv() => site_file::apply_saved(&self.cluster, topology).await,
            }
        }
    }

    /// Reports one event. Updates cluster.json when a restarted node is ready again, unless the
    /// nodes are draining (no `topology`).
    fn report_event(&mut self, event: Event, topology: Option<&Topology<'_>>) {
        let Some(state) = self.nodes.get_mut(event.index) else { return };
        let name = state.node.name.to_string();
        match event.kind {
            EventKind::Log(text) if self.dedup.is_repeat(&text) => {}
            EventKind::Log(text) | EventKind::Progress(text) => report::print_event(&name, &text),
            EventKind::Died(death) => {
                report::print_event(
                    &name,
                    &format!("{}; restarting it", report::format_exit(&death)),
                );
            }
            EventKind::StillStarting => {
                report::print_event(&name, &format!("still not ready; see `meridian logs {name}`"));
            }
            EventKind::Killed => report::print_event(&name, "did not stop in time and was killed"),
            EventKind::Ready { pid } => {
                let is_new = state.pid.replace(pid).is_none();
                let Some(topology) = topology else { return }; // the nodes are draining
                self.cluster.edges.extend(state.entry.take());
                let verb = if is_new { "started" } else { "restarted" };
                report::print_event(&name, &format!("{verb} (pid {pid})"));
                self.write_files(topology);
                self.on_node_change(event.index, topology.net);
            }
            EventKind::Stopped if state.node.kind == NodeKind::Console => {} // it could not start
            EventKind::Stopped => {
                let Some(topology) = topology else { return }; // the nodes are draining
                report::print_event(&name, "stopped");
                self.write_files(topology);
                self.on_node_change(event.index, topology.net);
            }
        }
    }

    /// Writes the files that describe this run. After a failure, as on a full disk, the event loop
    /// tries again.
    fn write_files(&mut self, topology: &Topology<'_>) {
        self.update_pids();
        let dir = topology.dir;
        let running =
            self.nodes.iter().filter(|node| node.pid.is_some() && !node.stop.is_cancelled());
        let results = [
            dir.save_options(&topology.options.to_saved()),
            dir.write_scrape_targets(&format_targets(running.map(|running| &running.node))),
            self.cluster.write(dir.path()).map_err(UpError::file("write", dir.cluster_file())),
        ];
        let was_failing = self.rewrite_at.take().is_some();
        for error in results.into_iter().filter_map(Result::err) {
            self.rewrite_at = Some(Instant::now() + WRITE_RETRY);
            if !was_failing {
                let text = format!("warning: {}; retrying", error_chain(&error));
                report::print_event("up", &text);
            }
        }
    }

    /// Puts the current processes into the content of `cluster.json`.
    fn update_pids(&mut self) {
        let pid = |nodes: &[NodeState], name: &NodeName| {
            nodes.iter().find(|state| state.node.name == *name).and_then(|found| found.pid)
        };
        for origin in &mut self.cluster.origins {
            origin.pid = pid(&self.nodes, &origin.name);
        }
        if let Some(console) = &mut self.cluster.console {
            let mut nodes = self.nodes.iter();
            let node = nodes.find(|state| state.node.kind == NodeKind::Console);
            console.pid = node.and_then(|found| found.pid);
        }
        for control in &mut self.cluster.controls {
            control.pid = pid(&self.nodes, &control.name);
        }
        for edge in &mut self.cluster.edges {
            edge.pid = pid(&self.nodes, &edge.name);
        }
    }

    /// Removes edges of earlier runs from the edge registry. A failure is not fatal.
    async fn prune_registry(&self, dir: &ClusterDir) {
        match registry::remove_stale_edges(&self.cluster, dir.path()).await {
            Ok(drained) => {
                for region in drained {
                    let text = format!(
                        "{region} is drained and gets no traffic. To undo: meridian region {region} undrain"
                    );
                    report::print_event("up", &text);
                }
            }
            Err(error) => {
                report::print_event(
                    "up",
                    &format!("cannot list the registered edges: {}", error_chain(&error)),
                );
            }
        }
    }

    async fn print_summary(
        &self,
        options: &Options,
        dir: &ClusterDir,
        elapsed: Duration,
    ) -> Result<(), CommandError> {
        if options.format == Format::Json {
            return write_result(&self.cluster, Format::Json, |_| String::new());
        }
        let serves = describe_served(&self.cluster).await.unwrap_or_default();
        let console = self.cluster.console.as_ref();
        let key = console.and_then(|_console| read_secret(&dir.console_key_file()).ok());
        let console = console.zip(key).map(|(console, key)| login_link(&console.url, &key));
        let cluster = &self.cluster;
        write_text(&report::format_summary(options, cluster, &serves, console, dir.path(), elapsed))
    }

    /// Stops the nodes, stage by stage; a signal kills the rest.
    async fn drain(&mut self, dir: &ClusterDir, signals: &mut Signals) -> Result<(), CommandError> {
        dir.remove_addresses().ok(); // `run_up` tries again after the drain, and reports a failure
        for kind in NodeKind::ALL {
            let Some(mut stage) = self.stages.remove(&kind) else { continue };
            stage.stop.cancel();
            loop {
                tokio::select! { // all of these are cancel-safe
                    joined = stage.tasks.join_next() => match joined {
                        Some(joined) => joined.map_err(UpError::Panicked)?,
                        None => break,
                    },
                    Some(event) = self.events.recv() => self.report_event(event, None),
                    _ = signals.recv(), if !self.kill.is_cancelled() => self.kill.cancel(),
                }
            }
        }
        while let Ok(event) = self.events.try_recv() {
            self.report_event(event, None);
        }
        report::print_event("up", "all nodes have stopped");
        Ok(())
    }

    /// Kills the nodes that are left; after a drain there are none.
    async fn kill_all(&mut self) {
        self.kill.cancel();
        let mut stages = std::mem::take(&mut self.stages);
        for stage in stages.values_mut() {
            stage.stop.cancel();
        }
        let joined = async {
            for stage in stages.values_mut() {
                while stage.tasks.join_next().await.is_some() {}
            }
        };
        tokio::select! { // keeps reading, since a full channel would block the nodes' tasks
            _ = timeout(READY_TIMEOUT, joined) => {}
            () = async { while self.events.recv().await.is_some() {} } => {}
        }
    }
}

/// Warns if the site's web server does not respond.
async fn warn_if_unreachable(site: &SiteSource) {
    let SiteSource::Server(server) = site else { return };
    if let Some(text) = server.check_reachable().await {
        report::print_event("up", &text);
    }
}

/// The error for a node that failed during the start, with the end of its log.
fn startup_error(state: &NodeState, reason: String) -> UpError {
    let log = log::read_tail(&state.spec.log, TAIL_LINES);
    UpError::NotReady { node: state.node.name.clone(), reason, log }
}
