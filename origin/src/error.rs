//! Startup and fatal errors of an origin.
//!
//! Per-request errors are in [`meridian_control_node::problem`].

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use meridian_control_node::identity::IdentityError;
use meridian_control_node::tokens::TokenError;
use tokio::task::JoinError;

use crate::orders::store::OrderStoreError;

impl From<TokenError> for RunError {
    fn from(TokenError { name, file, why: reason }: TokenError) -> Self {
        Self::Token { name, file, reason }
    }
}

/// Why an origin did not start or failed. Each message names the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The content directory is unreadable.
    #[error("content.folder {path:?} cannot be read: name a folder that exists and is readable")]
    Directory {
        /// The directory as configured.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The path is not a directory.
    #[error("content.folder {path:?} is not a folder: name one, or use content.trace for a file")]
    NotADirectory {
        /// The path as configured.
        path: PathBuf,
    },
    /// The trace is unreadable or invalid.
    #[error("content.trace {path:?}: {reason}")]
    Trace {
        /// The file as configured.
        path: PathBuf,
        /// The line, the invalid value, and the rule that it violates.
        reason: String,
    },
    /// The content is missing or ambiguous.
    #[error("[content] must have exactly one of folder, trace and sample")]
    Content,
    /// A header value of a rule is invalid.
    #[error("rule[{index}].{key} is not a valid header value: use visible ASCII characters only")]
    Rule {
        /// Index of the rule.
        index: usize,
        /// The key with the invalid value.
        key: &'static str,
        /// The error.
        source: http::header::InvalidHeaderValue,
    },
    /// The order database is unusable.
    #[error("orders.file {path:?} cannot be used: {}", source.remedy())]
    Orders {
        /// The file as configured.
        path: PathBuf,
        /// The error.
        source: OrderStoreError,
    },
    /// The releases directory is unusable.
    #[error(
        "releases.folder {path:?} cannot be used: name a dedicated folder, and keep all its files"
    )]
    Releases {
        /// The directory as configured.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The release history is unreadable, so the current release is unknown.
    #[error("{file:?} {reason}")]
    History {
        /// The history file.
        file: PathBuf,
        /// The problem and its remedy.
        reason: String,
    },
    /// A token is unusable.
    #[error("token {name:?}: {file:?} {reason}")]
    Token {
        /// The token's name.
        name: String,
        /// The token file.
        file: PathBuf,
        /// The error, without the secret.
        reason: String,
    },
    /// The certificate of this origin is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The admin listener is not on loopback and has no token.
    #[error("admin {0} is not a loopback address: add a [[token]], or use a loopback address")]
    AdminWithoutToken(SocketAddr),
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
    /// A task of the origin panicked.
    #[error("a task of the origin panicked; its state may be broken, so it exits")]
    Panicked(#[from] JoinError),
}
