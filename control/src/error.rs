//! Errors that prevent a replica or a front door from starting, or stop it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;

use meridian_control_node::identity::IdentityError;
use meridian_control_node::tokens::TokenError;
use meridian_control_tls::error::{SealError, TlsError};

/// The future of a running node. Boxed, so that it is compiled once, here, and not again in each
/// program that runs it.
pub type Running = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

impl From<TokenError> for RunError {
    fn from(TokenError { name, file, why }: TokenError) -> Self {
        Self::Token { name, file, why }
    }
}

/// Why a node could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The address is not available.
    #[error("cannot listen on {address} ({key}): {source}; is another process on that port?")]
    Listen {
        /// The key of the configuration.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// No `meridian hold` runs at the socket, or it refuses this process.
    #[error("holder = {path}: {source}; is there one `meridian hold {path}`, and only one?")]
    Holder {
        /// The path of its socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The process that held the listeners has ended, and new ones need another holder.
    #[error("the socket holder has exited: restart this node with a new holder")]
    HolderGone,
    /// Anybody on the network could change the state.
    #[error("{key} = {address} is not a loopback address: add a [[token]], or listen on 127.0.0.1")]
    Unguarded {
        /// The key of the configuration.
        key: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// A token file cannot be used.
    #[error("token {name}: {file}: {why}")]
    Token {
        /// The name of the token.
        name: String,
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// A network of `[[prefix]]` is invalid.
    #[error("prefix {net}: {why}")]
    Prefix {
        /// The network from the configuration.
        net: String,
        /// The cause.
        why: String,
    },
    /// A file with locations of addresses cannot be used.
    #[error("steering: {file}: {why}")]
    Places {
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// The zone of `[dns]` is invalid.
    #[error("dns: {why}")]
    Zone {
        /// The cause.
        why: String,
    },
    /// A replica has no address.
    #[error("replica {name} has no address in [peers]: add {name} = \"host:port\" there")]
    NoAddress {
        /// The name of the replica.
        name: String,
    },
    /// A secret that nodes show each other cannot be used.
    #[error("{key}: {file}: {why}")]
    Secret {
        /// The key of the configuration.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// The file that seals private keys cannot be used.
    #[error("encryption_key_file: {0}")]
    Seal(#[from] SealError),
    /// The CA's own certificate cannot be checked.
    #[error("acme.roots: {why}")]
    Authorities {
        /// The cause.
        why: String,
    },
    /// The certificate of this node cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificates for clients cannot be used.
    #[error("cannot serve HTTPS: {0}")]
    Tls(#[from] TlsError),
    /// The password for etcd cannot be used.
    #[error("etcd.password: {file}: {why}")]
    Password {
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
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
    Agreement(String),
    /// The durable state is not available.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A task of the node panicked; its message is in the log.
    #[error("a task of this node failed: {0}")]
    Broke(#[from] tokio::task::JoinError),
}

/// Why durable state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The folder cannot be created.
    #[error("cannot create the folder data = {folder}: {source}")]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another process has locked the file.
    #[error("{file} is open in another process: a replica needs a folder `data` of its own")]
    Taken {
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
    /// Its content, or a file that belongs to it, is not what was written.
    #[error(
        "{file} is damaged ({why}). If there are other replicas, remove the folder `data` of this one: \
         it then copies everything from them. A single replica needs a copy of that folder, or an \
         empty one and `meridian restore`"
    )]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// Another version wrote it.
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
    /// Its rows hold kinds of changes that this version does not know.
    #[error(
        "{file} was written by a newer Meridian: its changes need version {found}, and this one \
         reads up to {known}; use the newer one again, the file is unchanged"
    )]
    Newer {
        /// The file.
        file: PathBuf,
        /// The version that reads it.
        found: u64,
        /// The newest version that this program reads.
        known: u64,
    },
    /// A single replica and a cluster cannot use each other's files.
    #[error(
        "{file} belongs to a single replica and now there are others in `replicas`, or the reverse, \
         or cp.engine or [consistency] changed: use a new folder `data`, or restore the settings"
    )]
    Engine {
        /// The file.
        file: PathBuf,
    },
    /// A row is invalid.
    #[error(
        "{file}: table {table}, row {row}: {why}. If there are other replicas, remove the folder `data` \
         of this one: it then copies everything from them. A single replica needs a copy of that folder, \
         or an empty one and `meridian restore`"
    )]
    Row {
        /// The file.
        file: PathBuf,
        /// The table.
        table: &'static str,
        /// The key of the row.
        row: String,
        /// The cause.
        why: String,
    },
}
