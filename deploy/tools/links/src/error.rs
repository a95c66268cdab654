//! Why the links of a cluster could not be created.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_config::units::NodeName;
use meridian_control_node::tokens::TokenError;

impl From<TokenError> for NetError {
    fn from(TokenError { name, file, why }: TokenError) -> Self {
        Self::Token { name, file, rule: why }
    }
}

/// Why the links of a cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// No threads could be started.
    #[error("cannot start the threads of the links")]
    Threads(#[source] io::Error),
    /// A listener could not be opened.
    #[error("cannot listen on {address} for the links")]
    Listener {
        /// The listen address.
        address: SocketAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A listener has no address.
    #[error("a listener of the links is not bound")]
    Unbound(#[source] io::Error),
    /// An unknown node in a link.
    #[error("a link leads from {from} to {to}: one of them is unknown")]
    UnknownNode {
        /// The connecting node.
        from: NodeName,
        /// The target node.
        to: NodeName,
    },
    /// A token is unusable.
    #[error("token {name:?}: {} {rule}", file.display())]
    Token {
        /// Its name.
        name: String,
        /// The file.
        file: PathBuf,
        /// The violated rule.
        rule: String,
    },
}
