//! The cluster of an experiment: the console's main cluster, or a private one that starts on demand.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Builder;
use http::{Request, Response};
use meridian_config::places::parse_place;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_lab::cluster::PrivateCluster;
use meridian_lab::workdir::Workdir;
use meridian_report::cluster::{DescribeClusterAt, LAB_DIR_PREFIX, Node, Role};
use meridian_report::watch::Topology;
use parking_lot::Mutex;
use serde_json::Value;

use crate::lab::record::format_duration;
use crate::nodes::{Nodes, send_as_client};

const START_TIMEOUT: Duration = Duration::from_secs(80);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Max characters of the log that the error of a failed start shows.
const MAX_LOG_CHARS: usize = 300;

/// Settings for starting a private cluster.
#[derive(Clone)]
pub(crate) struct Launcher {
    pub(crate) program: PathBuf,
    pub(crate) describe_at: DescribeClusterAt,
}

pub(crate) struct LabCluster {
    pub(crate) nodes: Arc<Nodes>,
    private: Mutex<Option<PrivateCluster>>,
}

#[derive(Debug, Default)]
pub(crate) struct NodeResponse {
    /// 0 if there was no response.
    pub(crate) status: u16,
    pub(crate) body: Value,
    /// The body as text, for responses that are not JSON.
    pub(crate) text: String,
    pub(crate) etag: Option<String>,
    pub(crate) consistency: String,
    pub(crate) cache_status: String,
    /// Whether this repeats the response to an earlier request with the same idempotency key.
    pub(crate) is_replayed: bool,
    pub(crate) elapsed: Duration,
}

impl NodeResponse {
    fn new(response: Option<Response<Bytes>>, elapsed: Duration) -> Self {
        let Some(response) = response else { return Self { elapsed, ..Self::default() } };
        let header = |name: &str| {
            let values =
                response.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
            values.collect::<Vec<_>>().join(", ")
        };
        Self {
            status: response.status().as_u16(),
            body: serde_json::from_slice(response.body()).unwrap_or_default(),
            text: String::from_utf8_lossy(response.body()).trim().to_owned(),
            etag: Some(header("etag")).filter(|etag| !etag.is_empty()),
            consistency: header("meridian-consistency"),
            is_replayed: header("idempotency-replayed") == "true",
            cache_status: header("cache-status"),
            elapsed,
        }
    }

    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Whether the node is down or still starting, which implies nothing about how it would
    /// respond.
    pub(crate) fn is_unavailable(&self) -> bool {
        let code = self.body.get("code").and_then(Value::as_str);
        self.status == 0 || code == Some("not_ready")
    }

    /// Whether the outcome of a write is unknown.
    pub(crate) fn is_indeterminate(&self) -> bool {
        self.is_unavailable() || self.status == 504
    }

    /// The status and error code, for example `503 no_quorum`.
    pub(crate) fn describe_error(&self) -> String {
        let code = self.body.get("code").and_then(Value::as_str).unwrap_or_default();
        if self.status == 0 {
            "no answer".to_owned()
        } else {
            format!("{} {code}", self.status).trim_end().to_owned()
        }
    }

    pub(crate) fn describe_error_with_time(&self) -> String {
        format!("{} after {}", self.describe_error(), format_duration(self.elapsed))
    }
}

/// Completes a request with an optional JSON body.
pub(crate) fn build_request(head: Builder, body: Option<&Value>) -> http::Result<Request<Bytes>> {
    match body {
        Some(body) => head.header(CONTENT_TYPE, "application/json").body(body.to_string().into()),
        None => head.body(Bytes::new()),
    }
}

impl LabCluster {
    /// Uses the console's main cluster.
    pub(crate) fn attach(nodes: Arc<Nodes>) -> Self {
        Self { nodes, private: Mutex::default() }
    }

    /// Starts a private cluster. `prepare` may write files to the work directory, and returns more
    /// arguments for `up`.
    pub(crate) async fn start_private(
        launcher: &Launcher,
        prepare: impl FnOnce(&Path) -> io::Result<Vec<String>>,
    ) -> Result<Self, Problem> {
        let to_problem = |reason: &dyn std::fmt::Display| {
            let detail = format!("a cluster for this experiment cannot be started: {reason}");
            Problem::new(Code::Conflict, detail)
        };
        let workdir = Workdir::create(&env::temp_dir(), LAB_DIR_PREFIX)
            .map_err(|error| to_problem(&error))?;
        let args = prepare(workdir.path()).map_err(|error| to_problem(&error))?;
        let mut private = PrivateCluster::spawn(&launcher.program, workdir, |up| {
            up.args(["--regions", "iad,fra,nrt", "--disk", "off"]).args(args)
        })
        .map_err(|error| to_problem(&error))?;
        let Some(cluster) = private.wait_ready(START_TIMEOUT, &*launcher.describe_at).await else {
            let reason = last_line(&private.workdir().read_log());
            private.stop().await;
            return Err(to_problem(&reason));
        };
        let nodes = Nodes::default();
        nodes.set_topology(Topology { cluster: Arc::new(cluster), ..Topology::default() });
        Ok(Self { nodes: Arc::new(nodes), private: Mutex::new(Some(private)) })
    }

    pub(crate) fn is_private(&self) -> bool {
        self.private.lock().is_some()
    }

    /// The work directory of a private cluster.
    pub(crate) fn workdir(&self) -> Option<PathBuf> {
        self.private.lock().as_ref().map(|private| private.workdir().path().to_owned())
    }

    /// The `--dir` of a private cluster.
    pub(crate) fn dir(&self) -> Option<String> {
        self.private
            .lock()
            .as_ref()
            .map(|private| private.workdir().cluster_dir().display().to_string())
    }

    pub(crate) fn first_node(&self, role: Role) -> Result<Node, Problem> {
        let missing = || format!("this cluster has no {}", role.as_str());
        self.nodes_with_role(role)
            .into_iter()
            .next()
            .ok_or_else(|| Problem::new(Code::Conflict, missing()))
    }

    pub(crate) fn nodes_with_role(&self, role: Role) -> Vec<Node> {
        self.nodes.cluster().list_nodes(role).cloned().collect()
    }

    /// Calls the admin API of a node, with the cluster's token. An invalid request gets no response.
    pub(crate) async fn call_api(
        &self,
        node: &Node,
        head: Builder,
        body: Option<&Value>,
        timeout: Duration,
    ) -> NodeResponse {
        let Ok(request) = build_request(head, body) else { return NodeResponse::default() };
        let started = sys::now();
        let response = self.nodes.send(node, request, timeout).await;
        NodeResponse::new(response.ok(), sys::now().saturating_duration_since(started))
    }

    /// Sends a request to the public listener of a node. It counts in the statistics of a private
    /// cluster, which has no other clients, but not in those of the main cluster.
    pub(crate) async fn send_as_client(
        &self,
        node: &Node,
        head: Builder,
        body: Option<&Value>,
        timeout: Duration,
    ) -> NodeResponse {
        let Ok(request) = build_request(head, body) else { return NodeResponse::default() };
        if !self.is_private() {
            let visited =
                self.nodes.fetch_as_client(node, request, MAX_RESPONSE_BYTES, timeout).await;
            return NodeResponse::new(visited.response.ok(), visited.elapsed);
        }
        let started = sys::now();
        let response = send_as_client(node, request, MAX_RESPONSE_BYTES, timeout).await;
        NodeResponse::new(response.ok(), sys::now().saturating_duration_since(started))
    }

    /// Stops a private cluster. Does nothing to the main cluster.
    pub(crate) async fn stop(&self) {
        let private = self.private.lock().take();
        if let Some(private) = private {
            private.stop().await;
        }
    }
}

fn last_line(log: &str) -> String {
    let last = log.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
    last.chars().filter(|c| !c.is_control()).take(MAX_LOG_CHARS).collect()
}

pub(crate) fn city(node: &Node) -> String {
    let region = node.region.as_deref().unwrap_or(&node.name);
    parse_place(region).map_or(region, |place| place.city).to_owned()
}
