//! `meridian up site.toml`: applies a saved file to all edges.
//!
//! # Invariants
//! - An invalid file changes nothing. If an edge rejects a valid one, all edges revert to the last
//!   good one.
//! - Only the edges drop responses, as for any reload. What would merely hide an edit expires.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::edge::Site;
use meridian_config::edge::site_file::SiteFile;
use meridian_config::units::HumanDuration;
use meridian_config::violation::KeyPath;
use meridian_control_wire::reload::ReloadReceipt;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge::fingerprint::{ALL_PATHS, Depth, EdgeOrigins, compare_sites};
use meridian_support::cluster::Cluster;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::origin_outage::find_outage;
use meridian_support::purging::purge_paths;
use meridian_support::site_check::{describe_dropped, describe_prefixes};
use meridian_support::target::Target;
use serde_json::json;

use crate::dir::ClusterDir;
use crate::disks::SiteEdit;
use crate::error::UpError;
use crate::options::Options;
use crate::report;
use crate::topology::Topology;
use crate::watched_site::{WatchedSite, load_absolute};

/// Long enough for a large site on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies the saved file, and reports the result.
pub(crate) async fn apply_saved(cluster: &Cluster, topology: &mut Topology<'_>) {
    let Some(WatchedSite { path, .. }) = &topology.options.site_file else { return };
    let name = path.display();
    let Some(old) = topology.layout.site_file.clone() else { return };
    let dropped = match replace_site(path, cluster, topology).await {
        Ok(dropped) => dropped,
        Err(error) => {
            error_chain(&error).lines().for_each(|line| report::print_event("up", line));
            return report::print_event(
                "up",
                &format!("{name} is not applied; the last good version stays in use"),
            );
        }
    };
    let Some(file) = &topology.layout.site_file else { return };
    let expire =
        async |paths: &[String]| expire_paths(cluster, topology.dir, &file.site, paths).await;
    let effects = show_edit(&old.site, &file.site, &dropped, expire).await;
    report::print_event("up", &format!("{name} is applied; {effects}"));
    print_warnings(path, file);
}

/// Shows an edit that was made while `up` was stopped.
pub(crate) async fn show_stopped_edit(
    edit: &SiteEdit,
    options: &Options,
    cluster: &Cluster,
    dir: &ClusterDir,
) {
    let expire = async |paths: &[String]| {
        if options.site.is_failing().await {
            return Err(CommandError::Failed("the origin is failing".to_owned()));
        }
        expire_paths(cluster, dir, &edit.new, paths).await
    };
    let dropped = edit.dropped.iter().cloned().collect();
    let effects = show_edit(&edit.old, &edit.new, &dropped, expire).await;
    report::print_event("up", &format!("the site has changed since the last run; {effects}"));
}

/// Expires what would hide the edit and was not `dropped`. Returns a description of both.
async fn show_edit(
    old: &Site,
    new: &Site,
    dropped: &BTreeSet<DroppedPaths>,
    expire: impl AsyncFnOnce(&[String]) -> Result<(), CommandError>,
) -> String {
    let text = format!("dropped {}", describe_dropped(dropped));
    let mut edited = list_edited_prefixes(old, new);
    edited.retain(|path| {
        !dropped.iter().flat_map(|one| &one.prefixes).any(|gone| path.starts_with(gone))
    });
    if edited.is_empty() {
        return text;
    }
    let responses = describe_prefixes(&edited);
    match expire(&edited).await {
        Ok(()) => format!("{text}; expired {responses}, to show the edit"),
        Err(error) => {
            format!("{text}; {responses} show the edit once they expire: {}", error_chain(&error))
        }
    }
}

/// Where hits would still show the TTLs and headers of `old`.
fn list_edited_prefixes(old: &Site, new: &Site) -> Vec<String> {
    // If the site is the same, the saved file may be the code, which can set TTLs and fill caches.
    if new.function.is_some() && (old == new || old.function != new.function) {
        return vec![ALL_PATHS.to_owned()];
    }
    let outdated = compare_sites(old, new, &EdgeOrigins::new(), Depth::Visible);
    outdated.into_paths(new.name.as_str()).map(|paths| paths.prefixes).unwrap_or_default()
}

/// A soft purge, except in an outage: it would end the fresh pages that must not be served stale.
async fn expire_paths(
    cluster: &Cluster,
    dir: &ClusterDir,
    site: &Site,
    prefixes: &[String],
) -> Result<(), CommandError> {
    let target = Target::from_cluster(cluster.clone(), dir.path().to_owned())?;
    if let Some(outage) = find_outage(&target).await? {
        return Err(CommandError::Failed(format!("{} is failing", outage.origin)));
    }
    purge_paths(&target, site, prefixes, true, HumanDuration::secs(5)).await
}

async fn replace_site(
    path: &Path,
    cluster: &Cluster,
    topology: &mut Topology<'_>,
) -> Result<BTreeSet<DroppedPaths>, CommandError> {
    let file = load_absolute(path)?;
    topology.options.site.check_origin(&file.site, path)?;
    let last = topology.layout.site_file.replace(file);
    let outcome = reload_edges(cluster, topology).await;
    if outcome.is_err() {
        topology.layout.site_file = last;
        reload_edges(cluster, topology).await?;
    }
    outcome
}

async fn reload_edges(
    cluster: &Cluster,
    topology: &Topology<'_>,
) -> Result<BTreeSet<DroppedPaths>, CommandError> {
    for edge in topology.layout.plan_edges(topology.options, topology.dir)? {
        let file = topology.dir.node_file(&edge.name);
        write_atomically(&file, edge.config.as_bytes(), DEFAULT_MODE)
            .map_err(UpError::file("write", file))?;
    }
    let target = Target::from_cluster(cluster.clone(), topology.dir.path().to_owned())?;
    let mut dropped = BTreeSet::new();
    for edge in target.edges().await? {
        let client = target.edge_operator(&edge)?.with_timeout(RELOAD_TIMEOUT);
        match client.post::<ReloadReceipt>("/v1/reload", &json!({})).await {
            // An edge that is restarting reads its file at startup.
            Err(error) if error.is_retryable() => report::print_event(
                edge.name.as_str(),
                &format!("not reloaded: {}", error_chain(&error)),
            ),
            outcome => dropped.extend(outcome?.dropped),
        }
    }
    Ok(dropped)
}

pub(crate) fn print_warnings(path: &Path, file: &SiteFile) {
    for warning in file.site.warnings(&KeyPath::root(&path.display().to_string())) {
        report::print_event("up", &format!("warning: {warning}"));
    }
}
