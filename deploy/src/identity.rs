//! `meridian identity`: creates, lists and renews the certificates by which nodes know each other.

pub(crate) mod join;
pub(crate) mod node_certificates;

use std::path::Path;

use meridian_config::identity::Identity;

use crate::cli::identity::{IdentityAction, IdentityArgs};
use crate::error::{CommandError, chain};
use crate::identity::node_certificates::{AUTHORITY, DAY, Folder, IssueError, Issued};
use crate::output::{Format, write_result};

impl From<IssueError> for CommandError {
    fn from(error: IssueError) -> Self {
        Self::Failed(chain(&error))
    }
}

/// Creates, lists and renews certificates.
pub(crate) fn identity(args: &IdentityArgs) -> Result<(), CommandError> {
    let (folder, format) = (Folder::new(args.dir.clone()), Format::of(args.json));
    match &args.action {
        None => {
            let issued: Vec<Issued> = folder.issued()?.into_iter().map(|(_, one)| one).collect();
            write_result(&issued, format, |issued| listed(issued, &args.dir))
        }
        Some(IdentityAction::NewAuthority) => {
            folder.create()?;
            let (certificate, key) = folder.authority();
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
            let issued = folder.issue(&folder.open()?, name, *role, lifetime)?;
            let own = folder.identity(name.as_str(), false);
            write_result(&issued, format, |issued| what_to_copy(issued, &own))
        }
        Some(IdentityAction::Renew { names }) => {
            let issued = folder.renew(names)?;
            write_result(&issued, format, |issued| {
                format!(
                    "{}\n\nCopy each certificate and key to its node: they take effect without a \
                     restart.",
                    listed(issued, &args.dir)
                )
            })
        }
    }
}

/// One line for each certificate.
fn listed(issued: &[Issued], dir: &Path) -> String {
    if issued.is_empty() {
        return format!("no node has a certificate in {}", dir.display());
    }
    let line = |one: &Issued| {
        let (certificate, key) = (one.certificate.display(), one.key.display());
        format!("{} ({}) until {}: {certificate}, {key}", one.name, one.role, one.until)
    };
    issued.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn what_to_copy(issued: &Issued, own: &Identity) -> String {
    let (certificate, key) = (issued.certificate.display(), issued.key.display());
    let authority = own.authority.display();
    let name = &issued.name;
    format!(
        "wrote {certificate} and {key}, valid until {until}\n\n\
         Copy them and {authority} to a folder `identity` next to the configuration of {name}, and add there:\n\n\
         [identity]\n\
         own = \"identity/{name}\"\n\
         authority = \"identity/{AUTHORITY}.pem\"",
        until = issued.until,
    )
}
