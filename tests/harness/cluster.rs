//! A complete cluster: `meridian up` as a process, and its `cluster.json`.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use meridian_config::units::HumanDuration;
use serde::Deserialize;
use tempfile::TempDir;

use crate::client::{Client, Reply};
use crate::process::{
    Process, ProcessOutput, Signal, is_meridian_process, list_children, send_signal, wait_for_exits,
};
use crate::wait::{WAIT_TIMEOUT, eventually, poll_blocking, timer};

/// A running cluster. Dropping it stops it; the test fails if a process remains.
#[derive(Debug)]
pub struct Cluster {
    up: Process,
    dir: PathBuf,
    /// Every child process of `up` that the harness has seen.
    seen: Vec<u32>,
    home: TempDir,
    timeouts: Timeouts,
}

/// The timeouts of the control replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timeouts {
    /// Long enough for a stall of the machine.
    Generous,
    /// The defaults of `meridian up`.
    Default,
}

/// `cluster.json`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct ClusterFile {
    /// Version of its format: 1.
    pub version: u32,
    /// `cp` or `ap`.
    pub consistency: String,
    /// The front door.
    pub front: String,
    /// The site URL for browsers, which does not redirect to an edge.
    pub site: String,
    /// The site URL over HTTPS, if there is a CA.
    pub https: Option<String>,
    /// The web console, unless it is off.
    pub console: Option<Console>,
    /// The API of the links; `None` if they are direct.
    pub net: Option<String>,
    /// The file with a token of all scopes.
    pub token_file: PathBuf,
    /// The origins; empty if the site is served elsewhere.
    pub origins: Vec<Node>,
    /// The control replicas.
    pub controls: Vec<Node>,
    /// The edges.
    pub edges: Vec<Node>,
}

/// The console in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Console {
    /// Its URL.
    pub url: String,
    /// Its process.
    pub pid: Option<u32>,
}

/// One node in `cluster.json`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its listener.
    pub url: String,
    /// Its HTTPS listener, for edges.
    #[serde(default)]
    pub https: Option<String>,
    /// Its admin listener, if it is separate.
    #[serde(default)]
    pub admin: Option<String>,
    /// Its process; `None` if `up` did not start it.
    pub pid: Option<u32>,
}

impl Node {
    /// Its admin listener.
    pub fn admin(&self) -> &str {
        self.admin.as_deref().unwrap()
    }

    /// Requests a path over a new connection.
    pub async fn get(&self, path: &str) -> Reply {
        Client::get(&format!("{}{path}", self.url)).await
    }

    /// Whether its health check succeeds.
    pub async fn is_healthy(&self) -> bool {
        let listener = self.admin.as_deref().unwrap_or(&self.url);
        let answer = Client::try_get(&format!("{listener}/healthz")).await;
        answer.is_ok_and(|reply| reply.status == 200)
    }

    /// Waits until this edge knows the purges. On a busy machine it is ready before, and then drops
    /// what it has stored.
    async fn caught_up(&self) {
        let status = format!("{}/v1/status", self.admin());
        eventually(format!("{} knows the purges", self.name), WAIT_TIMEOUT, async || {
            let reply = Client::try_get(&status).await.ok()?;
            reply.json().pointer("/control/staleness_seconds")?.as_f64()
        })
        .await;
    }
}

impl Cluster {
    /// Starts `meridian up --port 0` in a temporary directory with additional `arguments`, and
    /// waits until it is ready. It has one region (`fra`) and one replica unless `arguments`
    /// override them. The quorum and heartbeat timeouts of its replicas are long enough for a stall
    /// of the machine.
    pub async fn start(arguments: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), arguments).await
    }

    /// Like [`Self::start`], for tests that wait until a replica misses its quorum or an edge's
    /// heartbeats: the replicas have their default timeouts.
    pub async fn with_default_timeouts(arguments: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        Self::begin(&[], home, Timeouts::Default, &add_smallest_size(arguments)).await
    }

    /// Starts the cluster that a user gets from `meridian up` without options.
    pub async fn with_defaults_of_up() -> Self {
        Self::begin(&[], tempfile::tempdir().unwrap(), Timeouts::Default, &[]).await
    }

    /// Like [`Self::start`], with these variables in the environment of all nodes.
    pub async fn with_variables(variables: &[(&str, &str)], arguments: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        Self::begin(variables, home, Timeouts::Generous, &add_smallest_size(arguments)).await
    }

    /// Like [`Self::start`], with these `[[origin]]` settings for all edges.
    pub async fn with_origin_settings(settings: &str, arguments: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("origin-settings.toml");
        std::fs::write(&file, settings).unwrap();
        let mut all = arguments.to_vec();
        all.extend(["--origin-settings", file.to_str().unwrap()]);
        Self::start_in(home, &all).await
    }

    /// Like [`Self::start`], with the directory `meridian` in `home`, whose data is reused if there
    /// is any.
    pub async fn start_in(home: TempDir, arguments: &[&str]) -> Self {
        Self::begin(&[], home, Timeouts::Generous, &add_smallest_size(arguments)).await
    }

    async fn begin(
        variables: &[(&str, &str)],
        home: TempDir,
        timeouts: Timeouts,
        arguments: &[&str],
    ) -> Self {
        let dir = home.path().join("meridian");
        let up = up(variables, home.path(), &dir, timeouts, arguments);
        let mut cluster = Self { up, dir, seen: Vec::new(), home, timeouts };
        cluster.ready().await;
        cluster
    }

    async fn ready(&mut self) {
        // Longer than the startup timeout of `up`, whose error names the node and shows its log.
        let file = eventually("`up` is ready", WAIT_TIMEOUT * 4, async || {
            assert!(self.up.is_running(), "`meridian up` has ended:\n{}", self.up.stderr());
            // It writes the file first, and only then prints its addresses.
            read(&self.dir.join("cluster.json")).filter(|_| self.up.stdout().contains("\nReady "))
        })
        .await;
        self.see();
        let named: Vec<u32> = file.nodes().filter_map(|node| node.pid).collect();
        let all_seen = named.iter().all(|pid| self.seen.contains(pid));
        assert!(all_seen, "{named:?} in cluster.json, but {:?} are children", self.seen);
        for edge in &file.edges {
            edge.caught_up().await;
        }
    }

    /// The current `cluster.json`.
    pub fn file(&self) -> ClusterFile {
        read(&self.dir.join("cluster.json")).expect("cluster.json is there")
    }

    /// Remembers the current child processes of `up`.
    fn see(&mut self) {
        let now = list_children(self.up.pid());
        self.seen.extend(now);
        self.seen.sort_unstable();
        self.seen.dedup();
    }

    /// Its directory, for `--dir`.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The home directory of its processes.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// The `meridian up` process itself.
    pub fn up(&self) -> &Process {
        &self.up
    }

    /// Runs a command of `meridian` against this cluster.
    pub async fn run(&self, words: &[&str]) -> ProcessOutput {
        Process::run(&[words, &["--dir", self.dir.to_str().unwrap()]].concat()).await
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub async fn run_ok(&self, words: &[&str]) -> String {
        let ended = self.run(words).await;
        assert!(ended.status.success(), "{words:?}: {ended:?}");
        ended.stdout
    }

    /// Runs `meridian net`, which must succeed.
    pub async fn net(&self, words: &[&str]) {
        self.run_ok(&[&["net"], words].concat()).await;
    }

    /// The first edge of a region.
    pub fn edge(&self, region: &str) -> Node {
        let edges = self.file().edges;
        edges.into_iter().find(|edge| edge.region == region).unwrap()
    }

    /// The token of all scopes.
    pub fn token(&self) -> String {
        std::fs::read_to_string(self.file().token_file).unwrap().trim().to_owned()
    }

    /// The number of requests for `path`, or for all paths, as counted by the origin.
    pub async fn origin_requests(&self, path: Option<&str>) -> u64 {
        let origin = self.file().origins.first().unwrap().clone();
        let query = path.map(|path| format!("?path={path}")).unwrap_or_default();
        let counted = Client::get(&format!("{}/v1/requests{query}", origin.admin())).await.json();
        counted.get("requests").and_then(serde_json::Value::as_u64).unwrap()
    }

    /// Sets the faults of the origin.
    pub async fn set_faults(&self, faults: serde_json::Value) -> Reply {
        let origin = self.file().origins.first().unwrap().clone();
        let body = serde_json::json!({ "faults": faults }).to_string();
        Client::put_json(&format!("{}/v1/faults", origin.admin()), &body, None).await
    }

    /// The result of an `attempt` that depends on where the front door sends clients. A stall delays heartbeats, which
    /// moves clients for a moment. So `attempt` is repeated, but only if the front door has logged such a failover.
    pub async fn tolerate_failover<T>(
        &self,
        what: impl Display,
        mut attempt: impl AsyncFnMut() -> Option<T>,
    ) -> T {
        if let Some(found) = attempt().await {
            return found;
        }
        let log = self.dir.join("log/front.log");
        eventually(
            format!("a failover explains why it was false that {what}"),
            WAIT_TIMEOUT,
            async || std::fs::read_to_string(&log).unwrap().contains("usable=false").then_some(()),
        )
        .await;
        eventually(what, WAIT_TIMEOUT, attempt).await
    }

    /// Kills a node with SIGKILL, and returns its entry.
    pub fn kill(&self, name: &str) -> Node {
        let node = self.file().node(name);
        send_signal(node.pid.unwrap(), Signal::KILL);
        node
    }

    /// The process of the front door: the child without an entry in `cluster.json`.
    pub fn front_pid(&self) -> Option<u32> {
        let file = self.file();
        let console = file.console.as_ref().and_then(|console| console.pid);
        let named: Vec<u32> = file.nodes().filter_map(|node| node.pid).chain(console).collect();
        list_children(self.up.pid()).into_iter().find(|pid| !named.contains(pid))
    }

    /// Kills the front door with SIGKILL, and returns its process id.
    pub fn kill_front(&self) -> u32 {
        let pid = self.front_pid().expect("the front door runs");
        send_signal(pid, Signal::KILL);
        pid
    }

    /// Waits until a killed node has been restarted at the same address and is healthy.
    pub async fn wait_for_restart(&mut self, killed: &Node) -> Node {
        let what = format!("{} is restarted", killed.name);
        let node = eventually(what, WAIT_TIMEOUT, async || {
            let node = read(&self.dir.join("cluster.json"))?.node(&killed.name);
            (node.pid != killed.pid && node.is_healthy().await).then_some(node)
        })
        .await;
        assert_eq!((&node.url, &node.admin), (&killed.url, &killed.admin), "{}", killed.name);
        self.see();
        node
    }

    /// Stops the cluster with a signal, checks that nothing remains, and returns the output of
    /// `up`.
    pub async fn stop(mut self, signal: Signal) -> ProcessOutput {
        let file = self.file();
        self.see();
        self.up.signal(signal);
        let ended = self.up.wait().await;
        wait_for_exits(&self.seen).await;
        assert!(!self.dir.join("cluster.json").exists(), "cluster.json is left behind");
        file.nobody_listens().await;
        ended
    }

    /// Kills all nodes and `up` with SIGKILL, and starts `up` again in the same directory.
    pub async fn crash_and_restart(&mut self, arguments: &[&str]) {
        self.see();
        for pid in self.seen.iter().filter(|pid| is_meridian_process(**pid)) {
            send_signal(*pid, Signal::KILL);
        }
        self.up.signal(Signal::KILL);
        self.up.wait().await;
        wait_for_exits(&self.seen).await;
        std::fs::remove_file(self.dir.join("cluster.json")).unwrap(); // so that only a new one counts
        self.start_again(arguments).await;
    }

    /// Stops `up` gracefully, and keeps its directory.
    pub async fn shut_down(&mut self) {
        self.see();
        self.up.signal(Signal::TERM);
        self.up.wait().await;
        wait_for_exits(&self.seen).await;
    }

    /// Starts the stopped `up` in the same directory.
    pub async fn start_again(&mut self, arguments: &[&str]) {
        self.up =
            up(&[], self.home.path(), &self.dir, self.timeouts, &add_smallest_size(arguments));
        self.ready().await;
    }

    /// Kills `up` with SIGKILL, and waits until its children have stopped by themselves.
    pub async fn kill_supervisor(mut self) {
        let file = self.file();
        self.see();
        self.up.signal(Signal::KILL);
        self.up.wait().await;
        wait_for_exits(&self.seen).await;
        file.nobody_listens().await;
    }
}

/// Adds one region and one replica where `arguments` name none: every further process costs CPU,
/// and replicas have elections, which depend on timers.
fn add_smallest_size<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    let smallest = [["--regions", "fra"], ["--replicas", "1"]];
    let missing = smallest.into_iter().filter(|[option, _]| !arguments.contains(option));
    arguments.iter().copied().chain(missing.flatten()).collect()
}

/// Starts `up` with files in `home`.
fn up(
    variables: &[(&str, &str)],
    home: &Path,
    dir: &Path,
    timeouts: Timeouts,
    arguments: &[&str],
) -> Process {
    let settings = home.join("control-settings.toml");
    let mut all = vec!["up", "--port", "0", "--dir", dir.to_str().unwrap()];
    if timeouts == Timeouts::Generous {
        std::fs::write(&settings, format_generous_timeouts()).unwrap();
        all.extend(["--control-settings", settings.to_str().unwrap()]);
    }
    all.extend(arguments);
    Process::start_with(variables, home, &all)
}

/// The file for `--control-settings`. Each value stays within its range at any time scale.
fn format_generous_timeouts() -> String {
    let quorum = timer(4_000).min(HumanDuration::secs(60));
    let call = timer(8_000).min(HumanDuration::secs(120));
    let heartbeat = timer(5_000).min(HumanDuration::secs(60));
    format!(
        "raft.quorum_timeout = '{quorum}'\nap.quorum_timeout = '{quorum}'\n\
         limits.call_timeout = '{call}'\nhealth.heartbeat_timeout = '{heartbeat}'\n"
    )
}

impl ClusterFile {
    /// All nodes except the front door, which has no entry.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.origins.iter().chain(&self.controls).chain(&self.edges)
    }

    /// The node of that name.
    pub fn node(&self, name: &str) -> Node {
        self.nodes().find(|node| node.name == name).expect("the node is in cluster.json").clone()
    }

    /// Every address of the cluster.
    pub fn addresses(&self) -> Vec<String> {
        let nodes = self
            .nodes()
            .flat_map(|node| [Some(&node.url), node.admin.as_ref(), node.https.as_ref()]);
        let others = [Some(&self.front), Some(&self.site), self.https.as_ref(), self.net.as_ref()];
        let console = self.console.as_ref().map(|console| &console.url);
        nodes.chain(others).chain([console]).flatten().map(|url| address(url).to_owned()).collect()
    }

    /// The system may close sockets slightly after a process has ended.
    async fn nobody_listens(&self) {
        for address in self.addresses() {
            eventually(format!("nobody listens at {address}"), WAIT_TIMEOUT, async || {
                tokio::net::TcpStream::connect(&address).await.is_err().then_some(())
            })
            .await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.up.is_running() {
            self.see();
            self.up.signal(Signal::TERM);
        }
        let ended = poll_blocking(WAIT_TIMEOUT, || !self.up.is_running());
        let gone = ended
            && poll_blocking(WAIT_TIMEOUT, || {
                self.seen.iter().all(|pid| !is_meridian_process(*pid))
            });
        if !gone {
            for pid in self.seen.iter().filter(|pid| is_meridian_process(**pid)) {
                send_signal(*pid, Signal::KILL);
            }
            if !std::thread::panicking() {
                panic!("the cluster left processes behind");
            }
        }
    }
}

/// `host:port` of a URL without a path.
pub fn address(url: &str) -> &str {
    url.split_once("://").unwrap().1.trim_end_matches('/')
}

/// Reads `cluster.json`, if it exists. It is replaced atomically.
fn read(file: &Path) -> Option<ClusterFile> {
    let text = std::fs::read_to_string(file).ok()?;
    Some(serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error} in {text}")))
}
