//! `meridian up site.toml`: applies a saved file to all edges.
//!
//! # Invariants
//! - An invalid file changes nothing. If an edge refuses a valid one, all edges go back to the last good one.

use std::path::Path;
use std::time::Duration;

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::edge::site_file::SiteFile;
use meridian_config::violation::KeyPath;
use serde_json::{Value, json};

use crate::client::Client;
use crate::cluster::Cluster;
use crate::config::current_in;
use crate::error::{CommandError, chain};
use crate::site::purge_site;
use crate::target::Target;
use crate::up::dir::ClusterDir;
use crate::up::error::UpError;
use crate::up::report;
use crate::up::watched_site::{WatchedSite, load_absolute};
use crate::up::yard::Yard;

/// A reload of a large site on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies the saved file, and reports the result.
pub(super) async fn apply_saved(cluster: &Cluster, yard: &mut Yard<'_>) {
    let Some(WatchedSite { path, .. }) = &yard.options.site_file else { return };
    let name = path.display();
    if let Err(error) = replace_site(path, cluster, yard).await {
        chain(&error).lines().for_each(|line| report::event("up", line));
        return report::event(
            "up",
            &format!("{name} is not applied; the last good version stays in use"),
        );
    }
    let Some(file) = &yard.ground.site_file else { return };
    // Cached responses have the headers and TTLs of the earlier rules.
    let purged = async {
        purge_site(&Target::of(cluster.clone(), yard.dir.path().to_owned())?.control, &file.site)
            .await
    };
    match purged.await {
        Ok(()) => report::event("up", &format!("{name} is applied, and its cache purged")),
        Err(error) => {
            report::event("up", &format!("{name} is applied, but not purged: {}", chain(&error)))
        }
    }
    print_warnings(path, file, cluster, yard.dir).await;
}

async fn replace_site(
    path: &Path,
    cluster: &Cluster,
    yard: &mut Yard<'_>,
) -> Result<(), CommandError> {
    let last = yard.ground.site_file.replace(load_absolute(path)?);
    let outcome = reload_edges(cluster, yard).await;
    if outcome.is_err() {
        yard.ground.site_file = last;
        reload_edges(cluster, yard).await?;
    }
    outcome
}

async fn reload_edges(cluster: &Cluster, yard: &Yard<'_>) -> Result<(), CommandError> {
    for edge in yard.ground.plan_edges(yard.options, yard.dir)? {
        let file = yard.dir.node_file(&edge.name);
        write_atomically(&file, edge.config.as_bytes(), DEFAULT_MODE)
            .map_err(UpError::file("write", file))?;
    }
    let token = Target::of(cluster.clone(), yard.dir.path().to_owned())?.token;
    for edge in &cluster.edges {
        let client = Client::new(&edge.admin, token.clone())?.within(RELOAD_TIMEOUT);
        match client.post::<Value>("/v1/reload", &json!({})).await {
            // One that is restarting reads its file then.
            Err(error) if error.may_pass() => {
                report::event(edge.name.as_str(), &format!("not reloaded: {}", chain(&error)))
            }
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Also warns if the control plane has a site of this name, which takes precedence over the file.
pub(super) async fn print_warnings(
    path: &Path,
    file: &SiteFile,
    cluster: &Cluster,
    dir: &ClusterDir,
) {
    for warning in file.site.warnings(&KeyPath::root(&path.display().to_string())) {
        report::event("up", &format!("warning: {warning}"));
    }
    let Ok(target) = Target::of(cluster.clone(), dir.path().to_owned()) else { return };
    let name = &file.site.name;
    if let Ok(Some(_)) = current_in(&target.control, &format!("site/{name}")).await {
        let text = format!(
            "{} has no effect, as the control plane has a site {name}: meridian site remove {name}",
            path.display()
        );
        report::event("up", &text);
    }
}
