//! Errors that prevent a replica from starting, or stop it.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;

use meridian_control_node::error::NodeError;

/// The future of a running node. Boxed, so that it is compiled once, here, and not again in each
/// program that runs it.
pub type RunFuture = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

impl<E: Into<NodeError>> From<E> for RunError {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

/// Why a node could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// An error that can also stop a front door.
    #[error(transparent)]
    Node(NodeError),
    /// The root certificates for the connection to the CA cannot be loaded.
    #[error("acme.roots: {reason}")]
    AcmeRoots {
        /// The cause.
        reason: String,
    },
    /// The state of an edge's own certificate orders cannot be used.
    #[error("acme.state = {dir}: {reason}")]
    AcmeState {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The password for etcd cannot be used.
    #[error("etcd.password: {file}: {reason}")]
    Password {
        /// The file.
        file: PathBuf,
        /// The cause.
        reason: String,
    },
    /// This program was built without the configured engine.
    #[error(
        "cp.engine = {engine:?} is not included in this program: build it with that feature (cargo \
         build --features {engine}), or set cp.engine = \"raft\""
    )]
    NotBuilt {
        /// The engine, which is also the name of the cargo feature.
        engine: &'static str,
    },
    /// The replication with other replicas cannot start.
    #[error("the replication cannot start: {0}")]
    Replication(String),
    /// A file of `[join]` cannot be used.
    #[error("join.directory: {0}")]
    Join(String),
    /// The durable state is not available.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Why durable state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The data directory cannot be created.
    #[error("cannot create the folder data = {dir}: {source}")]
    CreateDir {
        /// The directory.
        dir: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another process has locked the file.
    #[error("{file} is open in another process: a replica needs a folder `data` of its own")]
    Locked {
        /// The file.
        file: PathBuf,
    },
    /// The file cannot be used.
    #[error("{file}: {source}")]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The database returned an error.
    #[error("{file}: {source}")]
    Database {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: Box<redb::Error>,
    },
    /// The file, or one that belongs to it, is corrupt.
    #[error(
        "{file} is damaged ({reason}). If there are other replicas, remove the folder `data` of this one: \
         it then copies everything from them. A single replica needs a copy of that folder, or an \
         empty one and `meridian restore`"
    )]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Another version wrote the file.
    #[error(
        "{file} has format {found}, but this version reads format {known}: {}; the file is \
         unchanged", if found > known {
            "it was written by a newer Meridian, use that one"
        } else {
            "use the version that wrote it, or an empty folder `data` (`meridian up --fresh`)"
        }
    )]
    Format {
        /// The file.
        file: PathBuf,
        /// The format of the file.
        found: u64,
        /// The only format that this version reads.
        known: u64,
    },
    /// The file contains kinds of changes that this version does not support.
    #[error(
        "{file} was written by a newer Meridian: its changes need version {found}, and this one \
         reads up to {known}; use the newer one again, the file is unchanged"
    )]
    NewerVersion {
        /// The file.
        file: PathBuf,
        /// The version that is needed to read it.
        found: u64,
        /// The newest version that this program reads.
        known: u64,
    },
    /// A single replica and a cluster cannot use each other's files.
    #[error(
        "{file} belongs to a single replica and now there are others in `replicas`, or the reverse, \
         or cp.engine or [consistency] changed: use a new folder `data`, or restore the settings"
    )]
    EngineMismatch {
        /// The file.
        file: PathBuf,
    },
    /// A row is invalid.
    #[error(
        "{file}: table {table}, row {row}: {reason}. If there are other replicas, remove the folder `data` \
         of this one: it then copies everything from them. A single replica needs a copy of that folder, \
         or an empty one and `meridian restore`"
    )]
    InvalidRow {
        /// The file.
        file: PathBuf,
        /// The table.
        table: &'static str,
        /// The key of the row.
        row: String,
        /// The cause.
        reason: String,
    },
}
