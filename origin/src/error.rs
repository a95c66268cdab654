//! Why an origin does not start, or fails.
//!
//! [`meridian_control_node::problem`] has the errors of single requests.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_control_node::identity::IdentityError;
use meridian_control_node::tokens::TokenError;
use tokio::task::JoinError;

use crate::orders::book::BookError;

impl From<TokenError> for RunError {
    fn from(TokenError { name, file, why }: TokenError) -> Self {
        Self::Token { name, file, why }
    }
}

/// Why an origin did not start or failed. Each message names the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The folder is unreadable.
    #[error("content.folder {path:?} cannot be read: name a folder that exists and is readable")]
    Folder {
        /// The folder as configured.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The path is not a folder.
    #[error("content.folder {path:?} is not a folder: name one, or use content.trace for a file")]
    NotAFolder {
        /// The path as configured.
        path: PathBuf,
    },
    /// The trace is unreadable or invalid.
    #[error("content.trace {path:?}: {why}")]
    Trace {
        /// The file as configured.
        path: PathBuf,
        /// Line, value and rule.
        why: String,
    },
    /// The content is missing or ambiguous.
    #[error("[content] must have exactly one of folder, trace and sample")]
    Content,
    /// A header field of a rule is invalid.
    #[error("rule[{index}].{key} is not a valid header value: use visible ASCII characters only")]
    Rule {
        /// Index of the rule.
        index: usize,
        /// The key in it.
        key: &'static str,
        /// The error.
        source: http::header::InvalidHeaderValue,
    },
    /// The order book is unusable.
    #[error("orders.file {path:?} cannot be used: {}", source.remedy())]
    Orders {
        /// The file as configured.
        path: PathBuf,
        /// The error.
        source: BookError,
    },
    /// The folder of releases is unusable.
    #[error(
        "releases.folder {path:?} cannot be used: name a dedicated folder, and keep all its files"
    )]
    Releases {
        /// The folder as configured.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// It is not known which release to serve.
    #[error("{file:?} {why}")]
    History {
        /// The history of releases.
        file: PathBuf,
        /// What is wrong with it, and the remedy.
        why: String,
    },
    /// A token is unusable.
    #[error("token {name:?}: {file:?} {why}")]
    Token {
        /// The token's name.
        name: String,
        /// Its file.
        file: PathBuf,
        /// The error, without the secret.
        why: String,
    },
    /// The certificate of this origin is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Changes would be possible without a token.
    #[error("admin {0} is not a loopback address: add a [[token]], or use a loopback address")]
    Unguarded(SocketAddr),
    /// A listener could not be opened.
    #[error("{key} {address} cannot be listened on: free it, or choose another (port 0: any)")]
    Listen {
        /// `listen` or `admin`.
        key: &'static str,
        /// The address as configured.
        address: SocketAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// An internal error.
    #[error("a task of the origin panicked; its state may be broken, so it exits")]
    Panicked(#[from] JoinError),
}
