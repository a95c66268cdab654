//! Why a local CDN could not start, or failed.

use std::io;
use std::path::PathBuf;

use meridian_config::units::NodeName;
use meridian_config::violation::Violations;
use meridian_links::error::NetError;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::node_certificates::IssueError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum UpError {
    /// An invalid option.
    #[error("{0}")]
    Option(String),
    /// The site cannot be served.
    #[error("{site}: {rule}")]
    Site {
        /// The site in the arguments.
        site: String,
        rule: String,
    },
    /// The directory contains other files.
    #[error(
        "{} contains other files; choose an empty or new directory with --dir", dir.display()
    )]
    ForeignDir { dir: PathBuf },
    /// The directory cannot be created, for example inside a system directory.
    #[error("cannot create the directory {} (choose another with --dir)", dir.display())]
    CreateDir { dir: PathBuf, source: io::Error },
    /// Another `up` runs in the directory.
    #[error(
        "another `meridian up` runs in {path} (pid {pid}): `meridian stop --dir {path}` stops it, and \
         --port 0 --dir OTHER starts a second one", path = dir.display()
    )]
    InUse {
        dir: PathBuf,
        /// Its process id.
        pid: String,
    },
    /// The existing data of the control replicas is incompatible with the requested options.
    #[error(
        "the control replicas of {} can only restart with {required}: use these options, another \
         directory with --dir, or --fresh, which deletes {data}", dir.display()
    )]
    ReplicaMismatch {
        dir: PathBuf,
        /// The options that the data requires.
        required: String,
        /// A description of the data that `--fresh` would delete.
        data: String,
    },
    /// The options of the last run cannot be read.
    #[error("{} {reason}", file.display())]
    SavedOptions { file: PathBuf, reason: String },
    /// The port of the front door is in use.
    #[error(
        "port {port} is already in use; choose another with --port, or use --port 0 for free ports"
    )]
    PortTaken { port: u16 },
    /// A port cannot be reserved for another reason.
    #[error("cannot reserve port {port} on 127.0.0.1")]
    Port {
        /// The port; 0 is any free one.
        port: u16,
        /// The system error.
        source: io::Error,
    },
    /// A file or directory of the cluster cannot be used.
    #[error("cannot {verb} {}", path.display())]
    File {
        /// The attempted action.
        verb: &'static str,
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The options lead to an invalid configuration of a node.
    #[error("invalid options: {0}")]
    Configuration(#[from] Violations),
    #[error("cannot write the configuration of {node}")]
    Serialize { node: NodeName, source: toml::ser::Error },
    /// A node exited, or did not respond, during startup.
    #[error("{node} {reason}{}", format_tail(log))]
    NotReady {
        node: NodeName,
        /// How it failed.
        reason: String,
        /// The end of its log.
        log: Vec<String>,
    },
    /// A node cannot get a certificate.
    #[error(transparent)]
    Identity(#[from] IssueError),
    #[error("cannot create the links between the nodes")]
    Links(#[from] NetError),
    /// A task of `up` itself panicked.
    #[error("a task that monitors the nodes panicked")]
    Panicked(#[source] tokio::task::JoinError),
}

impl UpError {
    /// Whether the arguments caused the error.
    pub(crate) fn is_usage(&self) -> bool {
        match self {
            Self::Option(_)
            | Self::Site { .. }
            | Self::ForeignDir { .. }
            | Self::ReplicaMismatch { .. }
            | Self::SavedOptions { .. }
            | Self::Configuration(_) => true,
            Self::CreateDir { .. }
            | Self::InUse { .. }
            | Self::PortTaken { .. }
            | Self::Port { .. }
            | Self::File { .. }
            | Self::Serialize { .. }
            | Self::NotReady { .. }
            | Self::Identity(_)
            | Self::Links(_)
            | Self::Panicked(_) => false,
        }
    }

    /// For `map_err`: the action `verb` failed for `path`.
    pub(crate) fn file(verb: &'static str, path: impl Into<PathBuf>) -> impl Fn(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { verb, path: path.clone(), source }
    }
}

impl From<UpError> for CommandError {
    fn from(error: UpError) -> Self {
        let text = error_chain(&error);
        if error.is_usage() { Self::Usage(text) } else { Self::Failed(text) }
    }
}

/// The end of a log as indented lines.
fn format_tail(log: &[String]) -> String {
    log.iter().map(|line| format!("\n  {line}")).collect()
}
