//! `meridian upgrade`: makes a running node hand over to a new process.

use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::upgrade::UpgradeReceipt;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::upgrade::UpgradeArgs;
use crate::client::Client;
use crate::client::error::ClientError;
use crate::commands::reload::{NodeTarget, resolve_node};
use crate::commands::run::runtime;
use crate::error::{CommandError, error_chain};
use crate::output::{Format, write_result};

/// Timeout of an upgrade. A node gives its new process a minute to start, and may first have to
/// wait for its own predecessor to exit.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    let waiting = client.clone().with_timeout(UPGRADE_TIMEOUT);
    let response = runtime.block_on(waiting.post("/v1/upgrade", &json!({})));
    let receipt: UpgradeReceipt = match response {
        Err(error) if error.is_not_found() => {
            let reason = "an earlier version cannot be replaced while it runs";
            return Err(CommandError::Failed(format!("{name}: {reason}: restart it")));
        }
        response => response?,
    };
    if receipt.restarting {
        runtime.block_on(wait_for_replica(&client)).map_err(|error| {
            let reason = error_chain(&error);
            CommandError::Failed(format!("{name} has not come back; see its log: {reason}"))
        })?;
    }
    write_result(&UpgradeResult { node: name, receipt }, Format::from_flag(args.json), |done| {
        let outcome = if done.receipt.restarting { "restarted" } else { "taken over the sockets" };
        format!("{}: process {} has {outcome}", done.node, done.receipt.process)
    })
}

/// Waits until a restarted replica has caught up, so that the next one may restart.
async fn wait_for_replica(client: &Client) -> Result<(), ClientError> {
    let deadline = sys::now() + UPGRADE_TIMEOUT;
    // The second is a short read for which the replica itself must be up to date.
    for path in ["/readyz", "/v1/conflicts"] {
        while let Err(error) = client.get_bytes(path).await {
            if !error.is_retryable() && path != "/readyz" {
                break; // the token lacks the scope `read`
            }
            if sys::now() >= deadline {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
