//! `meridian host`: the commands behind `deploy/host.yaml`, which runs a replica and an edge.
//!
//! - [`setup`] creates both · [`settings`] the variables that it reads · [`checks`] what it
//!   verifies before it applies the site
//!
//! # Invariants
//! - A node that exists starts without waiting for anything else.
//! - Only `setup` has the token of the host and both directories. The edge sees neither the token
//!   nor the replica's secrets.

mod checks;
mod settings;
mod setup;

use std::path::Path;
use std::time::Duration;

use meridian_config::units::Region;
use meridian_control_wire::join::JoinRole;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::runtime::runtime;
use meridian_support::signals::Signals;
use meridian_support::target::Target;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::host::{HostArgs, HostCommand, HostInviteArgs};
use crate::cli::join::NewNodeArgs;
use crate::commands::host::settings::format_join;
use crate::commands::invite::{build_request, count_valid_seconds, create_invitation};
use crate::commands::join::new_node::NewNode;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run_host(args: &HostArgs) -> Result<(), CommandError> {
    match &args.command {
        HostCommand::Invite(args) => invite_hosts(args),
        HostCommand::Setup(args) => setup::set_up_host(args),
        HostCommand::Run { role, dir, settings } => {
            run_when_created(*role, dir, settings.as_deref())
        }
    }
}

/// The settings of a new host.
#[derive(Serialize)]
struct InvitedHost<'a> {
    region: &'a Region,
    join: String,
    expires: String,
}

/// A host joins as a replica, which may then invite its own edge.
fn invite_hosts(args: &HostInviteArgs) -> Result<(), CommandError> {
    let valid_seconds = count_valid_seconds(args.expires)?;
    let target = Target::find(&args.target)?;
    let mut hosts = Vec::new();
    for region in &args.regions {
        let request = build_request(JoinRole::Control, region, valid_seconds);
        let invited = create_invitation(&target, &request)?;
        hosts.push(InvitedHost { region, join: format_join(&invited), expires: invited.expires });
    }
    write_result(&json!({ "hosts": hosts }), Format::from_flag(args.target.json), |_| {
        print_notice(&format!(
            "Within {}, run each line on its new host, and then `docker compose up --detach`:",
            args.expires
        ));
        let lines = hosts.iter().map(|InvitedHost { region, join, .. }| {
            format!("printf '%s\\n' REGION={region} JOIN={join} >>.env")
        });
        lines.collect::<Vec<_>>().join("\n")
    })
}

fn run_when_created(
    role: JoinRole,
    dir: &Path,
    settings: Option<&Path>,
) -> Result<(), CommandError> {
    let settings = settings.filter(|file| file.exists()).map(Path::to_owned);
    let args = NewNodeArgs { dir: Some(dir.to_owned()), settings, ..NewNodeArgs::default() };
    let node = NewNode::new(&args, role);
    let file = node.directory.config(role);
    if !file.exists() {
        print_notice(&format!("waiting for `meridian host setup` to write {}", file.display()));
        runtime(1)?.block_on(wait_for_file(&file))?;
    }
    node.run()
}

async fn wait_for_file(file: &Path) -> Result<(), CommandError> {
    let mut signals = Signals::new(|| {})?; // a container's first process ignores them otherwise
    while !file.exists() {
        tokio::select! { // both are cancel-safe
            () = sleep(POLL_INTERVAL) => {}
            signal = signals.recv() => {
                return Err(CommandError::Failed(format!("{signal} came before the node was set up")));
            }
        }
    }
    Ok(())
}
