//! The topology of the cluster: its nodes and their addresses. Their state is fetched from the
//! nodes.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::EdgeView;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::edges::Edge;

/// Name prefix of the directories in which experiments run their own clusters.
pub const LAB_DIR_PREFIX: &str = "meridian-lab-";

/// The topology and tokens of a cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub source: Source,
    /// The consistency mode: `cp`, `ap`, or a mode per class of data.
    pub consistency: String,
    /// The address that browsers open, if it is known.
    pub site: Option<String>,
    /// The site file of `meridian up`, if it has one.
    pub site_file: Option<String>,
    /// The URL of the API that partitions the links between nodes; `None` if there is no such API.
    pub net: Option<String>,
    /// The token for control replicas, origins and links.
    pub token: Option<String>,
    /// The token for edges, which may have one of their own.
    pub edge_token: Option<String>,
    /// The token for edges that require one for reads.
    pub read_token: Option<String>,
    /// The nodes that are known in advance. Edges may be missing: they are also discovered through
    /// the control replicas.
    pub nodes: Vec<Node>,
    /// Further front doors, of which only the admin listeners are known.
    pub fronts: Vec<Node>,
}

/// Where a topology comes from, and so which nodes it may lack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Source {
    /// `meridian up`, which knows all nodes.
    Up,
    /// A `cluster.json` that was written once. Edges may have been added since.
    File,
    /// The directory of a replica, which knows all replicas.
    Replica,
    /// The URLs of some replicas.
    #[default]
    Urls,
}

impl Cluster {
    pub fn list_nodes(&self, role: Role) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.role == role)
    }

    /// The API of the links between nodes, which takes the token of replicas.
    pub fn find_links(&self) -> Option<Node> {
        Some(Node::new("the network", Role::Control, None, self.net.as_ref()?))
    }

    /// Edges report their own addresses, so they never get a token with more rights than they need.
    fn select_token(&self, role: Role, scope: Scope) -> Option<String> {
        match (role, scope) {
            (Role::Edge, Scope::Read) => self.read_token.clone(),
            (Role::Edge, _) => self.edge_token.clone(),
            _ => self.token.clone(),
        }
    }

    /// A polling client for the API of `node`. With `Scope::Read`, it sends a token only after a 401.
    pub fn connect(
        &self,
        node: &Node,
        scope: Scope,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let rule = "it has no admin listener".to_owned();
        let url = node.api.as_ref().ok_or(ClientError::Url { url: node.url.clone(), rule })?;
        let token = self.select_token(node.role, scope);
        let client = match scope {
            Scope::Read => Client::for_role(node.role, url, None)?.with_challenge_token(token),
            _ => Client::for_role(node.role, url, token)?,
        };
        Ok(client.for_polling().with_timeout(timeout))
    }

    /// All edges, each with a client as from [`Self::connect`].
    pub fn connect_edges(&self, scope: Scope, timeout: Duration) -> Vec<Edge> {
        let mut edges = Vec::new();
        for node in self.list_nodes(Role::Edge) {
            let Ok(api) = self.connect(node, scope, timeout) else { continue };
            let region = node.region.as_ref().unwrap_or(&node.name).clone();
            edges.push(Edge { name: node.name.clone(), region, api });
        }
        edges
    }
}

/// Returns the current topology of the cluster; `None` while it is unknown.
pub type DescribeCluster = Arc<dyn Fn() -> Option<Cluster> + Send + Sync>;

/// Describes the cluster that `meridian up --dir` runs in a directory; `None` until it is ready.
pub type DescribeClusterAt = Arc<dyn Fn(&Path) -> Option<Cluster> + Send + Sync>;

/// Omits the tokens, which must not be logged.
impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

/// The name, role and addresses of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Its region; a front door has none.
    pub region: Option<String>,
    /// The URL for clients: `http://host:port`.
    pub url: String,
    /// The URL of its admin API, if it has one.
    pub api: Option<String>,
    /// The HTTPS URL for clients.
    pub https: Option<String>,
    pub pid: Option<u32>,
}

impl Node {
    /// Only a replica has its API at `url`.
    pub fn new(name: &str, role: Role, region: Option<&str>, url: &str) -> Self {
        Self {
            name: name.to_owned(),
            role,
            region: region.map(str::to_owned),
            url: url.to_owned(),
            api: (role == Role::Control).then(|| url.to_owned()),
            https: None,
            pid: None,
        }
    }

    #[must_use]
    pub fn with_api(self, api: &str) -> Self {
        Self { api: Some(api.to_owned()), ..self }
    }

    /// A registered edge.
    pub fn from_view(edge: &EdgeView) -> Self {
        Self::new(edge.name.as_str(), Role::Edge, Some(edge.region.as_str()), edge.url.as_str())
            .with_api(edge.admin.as_str())
    }
}

/// The role of a node, which its certificate must have.
pub type Role = NodeRole;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edges_get_only_their_own_tokens() {
        let [token, edge_token, read_token] =
            ["all", "edges", "read"].map(|it| Some(it.to_owned()));
        let cluster = Cluster { token, edge_token, read_token, ..Cluster::default() };
        let rows = [
            (Role::Control, Scope::Read, "all"),
            (Role::Edge, Scope::Read, "read"),
            (Role::Edge, Scope::Operate, "edges"),
        ];
        for (role, scope, want) in rows {
            assert_eq!(cluster.select_token(role, scope).unwrap(), want, "{role:?} {scope:?}");
        }
    }
}
