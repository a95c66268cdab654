//! `meridian up site.toml`: applies a saved file to all edges.
//!
//! # Invariants
//! - An invalid file changes nothing. If an edge rejects a valid one, all edges revert to the last
//!   good one.

use std::path::Path;
use std::time::Duration;

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::edge::site_file::SiteFile;
use meridian_config::violation::KeyPath;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::commands::config::fetch_value;
use crate::commands::site::purge_site;
use crate::commands::up::dir::ClusterDir;
use crate::commands::up::error::UpError;
use crate::commands::up::report;
use crate::commands::up::topology::Topology;
use crate::commands::up::watched_site::{WatchedSite, load_absolute};
use crate::error::{CommandError, error_chain};
use crate::target::Target;

/// Long enough for a large site on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies the saved file, and reports the result.
pub(super) async fn apply_saved(cluster: &Cluster, topology: &mut Topology<'_>) {
    let Some(WatchedSite { path, .. }) = &topology.options.site_file else { return };
    let name = path.display();
    if let Err(error) = replace_site(path, cluster, topology).await {
        error_chain(&error).lines().for_each(|line| report::print_event("up", line));
        return report::print_event(
            "up",
            &format!("{name} is not applied; the last good version stays in use"),
        );
    }
    let Some(file) = &topology.layout.site_file else { return };
    // Purge the site, as cached responses still have the headers and TTLs of the earlier rules.
    let purged = async {
        purge_site(
            &Target::from_cluster(cluster.clone(), topology.dir.path().to_owned())?.control,
            &file.site,
        )
        .await
    };
    match purged.await {
        Ok(()) => report::print_event("up", &format!("{name} is applied, and its cache purged")),
        Err(error) => report::print_event(
            "up",
            &format!("{name} is applied, but not purged: {}", error_chain(&error)),
        ),
    }
    print_warnings(path, file, cluster, topology.dir).await;
}

async fn replace_site(
    path: &Path,
    cluster: &Cluster,
    topology: &mut Topology<'_>,
) -> Result<(), CommandError> {
    let last = topology.layout.site_file.replace(load_absolute(path)?);
    let outcome = reload_edges(cluster, topology).await;
    if outcome.is_err() {
        topology.layout.site_file = last;
        reload_edges(cluster, topology).await?;
    }
    outcome
}

async fn reload_edges(cluster: &Cluster, topology: &Topology<'_>) -> Result<(), CommandError> {
    for edge in topology.layout.plan_edges(topology.options, topology.dir)? {
        let file = topology.dir.node_file(&edge.name);
        write_atomically(&file, edge.config.as_bytes(), DEFAULT_MODE)
            .map_err(UpError::file("write", file))?;
    }
    let target = Target::from_cluster(cluster.clone(), topology.dir.path().to_owned())?;
    for edge in target.edges().await? {
        let client = target.edge_operator(&edge)?.with_timeout(RELOAD_TIMEOUT);
        match client.post::<Value>("/v1/reload", &json!({})).await {
            // An edge that is restarting reads its file at startup.
            Err(error) if error.is_retryable() => report::print_event(
                edge.name.as_str(),
                &format!("not reloaded: {}", error_chain(&error)),
            ),
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Prints the warnings of the site file. Also warns if the control plane has a site of this name,
/// which takes precedence over the file.
pub(super) async fn print_warnings(
    path: &Path,
    file: &SiteFile,
    cluster: &Cluster,
    dir: &ClusterDir,
) {
    for warning in file.site.warnings(&KeyPath::root(&path.display().to_string())) {
        report::print_event("up", &format!("warning: {warning}"));
    }
    let Ok(target) = Target::from_cluster(cluster.clone(), dir.path().to_owned()) else { return };
    let name = &file.site.name;
    if let Ok(Some(_)) = fetch_value(&target.control, &format!("site/{name}")).await {
        let text = format!(
            "{} has no effect, as the control plane has a site {name}: meridian site remove {name}",
            path.display()
        );
        report::print_event("up", &text);
    }
}
