//! A directory with the CA of a cluster and the certificates of its nodes.
//!
//! # Invariants
//! - Key files are readable only by their owner, from their creation on.
//! - Files are replaced atomically, since nodes may be reading them.
//! - A CA is never overwritten: that would invalidate all certificates.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically, write_without_sync};
use meridian_config::identity::IdentityConfig;
use meridian_config::timestamp;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, BACKDATE, Scope};
use meridian_control_tls::certificate::{parse_chain, parse_info, read_file};
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use serde::Serialize;

use crate::error::{CommandError, error_chain};

/// The file stem of the CA; no node can have this name.
pub const CA_NAME: &str = "ca";

pub const DAY: Duration = Duration::from_hours(24);

/// Why a certificate cannot be issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(
        "{} exists: a new CA would invalidate all its certificates; choose another folder with \
         --dir", path.display()
    )]
    Exists { path: PathBuf },
    #[error("no CA in {}: meridian identity new-authority creates one", dir.display())]
    NoAuthority { dir: PathBuf },
    #[error("{name} is the name of the CA's files: choose another name for the node")]
    Reserved { name: NodeName },
    #[error("{name} has no certificate in {}: meridian identity issue {name} --role ROLE", dir.display())]
    Unknown { name: NodeName, dir: PathBuf },
    #[error("cannot {verb} {}", path.display())]
    File { verb: &'static str, path: PathBuf, source: io::Error },
    #[error("{}", path.display())]
    Tls { path: PathBuf, source: TlsError },
}

/// A directory with a CA and the certificates that it has issued.
#[derive(Debug)]
pub struct CertDir(PathBuf);

/// A certificate of a node.
#[derive(Debug, Serialize)]
pub struct NodeCert {
    pub name: NodeName,
    pub role: &'static str,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The last day of its validity.
    pub until: String,
    /// Its validity period.
    #[serde(skip)]
    lifetime: Duration,
}

impl CertDir {
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// The `[identity]` settings for a node whose files are in this directory.
    pub fn identity(&self, name: &str, strict: bool) -> IdentityConfig {
        IdentityConfig { own: self.0.join(name), authority: self.ca_files().0, strict }
    }

    /// The files of the CA: its certificate and its key.
    pub fn ca_files(&self) -> (PathBuf, PathBuf) {
        let file = |extension| self.0.join(format!("{CA_NAME}.{extension}"));
        (file("pem"), file("key"))
    }

    /// Creates the directory and its CA.
    pub fn create_ca(&self) -> Result<Authority, IssueError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
        created.map_err(file_error("create the folder", &self.0))?;
        let (certificate, key) = self.ca_files();
        if let Some(path) = [&certificate, &key].into_iter().find(|path| path.exists()) {
            return Err(IssueError::Exists { path: path.clone() });
        }
        let authority = Authority::new("Meridian cluster", Scope::Everything, sys::wall())
            .map_err(tls_error(&certificate))?;
        write_atomically(&key, authority.key.as_bytes(), OWNER_ONLY)
            .map_err(file_error("write", &key))?;
        write_atomically(&certificate, authority.certificate.as_bytes(), 0o644)
            .map_err(file_error("write", &certificate))?;
        Ok(authority)
    }

    /// Loads the CA from this directory.
    pub fn load_ca(&self) -> Result<Authority, IssueError> {
        let (certificate, key) = self.ca_files();
        let read = |path: &Path| match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(IssueError::NoAuthority { dir: self.0.clone() })
            }
            text => text.map_err(file_error("read", path)),
        };
        Authority::from_pem(&read(&certificate)?, &read(&key)?).map_err(tls_error(&certificate))
    }

    /// Issues the certificate of a node, replacing any earlier one.
    pub fn issue(
        &self,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<NodeCert, IssueError> {
        self.issue_with(write_atomically, authority, name, role, lifetime)
    }

    /// Like `issue`, but without fsync: the files may be lost in a power failure.
    pub fn issue_unsynced(
        &self,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<NodeCert, IssueError> {
        self.issue_with(write_without_sync, authority, name, role, lifetime)
    }

    fn issue_with(
        &self,
        write: fn(&Path, &[u8], u32) -> io::Result<()>,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<NodeCert, IssueError> {
        if name.as_str() == CA_NAME {
            return Err(IssueError::Reserved { name: name.clone() });
        }
        let identity = self.identity(name.as_str(), false);
        let certificate = identity.certificate_file();
        let key = identity.key_file();
        let created = authority.issue(&[name.as_str(), role.name()], lifetime, sys::wall());
        let created = created.map_err(tls_error(&certificate))?;
        write(&key, created.key.as_bytes(), OWNER_ONLY).map_err(file_error("write", &key))?;
        write(&certificate, created.chain.as_bytes(), 0o644)
            .map_err(file_error("write", &certificate))?;
        let until = timestamp::format_date(sys::wall() + lifetime);
        Ok(NodeCert { name: name.clone(), role: role.as_str(), certificate, key, until, lifetime })
    }

    /// All node certificates in this directory, sorted by name. Their keys may have been moved to
    /// the nodes.
    pub fn list_issued(&self) -> Result<Vec<(NodeRole, NodeCert)>, IssueError> {
        let listed = fs::read_dir(&self.0).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut issued = Vec::new();
        for entry in listed.map_err(file_error("list", &self.0))? {
            let path = entry.path();
            let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
            let is_certificate = path.extension().is_some_and(|extension| extension == "pem");
            let Ok(name) = stem.parse::<NodeName>() else { continue };
            if !is_certificate || stem == CA_NAME {
                continue;
            }
            let key = self.identity(stem, false).key_file();
            let info = read_file(&path).and_then(|pem| parse_info(&parse_chain(&pem)?));
            let info = info.map_err(tls_error(&path))?;
            let Some(role) = NodeRole::from_names(&info.names) else { continue };
            let certificate = path;
            let until = timestamp::format_date(info.not_after);
            let lifetime = info.not_after.saturating_sub(info.not_before + BACKDATE).max(DAY);
            let cert = NodeCert { name, role: role.as_str(), certificate, key, until, lifetime };
            issued.push((role, cert));
        }
        issued.sort_by(|(_, cert), (_, other)| cert.name.cmp(&other.name));
        Ok(issued)
    }

    /// Renews the certificates of `names`, or all. Each keeps its validity period.
    pub fn renew(&self, names: &[NodeName]) -> Result<Vec<NodeCert>, IssueError> {
        let authority = self.load_ca()?;
        let issued = self.list_issued()?;
        let is_known = |name: &&NodeName| issued.iter().any(|(_, issued)| issued.name == **name);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(IssueError::Unknown { name: name.clone(), dir: self.0.clone() });
        }
        let wanted = |name: &NodeName| names.is_empty() || names.contains(name);
        let wanted = issued.iter().filter(|(_, issued)| wanted(&issued.name));
        let issue = |(role, old): &(NodeRole, NodeCert)| {
            self.issue(&authority, &old.name, *role, old.lifetime)
        };
        wanted.map(issue).collect()
    }
}

fn file_error(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> IssueError {
    let path = path.to_owned();
    move |source| IssueError::File { verb, path: path.clone(), source }
}

fn tls_error(path: &Path) -> impl Fn(TlsError) -> IssueError {
    let path = path.to_owned();
    move |source| IssueError::Tls { path: path.clone(), source }
}

impl From<IssueError> for CommandError {
    fn from(error: IssueError) -> Self {
        Self::Failed(error_chain(&error))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::certificate::Certificate;

    use super::*;

    #[test]
    fn renewed_certificates_keep_name_role_and_lifetime() {
        let dir = tempfile::tempdir().unwrap();
        let folder = CertDir::new(dir.path().join("identity"));
        let name = |text: &str| text.parse::<NodeName>().unwrap();
        assert!(matches!(folder.load_ca(), Err(IssueError::NoAuthority { .. })));
        let authority = folder.create_ca().unwrap();
        assert!(matches!(folder.create_ca(), Err(IssueError::Exists { .. })));
        for (node, role) in [("fra-1", NodeRole::Edge), ("control-1", NodeRole::Control)] {
            folder.issue(&authority, &name(node), role, DAY * 700).unwrap();
        }
        let reserved = folder.issue(&authority, &name("ca"), NodeRole::Edge, DAY);
        assert!(matches!(reserved, Err(IssueError::Reserved { .. })));
        assert!(matches!(folder.renew(&[name("iad-1")]), Err(IssueError::Unknown { .. })));
        fs::remove_file(folder.0.join("control-1.key")).unwrap(); // it was moved to its node
        assert_eq!(folder.renew(&[name("fra-1")]).unwrap().len(), 1);
        assert_eq!(folder.renew(&[]).unwrap().len(), 2);
        let issued = folder.list_issued().unwrap();
        let issued: Vec<_> = issued.iter().map(|(_, one)| (one.name.as_str(), one.role)).collect();
        assert_eq!(issued, [("control-1", "control"), ("fra-1", "edge")]);
        let certificate = folder.identity("fra-1", false);
        let read =
            Certificate::from_files(&certificate.certificate_file(), &certificate.key_file());
        let left = read.unwrap().expires - sys::wall();
        assert!(left > DAY * 699 && left <= DAY * 700, "{left:?}");
        for key in ["ca.key", "fra-1.key"] {
            let mode = fs::metadata(folder.0.join(key)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{key}");
        }
    }
}
