//! The cluster for a command: one in a local folder, or one behind a control replica.

pub(crate) mod single_edge;

use std::env;
use std::path::{Path, PathBuf};

use meridian_config::control::Control;
use meridian_config::load::load;
use meridian_config::units::{NodeName, Region};
use meridian_control::joins::directory::NodeDirectory;
use meridian_control_node::client::ClusterCa;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::Edges;
use meridian_control_wire::join::JoinRole;

use crate::cli::target::{DEFAULT_DIR, TargetArgs};
use crate::client::base::Base;
use crate::client::error::ClientError;
use crate::client::{Client, TARGET_AUTHORITY};
use crate::cluster::{self, Cluster, ClusterError};
use crate::error::CommandError;
use crate::running;

/// The environment variable with the token for `--control`.
pub(crate) const TOKEN_VARIABLE: &str = "MERIDIAN_TOKEN";

/// The environment variable with a token of scope `read`. Unlike the other one, it is safe to show to edges.
pub(crate) const READ_TOKEN_VARIABLE: &str = "MERIDIAN_READ_TOKEN";

/// The environment variable with the token for the admin listeners of edges, for `--control`.
pub(crate) const ADMIN_TOKEN_VARIABLE: &str = "MERIDIAN_ADMIN_TOKEN";

#[derive(Debug)]
pub(crate) struct Target {
    /// Its description, if it runs in a local folder.
    pub(crate) cluster: Option<Cluster>,
    /// Its folder, if it has one.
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
            let base = Base::parse(url)
                .map_err(|rule| ClusterError::ControlUrl { url: url.clone(), rule })?;
            let own =
                || Cluster::read(&args.dir).ok().and_then(|cluster| own_token(&cluster, &base));
            let token = env::var(TOKEN_VARIABLE).ok().or_else(own);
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
            return Self::of_replica(dir);
        }
        let dir = running::folder(&args.dir)?;
        Self::of(Cluster::read(&dir)?, dir)
    }

    /// The cluster of the replica in `dir`, which is tried first.
    pub(crate) fn of_replica(dir: &Path) -> Result<Self, CommandError> {
        let (directory, dir) = (NodeDirectory::new(dir), dir.to_owned());
        let failed = |error: &dyn std::error::Error| CommandError::Failed(error.to_string());
        let trusted = ClusterCa::read(&directory.secret("ca.pem")).map_err(|error| failed(&error))?;
        TARGET_AUTHORITY.get_or_init(|| trusted);
        let config: Control = load(&directory.config(JoinRole::Control))?;
        let Some(own) = config.peers.get(&config.name) else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let (control_url, token) =
            (format!("https://{own}"), read_secret(&directory.secret("token")).ok());
        let mut control = Client::new(&control_url, token.clone())?;
        let replicas = directory.read_replicas().map_err(|error| failed(&error))?;
        for other in replicas.values().filter(|other| *other != own) {
            control = control.or(&format!("https://{other}"))?;
        }
        Ok(Self { cluster: None, dir, control, control_url, token, replica: Some(directory) })
    }

    /// The cluster that runs in `dir`.
    pub(crate) fn of(cluster: Cluster, dir: PathBuf) -> Result<Self, CommandError> {
        let [first, others @ ..] = cluster.controls.as_slice() else {
            return Err(ClusterError::NoControl { dir }.into());
        };
        let url = first.url.clone();
        // Reading may work without the token; a replica refuses everything else.
        let token = token_of(&cluster);
        let control = Client::new(&url, token.clone())?;
        let control = others.iter().try_fold(control, |control, other| control.or(&other.url))?;
        Ok(Self { cluster: Some(cluster), dir, control, control_url: url, token, replica: None })
    }

    /// The token for the admin listeners of edges. In containers they have their own token, in a
    /// file next to the other one (`deploy/prepare`).
    pub(crate) fn edge_token(&self) -> Option<String> {
        if let Some(replica) = &self.replica {
            return read_secret(&replica.secret("admin-token")).ok();
        }
        let own = match &self.cluster {
            Some(cluster) => read_secret(&cluster.token_file.with_file_name("admin-token")).ok(),
            None => env::var(ADMIN_TOKEN_VARIABLE).ok(),
        };
        own.or_else(|| self.token.clone())
    }

    /// Like [`Self::edge_token`], for checks that a command can do without. With `--control`, edges name their own
    /// addresses, so this is never the operator's token.
    pub(crate) fn find_admin_token(&self) -> Option<String> {
        if self.cluster.is_some() || self.replica.is_some() {
            return self.edge_token();
        }
        env::var(ADMIN_TOKEN_VARIABLE).ok().or_else(|| self.read_token())
    }

    /// The token for edges with `require_read_token`. Without a description of the cluster, edges name their own
    /// addresses, and do not get the operator's token.
    pub(crate) fn read_token(&self) -> Option<String> {
        let of_cluster = || self.cluster.as_ref().and_then(|_| self.edge_token());
        let of_replica = || read_secret(&self.replica.as_ref()?.secret("read-token")).ok();
        env::var(READ_TOKEN_VARIABLE).ok().or_else(of_cluster).or_else(of_replica)
    }

    /// A client for reads at the admin listener of an edge.
    pub(crate) fn edge_reader(&self, edge: &EdgeAddress) -> Result<Client, ClientError> {
        Ok(Client::of_edge(&edge.admin, None)?.when_challenged(self.read_token()))
    }

    /// The edges of the cluster: from its description, or else from the control plane.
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
        let mut known: Vec<String> = all.iter().map(|edge| edge.region.to_string()).collect();
        known.dedup();
        let wanted =
            |edge: &EdgeAddress| region.is_none_or(|region| edge.region.as_str() == region);
        let found: Vec<EdgeAddress> = all.into_iter().filter(wanted).collect();
        match (found.is_empty(), region) {
            (false, _) => Ok(found),
            (true, None) => Err(CommandError::Failed("the cluster has no edge".to_owned())),
            (true, Some(region)) => {
                let known = known.join(", ");
                let text = format!("no edge in region {region}; the regions are {known}");
                Err(CommandError::Usage(text))
            }
        }
    }
}

/// `dir` if it is the directory of a replica. Without `--dir` and a local CDN, the default one of `meridian init`.
pub(crate) fn find_replica(dir: &Path) -> Option<&Path> {
    let is_default = dir == Path::new(DEFAULT_DIR) && !dir.join(cluster::FILE).exists();
    let mut candidates =
        [dir].into_iter().chain(is_default.then_some(Path::new("meridian-control")));
    candidates.find(|dir| NodeDirectory::new(dir).secret("join-key").exists())
}

fn token_of(cluster: &Cluster) -> Option<String> {
    read_secret(&cluster.token_file).ok()
}

/// The token of `cluster`, if `url` is one of its replicas: no other listener may see it.
fn own_token(cluster: &Cluster, url: &Base) -> Option<String> {
    let address = |base: &Base| base.address().replace("localhost:", "127.0.0.1:");
    let replicas = cluster.controls.iter().filter_map(|replica| Base::parse(&replica.url).ok());
    let mut own = replicas.filter(|replica| address(replica) == address(url));
    own.next().and_then(|_replica| token_of(cluster))
}
