//! Arguments of `meridian backup` and `meridian restore`.

use std::path::PathBuf;

use clap::Args;
use meridian_support::args::TargetArgs;

/// `meridian backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The backup is a JSON file that you can read, compare and edit. It contains the configuration,
including all sites, and which regions are drained. The ACME certificates are in it too, encrypted,
and so are the CA, tokens and nodes of a cluster from `meridian init`. An existing file is replaced
atomically, and only its owner can read it.

A backup does not need to contain purges: see `meridian restore --help`.

Examples:
  meridian backup control.json
  meridian restore control.json")]
pub(crate) struct BackupArgs {
    /// The file to write, or - for standard output
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian restore`.
#[derive(Debug, Args)]
#[command(after_help = "\
The control plane must be running. It can be a new one, with a different number of replicas or
consistency mode. After an error, run the command again to resume. If a cluster from `meridian init`
has lost all replicas, use `meridian init --restore` instead.

No purge is undone: a running control plane keeps its purges, and edges that connect to a new one
revalidate their caches. Repeat a purge that had not reached all edges.

Examples:
  meridian restore control.json
  meridian restore control.json --replace    discard all changes since the backup")]
pub(crate) struct RestoreArgs {
    /// A file written by `meridian backup`, or - for standard input
    pub(crate) file: PathBuf,
    /// Overwrite or delete values that differ from the backup, instead of failing
    #[arg(long)]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
