//! The cluster of a demo: a private one that it starts, or one that is already running.
//!
//! # Invariants
//! - A private cluster leaves no processes or files, however the demo ends.
//! - A cluster that was already running has its faults removed and its links restored at the end.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::purge::{Delivery, PurgeReceipt, PurgeSpec, PurgeView};
use meridian_control_wire::selector::Selector;
use meridian_lab::cluster::PrivateCluster;
use meridian_lab::workdir::Workdir;
use meridian_links::change::{Action, LinkChange};
use meridian_links::view::Links;
use meridian_load::endpoint::Endpoint;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::cluster::{Cluster, EdgeEntry};
use meridian_support::error::CommandError;
use meridian_support::target::trust_ca;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Map, Value, json};
use tokio::task::JoinSet;

use crate::edge_stats::EdgeStats;
use crate::wait::{TIMEOUT, connect, repeat_until, retry, wait_until};

/// Timeout for a cluster to start. Longer than the timeout of `up` itself, so that `up` can report
/// the cause.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Settings of `[[origin]]` unless a demo has its own: a busy machine must not look like a failing
/// origin.
const LENIENT_TIMEOUTS: &str = "\
connect_timeout = \"30s\"
queue_timeout = \"30s\"
[breaker]
slow_call = \"30s\"
probe_timeout = \"30s\"
";

/// The cluster that a demo needs.
#[derive(Debug, Clone)]
pub(crate) struct ClusterOptions {
    /// The regions, comma-separated.
    pub(crate) regions: String,
    /// Edges in each region.
    pub(crate) edges: u16,
    /// Keys of `[[origin]]` for the edges, as TOML.
    pub(crate) settings: String,
    /// Keys for the replicas, as TOML.
    pub(crate) control_settings: Option<&'static str>,
    pub(crate) replicas: u16,
    pub(crate) consistency: &'static str,
    pub(crate) has_disk: bool,
    /// Keys of the site that differ from the defaults.
    pub(crate) site: Option<Value>,
}

impl ClusterOptions {
    /// The smallest cluster with these regions. Its single replica needs no election.
    pub(crate) fn new(regions: impl Into<String>) -> Self {
        let regions = regions.into();
        let settings = String::new();
        Self {
            regions,
            edges: 1,
            settings,
            control_settings: None,
            replicas: 1,
            consistency: "cp",
            has_disk: false,
            site: None,
        }
    }

    /// A cluster with three replicas in the mode `consistency`.
    pub(crate) fn replicated(regions: &str, consistency: &'static str) -> Self {
        Self { replicas: 3, consistency, ..Self::new(regions) }
    }

    /// Keys of a site whose responses do not expire during a demo.
    pub(crate) fn long_ttl() -> Value {
        json!({ "rule": [{ "name": "demo", "ttl": "1d" }] })
    }

    /// `settings` on top of [`LENIENT_TIMEOUTS`].
    fn merge_origin_settings(&self) -> Result<String, toml::de::Error> {
        let mut all: toml::Table = LENIENT_TIMEOUTS.parse()?;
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
pub(crate) struct DemoCluster {
    pub(crate) info: Cluster,
    origin: Client,
    origin_url: String,
    /// The API token with all scopes.
    pub(crate) token: Option<String>,
    control: Client,
    links_api: Option<Client>,
    edges: Vec<Client>,
    /// The demo's own cluster, if it has started one. Dropped last, which stops the cluster.
    private: Option<StopOnDrop>,
}

/// Stops the cluster on drop, and blocks until it has exited. A signal drops the demo's future, so
/// an async stop would not run.
#[derive(Debug)]
struct StopOnDrop(PrivateCluster);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop_blocking();
    }
}

impl DemoCluster {
    /// Uses the cluster that runs in `dir`, or starts one.
    pub(crate) async fn open(
        dir: Option<&Path>,
        options: &ClusterOptions,
    ) -> Result<Self, CommandError> {
        match dir {
            Some(dir) => Self::attach(dir),
            None => Self::start(options).await,
        }
    }

    /// Starts a cluster, and waits until its edges follow the control plane.
    pub(crate) async fn start(options: &ClusterOptions) -> Result<Self, CommandError> {
        let mut private = StopOnDrop(spawn_cluster(options)?);
        let Some(info) = private.0.wait_ready(START_TIMEOUT, &|dir| Cluster::read(dir).ok()).await
        else {
            let log = private.0.workdir().read_log();
            return Err(CommandError::Failed(format!("the cluster did not start:\n{log}")));
        };
        let cluster = Self::new(info, Some(private))?;
        // An edge may be ready before its first contact with the control plane, at which it drops
        // its cache.
        for edge in &cluster.edges {
            let is_synced = async || {
                let status = edge.get::<EdgeStatus>("/v1/status").await.ok();
                status.and_then(|status| status.control?.staleness_seconds).is_some()
            };
            if !wait_until(is_synced).await {
                let text = format!("an edge has not reached the control plane within {TIMEOUT:?}");
                return Err(CommandError::Failed(text));
            }
        }
        if let Some(Value::Object(keys)) = &options.site {
            cluster.replace_site(keys.clone()).await?;
        }
        Ok(cluster)
    }

    /// Replaces the site with one that has these keys, and waits until every edge uses it.
    async fn replace_site(&self, mut site: Map<String, Value>) -> Result<(), CommandError> {
        site.insert("name".to_owned(), json!("default"));
        site.insert("default".to_owned(), json!(true));
        site.insert("origins".to_owned(), json!(["origin-1"]));
        let body = json!({ "value": site });
        let key = random_key();
        retry(async || {
            self.control.put_once::<Value>("/v1/config/site/default", &body, &key).await
        })
        .await?;
        self.expire_all().await // edges apply sites and purges in the order of the log
    }

    /// Connects to the cluster that runs in `dir`.
    pub(crate) fn attach(dir: &Path) -> Result<Self, CommandError> {
        Self::new(Cluster::read(dir)?, None)
    }

    fn new(info: Cluster, private: Option<StopOnDrop>) -> Result<Self, CommandError> {
        info.authority.as_deref().map(trust_ca).transpose()?;
        let token = fs::read_to_string(&info.token_file).ok();
        let token = token.map(|token| token.trim().to_owned());
        let missing = |what: &str| CommandError::Usage(format!("this cluster has no {what}"));
        let origin = info.origins.iter().find_map(|origin| origin.admin.clone());
        let origin_url = origin.ok_or_else(|| missing("origin with an admin listener"))?;
        let (first, others) =
            info.controls.split_first().ok_or_else(|| missing("control replica"))?;
        let client = |url: &str| connect(url, token.clone());
        let control = client(&first.url)?;
        Ok(Self {
            control: others
                .iter()
                .try_fold(control, |control, other| control.with_fallback(&other.url))?,
            origin: client(&origin_url)?,
            links_api: info.net.as_deref().map(client).transpose()?,
            edges: info.edges.iter().map(|edge| client(&edge.admin)).collect::<Result<_, _>>()?,
            origin_url,
            token,
            info,
            private,
        })
    }

    /// Whether the demo has started this cluster.
    pub(crate) fn is_private(&self) -> bool {
        self.private.is_some()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.info.token_file.parent().unwrap_or(Path::new("."))
    }

    /// The current description, with nodes that were added later.
    pub(crate) fn reload_info(&self) -> Result<Cluster, CommandError> {
        Ok(Cluster::read(self.dir())?)
    }

    /// Waits until `up` has restarted the edge, and it is ready.
    pub(crate) async fn wait_for_restart(&self, old: &EdgeEntry) -> Result<(), CommandError> {
        let is_new =
            |edge: &EdgeEntry| edge.name == old.name && edge.pid.is_some() && edge.pid != old.pid;
        if wait_until(async || self.reload_info().is_ok_and(|now| now.edges.iter().any(is_new)))
            .await
        {
            return Ok(());
        }
        Err(CommandError::Failed(format!("{} does not come back", old.name)))
    }

    /// The client listeners of all edges.
    pub(crate) fn edge_endpoints(&self) -> Result<Vec<Endpoint>, CommandError> {
        self.info.edges.iter().map(|edge| parse_endpoint(&edge.url)).collect()
    }

    pub(crate) fn origin_admin(&self) -> Result<Endpoint, CommandError> {
        parse_endpoint(&self.origin_url)
    }

    /// Makes the origin respond with these faults.
    pub(crate) async fn set_faults(&self, faults: &Value) -> Result<(), CommandError> {
        self.origin.put("/v1/faults", &json!({ "faults": faults })).await?;
        Ok(())
    }

    /// The number of requests that the origin has counted.
    pub(crate) async fn origin_requests(&self) -> Result<u64, CommandError> {
        let counters: Value = self.origin.get("/v1/requests").await?;
        Ok(counters.get("requests").and_then(Value::as_u64).unwrap_or_default())
    }

    /// Cuts every link between edges and the origin.
    pub(crate) async fn cut_origin(&self) -> Result<(), CommandError> {
        self.change_links(&LinkChange::between(Action::Cut, "edge", "origin")).await
    }

    /// Cuts the links between two nodes, regions or roles, in both directions.
    pub(crate) async fn cut(&self, one: &str, other: &str) -> Result<(), CommandError> {
        self.change_links(&LinkChange::between(Action::Cut, one, other)).await
    }

    /// Restores all links.
    pub(crate) async fn heal(&self) -> Result<(), CommandError> {
        self.change_links(&LinkChange::heal_all()).await
    }

    async fn change_links(&self, change: &LinkChange) -> Result<(), CommandError> {
        let direct = || "the links of this cluster are direct: start it without --direct";
        let links_api =
            self.links_api.as_ref().ok_or_else(|| CommandError::Usage(direct().to_owned()))?;
        let _links: Links = links_api.post("/v1/links", change).await?;
        Ok(())
    }

    /// Marks all cached responses as stale on every edge.
    pub(crate) async fn expire_all(&self) -> Result<(), CommandError> {
        let request = PurgeSpec::new(vec![Selector::All], true);
        self.purge_everywhere(&request).await.map(drop)
    }

    /// Purges, and waits until every edge has applied it.
    pub(crate) async fn purge_everywhere(
        &self,
        request: &PurgeSpec,
    ) -> Result<PurgeReceipt, CommandError> {
        let is_everywhere = |edges: &Delivery| edges.acked == edges.total;
        let receipt = self.purge(request, "effective", is_everywhere).await?;
        if is_everywhere(&receipt.edges) {
            return Ok(receipt);
        }
        Err(CommandError::Failed(format!("not every edge has applied a purge within {TIMEOUT:?}")))
    }

    /// Purges with the acknowledgement level `ack`, and repeats the request with the same
    /// idempotency key until the receipt satisfies `is_enough`. Returns the last receipt.
    pub(crate) async fn purge(
        &self,
        request: &PurgeSpec,
        ack: &str,
        is_enough: impl Fn(&Delivery) -> bool,
    ) -> Result<PurgeReceipt, CommandError> {
        let body = json!(request).to_string();
        let key = random_key();
        let target = format!("/v1/purges?ack={ack}&timeout=1s");
        let send = async || self.control.post_once(&target, body.clone().into(), &key).await;
        let is_done = |result: &Result<PurgeReceipt, ClientError>| match result {
            Ok(receipt) => is_enough(&receipt.edges),
            Err(error) => !error.is_retryable(),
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

    /// Sums the status of all edges that respond.
    pub(crate) async fn edge_stats(&self) -> EdgeStats {
        let mut tasks = JoinSet::new();
        for client in &self.edges {
            let client = client.clone();
            tasks.spawn(async move {
                let status = client.get::<EdgeStatus>("/v1/status").await;
                status.ok().map(|status| EdgeStats::from_status(&status))
            });
        }
        let mut sum = EdgeStats::default();
        for stats in tasks.join_all().await.into_iter().flatten() {
            sum += stats;
        }
        sum
    }

    /// Runs this program with other arguments and returns its JSON output.
    pub(crate) async fn run_command(&self, args: &[&str]) -> Result<Value, CommandError> {
        let program = env::current_exe()
            .map_err(|source| CommandError::System { action: "find the program file", source })?;
        let output = tokio::process::Command::new(program)
            .args(args)
            .arg("--json")
            .arg("--dir")
            .arg(self.dir())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|source| CommandError::System { action: "start meridian", source })?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err(CommandError::Failed(format!("meridian {}: {errors}", args.join(" "))));
        }
        serde_json::from_slice(&output.stdout)
            .map_err(|error| CommandError::Failed(error.to_string()))
    }

    /// Removes faults and restores links in a cluster that continues to run.
    pub(crate) async fn restore(&self) -> Result<(), CommandError> {
        self.set_faults(&json!([])).await?;
        if self.links_api.is_some() { self.heal().await } else { Ok(()) }
    }
}

pub(crate) fn signal_edge(edge: &EdgeEntry, signal: Signal) -> Result<(), CommandError> {
    let pid = edge.pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| {
        CommandError::Usage(format!("{} is not a process of this machine", edge.name))
    })?;
    kill_process(pid, signal)
        .map_err(|error| CommandError::System { action: "stop an edge", source: error.into() })
}

/// A new idempotency key.
pub(crate) fn random_key() -> String {
    format!("demo-{:032x}", rand::random::<u128>())
}

fn parse_endpoint(url: &str) -> Result<Endpoint, CommandError> {
    url.parse().map_err(CommandError::Failed)
}

fn spawn_cluster(options: &ClusterOptions) -> Result<PrivateCluster, CommandError> {
    let system = |action| move |source| CommandError::System { action, source };
    let workdir =
        Workdir::create(&env::temp_dir(), "meridian-demo-").map_err(system("make a folder"))?;
    let file = workdir.path().join("origin.toml");
    let settings =
        options.merge_origin_settings().map_err(|error| CommandError::Failed(error.to_string()))?;
    fs::write(&file, settings).map_err(system("write the settings of a cluster"))?;
    let control_file = workdir.path().join("control.toml");
    fs::write(&control_file, options.control_settings.unwrap_or_default())
        .map_err(system("write the settings of a cluster"))?;
    let program = env::current_exe().map_err(system("find this program"))?;
    PrivateCluster::spawn(&program, workdir, |up| {
        up.args(["--regions", &options.regions, "--consistency", options.consistency])
            .args(["--edges", &options.edges.to_string()])
            .args(["--replicas", &options.replicas.to_string()])
            .args(["--disk", if options.has_disk { "1GiB" } else { "off" }])
            .arg("--origin-settings")
            .arg(&file)
            .arg("--control-settings")
            .arg(&control_file)
            .stdout(Stdio::null())
    })
    .map_err(system("start a cluster"))
}
