//! The cluster that a command operates on: one in a local directory, or one behind a control
//! replica.

pub mod single_edge;
pub mod tokens;

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;
use meridian_config::control::Control;
use meridian_config::load::load;
use meridian_config::shared::Scope;
use meridian_config::units::{NodeName, Region};
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_client::client::ClusterCa;
use meridian_control_wire::Edges;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::join::JoinRole;
use meridian_report::client::error::ClientError;
use meridian_report::client::{Client, TARGET_CA};
use meridian_report::edges::Edge;
use tokio::time::timeout;

use crate::args::{DEFAULT_DIR, TargetArgs};
use crate::cluster::{Cluster, ClusterError};
use crate::discovery;
use crate::discovery::Search;
use crate::error::CommandError;
use crate::output::print_notice;
use crate::target::tokens::Tokens;

/// Commands for the edges in `cluster.json` also work without a control plane, after this wait.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Target {
    /// Its `cluster.json`, if it runs in a local directory.
    pub cluster: Option<Cluster>,
    /// Its directory, if it has one.
    pub dir: PathBuf,
    /// A client for its control replicas.
    pub control: Client,
    /// The URL of the first replica.
    pub control_url: String,
    /// The token for replicas and origins.
    pub token: Option<String>,
    pub tokens: Tokens,
}

/// The addresses of an edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EdgeAddress {
    pub name: NodeName,
    pub region: Region,
    pub url: String,
    pub admin: String,
}

impl Target {
    /// The cluster that `args` name, or else the one in the current directory.
    pub fn find(args: &TargetArgs) -> Result<Self, CommandError> {
        Self::search(args, Search::Here)
    }

    /// Like [`Self::find`], but falls back to the only cluster that runs elsewhere on this machine.
    /// Only for commands that change nothing.
    pub fn discover(args: &TargetArgs) -> Result<Self, CommandError> {
        Self::search(args, Search::Machine)
    }

    pub fn search(args: &TargetArgs, search: Search) -> Result<Self, CommandError> {
        if let Some(url) = &args.control {
            return Self::from_url(url, args.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR)));
        }
        Self::from_dir(&discovery::find_dir(args.dir.as_deref(), search)?)
    }

    pub(crate) fn from_dir(dir: &Path) -> Result<Self, CommandError> {
        if is_replica_dir(dir) {
            return Self::from_replica(dir);
        }
        Self::from_cluster(Cluster::read(dir)?, dir.to_owned())
    }

    /// The cluster of the replica at `url`. Without a token in the environment, it uses those in
    /// `dir`, but only if `url` is a replica of that cluster.
    fn from_url(url: &str, dir: &Path) -> Result<Self, CommandError> {
        let control_url = url.to_owned();
        let base = url
            .parse::<BaseUrl>()
            .map_err(|rule| ClusterError::ControlUrl { url: url.to_owned(), rule })?;
        let mut tokens = Tokens::from_env();
        if !tokens.has_control_token()
            && let Ok(cluster) = Cluster::read(dir)
            && has_replica(&cluster, &base)
        {
            cluster.authority.as_deref().map(trust_ca).transpose()?;
            tokens = Tokens::from_file(&cluster.token_file);
        }
        let token = tokens.select_for_replica();
        let control = Client::new(url, token.clone())?;
        Ok(Self { cluster: None, dir: dir.to_owned(), control, control_url, token, tokens })
    }

    /// The cluster of the replica in `dir`, which is tried first.
    pub fn from_replica(dir: &Path) -> Result<Self, CommandError> {
        let directory = NodeDirectory::new(dir);
        let dir = dir.to_owned();
        let failed = |error: &dyn std::error::Error| CommandError::Failed(error.to_string());
        trust_ca(&directory.secret("ca.pem"))?;
        let config: Control = load(&directory.config(JoinRole::Control))?;
        let Some(address) = config.peers.get(&config.name) else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let control_url = format!("https://{address}");
        let tokens = Tokens::from_file(&directory.secret("token"));
        let token = tokens.select_for_replica();
        let mut control = Client::new(&control_url, token.clone())?;
        let replicas = directory.read_replicas().map_err(|error| failed(&error))?;
        for other in replicas.values().filter(|other| *other != address) {
            control = control.with_fallback(&format!("https://{other}"))?;
        }
        Ok(Self { cluster: None, dir, control, control_url, token, tokens })
    }

    /// The cluster that runs in `dir`.
    pub fn from_cluster(cluster: Cluster, dir: PathBuf) -> Result<Self, CommandError> {
        let [first, others @ ..] = cluster.controls.as_slice() else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let url = first.url.clone();
        cluster.authority.as_deref().map(trust_ca).transpose()?;
        let tokens = Tokens::from_file(&cluster.token_file);
        let token = tokens.select_for_replica();
        let control = Client::new(&url, token.clone())?;
        let control =
            others.iter().try_fold(control, |control, other| control.with_fallback(&other.url))?;
        Ok(Self { cluster: Some(cluster), dir, control, control_url: url, token, tokens })
    }

    /// Whether `meridian up` runs the nodes. Otherwise `cluster.json` was written once, as for containers.
    pub fn is_run_by_up(&self) -> bool {
        self.cluster.is_some() && self.dir.join(discovery::LOCK_FILE).exists()
    }

    /// The token for reads at edges.
    pub fn read_token(&self) -> Option<String> {
        self.tokens.select_for_edge(Scope::Read)
    }

    /// A client for the admin listener of an edge, for requests that need more than `read`.
    pub fn edge_operator(&self, edge: &EdgeAddress) -> Result<Client, ClientError> {
        Client::for_edge(&edge.admin, self.tokens.select_for_edge(Scope::Operate))
    }

    /// A client for reads at the admin listener of an edge.
    pub fn edge_reader(&self, edge: &EdgeAddress) -> Result<Client, ClientError> {
        Ok(Client::for_edge(&edge.admin, None)?.with_challenge_token(self.read_token()))
    }

    /// `edges`, each with a client for `scope`.
    pub fn connect_edges(
        &self,
        edges: &[EdgeAddress],
        scope: Scope,
    ) -> Result<Vec<Edge>, ClientError> {
        let connect = |edge: &EdgeAddress| {
            let api = if scope == Scope::Read {
                self.edge_reader(edge)
            } else {
                self.edge_operator(edge)
            };
            Ok(Edge { name: edge.name.to_string(), region: edge.region.to_string(), api: api? })
        };
        edges.iter().map(connect).collect()
    }

    /// The edges of the cluster: those in `cluster.json`, and those that only the control plane knows.
    pub async fn edges(&self) -> Result<Vec<EdgeAddress>, CommandError> {
        let Some(cluster) = &self.cluster else { return self.fetch_registered_edges().await };
        let mut edges = Vec::from_iter(cluster.edges.iter().map(|edge| EdgeAddress {
            name: edge.name.clone(),
            region: edge.region.clone(),
            url: edge.url.clone(),
            admin: edge.admin.clone(),
        }));
        if !self.is_run_by_up()
            && let Ok(Ok(mut added)) =
                timeout(REGISTRY_TIMEOUT, self.fetch_registered_edges()).await
        {
            added.retain(|new| edges.iter().all(|edge| edge.name != new.name));
            edges.extend(added);
        }
        Ok(edges)
    }

    async fn fetch_registered_edges(&self) -> Result<Vec<EdgeAddress>, CommandError> {
        let registered: Edges = self.control.get_edge_state("/v1/edges").await?;
        let edges = registered.edges.into_iter().map(|edge| EdgeAddress {
            name: edge.name.clone(),
            region: edge.region.clone(),
            url: edge.url.to_string(),
            admin: edge.admin.to_string(),
        });
        Ok(edges.collect())
    }

    /// The edges, or none if the token may not list them: a token that is limited to certain sites
    /// can still write those.
    pub async fn list_visible_edges(&self) -> Result<Vec<EdgeAddress>, CommandError> {
        match self.edges().await {
            Err(CommandError::Client(ClientError::Rejected {
                status: StatusCode::FORBIDDEN,
                ..
            })) => {
                print_notice("not checking the edges: this token cannot list them");
                Ok(Vec::new())
            }
            edges => edges,
        }
    }

    /// The edges of `region`, or all. If there is none, the error names the regions.
    pub async fn edges_in(&self, region: Option<&str>) -> Result<Vec<EdgeAddress>, CommandError> {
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

/// Verifies all nodes of this command with the CA in `file`.
pub fn trust_ca(file: &Path) -> Result<(), CommandError> {
    let trusted = ClusterCa::read(file).map_err(|error| CommandError::Failed(error.to_string()))?;
    TARGET_CA.get_or_init(|| trusted);
    Ok(())
}

/// Whether `meridian init` or `meridian join` has set up a replica in `dir`.
fn is_replica_dir(dir: &Path) -> bool {
    NodeDirectory::new(dir).secret("join-key").exists()
}

fn has_replica(cluster: &Cluster, url: &BaseUrl) -> bool {
    let address = |base: &BaseUrl| base.address().replace("localhost:", "127.0.0.1:");
    let mut replicas =
        cluster.controls.iter().filter_map(|replica| replica.url.parse::<BaseUrl>().ok());
    replicas.any(|replica| address(&replica) == address(url))
}
