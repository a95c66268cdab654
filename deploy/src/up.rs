//! `meridian up`: a complete local CDN with one process per node.
//!
//! In order: [`options`] checked arguments · [`web_server`] a site that runs already · [`dir`] the folder · [`remembered`] its last options ·
//! [`ports`] reserved ports · [`addresses`] listeners and their clients · [`plan`] nodes and their
//! configuration · [`links`] between nodes · [`child`] one process · [`log`] its output ·
//! [`register`] edges of earlier runs · [`report`] messages for the operator · [`orders`] changes at
//! run time, applied by [`growing`] · [`advice`] on the application ·
//! [`watched_site`] the site file, and [`site_file`] applies its saves ·
//! [`function`] the module of `--function` · [`scrape_targets`] for
//! Prometheus. This file starts, monitors and stops the nodes.
//!
//! # Invariants
//! - `cluster.json` exists only while all nodes are ready.
//! - At the end no process is left, whatever happened before.
//! - Links run in this process, on their own threads, from before the start of the first node until
//!   after the end of the last one. So they survive restarts of nodes.

mod addresses;
mod advice;
mod child;
mod dir;
pub(crate) mod error;
mod function;
mod growing;
mod links;
mod log;
mod options;
pub(crate) mod orders;
mod plan;
mod ports;
mod register;
mod remembered;
mod report;
mod scrape_targets;
mod site_file;
#[cfg(test)]
mod tests;
mod watched_site;
pub(crate) mod web_server;
mod yard;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::open_files;
use meridian_control_node::sys;
use meridian_control_node::tokens::read_secret;
use meridian_links::net::Net;
use meridian_origin::releases::withdraw;
use rustix::process::{Signal, getpid, kill_process};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use crate::cli::UpArgs;
use crate::cluster::{Cluster, EdgeEntry};
use crate::console::link;
use crate::error::{CommandError, chain};
use crate::local_authority::Folder;
use crate::output::{Format, warn_of_debug_build, write_result, write_text};
use crate::publish::serves::serves;
use crate::run::{Signals, follow_stdin, runtime};
use crate::up::advice::Advisor;
use crate::up::child::{Event, Spec, What, supervise, wait_ready};
use crate::up::dir::ClusterDir;
use crate::up::error::UpError;
use crate::up::function::LastSaid;
use crate::up::log::ERROR;
use crate::up::options::{Options, Site};
use crate::up::orders::{Orders, Waiting};
use crate::up::plan::{Kind, Node, Plan};
use crate::up::ports::Ports;
use crate::up::remembered::Remembered;
use crate::up::scrape_targets::targets;
use crate::up::yard::{Pending, Yard};

/// Timeout for the start. It begins again whenever a node becomes ready or reports progress.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Queued events; beyond that, output of nodes only goes to their logs.
const MAX_EVENTS: usize = 1_024;

/// Log lines to print when a node fails.
const TAIL: usize = 12;

/// Threads that monitor the nodes and read their output.
const WORKERS: usize = 2;

/// Runs the CDN until a signal.
pub(crate) fn up(args: &UpArgs) -> Result<(), CommandError> {
    let started = Instant::now();
    let options = Options::of(args)?;
    let dir = ClusterDir::open(&options.dir, options.start, &options.remembered())?;
    let (mut ports, front) = Ports::from(options.port)?;
    if let Site::Server(server) = &options.site
        && server.is_at(front)
    {
        let text = format!("{server} has the port of the front door: choose another with --port");
        return Err(UpError::Option(text).into());
    }
    let mut plan = Plan::new(&options, &dir, &mut ports, front, local_authority())?;
    if let Some(error) = ports.no_datagrams() {
        report::event("up", &format!("continuing without HTTP/3: {error}"));
    }
    dir.begin(options.start)?;
    dir.ensure_secrets()?;
    take_over(&options, &dir)?;
    let content = options.disk.map(|_size| content_of_disks(&options, front.port()));
    let edges = plan.nodes.iter().filter(|node| node.kind == Kind::Edge);
    let edges: Vec<_> = edges.map(|node| &node.name).collect();
    dir.keep_disks(content.as_deref(), &edges)?;
    open_files::raise_limit(); // each connection over a link needs two
    if args.supervised {
        follow_stdin(end_myself);
    }
    let links = plan.links.take().map(Net::start).transpose().map_err(UpError::Links)?;
    for Node { name, kind, config, .. } in &plan.nodes {
        let Some(role) = kind.role() else { continue };
        dir.prepare(name, role, config)?;
    }
    warn_of_debug_build();
    let runtime = runtime(WORKERS)?;
    let outcome = runtime.block_on(async {
        let signals = Signals::new(|| {
            report::event("up", "SIGHUP ignored: Ctrl-C or SIGTERM stops all nodes");
        })?;
        let nodes = plan.nodes.into_iter().chain(plan.console);
        let mut running = Running::start(nodes, plan.cluster, &dir);
        let (ground, ports, net) = (plan.ground, &mut ports, links.as_ref());
        let yard = Yard { options: &options, dir: &dir, ground, ports, net };
        let outcome = running.lead(yard, signals, started).await;
        running.kill_all().await;
        outcome
    });
    dir.remove_addresses()?;
    drop(links); // needed until the last node has drained
    drop(ports); // held until no node listens any more
    outcome
}

/// The folder of the authority for `localhost`. The cluster works without it.
fn local_authority() -> Option<PathBuf> {
    let folder = Folder::of_account();
    let folder = folder.and_then(|folder| folder.ensure(sys::wall()).map(|_made| folder));
    match folder {
        Ok(folder) => Some(folder.path().to_owned()),
        Err(error) => {
            report::event("up", &format!("continuing without HTTPS: {error}"));
            None
        }
    }
}

/// What decides which responses edges store, and for how long: those on disk are kept while it stays the same. `port`
/// is that of the front door.
fn content_of_disks(options: &Options, port: u16) -> String {
    let Remembered { site, profile, .. } = options.remembered();
    // A web server that gets this address may have it in its pages.
    let address = options.preserve_host.then_some((port, options.listen));
    let rules = options
        .site_file
        .as_ref()
        .map(|file| format!(", {:x}", xxh3_64(json!(file.loaded.site).to_string().as_bytes())));
    let preset = options.preset.map(|preset| format!(", {}", preset.name()));
    format!(
        "{site}, {profile}, {address:?}{}{}",
        rules.unwrap_or_default(),
        preset.unwrap_or_default()
    )
}

/// Says what differs from the last run in the folder. A published release gives way to another site.
fn take_over(options: &Options, dir: &ClusterDir) -> Result<(), UpError> {
    let (Some(before), now) = (dir.before(), options.remembered()) else { return Ok(()) };
    let differences = before.differences(&now);
    if !differences.is_empty() {
        report::event("up", &format!("continuing with the data of the last run: {differences}"));
    }
    if before.site == now.site || matches!(options.site, Site::Server(_)) {
        return Ok(());
    }
    let releases = dir.releases();
    if let Some(release) = withdraw(&releases, "up").map_err(UpError::file("change", releases))? {
        let text = format!("release {release} is kept: meridian rollback {release} serves it");
        report::event("up", &text);
    }
    Ok(())
}

/// Works like an external signal: drains, even during the start.
fn end_myself() {
    kill_process(getpid(), Signal::TERM).ok(); // a process may always signal itself
}

/// The running nodes.
struct Running {
    nodes: Vec<Watched>,
    cluster: Cluster,
    sender: mpsc::Sender<Event>,
    events: mpsc::Receiver<Event>,
    stages: BTreeMap<Kind, Stage>,
    kill: CancellationToken,
    /// Orders in progress.
    pending: Vec<Pending>,
    last_said: LastSaid,
}

/// The state of a node.
struct Watched {
    node: Node,
    spec: Arc<Spec>,
    /// The last process that was ready.
    pid: Option<u32>,
    /// Drains and stops only this node.
    stop: CancellationToken,
    /// Its entry in cluster.json, for nodes that were added later. Written when the node is ready.
    entry: Option<EdgeEntry>,
}

impl Watched {
    /// Whether it has not been ready yet, and still may be.
    fn is_awaited(&self) -> bool {
        self.pid.is_none() && !self.stop.is_cancelled()
    }
}

/// How to run `node`, which has this index.
fn spec(index: usize, node: &Node, dir: &ClusterDir) -> Spec {
    Spec {
        index,
        kind: node.kind,
        arguments: arguments(node, dir),
        log: dir.log_file(&node.name),
        health: format!("http://{}", node.health),
        drain: node.drain,
    }
}

/// What the command of a node gets.
fn arguments(node: &Node, dir: &ClusterDir) -> Vec<OsString> {
    if node.kind != Kind::Console {
        return vec!["--config".into(), dir.node_file(&node.name).into()];
    }
    let (listen, key) = (node.listen.to_string(), dir.console_key_file());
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
struct Stage {
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Running {
    /// Starts all nodes at once: a node that needs another one retries until that is ready.
    fn start(nodes: impl Iterator<Item = Node>, cluster: Cluster, dir: &ClusterDir) -> Self {
        let (sender, events) = mpsc::channel(MAX_EVENTS);
        let kill = CancellationToken::new();
        let stage = || Stage { stop: CancellationToken::new(), tasks: JoinSet::new() };
        let stages = Kind::ALL.map(|kind| (kind, stage())).into();
        let (nodes_so_far, pending, last_said) = (Vec::new(), Vec::new(), LastSaid::default());
        let mut running =
            Self { nodes: nodes_so_far, cluster, sender, events, stages, kill, pending, last_said };
        for node in nodes {
            running.run(node, None, dir);
        }
        running
    }

    /// Runs a node until it is told to stop.
    fn run(&mut self, node: Node, entry: Option<EdgeEntry>, dir: &ClusterDir) {
        let spec = Arc::new(spec(self.nodes.len(), &node, dir));
        let Some(stage) = self.stages.get_mut(&spec.kind) else { return }; // all nodes are already draining
        let stop = stage.stop.child_token();
        let orders = child::Orders { stop: stop.clone(), kill: self.kill.clone() };
        stage.tasks.spawn(supervise(Arc::clone(&spec), self.sender.clone(), orders));
        self.nodes.push(Watched { node, spec, pid: None, stop, entry });
    }

    /// From the start until all nodes have drained.
    async fn lead(
        &mut self,
        mut yard: Yard<'_>,
        mut signals: Signals,
        started: Instant,
    ) -> Result<(), CommandError> {
        let (options, dir) = (yard.options, yard.dir);
        let early = tokio::select! { // a signal during the start cancels it
            ready = self.become_ready(started + READY_WITHIN) => ready.map(|()| None),
            signal = signals.next() => Ok(Some(signal)),
        }?;
        let signal = if let Some(signal) = early {
            signal
        } else {
            self.tidy_register(dir).await;
            let listener = Orders::at(dir.path())?; // commands connect once cluster.json exists
            self.describe(dir)?;
            dir.remember(&options.remembered())?;
            self.tell_addresses(options, dir, started.elapsed()).await?;
            warn_of_silence(&options.site).await;
            function::warn_if_replaced(options.function.as_deref(), &self.cluster, dir).await;
            if let Some(file) = &options.site_file {
                site_file::print_warnings(&file.path, &file.loaded, &self.cluster, dir).await;
            }
            self.watch(listener, &mut yard, &mut signals).await?
        };
        report::event("up", &format!("{signal}: draining (repeat to stop at once)"));
        self.drain(dir, &mut signals).await
    }

    /// Waits until all nodes are ready. Fails when one dies, or at the deadline, which moves while a
    /// node reports progress. Only the console may be missing: clients do not need it.
    async fn become_ready(&mut self, deadline: Instant) -> Result<(), UpError> {
        let timeout = sleep_until(deadline.into());
        tokio::pin!(timeout);
        while self.nodes.iter().any(Watched::is_awaited) {
            tokio::select! { // `recv` is cancel-safe
                biased; // what a node has said counts before the deadline
                event = self.events.recv() => {
                    if self.while_starting(event)? {
                        timeout.as_mut().reset((Instant::now() + READY_WITHIN).into());
                    }
                }
                () = &mut timeout => {
                    let what = format!("was not ready within {} s", READY_WITHIN.as_secs());
                    let mut late = self.nodes.iter().filter(|watched| watched.is_awaited());
                    if let Some(node) = late.find(|watched| watched.node.kind != Kind::Console) {
                        return Err(not_ready(node, what));
                    }
                    self.go_without_console(&what);
                    timeout.as_mut().reset((Instant::now() + READY_WITHIN).into());
                }
            }
        }
        self.become_known(timeout.deadline().into()).await
    }

    /// Waits until the front door knows every edge. Until then it would send clients to the edges
    /// that registered first, not to the nearest ones.
    async fn become_known(&self, deadline: Instant) -> Result<(), UpError> {
        let edges = self.nodes.iter().filter(|watched| watched.node.kind == Kind::Edge).count();
        let Some(front) = self.nodes.iter().find(|watched| watched.node.kind == Kind::Front) else {
            return Ok(());
        };
        let target = format!("/readyz?edges={edges}");
        let ready = wait_ready(&front.spec.health, &target);
        timeout_at(deadline.into(), ready).await.map_err(|_elapsed| {
            let within = READY_WITHIN.as_secs();
            not_ready(front, format!("did not learn of all {edges} edges within {within} s"))
        })
    }

    /// Returns whether the node has made progress.
    fn while_starting(&mut self, event: Option<Event>) -> Result<bool, UpError> {
        let Some(Event { index, what }) = event else { return Ok(false) };
        let Some(watched) = self.nodes.get_mut(index) else { return Ok(false) };
        match what {
            What::Ready { pid } => return Ok(watched.pid.replace(pid).is_none()),
            What::Died(death) if watched.node.kind == Kind::Console => {
                // One that was ready is started again, and awaited.
                if watched.pid.take().is_none() {
                    self.go_without_console(&report::death(&death));
                }
            }
            What::Died(death) => return Err(not_ready(watched, report::death(&death))),
            What::Progress(text) => {
                report::event(watched.node.name.as_str(), &text);
                return Ok(true);
            }
            What::Said(text) if text.starts_with(ERROR) => {
                report::event(watched.node.name.as_str(), &text);
            }
            // Nodes that wait for each other warn of it.
            What::Said(_) | What::Late | What::Killed | What::Gone => {}
        }
        Ok(false)
    }

    /// Stops a console that cannot start, and says so.
    fn go_without_console(&mut self, what: &str) {
        self.cluster.console = None;
        let consoles = self.nodes.iter().filter(|watched| watched.node.kind == Kind::Console);
        for console in consoles.filter(|watched| watched.is_awaited()) {
            console.stop.cancel();
            let log = console.spec.log.display();
            let text = format!("{what}: the cluster continues without it; see {log}");
            report::event(console.node.name.as_str(), &text);
        }
    }

    /// Reports events of the nodes and executes orders, until a signal.
    async fn watch(
        &mut self,
        listener: Orders,
        yard: &mut Yard<'_>,
        signals: &mut Signals,
    ) -> Result<&'static str, UpError> {
        let (sender, mut orders): (_, mpsc::Receiver<Waiting>) = mpsc::channel(1);
        let mut hearing = JoinSet::new(); // stops the listener for orders when this function returns
        hearing.spawn(listener.serve(sender));
        if let Site::Server(server) = &yard.options.site
            && yard.options.bucket.is_none()
        {
            hearing.spawn(Advisor::new(server, yard.options, yard.ground.site).print_advice());
        }
        let (sender, mut saves) = mpsc::channel(1);
        if let Some(file) = &yard.options.site_file {
            hearing.spawn(file.clone().watch(sender));
        }
        loop {
            tokio::select! { // all of these are cancel-safe
                signal = signals.next() => return Ok(signal),
                Some(event) = self.events.recv() => self.report_event(event, Some(yard))?,
                Some(order) = orders.recv() => self.execute(yard, order),
                Some(()) = saves.recv() => site_file::apply_saved(&self.cluster, yard).await,
            }
        }
    }

    /// Reports one event. Updates cluster.json when a restarted node is ready again, unless the
    /// nodes are draining (no `yard`).
    fn report_event(&mut self, event: Event, yard: Option<&Yard<'_>>) -> Result<(), UpError> {
        let Some(watched) = self.nodes.get_mut(event.index) else { return Ok(()) };
        let name = watched.node.name.to_string();
        match event.what {
            What::Said(text) if self.last_said.has(&text) => {}
            What::Said(text) | What::Progress(text) => report::event(&name, &text),
            What::Died(death) => {
                report::event(&name, &format!("{}; restarting it", report::death(&death)));
            }
            What::Late => report::event(&name, "is still not ready; see its log"),
            What::Killed => report::event(&name, "did not stop in time and was killed"),
            What::Ready { pid } => {
                let is_new = watched.pid.replace(pid).is_none();
                let Some(yard) = yard else { return Ok(()) }; // the nodes are draining
                self.cluster.edges.extend(watched.entry.take());
                let again = if is_new { "" } else { " again" };
                report::event(&name, &format!("is ready{again} (pid {pid})"));
                self.describe(yard.dir)?;
                self.node_changed(event.index, yard.net);
            }
            What::Gone if watched.node.kind == Kind::Console => {} // it could not start
            What::Gone => {
                let Some(yard) = yard else { return Ok(()) }; // the nodes are draining
                report::event(&name, "has stopped as requested");
                self.describe(yard.dir)?;
                self.node_changed(event.index, yard.net);
            }
        }
        Ok(())
    }

    /// Writes the addresses: `cluster.json` with the current processes, and the targets for Prometheus.
    fn describe(&mut self, dir: &ClusterDir) -> Result<(), UpError> {
        let pid = |nodes: &[Watched], name: &NodeName| {
            nodes.iter().find(|watched| watched.node.name == *name).and_then(|found| found.pid)
        };
        for origin in &mut self.cluster.origins {
            origin.pid = pid(&self.nodes, &origin.name);
        }
        if let Some(console) = &mut self.cluster.console {
            let mut nodes = self.nodes.iter();
            let node = nodes.find(|watched| watched.node.kind == Kind::Console);
            console.pid = node.and_then(|found| found.pid);
        }
        for control in &mut self.cluster.controls {
            control.pid = pid(&self.nodes, &control.name);
        }
        for edge in &mut self.cluster.edges {
            edge.pid = pid(&self.nodes, &edge.name);
        }
        let running =
            self.nodes.iter().filter(|node| node.pid.is_some() && !node.stop.is_cancelled());
        dir.write_scrape_targets(&targets(running.map(|running| &running.node)))?;
        self.cluster.write(dir.path()).map_err(UpError::file("write", dir.cluster_file()))
    }

    /// Removes edges of earlier runs from the register. The cluster works without it.
    async fn tidy_register(&self, dir: &ClusterDir) {
        match register::tidy(&self.cluster, dir.path()).await {
            Ok(drained) => {
                for region in drained {
                    let text = format!(
                        "{region} is drained and gets no clients: meridian region {region} undrain"
                    );
                    report::event("up", &text);
                }
            }
            Err(error) => {
                report::event("up", &format!("cannot read the edge registry: {}", chain(&error)));
            }
        }
    }

    async fn tell_addresses(
        &self,
        options: &Options,
        dir: &ClusterDir,
        took: Duration,
    ) -> Result<(), CommandError> {
        if options.format == Format::Json {
            return write_result(&self.cluster, Format::Json, |_| String::new());
        }
        let nodes: Vec<_> = self.nodes.iter().map(|seen| (&seen.node, seen.pid)).collect();
        let serves = serves(&self.cluster).await.unwrap_or_default();
        let console = self.cluster.console.as_ref();
        let key = console.and_then(|_there| read_secret(&dir.console_key_file()).ok());
        let console = console.zip(key).map(|(console, key)| link(&console.url, &key));
        let told = report::addresses(&nodes, &self.cluster, &serves, console, dir.path(), took);
        let site = self.cluster.site.as_ref().unwrap_or(&self.cluster.front);
        write_text(&format!("Open {site}/\n\n{told}"))
    }

    /// Stops the nodes, stage by stage; a signal kills the rest.
    async fn drain(&mut self, dir: &ClusterDir, signals: &mut Signals) -> Result<(), CommandError> {
        dir.remove_addresses()?;
        for kind in Kind::ALL {
            let Some(mut stage) = self.stages.remove(&kind) else { continue };
            stage.stop.cancel();
            loop {
                tokio::select! { // all of these are cancel-safe
                    ended = stage.tasks.join_next() => match ended {
                        Some(ended) => ended.map_err(UpError::Panicked)?,
                        None => break,
                    },
                    Some(event) = self.events.recv() => self.report_event(event, None)?,
                    _ = signals.next(), if !self.kill.is_cancelled() => self.kill.cancel(),
                }
            }
        }
        while let Ok(event) = self.events.try_recv() {
            self.report_event(event, None)?;
        }
        report::event("up", "all nodes have stopped");
        Ok(())
    }

    /// Kills the nodes that are left; after a drain there are none.
    async fn kill_all(&mut self) {
        self.kill.cancel();
        let mut stages = std::mem::take(&mut self.stages);
        for stage in stages.values_mut() {
            stage.stop.cancel();
        }
        let ended = async {
            for stage in stages.values_mut() {
                while stage.tasks.join_next().await.is_some() {}
            }
        };
        tokio::select! { // keeps reading, since a full channel would block the nodes' tasks
            _ = timeout(READY_WITHIN, ended) => {}
            () = async { while self.events.recv().await.is_some() {} } => {}
        }
    }
}

/// Says so if the web server of the site does not answer.
async fn warn_of_silence(site: &Site) {
    let Site::Server(server) = site else { return };
    if let Some(text) = server.complaint().await {
        report::event("up", &text);
    }
}

/// The error for a node that failed during the start, with the end of its log.
fn not_ready(watched: &Watched, what: String) -> UpError {
    let log = log::tail(&watched.spec.log, TAIL);
    UpError::NotReady { node: watched.node.name.clone(), what, log }
}
