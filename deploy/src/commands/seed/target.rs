//! Where a seed runs: at the control plane of a cluster, or at a single edge. Both have the same API.

use meridian_config::shared::Scope;
use meridian_config::units::Region;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_report::client::Client;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::target::single_edge::SingleEdge;
use meridian_support::target::{EdgeAddress, Target};
use url::Url;

use crate::cli::seed::SeedArgs;

pub(super) struct SeedTarget {
    /// It has `/v1/seeds`.
    pub(super) api: Client,
    deployment: Deployment,
}

enum Deployment {
    Cluster(Box<Target>),
    Edge(Box<SingleEdge>),
}

/// An edge that is seeded.
#[derive(Debug, Clone)]
pub(super) struct SeededEdge {
    pub(super) address: EdgeAddress,
    pub(super) admin: Client,
}

impl SeedTarget {
    pub(super) async fn find(args: &SeedArgs, search: Search) -> Result<Self, CommandError> {
        if let Some(edge) = SingleEdge::find(args.single.edge.as_deref(), &args.target).await? {
            let api = edge.connect(Scope::Publish).await?;
            return Ok(Self { api, deployment: Deployment::Edge(Box::new(edge)) });
        }
        let target = Target::search(&args.target, search)?;
        Ok(Self { api: target.control.clone(), deployment: Deployment::Cluster(Box::new(target)) })
    }

    pub(super) fn as_cluster(&self) -> Option<&Target> {
        match &self.deployment {
            Deployment::Cluster(target) => Some(target),
            Deployment::Edge(_) => None,
        }
    }

    /// The edges of `regions`, or all; never none.
    pub(super) async fn list_edges(
        &self,
        regions: &[Region],
    ) -> Result<Vec<SeededEdge>, CommandError> {
        let target = match &self.deployment {
            Deployment::Edge(edge) => return Ok(vec![self.describe_edge(edge, regions).await?]),
            Deployment::Cluster(target) => target,
        };
        let mut addresses = Vec::new();
        for region in regions {
            addresses.extend(target.edges_in(Some(region.as_str())).await?);
        }
        if regions.is_empty() {
            addresses = target.edges_in(None).await?;
        }
        let connect = |address| Ok(SeededEdge { admin: target.edge_operator(&address)?, address });
        addresses.into_iter().map(connect).collect()
    }

    async fn describe_edge(
        &self,
        edge: &SingleEdge,
        regions: &[Region],
    ) -> Result<SeededEdge, CommandError> {
        let status: EdgeStatus = self.api.get("/v1/status").await?;
        edge.check_name(&status.name)?;
        if let Some(other) = regions.iter().find(|region| region.as_str() != status.region) {
            return Err(CommandError::Usage(format!(
                "--region {other}: the edge is in {}",
                status.region
            )));
        }
        let address = build_address(&edge.admin, &status).ok_or_else(|| {
            CommandError::Failed(format!(
                "{} runs Meridian {}: upgrade it",
                edge.admin, status.version
            ))
        })?;
        // A file may list a token for each scope.
        let admin = self.api.clone().with_challenge_token(edge.find_token(Scope::Operate));
        Ok(SeededEdge { address, admin })
    }
}

/// A listener on all interfaces is reached at the host of the admin listener.
fn build_address(admin: &str, status: &EdgeStatus) -> Option<EdgeAddress> {
    let mut url = Url::parse(&format!("http://{}", status.listen)).ok()?;
    if matches!(url.host_str()?, "0.0.0.0" | "[::]") {
        url.set_host(Url::parse(admin).ok()?.host_str()).ok()?;
    }
    Some(EdgeAddress {
        name: status.name.parse().ok()?,
        region: status.region.parse().ok()?,
        url: url.origin().ascii_serialization(),
        admin: admin.to_owned(),
    })
}
