//! `--count`: how many cached responses a purge has removed, according to the edges.
//!
//! To be fast, a purge touches no cached response; a sweep removes them later. Each edge sweeps
//! before and after the purge, and the difference of its counter is the result. Concurrent purges
//! by others are included.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::edge_admin::SweepReceipt;
use meridian_report::client::Client;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::target::Target;
use serde_json::Value;
use tokio::task::JoinSet;

/// Timeout of a sweep, which scans the entire cache.
pub(super) const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);

/// The counters of the edges before the purge.
pub(super) struct RemovalCounter {
    edges: Vec<(String, Client)>,
    before: BTreeMap<String, u64>,
}

impl RemovalCounter {
    /// Sweeps all edges, so that only later purges are counted.
    pub(super) async fn begin(target: &Target) -> Result<Self, CommandError> {
        let mut edges = Vec::new();
        for edge in target.edges_in(None).await? {
            let client = target.edge_operator(&edge)?.with_timeout(SWEEP_TIMEOUT);
            edges.push((edge.name.to_string(), client));
        }
        let before = sweep_all(&edges).await;
        Ok(Self { edges, before })
    }

    /// Sweeps the edges again. Returns the number of responses removed in between.
    pub(super) async fn end(mut self) -> u64 {
        self.edges.retain(|(name, _)| self.before.contains_key(name));
        let after = sweep_all(&self.edges).await;
        let removed = |(name, after): (&String, &u64)| {
            after.saturating_sub(self.before.get(name).copied().unwrap_or_default())
        };
        after.iter().map(removed).sum()
    }
}

/// The counter of each edge after a sweep. Edges that do not respond are reported and skipped.
async fn sweep_all(edges: &[(String, Client)]) -> BTreeMap<String, u64> {
    let mut sweeps = JoinSet::new();
    for (name, client) in edges.iter().cloned() {
        sweeps.spawn(async move {
            let result = client.post::<SweepReceipt>("/v1/sweeps", &Value::Null).await;
            (name, result)
        });
    }
    let mut counters = BTreeMap::new();
    for (name, result) in sweeps.join_all().await {
        match result {
            Ok(receipt) => {
                counters.insert(name, receipt.removed);
            }
            Err(error) => print_notice(&format!("{name} is not counted: {}", error_chain(&error))),
        }
    }
    counters
}
