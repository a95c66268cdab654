//! `meridian up site.toml`: loads the file, and applies it to all edges on each save.
//!
//! # Invariants
//! - An invalid file changes nothing. If an edge refuses a valid one, all edges go back to the last good one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::edge::site_file::SiteFile;
use meridian_config::include::Fingerprint;
use meridian_config::load::load_site;
use meridian_config::violation::KeyPath;
use meridian_control_node::sys;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::client::Client;
use crate::cluster::{Cluster, write_atomically};
use crate::config::current_in;
use crate::error::{CommandError, chain};
use crate::run::reload::Watched;
use crate::site::purge_site;
use crate::target::Target;
use crate::up::dir::ClusterDir;
use crate::up::error::UpError;
use crate::up::options::Site;
use crate::up::report;
use crate::up::web_server::WebServer;
use crate::up::yard::Yard;

/// A save applies after two looks have seen the same content.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A reload of a large site on a busy machine.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The site file of `up`, as it was at the start.
#[derive(Debug, Clone)]
pub(crate) struct WatchedSite {
    pub(crate) path: PathBuf,
    pub(crate) loaded: SiteFile,
    /// `--preserve-host`
    pub(crate) preserve_host: Option<bool>,
    fingerprint: Option<Fingerprint>,
}

impl WatchedSite {
    pub(crate) fn load(path: &Path, preserve_host: Option<bool>) -> Result<Self, CommandError> {
        let fingerprint = Fingerprint::take(path, None).ok(); // first: a save meanwhile applies later
        let loaded = load_absolute(path)?;
        for warning in loaded.site.warnings(&KeyPath::root(&path.display().to_string())) {
            report::event("up", &format!("warning: {warning}"));
        }
        Ok(Self { path: path.to_owned(), loaded, preserve_host, fingerprint })
    }

    /// What `origin-1` is: the first origin if that has an address, so that it gets a link. Otherwise the sample site.
    pub(crate) fn find_origin(&self) -> Site {
        let site = &self.loaded.site;
        let url = site.primary_origins().next().and_then(|origin| site.find_url(origin));
        let server = url.and_then(|url| {
            let scheme = url.as_str().split(':').next()?;
            WebServer::parse(&format!("{scheme}://{}", url.address)).ok()
        });
        server.map_or(Site::Sample, Site::Server)
    }

    /// Reports each save of the file, or of a file that it names.
    pub(super) async fn watch(self, saved: mpsc::Sender<()>) {
        let mut watched = Watched::new(self.fingerprint);
        loop {
            sleep(POLL_INTERVAL).await;
            let (path, last) = (self.path.clone(), watched.last.clone());
            let Ok(Ok(now)) = sys::blocking(move || Fingerprint::take(&path, last)).await else {
                continue;
            };
            if watched.saw(now) && saved.send(()).await.is_err() {
                return;
            }
        }
    }
}

/// Nodes run in other directories, so the paths that stay in the site must be absolute.
fn load_absolute(path: &Path) -> Result<SiteFile, CommandError> {
    let mut file = load_site(path)?;
    let here = std::env::current_dir()
        .map_err(|source| CommandError::System { what: "find the current directory", source })?;
    meridian_config::role::Role::resolve(&mut file.site, &here);
    Ok(file)
}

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
    warn_if_replaced(path, file, cluster, yard.dir).await;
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
        write_atomically(&file, edge.config.as_bytes()).map_err(UpError::file("write", file))?;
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

/// Says so if the control plane has a site of this name, which takes precedence over the file.
pub(super) async fn warn_if_replaced(
    path: &Path,
    file: &SiteFile,
    cluster: &Cluster,
    dir: &ClusterDir,
) {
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
