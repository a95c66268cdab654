//! `meridian identity`: creates, lists and renews the certificates for mTLS between nodes.

use std::path::Path;

use meridian_config::identity::IdentityConfig;
use meridian_support::error::CommandError;
use meridian_support::node_certificates::{CA_NAME, CertDir, DAY, NodeCert};
use meridian_support::output::{Format, write_result};

use crate::cli::identity::{IdentityAction, IdentityArgs};

/// Creates, lists and renews certificates.
pub(crate) fn run_identity(args: &IdentityArgs) -> Result<(), CommandError> {
    let dir = CertDir::new(args.dir.clone());
    let format = Format::from_flag(args.json);
    match &args.action {
        None => {
            let issued: Vec<NodeCert> =
                dir.list_issued()?.into_iter().map(|(_, cert)| cert).collect();
            write_result(&issued, format, |issued| format_certificates(issued, &args.dir))
        }
        Some(IdentityAction::NewAuthority) => {
            dir.create_ca()?;
            let (certificate, key) = dir.ca_files();
            write_result(&certificate, format, |certificate| {
                format!(
                    "wrote {}, which every node needs, and {}, which stays here\n\n\
                     Next, for each node: meridian identity issue NAME --role control|edge|front|origin",
                    certificate.display(),
                    key.display()
                )
            })
        }
        Some(IdentityAction::Issue { name, role, days }) => {
            let lifetime = DAY * u32::from(*days);
            let issued = dir.issue(&dir.load_ca()?, name, *role, lifetime)?;
            let identity = dir.identity(name.as_str(), false);
            write_result(&issued, format, |issued| format_instructions(issued, &identity))
        }
        Some(IdentityAction::Renew { names }) => {
            let issued = dir.renew(names)?;
            write_result(&issued, format, |issued| {
                format!(
                    "{}\n\nCopy each certificate and key to its node: they take effect without a \
                     restart.",
                    format_certificates(issued, &args.dir)
                )
            })
        }
    }
}

/// One line for each certificate.
fn format_certificates(issued: &[NodeCert], dir: &Path) -> String {
    if issued.is_empty() {
        return format!("no node has a certificate in {}", dir.display());
    }
    let line = |cert: &NodeCert| {
        let certificate = cert.certificate.display();
        let key = cert.key.display();
        format!("{} ({}) until {}: {certificate}, {key}", cert.name, cert.role, cert.until)
    };
    issued.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn format_instructions(issued: &NodeCert, identity: &IdentityConfig) -> String {
    let certificate = issued.certificate.display();
    let key = issued.key.display();
    let authority = identity.authority.display();
    let name = &issued.name;
    format!(
        "wrote {certificate} and {key}, valid until {until}\n\n\
         Copy them and {authority} to a folder `identity` next to the configuration of {name}, and add there:\n\n\
         [identity]\n\
         own = \"identity/{name}\"\n\
         authority = \"identity/{CA_NAME}.pem\"",
        until = issued.until,
    )
}
