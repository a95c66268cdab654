//! `meridian up site.toml`: loads the file, and notices each save.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::edge::site_file::SiteFile;
use meridian_config::include::Fingerprint;
use meridian_config::load::load_site;
use meridian_control_node::sys;
use meridian_support::debounce::Debouncer;
use meridian_support::error::CommandError;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// A save is applied after two consecutive polls see the same content.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The site file of `up`, as it was at the start.
#[derive(Debug, Clone)]
pub(crate) struct WatchedSite {
    pub(crate) path: PathBuf,
    pub(crate) loaded: SiteFile,
    /// The value of `--preserve-host`, if given.
    pub(crate) preserve_host: Option<bool>,
    fingerprint: Option<Fingerprint>,
}

impl WatchedSite {
    pub(crate) fn load(path: &Path, preserve_host: Option<bool>) -> Result<Self, CommandError> {
        let fingerprint = Fingerprint::from_file(path, None).ok(); // before loading, so that a concurrent save is not missed
        let loaded = load_absolute(path)?;
        Ok(Self { path: path.to_owned(), loaded, preserve_host, fingerprint })
    }

    /// Reports each save of the file, or of a file that it names.
    pub(crate) async fn watch(self, saved: mpsc::Sender<()>) {
        let mut debouncer = Debouncer::new(self.fingerprint);
        loop {
            sleep(POLL_INTERVAL).await;
            let path = self.path.clone();
            let last = debouncer.last.clone();
            let Ok(Ok(current)) = sys::blocking(move || Fingerprint::from_file(&path, last)).await
            else {
                continue;
            };
            if debouncer.observe(current) && saved.send(()).await.is_err() {
                return;
            }
        }
    }
}

/// Loads a site file and makes its paths absolute, because nodes run in other directories.
pub(crate) fn load_absolute(path: &Path) -> Result<SiteFile, CommandError> {
    let mut file = load_site(path)?;
    let cwd = std::env::current_dir()
        .map_err(|source| CommandError::System { action: "find the current directory", source })?;
    meridian_config::role::Role::resolve(&mut file.site, &cwd);
    Ok(file)
}
