//! The topology of the cluster: its nodes and their addresses. Their state is fetched from the
//! nodes.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Name prefix of the directories in which experiments run their own clusters.
pub const LAB_DIR_PREFIX: &str = "meridian-lab-";

/// The topology and tokens of a cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cluster {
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
}

/// The role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A front door, which sends clients to the nearest edge.
    Front,
    /// A control replica.
    Control,
    /// An origin server.
    Origin,
    /// An edge cache.
    Edge,
}

impl Role {
    /// Its name in JSON and on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Front => "front",
            Self::Control => "control",
            Self::Origin => "origin",
            Self::Edge => "edge",
        }
    }
}
