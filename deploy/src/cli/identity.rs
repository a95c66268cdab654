//! Arguments of `meridian identity`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_config::units::NodeName;
use meridian_control_tls::node_role::NodeRole;

/// `meridian identity`.
#[derive(Debug, Args)]
#[command(after_help = "\
Nodes with certificates from the same certificate authority (CA) use mutual TLS with each other. Keep
the CA key, ca.key, on the machine where you run these commands. Copy to each node its certificate,
its key and ca.pem.

Examples:
  meridian identity new-authority
  meridian identity issue fra-1 --role edge     also prints which files to copy
  meridian identity                             list certificates and their expiry
  meridian identity renew                       renew all certificates")]
pub(crate) struct IdentityArgs {
    /// What to do [default: list the certificates]
    #[command(subcommand)]
    pub(crate) action: Option<IdentityAction>,
    /// Directory with the CA and the certificates
    #[arg(long, value_name = "DIR", default_value = "identity", global = true)]
    pub(crate) dir: PathBuf,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// `meridian identity new-authority|issue|renew`.
#[derive(Debug, Subcommand)]
pub(crate) enum IdentityAction {
    /// Create the CA of a cluster
    NewAuthority,
    /// Issue a certificate for a node
    Issue {
        /// The name of the node, as in its configuration
        name: NodeName,
        /// The role of the node: control, edge, front or origin
        #[arg(long, value_name = "ROLE")]
        role: NodeRole,
        /// Validity in days; renewals keep it
        #[arg(long, value_name = "N", default_value_t = 90)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=3650))]
        days: u16,
    },
    /// Renew issued certificates
    Renew {
        /// The nodes to renew [default: all]
        names: Vec<NodeName>,
    },
}
