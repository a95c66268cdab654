//! `meridian purge` for an edge without a control plane, which applies the purge before it
//! responds.

use meridian_config::shared::Scope;
use meridian_control_wire::edge_admin::{EdgePurgeReceipt, SweepReceipt};
use meridian_control_wire::purge::{Delivery, PurgeSpec};
use meridian_control_wire::wait::PurgeWait;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::purge_text::{format_removed, format_scoped};
use meridian_support::purging::describe_failure;
use meridian_support::site_loss::check_edge_purge;
use meridian_support::target::single_edge::SingleEdge;
use serde::Serialize;
use serde_json::Value;

use crate::cli::purge::PurgeRequestArgs;
use crate::commands::purge::batches::join_batches;
use crate::commands::purge::count::SWEEP_TIMEOUT;

/// The result of a purge at one edge. Repeats the applicable fields of `PurgeOutcome`.
#[derive(Debug, Serialize)]
struct EdgeOutcome {
    #[serde(flatten)]
    receipt: EdgePurgeReceipt,
    edges: Delivery,
    wait: String,
    missing: [String; 0],
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<u64>,
}

pub(super) async fn purge_at_edge(
    edge: &SingleEdge,
    args: &PurgeRequestArgs,
    batches: &[PurgeSpec],
) -> Result<(), CommandError> {
    if matches!(args.wait, PurgeWait::Region(_)) {
        return Err(edge.refuse("--wait region:R"));
    }
    if args.idempotency_key.is_some() {
        return Err(edge.refuse("--idempotency-key"));
    }
    let client = edge.connect(Scope::Purge).await?.with_timeout(args.timeout.get());
    let before = if args.count { Some(sweep(edge).await?) } else { None };
    if !args.force
        && let Ok(operator) = edge.connect(Scope::Operate).await
    {
        check_edge_purge(operator, &join_batches(args, batches)).await?;
    }
    let mut last = None;
    for (index, batch) in batches.iter().enumerate() {
        let sent = client.post::<EdgePurgeReceipt>("/v1/purges", batch).await;
        let receipt =
            sent.map_err(|error| describe_failure(batches, index, explain_error(edge, error)))?;
        edge.check_name(&receipt.edge)?;
        last = Some(receipt);
    }
    let receipt = last.ok_or_else(|| CommandError::Usage("nothing to purge".to_owned()))?;
    let removed = match before {
        Some(before) => Some(sweep(edge).await?.saturating_sub(before)),
        None => None,
    };
    let edges = Delivery { total: 1, acked: 1, ..Delivery::default() };
    let outcome = EdgeOutcome { receipt, edges, wait: args.wait.to_string(), missing: [], removed };
    write_result(&outcome, Format::from_flag(args.target.json), |shown| {
        format_text(&join_batches(args, batches), shown)
    })
}

/// Runs a sweep. Returns the number of purged responses that the edge has removed so far.
async fn sweep(edge: &SingleEdge) -> Result<u64, CommandError> {
    let client = edge.connect(Scope::Operate).await?.with_timeout(SWEEP_TIMEOUT);
    Ok(client.post::<SweepReceipt>("/v1/sweeps", &Value::Null).await?.removed)
}

fn explain_error(edge: &SingleEdge, error: ClientError) -> CommandError {
    match &error {
        ClientError::Rejected { code: Some(code), .. } if code == "has_control_plane" => {
            CommandError::Usage(format!(
                "nothing was purged: this edge has a control plane, which sends purges to all \
                 edges; use {}",
                edge.suggest_control()
            ))
        }
        _ => error.into(),
    }
}

fn format_text(request: &PurgeSpec, outcome: &EdgeOutcome) -> String {
    let verb = if request.soft { "soft-purged" } else { "purged" };
    let what = format_scoped(&request.selectors, request.site.as_deref(), request.except_immutable);
    let mut lines = vec![format!("{verb} {what}, at {}", outcome.receipt.edge)];
    lines.extend(outcome.removed.map(format_removed));
    lines.join(
        "
",
    )
}
