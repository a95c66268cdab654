//! Arguments of `meridian certificate`.

use clap::{Args, Subcommand};
use meridian_config::units::{HumanDuration, SiteName};
use meridian_support::args::TargetArgs;

/// `meridian certificate`.
#[derive(Debug, Args)]
#[command(after_help = "\
These are the certificates that the control plane orders for sites with certificate = \"acme\".
`meridian identity` manages those of nodes.

Examples:
  meridian certificate list
  meridian certificate renew shop")]
pub(crate) struct CertificateArgs {
    #[command(subcommand)]
    pub(crate) command: CertificateCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertificateCommand {
    /// List the certificates, with their expiry and their last order
    List(TargetArgs),
    /// Order a certificate now, and wait for the result
    Renew(RenewArgs),
}

/// `meridian certificate renew`.
#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// The site
    pub(crate) name: SiteName,
    /// How long to wait; the order continues after that
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    pub(crate) timeout: HumanDuration,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
