//! Arguments of `meridian trust` and `meridian untrust`.

use std::path::PathBuf;

use clap::Args;

/// `meridian trust`.
#[derive(Debug, Args)]
#[command(after_help = "\
`meridian up` serves HTTPS with certificates from a local certificate authority (CA) that belongs to
your user account. The CA is valid only for localhost, its subdomains and loopback addresses.

The command lists the trust stores and asks before it changes them: the system's, and those of
Chromium, Chrome and Firefox if certutil is installed. Run it without sudo; it prints the command for
the system store, which needs root. Restart open browsers afterwards.

Programs with their own CA list need the file `~/.local/share/meridian/ca/ca.pem`: set
NODE_EXTRA_CA_CERTS for Node.js, REQUESTS_CA_BUNDLE for Python's requests, or --cacert for curl.

Examples:
  meridian trust
  meridian trust --yes     do not prompt, for scripts
  meridian untrust         undo it")]
pub(crate) struct TrustArgs {
    #[command(flatten)]
    pub(crate) stores: StoreArgs,
}

/// `meridian untrust`.
#[derive(Debug, Args)]
#[command(after_help = "\
Removes only what `meridian trust` added.

Examples:
  meridian untrust")]
pub(crate) struct UntrustArgs {
    #[command(flatten)]
    pub(crate) stores: StoreArgs,
}

/// What both take.
#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Root directory of the system's trust stores and programs, for tests
    #[arg(long, hide = true, value_name = "DIR", default_value = "/")]
    pub(crate) root: PathBuf,
}
