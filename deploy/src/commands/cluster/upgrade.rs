//! `meridian upgrade`: makes a running node hand over to a new process.

use std::time::Duration;

use meridian_control_wire::upgrade::UpgradeReceipt;
use serde::Serialize;
use serde_json::json;

use crate::cli::upgrade::UpgradeArgs;
use crate::commands::cluster::reload::{NodeTarget, resolve_node};
use crate::commands::node::run::runtime;
use crate::error::CommandError;
use crate::output::{Format, write_result};

/// Timeout of an upgrade. A node gives its new process a minute to start, and may first have to
/// wait for its own predecessor to exit.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(120);

/// The response of the node.
#[derive(Debug, Serialize)]
struct UpgradeResult {
    node: String,
    #[serde(flatten)]
    receipt: UpgradeReceipt,
}

pub(crate) fn run_upgrade(args: &UpgradeArgs) -> Result<(), CommandError> {
    let runtime = runtime(1)?;
    let NodeTarget { name, client } = runtime.block_on(resolve_node(&args.node))?;
    let response =
        runtime.block_on(client.with_timeout(UPGRADE_TIMEOUT).post("/v1/upgrade", &json!({})));
    let receipt = match response {
        Err(error) if error.is_not_found() => {
            let reason = "a control replica or an earlier version cannot be replaced while it runs";
            return Err(CommandError::Failed(format!("{name}: {reason}: restart it")));
        }
        response => response?,
    };
    write_result(&UpgradeResult { node: name, receipt }, Format::from_flag(args.json), |done| {
        format!("{}: process {} has taken over", done.node, done.receipt.process)
    })
}
