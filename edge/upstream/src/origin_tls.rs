//! TLS to an origin: the connector, and reloading of its files.
//!
//! # Invariants
//! - Changed files take effect once they are complete and valid. Until then, new connections use
//!   the previous ones. Open connections stay; HTTP/2 connections are drained.
//! - The same problem is reported once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::origin_tls::OriginTls as Config;
use meridian_control_tls::certificate::{Certificate, client_files};
use meridian_control_tls::certificate_files::fingerprint;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::roots;
use meridian_edge_base::error::RunError;
use parking_lot::Mutex;
use tracing::{error, info};

#[derive(Debug)]
pub struct OriginTls {
    /// The name of the origin.
    origin: String,
    config: Config,
    /// The origin's host name, without the port.
    host: String,
    files: Vec<PathBuf>,
    connector: ArcSwap<Connector>,
    loaded: Mutex<LoadedFiles>,
    /// Why the last reload failed. Kept outside `loaded`, which is locked while the files are read.
    error: Mutex<Option<String>>,
}

/// The files as of the last successful load.
#[derive(Debug)]
struct LoadedFiles {
    /// Fingerprint of their content.
    digest: Option<Vec<u8>>,
    identity: Option<Certificate>,
}

impl OriginTls {
    /// Loads the TLS files and builds the connector.
    ///
    /// # Errors
    /// If a file cannot be used, or the server name is invalid.
    pub(crate) fn open(origin: &str, config: &Config, host: &str) -> Result<Self, RunError> {
        let mut files: Vec<PathBuf> = config.roots_file().into_iter().map(Into::into).collect();
        files.extend(config.identity.as_deref().into_iter().flat_map(client_files));
        let digest = fingerprint(&files).ok(); // taken before reading, so a later change is detected
        let (connector, identity) = build_connector(origin, config, host, None)?;
        Ok(Self {
            origin: origin.to_owned(),
            config: config.clone(),
            host: host.to_owned(),
            files,
            connector: ArcSwap::from_pointee(connector),
            loaded: Mutex::new(LoadedFiles { digest, identity }),
            error: Mutex::default(),
        })
    }

    /// The current connector, for new connections.
    pub(crate) fn connector(&self) -> Arc<Connector> {
        self.connector.load_full()
    }

    /// Why the last reload failed, if it did.
    pub fn last_error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Reloads changed files, and returns whether any were loaded. `now` is the time since the Unix
    /// epoch. Blocks on file I/O.
    pub(crate) fn reload(&self, now: Duration) -> bool {
        let mut loaded = self.loaded.lock();
        let problem = match self.try_reload(&mut loaded, now) {
            Ok(is_new) => {
                *self.error.lock() = None;
                if is_new {
                    info!(target: "event", origin = self.origin, "files of [origin.tls] reloaded");
                }
                return is_new;
            }
            Err(problem) => problem.to_string(),
        };
        if self.error.lock().replace(problem.clone()).as_ref() != Some(&problem) {
            error!(target: "event", origin = self.origin, problem, "[origin.tls] not reloaded; keeping the old files");
        }
        false
    }

    /// Returns whether changed files were loaded.
    fn try_reload(&self, loaded: &mut LoadedFiles, now: Duration) -> Result<bool, RunError> {
        let digest = fingerprint(&self.files).ok();
        if digest.is_some() && digest == loaded.digest {
            let valid =
                loaded.identity.as_ref().map_or(Ok(()), |identity| identity.check_validity(now));
            return match valid {
                Ok(()) => Ok(false),
                Err(source) => Err(config_error(&self.origin, &self.config, "identity", source)),
            };
        }
        let (connector, identity) =
            build_connector(&self.origin, &self.config, &self.host, Some(now))?;
        self.connector.store(Arc::new(connector));
        (loaded.digest, loaded.identity) = (digest, identity);
        Ok(true)
    }
}

/// Reads the files, and checks at `now` whether the certificate of this edge is valid.
fn build_connector(
    origin: &str,
    config: &Config,
    host: &str,
    now: Option<Duration>,
) -> Result<(Connector, Option<Certificate>), RunError> {
    let to_error = |key| move |source| config_error(origin, config, key, source);
    let roots = match &config.roots_pem {
        Some(pem) => roots::from_pem(pem.as_bytes()),
        None => config.roots_file().map_or_else(roots::system_roots, roots::from_file),
    };
    let roots = roots.map_err(to_error("roots"))?;
    let certificate = config.identity.as_ref().map(|base| {
        let certificate = Certificate::load_client(base)?;
        now.map_or(Ok(()), |now| certificate.check_validity(now))?;
        Ok(certificate)
    });
    let certificate = certificate.transpose().map_err(to_error("identity"))?;
    let name = config.name.as_ref().map_or(host, |name| name.as_str());
    // Each connection decides whether it offers HTTP/2.
    let client_config = for_origins(roots, certificate.as_ref(), true);
    let connector = client_config.and_then(|client_config| Connector::new(client_config, name));
    Ok((connector.map_err(to_error("name"))?, certificate))
}

fn config_error(origin: &str, config: &Config, key: &'static str, source: TlsError) -> RunError {
    let value = match key {
        "roots" => config.roots.display().to_string(),
        "identity" => {
            config.identity.as_ref().map_or_else(String::new, |base| base.display().to_string())
        }
        _ => config.name.as_ref().map_or_else(String::new, ToString::to_string),
    };
    RunError::OriginTls { origin: origin.to_owned(), key, value, source: Box::new(source) }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::authority::{Authority, Scope};

    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn changed_files_count_when_they_are_whole() {
        let home = tempfile::tempdir().unwrap();
        let (roots, base) = (home.path().join("ca.pem"), home.path().join("edge"));
        let [chain, key] = client_files(&base);
        let authority = || Authority::new("test", Scope::Everything, NOW).unwrap();
        let save = |days: u32| {
            let identity = authority().issue(&["edge"], DAY * days, NOW).unwrap();
            fs::write(&chain, identity.chain).unwrap();
            fs::write(&key, identity.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        };
        fs::write(&roots, authority().certificate).unwrap();
        save(2);
        let config = Config { roots: roots.clone(), identity: Some(base), ..Config::default() };
        let tls = OriginTls::open("shop", &config, "shop.example").unwrap();
        let look = |now| {
            let before = tls.connector();
            let is_new = tls.reload(now);
            assert_eq!(is_new, !Arc::ptr_eq(&before, &tls.connector()));
            let problem = tls.last_error().unwrap_or_default();
            (is_new, problem)
        };
        assert_eq!(look(NOW), (false, String::new()));
        fs::write(&roots, authority().certificate).unwrap();
        assert_eq!(look(NOW), (true, String::new()));
        assert_eq!(look(NOW), (false, String::new()));

        fs::write(&roots, "").unwrap();
        let (is_new, problem) = look(NOW);
        assert!(!is_new && problem.contains("roots = ") && problem.contains("no certificate"));
        fs::write(&roots, authority().certificate).unwrap();
        fs::write(&chain, authority().issue(&["edge"], DAY, NOW).unwrap().chain).unwrap();
        let (is_new, problem) = look(NOW);
        assert!(!is_new && problem.contains("belongs to another certificate"), "{problem}");
        save(1);
        assert!(look(NOW + DAY).1.contains("expired"), "it is not taken over");
        save(3);
        assert_eq!(look(NOW + DAY), (true, String::new()));
        assert!(look(NOW + DAY * 3).1.contains("expired"), "it ends in use");
    }
}
