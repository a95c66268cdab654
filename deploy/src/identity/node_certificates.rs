//! The authority of a cluster and the certificates of its nodes, in a folder.
//!
//! # Invariants
//! - Keys are readable only by their owner, from the moment at which their files exist.
//! - A file is replaced as a whole, since nodes may be reading it.
//! - An authority is never overwritten: all certificates would be worthless.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically, write_without_sync};
use meridian_config::identity::Identity;
use meridian_config::timestamp;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, BACKDATE, Scope};
use meridian_control_tls::certificate::{parse_chain, parse_info, read_file};
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use serde::Serialize;

/// The name of the authority's files; no node can have it.
pub(crate) const AUTHORITY: &str = "ca";

pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// Why a certificate cannot be issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IssueError {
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

/// A folder with an authority and the certificates that it has issued.
#[derive(Debug)]
pub(crate) struct Folder(PathBuf);

/// A certificate of a node.
#[derive(Debug, Serialize)]
pub(crate) struct Issued {
    pub(crate) name: NodeName,
    pub(crate) role: &'static str,
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// The last day on which it counts.
    pub(crate) until: String,
    /// For how long it was issued.
    #[serde(skip)]
    lifetime: Duration,
}

impl Folder {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// What the configuration of a node says of its files here.
    pub(crate) fn identity(&self, name: &str, strict: bool) -> Identity {
        Identity { own: self.0.join(name), authority: self.authority().0, strict }
    }

    /// The files of the authority: its certificate and its key.
    pub(crate) fn authority(&self) -> (PathBuf, PathBuf) {
        let file = |ending| self.0.join(format!("{AUTHORITY}.{ending}"));
        (file("pem"), file("key"))
    }

    /// Creates the folder and its authority.
    pub(crate) fn create(&self) -> Result<Authority, IssueError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
        made.map_err(file("create the folder", &self.0))?;
        let (certificate, key) = self.authority();
        if let Some(path) = [&certificate, &key].into_iter().find(|path| path.exists()) {
            return Err(IssueError::Exists { path: path.clone() });
        }
        let authority = Authority::new("Meridian cluster", Scope::Everything, sys::wall())
            .map_err(tls(&certificate))?;
        write_atomically(&key, authority.key.as_bytes(), OWNER_ONLY)
            .map_err(file("write", &key))?;
        write_atomically(&certificate, authority.certificate.as_bytes(), 0o644)
            .map_err(file("write", &certificate))?;
        Ok(authority)
    }

    /// The authority that was created here.
    pub(crate) fn open(&self) -> Result<Authority, IssueError> {
        let (certificate, key) = self.authority();
        let read = |path: &Path| match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(IssueError::NoAuthority { dir: self.0.clone() })
            }
            text => text.map_err(file("read", path)),
        };
        Authority::from_pem(&read(&certificate)?, &read(&key)?).map_err(tls(&certificate))
    }

    /// Creates the certificate of a node, in the place of an earlier one.
    pub(crate) fn issue(
        &self,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<Issued, IssueError> {
        self.issue_with(write_atomically, authority, name, role, lifetime)
    }

    /// The same without waiting for the disk: after a power failure there may be none.
    pub(crate) fn issue_for_run(
        &self,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<Issued, IssueError> {
        self.issue_with(write_without_sync, authority, name, role, lifetime)
    }

    fn issue_with(
        &self,
        write: fn(&Path, &[u8], u32) -> io::Result<()>,
        authority: &Authority,
        name: &NodeName,
        role: NodeRole,
        lifetime: Duration,
    ) -> Result<Issued, IssueError> {
        if name.as_str() == AUTHORITY {
            return Err(IssueError::Reserved { name: name.clone() });
        }
        let own = self.identity(name.as_str(), false);
        let (certificate, key) = (own.certificate_file(), own.key_file());
        let made = authority.issue(&[name.as_str(), role.name()], lifetime, sys::wall());
        let made = made.map_err(tls(&certificate))?;
        write(&key, made.key.as_bytes(), OWNER_ONLY).map_err(file("write", &key))?;
        write(&certificate, made.chain.as_bytes(), 0o644).map_err(file("write", &certificate))?;
        let until = timestamp::format_date(sys::wall() + lifetime);
        Ok(Issued { name: name.clone(), role: role.as_str(), certificate, key, until, lifetime })
    }

    /// All certificates of nodes here, by name. Their keys may have been moved to the nodes.
    pub(crate) fn issued(&self) -> Result<Vec<(NodeRole, Issued)>, IssueError> {
        let listed = fs::read_dir(&self.0).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut issued = Vec::new();
        for entry in listed.map_err(file("list", &self.0))? {
            let path = entry.path();
            let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
            let is_certificate = path.extension().is_some_and(|ending| ending == "pem");
            let Ok(name) = stem.parse::<NodeName>() else { continue };
            if !is_certificate || stem == AUTHORITY {
                continue;
            }
            let key = self.identity(stem, false).key_file();
            let about = read_file(&path).and_then(|pem| parse_info(&parse_chain(&pem)?));
            let about = about.map_err(tls(&path))?;
            let Some(role) = NodeRole::from_names(&about.names) else { continue };
            let (certificate, until) = (path, timestamp::format_date(about.not_after));
            let lifetime = about.not_after.saturating_sub(about.not_before + BACKDATE).max(DAY);
            let one = Issued { name, role: role.as_str(), certificate, key, until, lifetime };
            issued.push((role, one));
        }
        issued.sort_by(|(_, one), (_, other)| one.name.cmp(&other.name));
        Ok(issued)
    }

    /// Replaces the certificates of `names`, or all. Each counts for as long as the one before.
    pub(crate) fn renew(&self, names: &[NodeName]) -> Result<Vec<Issued>, IssueError> {
        let (authority, issued) = (self.open()?, self.issued()?);
        let is_known = |name: &&NodeName| issued.iter().any(|(_, issued)| issued.name == **name);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(IssueError::Unknown { name: name.clone(), dir: self.0.clone() });
        }
        let wanted = |name: &NodeName| names.is_empty() || names.contains(name);
        let wanted = issued.iter().filter(|(_, issued)| wanted(&issued.name));
        let issue = |(role, known): &(NodeRole, Issued)| {
            self.issue(&authority, &known.name, *role, known.lifetime)
        };
        wanted.map(issue).collect()
    }
}

fn file(verb: &'static str, path: &Path) -> impl Fn(io::Error) -> IssueError {
    let path = path.to_owned();
    move |source| IssueError::File { verb, path: path.clone(), source }
}

fn tls(path: &Path) -> impl Fn(TlsError) -> IssueError {
    let path = path.to_owned();
    move |source| IssueError::Tls { path: path.clone(), source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::certificate::Certificate;

    use super::*;

    #[test]
    fn renewed_certificates_keep_name_role_and_lifetime() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::new(dir.path().join("identity"));
        let name = |text: &str| text.parse::<NodeName>().unwrap();
        assert!(matches!(folder.open(), Err(IssueError::NoAuthority { .. })));
        let authority = folder.create().unwrap();
        assert!(matches!(folder.create(), Err(IssueError::Exists { .. })));
        for (node, role) in [("fra-1", NodeRole::Edge), ("control-1", NodeRole::Control)] {
            folder.issue(&authority, &name(node), role, DAY * 700).unwrap();
        }
        let reserved = folder.issue(&authority, &name("ca"), NodeRole::Edge, DAY);
        assert!(matches!(reserved, Err(IssueError::Reserved { .. })));
        assert!(matches!(folder.renew(&[name("iad-1")]), Err(IssueError::Unknown { .. })));
        fs::remove_file(folder.0.join("control-1.key")).unwrap(); // it was moved to its node
        assert_eq!(folder.renew(&[name("fra-1")]).unwrap().len(), 1);
        assert_eq!(folder.renew(&[]).unwrap().len(), 2);
        let issued = folder.issued().unwrap();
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
