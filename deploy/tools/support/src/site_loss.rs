//! Refuses to purge a whole site while its origins are down: the cache is then its only copy.

use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::site_change::LossQuery;
use meridian_report::client::Client;
use meridian_report::edges::Edge;
use meridian_report::sites::SITE_PREFIX;
use meridian_report::sites::loss::find_loss;
use serde_json::Value;
use tokio::time::timeout;

use crate::error::CommandError;
use crate::target::Target;

const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks a write of `value` to the register `key`; `None` removes it. With `purge`, a purge of the
/// site follows.
pub async fn check_change(
    target: &Target,
    key: &str,
    value: Option<&Value>,
    purge: bool,
) -> Result<(), CommandError> {
    let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(()) };
    check_edges(&list_edges(target).await, &LossQuery::for_change(name, value, purge)).await
}

pub async fn check_purge(target: &Target, spec: &PurgeSpec) -> Result<(), CommandError> {
    let Some(query) = LossQuery::for_purge(spec) else { return Ok(()) };
    check_edges(&list_edges(target).await, &query).await
}

/// Like [`check_purge`], for an edge without a control plane. `edge` needs the scope `operate`.
pub async fn check_edge_purge(edge: Client, spec: &PurgeSpec) -> Result<(), CommandError> {
    let Some(query) = LossQuery::for_purge(spec) else { return Ok(()) };
    check_edges(&[Edge { name: String::new(), region: String::new(), api: edge }], &query).await
}

async fn list_edges(target: &Target) -> Vec<Edge> {
    let Ok(Ok(edges)) = timeout(LIST_TIMEOUT, target.edges()).await else { return Vec::new() };
    target.connect_edges(&edges, Scope::Operate).unwrap_or_default()
}

async fn check_edges(edges: &[Edge], query: &LossQuery) -> Result<(), CommandError> {
    match find_loss(edges, query).await {
        Some(loss) => {
            Err(CommandError::Failed(format!("{loss}. Wait for the origin, or add --force")))
        }
        None => Ok(()),
    }
}
