//! The cluster that a command operates on: one in a local directory, or one behind a control
//! replica.

pub(crate) mod single_edge;

use std::env;
use std::path::{Path, PathBuf};

use meridian_config::control::Control;
use meridian_config::load::load;
use meridian_config::units::{NodeName, Region};
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_client::client::ClusterCa;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::Edges;
use meridian_control_wire::join::JoinRole;

use crate::cli::target::{DEFAULT_DIR, TargetArgs};
use crate::client::base_address::BaseAddress;
use crate::client::error::ClientError;
use crate::client::{Client, TARGET_CA};
use crate::cluster::{self, Cluster, ClusterError};
use crate::discovery;
use crate::error::CommandError;

/// The environment variable with the token for `--control`.
pub(crate) const TOKEN_VARIABLE: &str = "MERIDIAN_TOKEN";

/// The environment variable with a token of scope `read`. Unlike `TOKEN_VARIABLE`, it is safe to
/// send to edges.
pub(crate) const READ_TOKEN_VARIABLE: &str = "MERIDIAN_READ_TOKEN";

/// The environment variable with the token for the admin listeners of edges, for `--control`.
pub(crate) const ADMIN_TOKEN_VARIABLE: &str = "MERIDIAN_ADMIN_TOKEN";

#[derive(Debug)]
pub(crate) struct Target {
    /// Its `cluster.json`, if it runs in a local directory.
    pub(crate) cluster: Option<Cluster>,
    /// Its directory, if it has one.
    pub(crate) dir: PathBuf,
    /// A client for its control replicas.
    pub(crate) control: Client,
    /// The URL of the first replica.
    pub(crate) control_url: String,
    /// The token for replicas and origins.
    pub(crate) token: Option<String>,
    /// The directory of a replica from `meridian init` or `meridian join`.
    replica: Option<NodeDirectory>,
}

/// The addresses of an edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EdgeAddress {
    pub(crate) name: NodeName,
    pub(crate) region: Region,
    pub(crate) url: String,
    pub(crate) admin: String,
}

impl Target {
    /// Finds the cluster for `args`.
    pub(crate) fn find(args: &TargetArgs) -> Result<Self, CommandError> {
        if let Some(url) = &args.control {
            let base = BaseAddress::parse(url)
                .map_err(|rule| ClusterError::ControlUrl { url: url.clone(), rule })?;
            let local_token = || {
                Cluster::read(&args.dir).ok().and_then(|cluster| token_for_replica(&cluster, &base))
            };
            let token = env::var(TOKEN_VARIABLE).ok().or_else(local_token);
            let token = token.or_else(|| env::var(READ_TOKEN_VARIABLE).ok());
            let control = Client::new(url, token.clone())?;
            let dir = args.dir.clone();
            return Ok(Self {
                cluster: None,
                dir,
                control,
                control_url: url.clone(),
                token,
                replica: None,
            });
        }
        if let Some(dir) = find_replica(&args.dir) {
            return Self::from_replica(dir);
        }
        let dir = discovery::find_dir(&args.dir)?;
        Self::from_cluster(Cluster::read(&dir)?, dir)
    }

    /// The cluster of the replica in `dir`, which is tried first.
    pub(crate) fn from_replica(dir: &Path) -> Result<Self, CommandError> {
        let directory = NodeDirectory::new(dir);
        let dir = dir.to_owned();
        let failed = |error: &dyn std::error::Error| CommandError::Failed(error.to_string());
        let trusted =
            ClusterCa::read(&directory.secret("ca.pem")).map_err(|error| failed(&error))?;
        TARGET_CA.get_or_init(|| trusted);
        let config: Control = load(&directory.config(JoinRole::Control))?;
        let Some(address) = config.peers.get(&config.name) else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let control_url = format!("https://{address}");
        let token = read_secret(&directory.secret("token")).ok();
        let mut control = Client::new(&control_url, token.clone())?;
        let replicas = directory.read_replicas().map_err(|error| failed(&error))?;
        for other in replicas.values().filter(|other| *other != address) {
            control = control.with_fallback(&format!("https://{other}"))?;
        }
        Ok(Self { cluster: None, dir, control, control_url, token, replica: Some(directory) })
    }

    /// The cluster that runs in `dir`.
    pub(crate) fn from_cluster(cluster: Cluster, dir: PathBuf) -> Result<Self, CommandError> {
        let [first, others @ ..] = cluster.controls.as_slice() else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let url = first.url.clone();
        // Reads may work without the token; a replica rejects everything else.
        let token = cluster_token(&cluster);
        let control = Client::new(&url, token.clone())?;
        let control =
            others.iter().try_fold(control, |control, other| control.with_fallback(&other.url))?;
        Ok(Self { cluster: Some(cluster), dir, control, control_url: url, token, replica: None })
    }

    /// The token for the admin listeners of edges. In containers they have their own token, in a
    /// file next to the other one (`deploy/prepare`).
    pub(crate) fn edge_token(&self) -> Option<String> {
        if let Some(replica) = &self.replica {
            return read_secret(&replica.secret("admin-token")).ok();
        }
        let token = match &self.cluster {
            Some(cluster) => read_secret(&cluster.token_file.with_file_name("admin-token")).ok(),
            None => env::var(ADMIN_TOKEN_VARIABLE).ok(),
        };
        token.or_else(|| self.token.clone())
    }

    /// Like [`Self::edge_token`], for optional checks. With `--control`, edge addresses are
    /// self-reported, so this never returns the operator's token.
    pub(crate) fn find_admin_token(&self) -> Option<String> {
        if self.cluster.is_some() || self.replica.is_some() {
            return self.edge_token();
        }
        env::var(ADMIN_TOKEN_VARIABLE).ok().or_else(|| self.read_token())
    }

    /// The token for edges with `require_read_token`. Without a `cluster.json`, edge addresses are
    /// self-reported, so edges do not get the operator's token.
    pub(crate) fn read_token(&self) -> Option<String> {
        let from_cluster = || self.cluster.as_ref().and_then(|_| self.edge_token());
        let from_replica = || read_secret(&self.replica.as_ref()?.secret("read-token")).ok();
        env::var(READ_TOKEN_VARIABLE).ok().or_else(from_cluster).or_else(from_replica)
    }

    /// A client for reads at the admin listener of an edge.
    pub(crate) fn edge_reader(&self, edge: &EdgeAddress) -> Result<Client, ClientError> {
        Ok(Client::for_edge(&edge.admin, None)?.with_challenge_token(self.read_token()))
    }

    /// The edges of the cluster: from `cluster.json`, or else from the control plane.
    pub(crate) async fn edges(&self) -> Result<Vec<EdgeAddress>, CommandError> {
        if let Some(cluster) = &self.cluster {
            let edges = cluster.edges.iter().map(|edge| EdgeAddress {
                name: edge.name.clone(),
                region: edge.region.clone(),
                url: edge.url.clone(),
                admin: edge.admin.clone(),
            });
            return Ok(edges.collect());
        }
        let registered: Edges = self.control.get_edge_state("/v1/edges").await?;
        let edges = registered.edges.into_iter().map(|edge| EdgeAddress {
            name: edge.name.clone(),
            region: edge.region.clone(),
            url: edge.url.to_string(),
            admin: edge.admin.to_string(),
        });
        Ok(edges.collect())
    }

    /// The edges of `region`, or all. If there is none, the error names the regions.
    pub(crate) async fn edges_in(
        &self,
        region: Option<&str>,
    ) -> Result<Vec<EdgeAddress>, CommandError> {
        let all = self.edges().await?;
        let mut regions: Vec<String> = all.iter().map(|edge| edge.region.to_string()).collect();
        regions.dedup();
        let wanted =
            |edge: &EdgeAddress| region.is_none_or(|region| edge.region.as_str() == region);
        let found: Vec<EdgeAddress> = all.into_iter().filter(wanted).collect();
        match (found.is_empty(), region) {
            (false, _) => Ok(found),
            (true, None) => Err(CommandError::Failed("the cluster has no edge".to_owned())),
            (true, Some(region)) => {
                let regions = regions.join(", ");
                let text = format!("no edge in region {region}; the regions are {regions}");
                Err(CommandError::Usage(text))
            }
        }
    }
}

/// Returns `dir` if it is the directory of a replica. Without `--dir` and without a local CDN, also
/// tries the default directory of `meridian init`.
pub(crate) fn find_replica(dir: &Path) -> Option<&Path> {
    let is_default = dir == Path::new(DEFAULT_DIR) && !dir.join(cluster::FILE).exists();
    let mut candidates =
        [dir].into_iter().chain(is_default.then_some(Path::new("meridian-control")));
    candidates.find(|dir| NodeDirectory::new(dir).secret("join-key").exists())
}

fn cluster_token(cluster: &Cluster) -> Option<String> {
    read_secret(&cluster.token_file).ok()
}

/// The token of `cluster`, if `url` is one of its replicas. It must not be sent to any other
/// listener.
fn token_for_replica(cluster: &Cluster, url: &BaseAddress) -> Option<String> {
    let address = |base: &BaseAddress| base.address().replace("localhost:", "127.0.0.1:");
    let replicas =
        cluster.controls.iter().filter_map(|replica| BaseAddress::parse(&replica.url).ok());
    let mut matching = replicas.filter(|replica| address(replica) == address(url));
    matching.next().and_then(|_replica| cluster_token(cluster))
}
