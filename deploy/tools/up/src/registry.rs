//! Reconciles the control plane's edge registry with the running edges.
//!
//! Edges that were killed are still registered, and purges would wait for them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use meridian_control_wire::{Edges, Intent, Regions};
use meridian_support::cluster::Cluster;
use meridian_support::error::CommandError;
use meridian_support::target::Target;
use serde_json::Value;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes edges that are not in `cluster`, and returns the regions that are drained.
pub(crate) async fn remove_stale_edges(
    cluster: &Cluster,
    dir: &Path,
) -> Result<BTreeSet<String>, CommandError> {
    let target = Target::from_cluster(cluster.clone(), dir.to_owned())?;
    let control = target.control.with_timeout(REQUEST_TIMEOUT);
    let registered: Edges = control.get_edge_state("/v1/edges").await?;
    let Regions { regions } = control.get_edge_state("/v1/regions").await?;
    let mut drained = BTreeSet::new();
    for edge in registered.edges {
        if cluster.edges.iter().any(|running| running.name == edge.name) {
            let is_drained = regions
                .iter()
                .any(|view| view.region == edge.region && view.intent == Intent::Drained);
            drained.extend(is_drained.then(|| edge.region.to_string()));
            continue;
        }
        match control.delete::<Value>(&format!("/v1/edges/{}", edge.name)).await {
            Ok(_) => {}
            Err(error) if error.is_not_found() => {} // it has expired
            Err(error) => return Err(error.into()),
        }
    }
    Ok(drained)
}
