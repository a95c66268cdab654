//! Shares rate limit counts between the edges of a region. No request waits for this exchange.
//!
//! The [`heartbeat`](super::heartbeat) tasks send the new counts at least four times a second.
//! Until the other edges receive them, each edge admits the full limit; then all reject requests
//! until the rate is met again. Edges without a common replica count on their own, so a client that
//! reaches every side of a partition gets the limit from each.
//!
//! # Invariants
//! - A batch is counted once, however many replicas deliver it.

use std::collections::{BTreeMap, HashMap, VecDeque};

use meridian_config::units::NodeName;
use meridian_control_wire::limits::{
    BatchCursor, LimitBatch, LimitReport, LimitResponse, MAX_BATCH_BYTES,
};
use meridian_edge_access::limit::decide::Limit;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::state::Edge;
use parking_lot::Mutex;

/// Max batches retained for replicas that are slow to respond.
const MAX_BATCHES: usize = 32;

/// Max number of other edges that are tracked.
const MAX_EDGES: usize = 4_096;

/// This edge's side of the exchange.
pub(crate) struct LimitExchange {
    /// A random ID of this process.
    run_id: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of the last batch.
    last: u64,
    batches: VecDeque<LimitBatch>,
    received: HashMap<NodeName, ReplayWindow>,
}

/// Progress of the exchange with one replica.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExchangeProgress {
    /// Number of the last batch sent to the replica.
    sent: u64,
    cursor: Option<BatchCursor>,
}

/// Sliding window of the batches received from another edge, to detect duplicates.
#[derive(Debug, Clone, Copy, Default)]
struct ReplayWindow {
    run_id: u64,
    last: u64,
    /// One bit for each of the 64 batches before `last`.
    bitmap: u64,
}

impl ReplayWindow {
    /// Records the batch `number`. `false`: it is a duplicate, or older than the window.
    fn insert(&mut self, run_id: u64, number: u64) -> bool {
        // The other edge has restarted, so its batch numbers start over.
        if run_id != self.run_id {
            *self = Self { run_id, last: number, bitmap: 0 };
            return true;
        }
        let bit = |distance: u64| {
            let offset = distance.checked_sub(1).and_then(|offset| u32::try_from(offset).ok());
            offset.and_then(|offset| 1_u64.checked_shl(offset)).unwrap_or(0)
        };
        if let Some(ahead) = number.checked_sub(self.last).filter(|ahead| *ahead > 0) {
            let shift = u32::try_from(ahead).unwrap_or(u32::MAX);
            self.bitmap = self.bitmap.checked_shl(shift).unwrap_or(0) | bit(ahead);
            self.last = number;
            return true;
        }
        let bit = bit(self.last - number);
        let is_new = self.bitmap & bit == 0 && bit != 0;
        self.bitmap |= bit;
        is_new
    }
}

/// The region-wide rate limits of all sites, with their names in the exchange.
fn list_shared_limits(sites: &Sites) -> impl Iterator<Item = (String, &Limit)> {
    sites.all().iter().flat_map(|site| {
        let shared = site.limits().filter(|limit| limit.config.region);
        shared.map(|limit| (format!("{}/{}", site.name, limit.name), limit))
    })
}

impl LimitExchange {
    pub(crate) fn new() -> Self {
        Self { run_id: rand::random(), state: Mutex::default() }
    }

    /// Whether a site of this edge has a region-wide limit.
    pub(crate) fn is_used(edge: &Edge) -> bool {
        list_shared_limits(&edge.sites.load()).next().is_some()
    }

    /// Builds the report for a replica. `None`: no site of this edge has a region-wide limit.
    pub(crate) fn build_report(
        &self,
        edge: &Edge,
        progress: ExchangeProgress,
    ) -> Option<LimitReport> {
        let sites = edge.sites.load();
        let mut limits = list_shared_limits(&sites).peekable();
        limits.peek()?;
        let mut batch = LimitBatch::default();
        for (name, limit) in limits {
            if batch.estimated_size() > MAX_BATCH_BYTES / 2 {
                break; // the rest goes with the next report
            }
            let unreported = limit.take_unreported().into_iter();
            let unreported: BTreeMap<_, _> =
                unreported.map(|(key, n)| (key.to_string(), n)).collect();
            if !unreported.is_empty() {
                batch.counts.insert(name, unreported);
            }
        }
        let mut state = self.state.lock();
        if !batch.counts.is_empty() {
            state.last += 1;
            batch.number = state.last;
            state.batches.push_back(batch);
            if state.batches.len() > MAX_BATCHES {
                state.batches.pop_front();
            }
        }
        // After a long outage, send only the newest batches: a replica limits the size of a report.
        let mut bytes = 0;
        let fits = |batch: &&LimitBatch| {
            bytes += batch.estimated_size();
            batch.number > progress.sent && bytes <= MAX_BATCH_BYTES
        };
        let mut batches: Vec<_> = state.batches.iter().rev().take_while(fits).cloned().collect();
        batches.reverse();
        Some(LimitReport { run: self.run_id, batches, heard: progress.cursor })
    }

    /// Adds the counts of other edges. Returns the progress after `report`.
    pub(crate) fn apply_response(
        &self,
        edge: &Edge,
        progress: ExchangeProgress,
        report: &LimitReport,
        response: LimitResponse,
    ) -> ExchangeProgress {
        let sites = edge.sites.load();
        let now = edge.clock.mono().saturating_duration_since(edge.started_at);
        for batch in response.told {
            let is_new = {
                let mut state = self.state.lock();
                if state.received.len() >= MAX_EDGES && !state.received.contains_key(&batch.edge) {
                    state.received.clear();
                }
                let received = state.received.entry(batch.edge).or_default();
                received.insert(batch.run, batch.batch.number)
            };
            if !is_new {
                continue;
            }
            for (name, limit) in list_shared_limits(&sites) {
                for (key, requests) in batch.batch.counts.get(&name).into_iter().flatten() {
                    if let Ok(key) = key.parse() {
                        limit.add_reported(key, *requests, now);
                    }
                }
            }
        }
        let sent = report.batches.last().map_or(progress.sent, |last| last.number);
        ExchangeProgress { sent, cursor: Some(response.heard) }
    }
}

#[cfg(test)]
mod tests {
    use super::ReplayWindow;

    #[test]
    fn each_batch_counts_once() {
        let mut received = ReplayWindow::default();
        let rows = [
            (7, 1, true),
            (7, 1, false),
            (7, 3, true),
            (7, 2, true),
            (7, 2, false),
            (7, 3, false),
            (7, 67, true),
            (7, 3, false),
            (7, 4, true),
            (7, 2, false), // too old to tell
            (7, 500, true),
            (7, 67, false),
            (7, 499, true),
            (8, 1, true), // the edge has restarted
            (8, 1, false),
            (8, 2, true),
        ];
        for (run, number, want) in rows {
            assert_eq!(received.insert(run, number), want, "{run}, {number}");
        }
    }
}
