//! Queries one node for `meridian status`.

use std::collections::BTreeMap;
use std::io::ErrorKind::ConnectionRefused;
use std::time::Duration;

use meridian_control_wire::TOO_OLD;
use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus, MemoryStatus, OriginStatus};
use meridian_control_wire::front_report::FrontReport;
use meridian_control_wire::node_problem::{FrontStatus, NodeProblem, STATUS_UNKNOWN};
use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_control_wire::seed::Timestamp;
use serde::{Serialize, Serializer};

use crate::client::Client;
use crate::client::error::ClientError;
use crate::cluster::{Node, Role};
use crate::status::origins::{OriginView, list_origins};

/// A node that does not respond within this timeout is unhealthy.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// An edge takes up to 5 seconds longer to check its origins.
const CHECK_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Debug, Serialize)]
pub struct NodeStatus {
    pub name: String,
    #[serde(serialize_with = "serialize_role")]
    pub role: Role,
    pub region: Option<String>,
    pub url: String,
    /// Its HTTPS URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub https: Option<String>,
    pub admin: Option<String>,
    pub pid: Option<u32>,
    /// `ready`, or the reason why not.
    pub health: String,
    /// The edge's state in the control plane.
    pub state: Option<&'static str>,
    pub traffic: Option<Traffic>,
    /// The memory budget of an edge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryStatus>,
    /// The origins, as this edge sees them.
    pub origins: Vec<OriginView>,
    /// The same, as the edge has sent them.
    #[serde(skip)]
    pub upstreams: Vec<OriginStatus>,
    /// The progress of a control replica.
    pub replica: Option<ReplicaStatus>,
    /// What visitors get at a front door.
    #[serde(skip)]
    pub visitors: Option<FrontReport>,
    /// When its node certificate expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires: Option<Timestamp>,
    /// Why information is missing, or why its disk cache accepts no writes.
    #[serde(skip)]
    pub note: Option<String>,
    #[serde(skip)]
    pub probe: Probe,
    /// The problems that it reports; `None` if its status was not read.
    #[serde(skip)]
    pub problems: Option<Vec<NodeProblem>>,
    /// The error, if its status could not be read although the node is not known to be down.
    #[serde(skip)]
    pub status_error: Option<String>,
    /// Its address comes from the control plane, and may be unreachable from here by design.
    #[serde(skip)]
    pub is_discovered: bool,
}

/// The result of the health check of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// It has no health endpoint, or this command cannot use it.
    None,
    Ready,
    NotReady,
    /// It did not respond.
    Failed,
}

/// The counters of an edge.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Traffic {
    pub requests: u64,
    /// Those of clients. A shield gets the others from edges.
    pub client_requests: u64,
    /// Requests without their own origin fetch: served from the cache, or collapsed.
    pub hits: u64,
    pub hit_ratio: Option<f64>,
    pub store_bytes: u64,
    pub store_capacity_bytes: u64,
    pub store_urls: u64,
    /// The edge's estimates of the hit ratio with half, once, twice and four times the memory;
    /// empty while it has too little data.
    pub estimated_hit_ratio: BTreeMap<String, f64>,
    /// The disk cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Hit ratio estimates for multiples of the disk cache size.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub estimated_hit_ratio_by_disk: BTreeMap<String, f64>,
}

fn serialize_role<S: Serializer>(role: &Role, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(role.as_str())
}

/// A node before its status is known.
pub fn new_status(node: Node) -> NodeStatus {
    let Node { name, role, region, url, api, https, pid } = node;
    NodeStatus {
        name,
        role,
        region,
        url,
        https,
        admin: api.filter(|_| role != Role::Control),
        pid,
        health: String::new(),
        state: None,
        traffic: None,
        memory: None,
        origins: Vec::new(),
        upstreams: Vec::new(),
        replica: None,
        visitors: None,
        certificate_expires: None,
        note: None,
        probe: Probe::None,
        problems: None,
        status_error: None,
        is_discovered: false,
    }
}

/// Queries a node of a cluster.
pub async fn query_node(mut node: NodeStatus, token: Option<String>) -> NodeStatus {
    let (listener, target) = match (&node.admin, node.role) {
        (Some(admin), _) => (admin, "/readyz"),
        (None, Role::Control) => (&node.url, "/readyz"),
        (None, Role::Front) => (&node.url, "/"), // the address that several front doors share
        (None, _) => {
            node.health = "not checked".to_owned(); // only edges check an external web server
            return node;
        }
    };
    // Over HTTPS, the certificate must have the role of the node.
    let client = match Client::for_role(node.role, listener, None) {
        Ok(client) => client.with_timeout(NODE_TIMEOUT),
        Err(error) => {
            return NodeStatus { health: error.to_string(), probe: Probe::Failed, ..node };
        }
    };
    // The front door of a local CDN is ready only if it redirects a request for a page.
    let pages = Client::new(&node.url, None).ok();
    match pages.filter(|_| node.role == Role::Front && node.admin.as_ref() != Some(&node.url)) {
        Some(pages) => {
            node.check_health(&pages.with_timeout(NODE_TIMEOUT).with_uncounted(true), "/").await;
        }
        None => node.check_health(&client, target).await,
    }
    // A local front door is checked at another listener, so its status may still be readable.
    if node.status_error.is_some() || (node.probe == Probe::Failed && node.role != Role::Front) {
        return node;
    }
    let client = client.with_challenge_token(token);
    let result = match node.role {
        Role::Edge => fetch_edge_status(&client).await.map(|status| node.record_edge(status)),
        Role::Control => client.get("/v1/status").await.map(|status| node.record_replica(status)),
        Role::Front if node.admin.is_some() => {
            client.get("/v1/status").await.map(|status| node.record_front(status))
        }
        _ => Ok(()),
    };
    // A failed read is only worth reporting if the node is ready.
    if let (Err(error), Probe::Ready) = (result, node.probe) {
        node.note = (node.role == Role::Edge).then(|| no_counters_note(&node.name, &error));
        node.status_error = Some(error.to_string());
    }
    node
}

/// The status of an edge, after it has checked its origins.
pub async fn fetch_edge_status(client: &Client) -> Result<EdgeStatus, ClientError> {
    client.clone().with_timeout(CHECK_TIMEOUT).get("/v1/status?check=origins").await
}

impl NodeStatus {
    /// Requests `target`, and records whether the node is ready.
    pub async fn check_health(&mut self, client: &Client, target: &str) {
        let response = client.probe(target).await;
        // Without the cluster's CA, for example, no request was sent.
        if let Err(ClientError::Url { rule, .. }) = &response {
            "unknown".clone_into(&mut self.health);
            self.note = Some(rule.clone());
            self.status_error = Some(rule.clone());
            return;
        }
        self.probe = match &response {
            Ok((status, _)) if status.is_success() || status.is_redirection() => Probe::Ready,
            // The page of a site may be missing or protected.
            Ok((status, _)) if self.role == Role::Front && status.is_client_error() => Probe::Ready,
            Ok(_) => Probe::NotReady,
            Err(_) => Probe::Failed,
        };
        self.health = match response {
            Ok(_) if self.probe == Probe::Ready => "ready".to_owned(),
            Ok((status, detail)) if detail.is_empty() => format!("not ready ({status})"),
            Ok((_, detail)) => format!("not ready: {detail}"),
            Err(ClientError::Unreachable { url, source }) if source.kind() == ConnectionRefused => {
                format!("{url} does not accept connections")
            }
            Err(error) => error.to_string(),
        };
    }

    pub fn record_edge(&mut self, status: EdgeStatus) {
        // An edge on another machine may have registered an admin address on loopback.
        if !status.name.is_empty() && status.name != self.name {
            self.health = format!("its admin address belongs to {}", status.name);
            self.probe = Probe::Failed;
            return;
        }
        self.traffic = Some(Traffic::from_status(&status));
        self.origins = list_origins(&status);
        self.upstreams = status.origins;
        self.certificate_expires = status.certificate_expires;
        self.problems = Some(add_version_problem(status.problems, &status.version));
        self.memory = Some(status.memory).filter(|memory| memory.limit_bytes > 0);
        let of_disk = status.disk.and_then(|disk| disk_note(&self.name, disk));
        self.note = of_disk.or_else(|| status.has_old_process.then(|| describe_drain(&self.name)));
    }

    fn record_front(&mut self, status: FrontStatus) {
        self.name = status.name;
        self.problems = Some(status.problems);
        self.visitors = status.visitors;
        self.note = status.has_old_process.then(|| describe_drain(&self.name));
    }

    fn record_replica(&mut self, status: ReplicaStatus) {
        self.name = status.name.to_string();
        self.region = Some(status.region.to_string());
        self.certificate_expires = status.certificate_expires;
        self.problems = Some(add_version_problem(status.problems.clone(), &status.version));
        self.replica = Some(status);
    }
}

fn describe_drain(node: &str) -> String {
    format!(
        "{node} was upgraded, and its old process still finishes downloads, uploads or WebSockets"
    )
}

/// Reports a node before 0.8.0. Other nodes do not refuse all of them, as some send the same messages.
fn add_version_problem(mut problems: Vec<NodeProblem>, version: &str) -> Vec<NodeProblem> {
    let minor = version.strip_prefix("0.").and_then(|rest| rest.split('.').next()?.parse().ok());
    if minor.is_some_and(|minor: u32| minor < 8) {
        problems.push(NodeProblem::new(STATUS_UNKNOWN, "", TOO_OLD));
    }
    problems
}

/// The note for an edge whose status cannot be read.
fn no_counters_note(edge: &str, error: &ClientError) -> String {
    format!("no counters of {edge}: {error}")
}

/// The note for an edge that does not write to its disk cache, with the reason.
fn disk_note(edge: &str, disk: DiskStatus) -> Option<String> {
    disk.reason.map(|reason| format!("the disk of {edge} is {}: {reason}", disk.state))
}

impl Traffic {
    fn from_status(edge: &EdgeStatus) -> Self {
        let estimates = edge.hit_ratio_estimates.iter();
        let by_disk = edge.disk_hit_ratio_estimates.iter();
        Self {
            requests: edge.requests.total,
            client_requests: edge.clients.requests,
            hits: edge.requests.hits,
            hit_ratio: edge.requests.hit_ratio,
            store_bytes: edge.store.bytes,
            store_capacity_bytes: edge.store.capacity_bytes,
            store_urls: edge.store.urls,
            estimated_hit_ratio: estimates
                .map(|estimate| (estimate.memory.to_string(), estimate.hit_ratio))
                .collect(),
            disk: edge.disk.clone(),
            estimated_hit_ratio_by_disk: by_disk
                .map(|estimate| (estimate.disk.to_string(), estimate.hit_ratio))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_node_that_is_too_old() {
        for (version, count) in [("0.7.9", 1), ("0.8.0", 0), ("0.10.0", 0), ("1.0.0", 0)] {
            let mut edge = new_status(Node::new("fra-1", Role::Edge, None, ""));
            edge.record_edge(EdgeStatus { version: version.to_owned(), ..EdgeStatus::default() });
            assert_eq!(edge.problems.unwrap().len(), count, "{version}");
        }
    }
}
