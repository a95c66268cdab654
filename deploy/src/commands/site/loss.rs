//! Refuses to purge a whole site while its origins are down: the cache is then its only copy.
//!
//! Edges decide that, for commands and the console alike. One that does not respond in time, or
//! that the token cannot query, knows of no outage.

use std::time::Duration;

use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::site_change::{LossQuery, LossVerdict};
use meridian_report::client::Client;
use serde_json::Value;
use tokio::time::timeout;

use crate::commands::config::site::SITE_PREFIX;
use crate::commands::traffic::edges::run_calls;
use crate::error::CommandError;
use crate::target::Target;

/// Includes an edge's probe of the origin, which takes up to a second.
const EDGE_TIMEOUT: Duration = Duration::from_secs(2);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks a write of `value` to the register `key`; `None` removes it. With `purge`, a purge of the
/// site follows.
pub(crate) async fn check_change(
    target: &Target,
    key: &str,
    value: Option<&Value>,
    purge: bool,
) -> Result<(), CommandError> {
    let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(()) };
    check_edges(list_clients(target).await, &LossQuery::for_change(name, value, purge)).await
}

pub(crate) async fn check_purge(target: &Target, spec: &PurgeSpec) -> Result<(), CommandError> {
    let Some(query) = LossQuery::for_purge(spec) else { return Ok(()) };
    check_edges(list_clients(target).await, &query).await
}

/// Like [`check_purge`], for an edge without a control plane. `edge` needs the scope `operate`.
pub(crate) async fn check_edge_purge(edge: Client, spec: &PurgeSpec) -> Result<(), CommandError> {
    let Some(query) = LossQuery::for_purge(spec) else { return Ok(()) };
    check_edges(vec![edge], &query).await
}

async fn list_clients(target: &Target) -> Vec<Client> {
    let Ok(Ok(edges)) = timeout(LIST_TIMEOUT, target.edges()).await else { return Vec::new() };
    edges.iter().filter_map(|edge| target.edge_operator(edge).ok()).collect()
}

async fn check_edges(edges: Vec<Client>, query: &LossQuery) -> Result<(), CommandError> {
    let calls = edges.into_iter().map(|edge| {
        let query = query.clone();
        async move {
            let verdict =
                timeout(EDGE_TIMEOUT, edge.post::<LossVerdict>("/v1/loss-checks", &query));
            verdict.await.ok()?.ok()?.loss
        }
    });
    match run_calls(calls).await.into_iter().flatten().next() {
        Some(loss) => {
            Err(CommandError::Failed(format!("{loss}. Wait for the origin, or add --force")))
        }
        None => Ok(()),
    }
}
