//! Errors that prevent a replica or a front door from starting, or stop it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;

use meridian_control_tls::error::{EncryptionError, TlsError};

use crate::identity::IdentityError;
use crate::tokens::TokenError;

/// The future of a running node. Boxed, so that it is compiled once, here, and not again in each
/// program that runs it.
pub type NodeFuture = Pin<Box<dyn Future<Output = Result<(), NodeError>> + Send>>;

impl From<TokenError> for NodeError {
    fn from(TokenError { name, file, why }: TokenError) -> Self {
        Self::Token { name, file, why }
    }
}

/// Why a node could not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The address is not available.
    #[error("cannot listen on {address} ({key}): {source}; is another process on that port?")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// No `meridian hold` process listens on the socket, or it refuses this process.
    #[error("holder = {path}: {source}; is there one `meridian hold {path}`, and only one?")]
    Holder {
        /// The path of the holder's socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The socket holder has exited; new listeners need a new holder.
    #[error("the socket holder has exited: restart this node with a new holder")]
    HolderExited,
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
    /// A GeoIP database or prefix table cannot be used.
    #[error("steering: {file}: {why}")]
    LocationFile {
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
    /// A secret for authentication between nodes cannot be used.
    #[error("{key}: {file}: {why}")]
    Secret {
        /// The configuration key.
        key: &'static str,
        /// The file.
        file: PathBuf,
        /// The cause.
        why: String,
    },
    /// The encryption key file cannot be used.
    #[error("encryption_key_file: {0}")]
    Encryption(#[from] EncryptionError),
    /// The certificate of this node cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificates for clients cannot be used.
    #[error("cannot serve HTTPS: {0}")]
    Tls(#[from] TlsError),
    /// A task of the node panicked; its message is in the log.
    #[error("a task of this node failed: {0}")]
    TaskFailed(#[from] tokio::task::JoinError),
}
