//! The cluster of a demo: its own, or a running one.
//!
//! # Invariants
//! - The demo's own cluster leaves no processes or files, however the demo ends: its `up` stops
//!   when its standard input closes, and the demo waits for it.
//! - A cluster that ran before has no faults and restored links at the end.

use std::env;
use std::fs;
use std::fs::File;
use std::ops::Deref;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::purge::{Delivery, PurgeOrder, PurgeReceipt, PurgeView};
use meridian_control_wire::selector::Selector;
use meridian_links::order::{Action, LinkChange};
use meridian_links::view::Links;
use meridian_load::endpoint::Endpoint;
use serde_json::{Map, Value, json};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::cluster::Cluster;
use crate::demo::pulse::Pulse;
use crate::demo::wait::{TIMEOUT, connect, repeat_until, retry, wait_until};
use crate::error::CommandError;

/// Time limit for the start; `up` itself gives up earlier, and says why.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// Time from closing its input until it is killed: its nodes drain in this time.
const ENDS_WITHIN: Duration = Duration::from_secs(25);

/// Pause between checks of a process or a file.
const LOOK: Duration = Duration::from_millis(20);

/// Settings of `[[origin]]` unless a demo has its own: a busy machine must not look like a failing
/// origin.
const TOLERANT: &str = "\
connect_timeout = \"30s\"
queue_timeout = \"30s\"
between_bytes_timeout = \"30s\"
[breaker]
slow_call = \"30s\"
probe_timeout = \"30s\"
";

/// The cluster that a demo needs.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// One edge in each.
    pub(crate) regions: String,
    /// Keys of `[[origin]]` for the edges, as TOML.
    pub(crate) settings: String,
    pub(crate) replicas: u16,
    pub(crate) consistency: &'static str,
    pub(crate) has_disk: bool,
    /// Keys of the site that differ from the defaults.
    pub(crate) site: Option<Value>,
}

impl Setup {
    /// The smallest cluster with these regions. Its single replica needs no election.
    pub(crate) fn new(regions: impl Into<String>) -> Self {
        let (regions, settings) = (regions.into(), String::new());
        Self { regions, settings, replicas: 1, consistency: "cp", has_disk: false, site: None }
    }

    /// Three replicas in this mode.
    pub(crate) fn replicated(regions: &str, consistency: &'static str) -> Self {
        Self { replicas: 3, consistency, ..Self::new(regions) }
    }

    /// Keys of a site whose responses do not expire during a demo.
    pub(crate) fn long_ttl() -> Value {
        json!({ "rule": [{ "name": "demo", "ttl": "1d" }] })
    }

    /// `settings` on top of [`TOLERANT`].
    fn origin_settings(&self) -> Result<String, toml::de::Error> {
        let mut all: toml::Table = TOLERANT.parse()?;
        for (key, value) in self.settings.parse::<toml::Table>()? {
            match (all.get_mut(&key), value) {
                (Some(toml::Value::Table(table)), toml::Value::Table(more)) => table.extend(more),
                (_, value) => drop(all.insert(key, value)),
            }
        }
        Ok(all.to_string())
    }
}

/// A cluster and the clients for its APIs.
#[derive(Debug)]
pub(crate) struct Stage {
    /// Its description.
    pub(crate) cluster: Cluster,
    origin: Client,
    origin_url: String,
    /// The token of all scopes.
    pub(crate) token: Option<String>,
    control: Client,
    net: Option<Client>,
    edges: Vec<Client>,
    /// Dropped last, which stops the cluster.
    own: Option<Own>,
}

/// A running cluster, or the demo's own.
#[derive(Debug)]
pub(crate) enum StageRef<'a> {
    Running(&'a Stage),
    Own(Box<Stage>),
}

impl<'a> StageRef<'a> {
    /// The running cluster, or a new one: see [`Stage::open`].
    pub(crate) async fn of(
        running: Option<&'a Stage>,
        setup: &Setup,
    ) -> Result<Self, CommandError> {
        let Some(stage) = running else {
            return Ok(Self::Own(Box::new(Stage::open(setup).await?)));
        };
        if setup.consistency == "ap" && stage.cluster.consistency != "ap" {
            let text = "the replicas of this cluster use cp mode: start it with --consistency ap";
            return Err(CommandError::Usage(text.to_owned()));
        }
        Ok(Self::Running(stage))
    }
}

impl Deref for StageRef<'_> {
    type Target = Stage;

    fn deref(&self) -> &Stage {
        match self {
            Self::Running(stage) => stage,
            Self::Own(stage) => stage,
        }
    }
}

/// A cluster that the demo has started.
#[derive(Debug)]
struct Own {
    up: Child,
    home: TempDir,
}

impl Stage {
    /// Starts a cluster, and waits until its edges follow the control plane.
    pub(crate) async fn open(setup: &Setup) -> Result<Self, CommandError> {
        let own = Own::start(setup)?.ready().await?;
        let stage = Self::of(Cluster::read(&own.dir())?, Some(own))?;
        // An edge may be ready before its first contact, and then drops what it has stored.
        for edge in &stage.edges {
            let follows = async || {
                let status = edge.get::<EdgeStatus>("/v1/status").await.ok();
                status.and_then(|status| status.control?.staleness_seconds).is_some()
            };
            if !wait_until(follows).await {
                let text = format!("an edge has not reached the control plane within {TIMEOUT:?}");
                return Err(CommandError::Failed(text));
            }
        }
        if let Some(Value::Object(keys)) = &setup.site {
            stage.change_site(keys.clone()).await?;
        }
        Ok(stage)
    }

    /// Replaces the site with one that has these keys, and waits until every edge uses it.
    async fn change_site(&self, mut site: Map<String, Value>) -> Result<(), CommandError> {
        site.insert("name".to_owned(), json!("default"));
        site.insert("default".to_owned(), json!(true));
        site.insert("origins".to_owned(), json!(["origin-1"]));
        let (body, key) = (json!({ "value": site }), random_key());
        retry(async || {
            self.control.put_once::<Value>("/v1/config/site/default", &body, &key).await
        })
        .await?;
        self.expire_all().await // edges apply sites and purges in the order of the log
    }

    /// The cluster that runs in `dir`.
    pub(crate) fn running(dir: &Path) -> Result<Self, CommandError> {
        Self::of(Cluster::read(dir)?, None)
    }

    fn of(cluster: Cluster, own: Option<Own>) -> Result<Self, CommandError> {
        let token = fs::read_to_string(&cluster.token_file).ok();
        let token = token.map(|token| token.trim().to_owned());
        let missing = |what: &str| CommandError::Usage(format!("this cluster has no {what}"));
        let origin = cluster.origins.iter().find_map(|origin| origin.admin.clone());
        let origin_url = origin.ok_or_else(|| missing("origin with an admin listener"))?;
        let (first, others) =
            cluster.controls.split_first().ok_or_else(|| missing("control replica"))?;
        let control = connect(&first.url, token.clone())?;
        let control = others.iter().try_fold(control, |control, other| control.or(&other.url))?;
        let edge = |url: &str| connect(url, token.clone());
        let edges: Result<Vec<_>, _> =
            cluster.edges.iter().map(|entry| edge(&entry.admin)).collect();
        Ok(Self {
            origin: connect(&origin_url, token.clone())?,
            control,
            net: cluster.net.as_ref().map(|url| connect(url, token.clone())).transpose()?,
            edges: edges?,
            origin_url,
            token,
            cluster,
            own,
        })
    }

    /// Whether the demo has started this cluster.
    pub(crate) fn is_own(&self) -> bool {
        self.own.is_some()
    }

    fn dir(&self) -> &Path {
        self.cluster.token_file.parent().unwrap_or(Path::new("."))
    }

    /// The current description, with nodes that were added later.
    pub(crate) fn cluster_now(&self) -> Result<Cluster, CommandError> {
        Ok(Cluster::read(self.dir())?)
    }

    /// The addresses for clients.
    pub(crate) fn edges(&self) -> Result<Vec<Endpoint>, CommandError> {
        self.cluster.edges.iter().map(|edge| endpoint(&edge.url)).collect()
    }

    pub(crate) fn origin_admin(&self) -> Result<Endpoint, CommandError> {
        endpoint(&self.origin_url)
    }

    /// Makes the origin respond with these faults.
    pub(crate) async fn faults(&self, faults: &Value) -> Result<(), CommandError> {
        self.origin.put("/v1/faults", &json!({ "faults": faults })).await?;
        Ok(())
    }

    /// The number of requests that the origin has counted.
    pub(crate) async fn origin_requests(&self) -> Result<u64, CommandError> {
        let counted: Value = self.origin.get("/v1/requests").await?;
        Ok(counted.get("requests").and_then(Value::as_u64).unwrap_or_default())
    }

    /// Cuts every link between edges and the origin.
    pub(crate) async fn cut_origin(&self) -> Result<(), CommandError> {
        self.link(&LinkChange::between(Action::Cut, "edge", "origin")).await
    }

    /// Cuts the links between two nodes, regions or roles, in both directions.
    pub(crate) async fn cut(&self, one: &str, other: &str) -> Result<(), CommandError> {
        self.link(&LinkChange::between(Action::Cut, one, other)).await
    }

    /// Restores all links.
    pub(crate) async fn heal(&self) -> Result<(), CommandError> {
        self.link(&LinkChange::heal_all()).await
    }

    async fn link(&self, order: &LinkChange) -> Result<(), CommandError> {
        let direct = || "the links of this cluster are direct: start it without --direct";
        let net = self.net.as_ref().ok_or_else(|| CommandError::Usage(direct().to_owned()))?;
        let _links: Links = net.post("/v1/links", order).await?;
        Ok(())
    }

    /// Marks all stored responses as stale on every edge.
    pub(crate) async fn expire_all(&self) -> Result<(), CommandError> {
        let order = PurgeOrder::new(vec![Selector::All], true);
        self.purge_everywhere(&order).await.map(drop)
    }

    /// Purges, and waits until every edge has applied it.
    pub(crate) async fn purge_everywhere(
        &self,
        order: &PurgeOrder,
    ) -> Result<PurgeReceipt, CommandError> {
        let is_everywhere = |edges: &Delivery| edges.acked == edges.total;
        let receipt = self.purge(order, "effective", is_everywhere).await?;
        if is_everywhere(&receipt.edges) {
            return Ok(receipt);
        }
        Err(CommandError::Failed(format!("not every edge has applied a purge within {TIMEOUT:?}")))
    }

    /// Purges with the acknowledgements in `ack`, and repeats the request with its key until the
    /// receipt `is_enough`. Returns the last receipt.
    pub(crate) async fn purge(
        &self,
        order: &PurgeOrder,
        ack: &str,
        is_enough: impl Fn(&Delivery) -> bool,
    ) -> Result<PurgeReceipt, CommandError> {
        let (body, key) = (json!(order).to_string(), random_key());
        let target = format!("/v1/purges?ack={ack}&timeout=1s");
        let send = async || self.control.post_once(&target, body.clone().into(), &key).await;
        let is_done = |result: &Result<PurgeReceipt, ClientError>| match result {
            Ok(receipt) => is_enough(&receipt.edges),
            Err(error) => !error.may_pass(),
        };
        Ok(repeat_until(send, is_done).await?)
    }

    /// The progress of a purge.
    pub(crate) async fn purge_view(&self, id: &str) -> Result<PurgeView, CommandError> {
        Ok(retry(async || self.control.get(&format!("/v1/purges/{id}")).await).await?)
    }

    /// The number of purges that each edge has applied since its start.
    pub(crate) async fn purges_applied(&self) -> Result<Vec<u64>, CommandError> {
        let mut all = Vec::new();
        for edge in &self.edges {
            let status: EdgeStatus = edge.get("/v1/status").await?;
            all.push(status.purges.applied);
        }
        Ok(all)
    }

    /// The status of all edges.
    pub(crate) async fn pulse(&self) -> Pulse {
        let mut asking = JoinSet::new();
        for client in &self.edges {
            let client = client.clone();
            asking.spawn(async move {
                let status = client.get::<EdgeStatus>("/v1/status").await;
                status.ok().map(|status| Pulse::of(&status))
            });
        }
        let mut sum = Pulse::default();
        for pulse in asking.join_all().await.into_iter().flatten() {
            sum += pulse;
        }
        sum
    }

    /// Runs this program with other arguments and returns its JSON output.
    pub(crate) async fn meridian(&self, words: &[&str]) -> Result<Value, CommandError> {
        let program = env::current_exe()
            .map_err(|source| CommandError::System { what: "find the program file", source })?;
        let ended = tokio::process::Command::new(program)
            .args(words)
            .arg("--json")
            .arg("--dir")
            .arg(self.dir())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|source| CommandError::System { what: "start meridian", source })?;
        if !ended.status.success() {
            let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
            return Err(CommandError::Failed(format!("meridian {}: {errors}", words.join(" "))));
        }
        serde_json::from_slice(&ended.stdout)
            .map_err(|error| CommandError::Failed(error.to_string()))
    }

    /// Removes faults and restores links in a cluster that continues to run.
    pub(crate) async fn leave(&self) -> Result<(), CommandError> {
        if self.is_own() {
            return Ok(());
        }
        self.faults(&json!([])).await?;
        if self.net.is_some() { self.heal().await } else { Ok(()) }
    }
}

/// A new idempotency key.
pub(crate) fn random_key() -> String {
    format!("demo-{:032x}", rand::random::<u128>())
}

fn endpoint(url: &str) -> Result<Endpoint, CommandError> {
    url.parse().map_err(CommandError::Failed)
}

impl Own {
    fn start(setup: &Setup) -> Result<Self, CommandError> {
        let system = |what| move |source| CommandError::System { what, source };
        let home = TempDir::with_prefix("meridian-demo-").map_err(system("make a folder"))?;
        let file = home.path().join("origin.toml");
        let settings =
            setup.origin_settings().map_err(|error| CommandError::Failed(error.to_string()))?;
        fs::write(&file, settings).map_err(system("write the settings of a cluster"))?;
        let log = File::create(home.path().join("up.log")).map_err(system("write a log"))?;
        let program = env::current_exe().map_err(system("find this program"))?;
        let up = Command::new(program)
            .args(["up", "--supervised", "--fresh", "--port", "0", "--regions", &setup.regions])
            .args(["--consistency", setup.consistency, "--console", "off"])
            .args(["--replicas", &setup.replicas.to_string()])
            .args(["--disk", if setup.has_disk { "1GiB" } else { "off" }])
            .arg("--origin-settings")
            .arg(&file)
            .arg("--dir")
            .arg(home.path().join("cluster"))
            .env_remove("MERIDIAN_DIR")
            .process_group(0) // Ctrl-C only reaches the demo, which then stops its cluster
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(system("start a cluster"))?;
        Ok(Self { up, home })
    }

    fn dir(&self) -> PathBuf {
        self.home.path().join("cluster")
    }

    async fn ready(mut self) -> Result<Self, CommandError> {
        let deadline = Instant::now() + READY_WITHIN;
        while Cluster::read(&self.dir()).is_err() {
            let ended = self.up.try_wait().is_ok_and(|ended| ended.is_some());
            if ended || Instant::now() > deadline {
                let log = fs::read_to_string(self.home.path().join("up.log")).unwrap_or_default();
                return Err(CommandError::Failed(format!("the cluster did not start:\n{log}")));
            }
            sleep(LOOK).await;
        }
        Ok(self)
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        drop(self.up.stdin.take()); // the request to drain
        let deadline = Instant::now() + ENDS_WITHIN;
        while self.up.try_wait().is_ok_and(|ended| ended.is_none()) {
            if Instant::now() > deadline {
                // Its nodes stop on their own when it has ended.
                self.up.kill().ok();
                self.up.wait().ok();
                return;
            }
            thread::sleep(LOOK);
        }
    }
}
