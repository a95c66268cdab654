//! `--count`: how many stored responses a purge has removed, according to the edges.
//!
//! A purge touches no stored response, so that it is fast; a sweep removes them later. Each edge
//! sweeps before the purge and after it, and the difference of its counter is the answer. Purges of
//! others at the same moment are in it.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::edge_admin::SweepReceipt;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::error::{CommandError, chain};
use crate::output::notice;
use crate::target::Target;

/// Time limit of a sweep, which reads the whole store.
pub(super) const SWEEP: Duration = Duration::from_secs(30);

/// The counters of the edges before the purge.
pub(super) struct Count {
    edges: Vec<(String, Client)>,
    before: BTreeMap<String, u64>,
}

impl Count {
    /// Sweeps all edges, so that only later purges count.
    pub(super) async fn begin(target: &Target) -> Result<Self, CommandError> {
        let mut edges = Vec::new();
        for edge in target.edges_in(None).await? {
            let client = Client::of_edge(&edge.admin, target.edge_token())?.within(SWEEP);
            edges.push((edge.name.to_string(), client));
        }
        let before = swept(&edges).await;
        Ok(Self { edges, before })
    }

    /// Sweeps them again; the number of responses that were removed in between.
    pub(super) async fn end(mut self) -> u64 {
        self.edges.retain(|(name, _)| self.before.contains_key(name));
        let after = swept(&self.edges).await;
        let removed = |(name, after): (&String, &u64)| {
            after.saturating_sub(self.before.get(name).copied().unwrap_or_default())
        };
        after.iter().map(removed).sum()
    }
}

/// The counter of each edge after a sweep. Edges that do not answer are reported and left out.
async fn swept(edges: &[(String, Client)]) -> BTreeMap<String, u64> {
    let mut sweeps = JoinSet::new();
    for (name, client) in edges.iter().cloned() {
        sweeps.spawn(async move {
            let swept = client.post::<SweepReceipt>("/v1/sweeps", &Value::Null).await;
            (name, swept)
        });
    }
    let mut counters = BTreeMap::new();
    for (name, swept) in sweeps.join_all().await {
        match swept {
            Ok(receipt) => {
                counters.insert(name, receipt.removed);
            }
            Err(error) => notice(&format!("{name} is not counted: {}", chain(&error))),
        }
    }
    counters
}
