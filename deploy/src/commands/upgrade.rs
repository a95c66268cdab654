//! `meridian upgrade`: makes a running node hand over to a new process.

use std::path::Path;
use std::time::Duration;

use meridian_config::load::{AnyRole, load_any};
use meridian_control_node::sys;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::upgrade::UpgradeReceipt;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::upgrade::UpgradeArgs;
use crate::commands::reload::{NodeTarget, find_node_file, resolve_node};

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
    if let Some(cause) = runtime.block_on(find_page_loss(&client, Path::new(&args.node))) {
        return Err(CommandError::Failed(format!(
            "{name} was not upgraded: {cause}, or send the process SIGUSR2 to upgrade and lose them"
        )));
    }
    let waiting = client.clone().with_timeout(UPGRADE_TIMEOUT);
    let receipt: UpgradeReceipt = runtime.block_on(waiting.post("/v1/upgrade", &json!({})))?;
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

/// Why an edge would lose its cached pages, and what to do, if all origins in use or its disk fail.
async fn find_page_loss(client: &Client, node: &Path) -> Option<&'static str> {
    let status: EdgeStatus = client.get("/v1/status").await.ok()?;
    let used: Vec<_> = status.origins.iter().filter(|origin| origin.requests > 0).collect();
    let is_outage = !used.is_empty()
        && used.iter().all(|origin| !origin.shield && origin.failing_since.is_some());
    // The operator relies on that disk, and an edge with fresh pages does not notice an outage.
    let has_failed_disk = status.disk.as_ref().is_some_and(|disk| disk.state == "off");
    if !is_outage && !has_failed_disk
        || status.store.urls == 0 && status.disk.as_ref().is_none_or(|disk| disk.urls == 0)
    {
        return None;
    }
    if status.disk.is_some() && !has_failed_disk {
        return lacks_disk_cache(node).then_some("its origin is failing, and disk.folder does not have its cached pages. Wait for the origin");
    }
    let metrics = client.get_bytes("/metrics").await.ok()?;
    let has_siblings = String::from_utf8_lossy(&metrics).lines().any(|line| {
        matches!(line.split_once(' '), Some(("edge_peers" | "edge_shields", count)) if !["0", "1"].contains(&count))
    });
    let cause = if has_failed_disk {
        "its disk cache is off, so it has no disk or other edge that can take its cached pages. Add an \
         edge to its region"
    } else {
        "its origin is failing, and it has no disk or other edge that can take its cached pages. Wait \
         for the origin"
    };
    (!has_siblings).then_some(cause)
}

/// Whether `node` is the file or directory of an edge whose next process would find no disk cache.
fn lacks_disk_cache(node: &Path) -> bool {
    let file = find_node_file(node);
    let Ok(AnyRole::Edge(edge)) = load_any(file.as_deref().unwrap_or(node)) else { return false };
    let Some(disk) = &edge.disk else { return true };
    matches!(disk.folder.join("identity").try_exists(), Ok(false))
}

/// Waits until a restarted replica has caught up, so that the next one may restart.
async fn wait_for_replica(client: &Client) -> Result<(), ClientError> {
    let deadline = sys::now() + UPGRADE_TIMEOUT;
    // `/v1/conflicts` is a short read for which the replica itself must be up to date.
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
