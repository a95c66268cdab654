//! Finds out whether a step would purge a whole site while its origins are down: the cache is then
//! its only copy.

use std::time::Duration;

use meridian_control_wire::site_change::{LossQuery, LossVerdict};
use tokio::time::timeout;

use crate::edges::{Edge, call_edges};

/// Includes an edge's probe of the origin, which takes up to a second.
const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The loss that the first of `edges` reports, as a sentence. One that does not respond in time, or
/// that the token cannot query, knows of no outage.
pub async fn find_loss(edges: &[Edge], query: &LossQuery) -> Option<String> {
    let verdicts = call_edges(edges, |edge| {
        timeout(EDGE_TIMEOUT, edge.api.post::<LossVerdict>("/v1/loss-checks", query))
    });
    verdicts.await.into_iter().find_map(|(_, verdict)| verdict.ok()?.ok()?.loss)
}
