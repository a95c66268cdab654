//! `cluster.json`: describes a running cluster for scripts and other commands. Written by `up`.
//!
//! It contains names and addresses, but no health.
//!
//! # Invariants
//! - The file is created and replaced atomically by a rename.
//! - `net` is `null` if the links between the nodes cannot be changed.

use std::fs::{self};
use std::io;
use std::path::{Path, PathBuf};

use meridian_config::atomic_file::{DEFAULT_MODE, write_atomically};
use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use serde::{Deserialize, Serialize};

/// Name of the file in the directory of a cluster.
pub const FILE: &str = "cluster.json";

/// The format version that this program writes and reads.
pub const VERSION: u32 = 1;

/// A running cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The format version.
    pub version: u32,
    /// `cp` or `ap`.
    pub consistency: String,
    /// URL of the front door.
    pub front: String,
    /// URL of the front door's admin listener; absent if there are `fronts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub front_admin: Option<String>,
    /// The front doors that share the address `front`. `up` has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fronts: Vec<FrontEntry>,
    /// The URL at which browsers get the site without a redirect, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The HTTPS URL of the site, with a certificate for this machine; absent if `up` could not
    /// create one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<String>,
    /// Describes the content that the site serves unless a release was published: a directory, the
    /// sample, or a web server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// The web console; none with `--console off`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console: Option<ConsoleEntry>,
    /// API for changing links; `null` if they cannot be changed.
    pub net: Option<String>,
    /// Absolute path of the file with the token that has all scopes.
    pub token_file: PathBuf,
    /// Absolute path of the CA that verifies nodes with `https` URLs. `up` has no such URLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<PathBuf>,
    pub origins: Vec<OriginEntry>,
    pub controls: Vec<ControlEntry>,
    pub edges: Vec<EdgeEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleEntry {
    /// Its URL, without the key.
    pub url: String,
    pub pid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontEntry {
    pub name: NodeName,
    /// URL of its admin listener.
    pub admin: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginEntry {
    pub name: NodeName,
    pub region: Region,
    /// URL for edges.
    pub url: String,
    /// Its admin listener; `null` for an external web server.
    pub admin: Option<String>,
    /// Its PID; `null` for an external web server.
    pub pid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlEntry {
    pub name: NodeName,
    pub region: Region,
    /// URL of its API.
    pub url: String,
    pub pid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EdgeEntry {
    pub name: NodeName,
    pub region: Region,
    /// The city, for display.
    pub city: String,
    /// Latitude and longitude in degrees.
    pub location: Location,
    /// URL for clients.
    pub url: String,
    /// HTTPS URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<String>,
    /// URL of its admin listener.
    pub admin: String,
    pub pid: Option<u32>,
}

/// Why no cluster is available.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No `up` runs in the directory.
    #[error(
        "no cluster runs in {}: there is no {FILE}; start one with `meridian up`, or choose \
         another with --dir or --control", dir.display()
    )]
    NotRunning { dir: PathBuf },
    /// Clusters run only in other directories, and the command may not choose among them.
    #[error(
        "no cluster runs in this folder; to use one that runs elsewhere, add {}",
        format_dir_options(dirs)
    )]
    Elsewhere { dirs: Vec<PathBuf> },
    /// An edge without a control plane runs in the current directory.
    #[error(
        "this command needs a cluster, but a single edge runs in this folder, at {admin}: change \
         its files instead, or choose a cluster with --dir or --control"
    )]
    SingleEdge { admin: String },
    #[error("cannot read {}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{} is not a valid description of a cluster", file.display())]
    Malformed { file: PathBuf, source: serde_json::Error },
    /// The file has an unsupported format version.
    #[error("{} has version {found}; this meridian reads version {VERSION}", file.display())]
    Version { file: PathBuf, found: u32 },
    /// The URL of `--control` is invalid.
    #[error("--control {url}: {rule}")]
    ControlUrl {
        url: String,
        /// The rule it violates.
        rule: String,
    },
    /// The file lists no control replica.
    #[error("the {FILE} in {} lists no control replica", dir.display())]
    NoControl { dir: PathBuf },
}

/// Formats the `--dir` options that select each of these directories.
fn format_dir_options(dirs: &[PathBuf]) -> String {
    let options = dirs.iter().map(|dir| format!("--dir {}", dir.display()));
    options.collect::<Vec<_>>().join(", or ")
}

impl ClusterError {
    /// Whether the command line caused the error.
    pub fn is_usage(&self) -> bool {
        matches!(self, Self::ControlUrl { .. } | Self::Elsewhere { .. })
    }
}

impl Cluster {
    /// The site file of its `up`, as it was given.
    pub fn site_file(&self) -> Option<&str> {
        self.content.as_deref()?.strip_prefix("site file ")
    }

    /// Reads the description of the cluster in `dir`.
    pub fn read(dir: &Path) -> Result<Self, ClusterError> {
        let file = dir.join(FILE);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ClusterError::NotRunning { dir: dir.to_owned() });
            }
            Err(source) => return Err(ClusterError::Unreadable { file, source }),
        };
        let version = |text| serde_json::from_str::<Versioned>(text);
        match version(&text) {
            Ok(Versioned { version: VERSION }) => serde_json::from_str(&text)
                .map_err(|source| ClusterError::Malformed { file, source }),
            Ok(Versioned { version: found }) => Err(ClusterError::Version { file, found }),
            Err(source) => Err(ClusterError::Malformed { file, source }),
        }
    }

    /// Writes the file in `dir` atomically.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(self)?;
        text.push('\n');
        write_atomically(&dir.join(FILE), text.as_bytes(), DEFAULT_MODE)
    }
}

/// The only field that all format versions share. Parsed first, to detect a version mismatch.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

/// Converts `text`, which is always a valid name.
pub fn node_name(text: &str) -> NodeName {
    text.parse().expect("a role or region code, a dash and a number form a valid name")
}

pub const NODES: &str = "nodes";

pub fn locate_node_file(dir: &Path, node: &NodeName) -> PathBuf {
    dir.join(NODES).join(format!("{node}.toml"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Cluster, ClusterError};

    /// The documented example, completed.
    const CONTRACT: &str = r#"{"version":1,"consistency":"cp","front":"http://127.0.0.1:8080","net":null,"token_file":"/abs/.meridian/token","origins":[{"name":"origin-1","region":"iad","url":"http://127.0.0.1:8083","admin":"http://127.0.0.1:8084","pid":1}],"controls":[{"name":"control-1","region":"iad","url":"http://127.0.0.1:8082","pid":2}],"edges":[{"name":"fra-1","region":"fra","city":"Frankfurt","location":[50.03,8.57],"url":"http://127.0.0.1:8085","admin":"http://127.0.0.1:8086","pid":3}]}"#;

    #[test]
    fn the_fields_have_the_documented_order() {
        let cluster: Cluster = serde_json::from_str(CONTRACT).unwrap();
        assert_eq!(serde_json::to_string(&cluster).unwrap(), CONTRACT);
        let site = CONTRACT.replace("\"net\"", "\"site\":\"http://127.0.0.1:8099\",\"net\"");
        let cluster: Cluster = serde_json::from_str(&site).unwrap();
        assert_eq!(serde_json::to_string(&cluster).unwrap(), site);
    }

    #[test]
    fn writes_only_the_file_that_it_reads() {
        let dir = tempfile::tempdir().unwrap();
        let cluster: Cluster = serde_json::from_str(CONTRACT).unwrap();
        assert!(matches!(Cluster::read(dir.path()), Err(ClusterError::NotRunning { .. })));
        cluster.write(dir.path()).unwrap();
        assert_eq!(Cluster::read(dir.path()).unwrap(), cluster);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn distinguishes_other_versions_from_broken_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(super::FILE);
        fs::write(&file, r#"{"version":2,"whatever":[]}"#).unwrap();
        let error = Cluster::read(dir.path()).unwrap_err();
        assert!(matches!(error, ClusterError::Version { found: 2, .. }), "{error}");
        fs::write(&file, &CONTRACT[..100]).unwrap();
        let error = Cluster::read(dir.path()).unwrap_err();
        assert!(matches!(error, ClusterError::Malformed { .. }), "{error}");
    }
}
