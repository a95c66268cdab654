//! This account's CA for `localhost`: `meridian up` serves HTTPS with it, and `meridian trust`
//! makes browsers accept it.
//!
//! ```text
//! ~/.local/share/meridian/ca/      or below XDG_DATA_HOME
//!   ca.pem                         its certificate
//!   ca.key                         its private key, readable only by its owner
//!   replaced/NAME.pem              earlier certificates, which trust stores may still have
//! ```
//!
//! # Invariants
//! - The CA is valid only for `localhost`, its subdomains and loopback addresses.
//! - A certificate never exists without its key: the key is written first.

use std::env;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use meridian_control_tls::authority::{Authority, CaInfo, Scope};
use meridian_control_tls::certificate::read_secret;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::local_ca::{CA_CERT_FILE, CA_KEY_FILE};

/// The subdirectory for earlier certificates.
const REPLACED_DIR: &str = "replaced";
/// A CA with less validity left is replaced, because an `up` may run for months.
const RENEW_BEFORE: Duration = Duration::from_hours(365 * 24);

/// The directory of the local CA.
#[derive(Debug, Clone)]
pub struct CaDir(PathBuf);

/// The public part of a local CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalAuthority {
    /// Its unique name.
    pub name: String,
    /// The file with its certificate.
    pub file: PathBuf,
}

/// Why the local CA is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum LocalAuthorityError {
    #[error("this account has no home folder: set HOME or XDG_DATA_HOME")]
    NoHome,
    #[error("cannot {verb} {}: {source}", path.display())]
    File { verb: &'static str, path: PathBuf, source: io::Error },
    #[error("{}: {source}; remove this folder to create a new CA", dir.display())]
    Unusable { dir: PathBuf, source: TlsError },
    #[error(transparent)]
    Create(#[from] TlsError),
}

impl LocalAuthorityError {
    fn file(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { verb, path, source }
    }
}

/// The XDG data directory of this account.
pub fn find_data_dir() -> Option<PathBuf> {
    let data = env::var_os("XDG_DATA_HOME").map(PathBuf::from);
    let data = data.filter(|data| data.is_absolute()); // XDG: a relative path is ignored
    data.or_else(|| Some(env::home_dir()?.join(".local/share")).filter(|data| data.is_absolute()))
}

impl CaDir {
    /// The CA directory of this account, which may not exist yet.
    pub fn for_user() -> Result<Self, LocalAuthorityError> {
        let data = find_data_dir().ok_or(LocalAuthorityError::NoHome)?;
        Ok(Self(data.join("meridian/ca")))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the CA, after creating one if there is none or it expires within a year.
    pub fn ensure(&self, now: Duration) -> Result<LocalAuthority, LocalAuthorityError> {
        let dir = &self.0;
        let mut builder = DirBuilder::new();
        let created = builder.recursive(true).mode(0o700).create(dir);
        created
            .and_then(|()| fs::set_permissions(dir, Permissions::from_mode(0o700)))
            .map_err(LocalAuthorityError::file("create", dir))?;
        // Keeps two processes from creating the CA concurrently. Best effort: some file systems
        // have no locks.
        let lock = File::open(dir).map_err(LocalAuthorityError::file("open", dir))?;
        drop(lock.lock());
        let file = dir.join(CA_CERT_FILE);
        if let Some(info) = read_ca_info(&file).map_err(|error| self.unusable_error(error))? {
            read_secret(&dir.join(CA_KEY_FILE)).map_err(|error| self.unusable_error(error))?;
            if info.expires > now + RENEW_BEFORE {
                return Ok(LocalAuthority { name: info.name, file });
            }
            let archived = dir.join(REPLACED_DIR).join(format!("{}.pem", info.name));
            let moved = fs::create_dir_all(dir.join(REPLACED_DIR));
            moved
                .and_then(|()| fs::rename(&file, &archived))
                .map_err(LocalAuthorityError::file("write", &archived))?;
        }
        let name = format!("Meridian localhost {:08x}", rand::random::<u32>());
        let authority = Authority::new(&name, Scope::Loopback, now)?;
        for (name, mode, text) in [
            (CA_KEY_FILE, OWNER_ONLY, &authority.key),
            (CA_CERT_FILE, 0o644, &authority.certificate),
        ] {
            let path = dir.join(name);
            write_atomically(&path, text.as_bytes(), mode)
                .map_err(LocalAuthorityError::file("write", &path))?;
        }
        Ok(LocalAuthority { name, file })
    }

    /// The current CA and its predecessors. Does not create one.
    pub fn list_all(&self) -> Result<Vec<LocalAuthority>, LocalAuthorityError> {
        let replaced = self.0.join(REPLACED_DIR);
        let entries = match fs::read_dir(&replaced) {
            Ok(entries) => entries.collect::<Result<Vec<_>, _>>(),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        let entries = entries.map_err(LocalAuthorityError::file("list", &replaced))?;
        let files = entries.into_iter().map(|entry| entry.path());
        let mut all = Vec::new();
        for file in [self.0.join(CA_CERT_FILE)].into_iter().chain(files) {
            let info = read_ca_info(&file).map_err(|error| self.unusable_error(error))?;
            all.extend(info.map(|info| LocalAuthority { name: info.name, file }));
        }
        Ok(all)
    }

    /// Deletes the replaced certificates, once no trust store has them any more.
    pub fn remove_replaced(&self) -> Result<(), LocalAuthorityError> {
        let replaced = self.0.join(REPLACED_DIR);
        match fs::remove_dir_all(&replaced) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(LocalAuthorityError::file("remove", &replaced)(error))
            }
            _ => Ok(()),
        }
    }

    fn unusable_error(&self, source: TlsError) -> LocalAuthorityError {
        LocalAuthorityError::Unusable { dir: self.0.clone(), source }
    }
}

/// Reads the name and expiry of the certificate in `file`; `None` if there is no such file.
fn read_ca_info(file: &Path) -> Result<Option<CaInfo>, TlsError> {
    match fs::read(file) {
        Ok(pem) => CaInfo::from_pem(&pem).map(Some),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(source) => Err(TlsError::Read { path: file.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use meridian_control_tls::local_ca::{CA_KEY_FILE, LocalCa};

    use super::{CaDir, REPLACED_DIR};

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const YEAR: Duration = Duration::from_hours(366 * 24);

    #[test]
    fn the_authority_stays_until_it_expires_soon() {
        let home = tempfile::tempdir().unwrap();
        let folder = CaDir(home.path().join("data/meridian/ca"));
        assert!(folder.list_all().unwrap().is_empty());
        let first = folder.ensure(NOW).unwrap();
        let mode = |name| fs::metadata(folder.path().join(name)).unwrap().permissions().mode();
        assert_eq!((mode("") & 0o777, mode(CA_KEY_FILE) & 0o777), (0o700, 0o600));
        assert!(LocalCa::read(folder.path(), || NOW).unwrap().certificate(None).is_some());
        assert_eq!(folder.ensure(NOW + YEAR * 8).unwrap(), first);

        let second = folder.ensure(NOW + YEAR * 9).unwrap();
        assert_ne!(second.name, first.name);
        let names: Vec<_> =
            folder.list_all().unwrap().into_iter().map(|known| known.name).collect();
        assert_eq!(names, [second.name, first.name], "stores may have the first one");
        folder.remove_replaced().unwrap();
        assert_eq!(folder.list_all().unwrap().len(), 1);
        assert!(!folder.path().join(REPLACED_DIR).exists());
    }

    #[test]
    fn names_what_keeps_it_from_being_used() {
        let home = tempfile::tempdir().unwrap();
        let folder = CaDir(home.path().join("ca"));
        folder.ensure(NOW).unwrap();
        let said = || folder.ensure(NOW).unwrap_err().to_string();
        let key = folder.path().join(CA_KEY_FILE);
        fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(said().contains("chmod 600"), "{}", said());
        fs::remove_file(key).unwrap();
        assert!(said().contains("remove this folder to create a new CA"), "{}", said());
        let taken = CaDir(home.path().join("file/ca"));
        fs::write(home.path().join("file"), "").unwrap();
        assert!(taken.ensure(NOW).unwrap_err().to_string().contains("cannot create"));
    }
}
