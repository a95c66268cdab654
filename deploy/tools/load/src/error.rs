//! Errors that abort a run. Errors of single requests are counted instead.

use std::io;
use std::path::PathBuf;

use meridian_config::units::NodeName;
use meridian_origin_trace::error::TraceError;
use tokio::task::JoinError;

use crate::endpoint::Endpoint;

/// An error that aborts a run, or a file error.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The options are contradictory.
    #[error("{rule}")]
    Options {
        /// The violated rule, with the value.
        rule: String,
    },
    /// The trace is unreadable.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// An edge refuses connections before the run.
    #[error("edge {edge} at {url} does not accept connections")]
    Unreachable {
        /// The edge.
        edge: NodeName,
        /// Its address.
        url: Endpoint,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The front door refuses connections before the run.
    #[error("the front door at {url} does not accept connections")]
    NoFrontDoor {
        /// Its address.
        url: Endpoint,
        /// Error of the operating system.
        source: io::Error,
    },
    /// An admin listener sent no usable response.
    #[error("cannot read {what} from {url}: {reason}")]
    Admin {
        /// Description of the requested data.
        what: &'static str,
        /// The URL.
        url: Endpoint,
        /// The reason.
        reason: String,
    },
    /// A file could not be read or written.
    #[error("cannot {verb} {}", file.display())]
    File {
        /// `read` or `write`.
        verb: &'static str,
        /// The file.
        file: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A timer could not be created.
    #[error("cannot create a timer for each connection")]
    Timer(#[source] io::Error),
    /// A task panicked.
    #[error("a connection task of the load generator failed")]
    Panicked(#[source] JoinError),
}

impl LoadError {
    pub(crate) fn options(rule: impl Into<String>) -> Self {
        Self::Options { rule: rule.into() }
    }
}
