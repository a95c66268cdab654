//! `meridian purge` for an edge without a control plane, which applies the purge before it
//! responds.

use meridian_config::shared::Scope;
use meridian_control_wire::edge_admin::{EdgePurgeResult, SweepReceipt};
use meridian_control_wire::purge::{Delivery, PurgeSpec};
use meridian_control_wire::selector::Selector;
use meridian_control_wire::wait::PurgeWait;
use serde::Serialize;
use serde_json::Value;

use crate::cli::purge::PurgeRequestArgs;
use crate::client::error::ClientError;
use crate::commands::purge::count::SWEEP_TIMEOUT;
use crate::commands::purge::format::format_selectors;
use crate::error::CommandError;
use crate::output::{Format, write_result};
use crate::target::single_edge::SingleEdge;

/// The result of a purge at one edge. Repeats the applicable fields of `PurgeOutcome`.
#[derive(Debug, Serialize)]
struct EdgeOutcome {
    #[serde(flatten)]
    result: EdgePurgeResult,
    edges: Delivery,
    wait: String,
    missing: [String; 0],
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<u64>,
}

/// Purges at `edge`. `arguments` has one list of selectors per command-line argument, as an
/// ambiguous argument yields several.
pub(super) async fn purge_at_edge(
    edge: &SingleEdge,
    args: &PurgeRequestArgs,
    arguments: &[Vec<Selector>],
) -> Result<(), CommandError> {
    if matches!(args.wait, PurgeWait::Region(_)) {
        return Err(edge.refuse("--wait region:R"));
    }
    if args.idempotency_key.is_some() {
        return Err(edge.refuse("--idempotency-key"));
    }
    let client = edge.connect(Scope::Purge).await?.with_timeout(args.timeout.get());
    let before = if args.count { Some(sweep(edge).await?) } else { None };
    let request =
        PurgeSpec { site: args.site.clone(), ..PurgeSpec::new(arguments.concat(), args.soft) };
    let result: EdgePurgeResult =
        client.post("/v1/purges", &request).await.map_err(|error| explain_error(edge, error))?;
    edge.check_name(&result.receipt.edge)?;
    let removed = match before {
        Some(before) => Some(sweep(edge).await?.saturating_sub(before)),
        None => None,
    };
    let edges = Delivery { total: 1, acked: 1, ..Delivery::default() };
    let outcome = EdgeOutcome { result, edges, wait: args.wait.to_string(), missing: [], removed };
    if outcome.result.unmatched.len() < request.selectors.len() {
        write_result(&outcome, Format::from_flag(args.target.json), |shown| {
            format_text(&request, shown)
        })?;
    }
    let is_unmatched = |selector: &Selector| outcome.result.unmatched.contains(selector);
    let failed = arguments.iter().filter(|alternatives| alternatives.iter().all(is_unmatched));
    match failed.flatten().cloned().collect::<Vec<_>>().as_slice() {
        [] => Ok(()),
        failed => Err(CommandError::Failed(format!(
            "not purged: {}: the edge has no such site; give the whole URL, with a host of the site",
            format_selectors(failed)
        ))),
    }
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
    let EdgePurgeResult { receipt, unmatched } = &outcome.result;
    let verb = if request.soft { "soft-purged" } else { "purged" };
    let mut purged = request.selectors.clone();
    purged.retain(|selector| !unmatched.contains(selector));
    let removed = outcome.removed.map(|count| {
        format!("\nremoved {count} cached {}", if count == 1 { "response" } else { "responses" })
    });
    format!(
        "{verb} {}, at {}{}",
        format_selectors(&purged),
        receipt.edge,
        removed.unwrap_or_default()
    )
}
