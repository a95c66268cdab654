//! `meridian reload FILE --control URL`: reloads each edge once a copy of the files has reached it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use meridian_config::shared::Scope;
use meridian_control_node::sys;
use meridian_control_wire::reload::ReloadReceipt;
use meridian_control_wire::{EdgeState, Edges};
use meridian_edge::hash_config_files;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::retry::retry_call;
use meridian_support::target::Target;
use serde_json::json;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the receipts by edge. Edges are listed in each round, because a rollout may replace
/// those that cannot use the new files.
pub(super) async fn reload_edges(
    target: &Target,
    file: &Path,
    timeout: Duration,
    force: bool,
) -> Result<BTreeMap<String, ReloadReceipt>, CommandError> {
    let hash = hash_config_files(file)
        .map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))?;
    let deadline = sys::now() + timeout;
    let mut receipts = BTreeMap::new();
    loop {
        let listed: Edges =
            retry_call(async || target.control.get_edge_state("/v1/edges").await).await?;
        let mut calls = Vec::new();
        for edge in
            listed.edges.into_iter().filter(|edge| !receipts.contains_key(edge.name.as_str()))
        {
            let token = target.tokens.select_for_edge(Scope::Operate);
            let client = Client::for_edge(&edge.admin.to_string(), token)?;
            let path = format!("/v1/reload?files={hash}&force={force}");
            calls
                .push(async move { (edge, client.post::<ReloadReceipt>(&path, &json!({})).await) });
        }
        let mut pending = Vec::new();
        let mut skipped = Vec::new();
        for (edge, result) in join_all(calls).await {
            match result {
                Ok(receipt) => drop(receipts.insert(edge.name.to_string(), receipt)),
                Err(error @ ClientError::Rejected { status: StatusCode::UNAUTHORIZED, .. }) => {
                    return Err(error.into());
                }
                Err(error) if error.is_retryable() && edge.state != EdgeState::Healthy => {
                    skipped.push(edge.name.to_string());
                }
                Err(error) => pending.push(format!("{}: {}", edge.name, error_chain(&error))),
            }
        }
        if pending.is_empty() {
            if !skipped.is_empty() {
                print_notice(&format!("down, and so not reloaded: {}", skipped.join(", ")));
            }
            return Ok(receipts);
        }
        if sys::now() >= deadline {
            let pending = pending.join("\n");
            return Err(CommandError::Failed(format!("not reloaded within --timeout:\n{pending}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}
