//! Limits that the edges of a region count together: tells the others who asks often here, and hears it
//! from them. No request waits for that.
//!
//! Each heartbeat takes with it what was counted since the last one ([`heartbeat`](super::heartbeat)).
//! Until the others know it, each edge lets pass what the limit allows, and then all refuse until the rate
//! is kept again. Edges that no replica connects count by themselves: a client that reaches all parts of a
//! cut region gets the limit from each.
//!
//! # Invariants
//! - A batch counts once, whatever replicas it comes from.

use std::collections::{BTreeMap, HashMap, VecDeque};

use meridian_config::units::NodeName;
use meridian_control_wire::limits::{Heard, LimitBatch, LimitNews, LimitReport, MAX_BYTES};
use meridian_edge_access::limit::decide::Limit;
use parking_lot::Mutex;

use crate::site::Sites;
use crate::state::Edge;

/// Batches that are kept for replicas that do not answer at once.
const MAX_KEPT: usize = 32;

/// Names of other edges that are remembered.
const MAX_EDGES: usize = 4_096;

/// The edge's part in the exchange.
pub(crate) struct LimitExchange {
    /// A random number of this process.
    run: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of the last batch.
    last: u64,
    kept: VecDeque<LimitBatch>,
    received: HashMap<NodeName, Received>,
}

/// How far the exchange with one replica is.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Told {
    /// Number of the last batch that it has.
    sent: u64,
    heard: Option<Heard>,
}

/// The last batches of another edge that have arrived.
#[derive(Debug, Clone, Copy, Default)]
struct Received {
    run: u64,
    last: u64,
    /// One bit for each of the 64 batches before `last`.
    before: u64,
}

impl Received {
    /// Notes the batch `number`. `false`: it has arrived before, or is too old to tell.
    fn is_new(&mut self, run: u64, number: u64) -> bool {
        if run != self.run {
            *self = Self { run, last: number, before: 0 };
            return true;
        }
        let bit = |back: u64| {
            let place = back.checked_sub(1).and_then(|place| u32::try_from(place).ok());
            place.and_then(|place| 1_u64.checked_shl(place)).unwrap_or(0)
        };
        if let Some(ahead) = number.checked_sub(self.last).filter(|ahead| *ahead > 0) {
            let shift = u32::try_from(ahead).unwrap_or(u32::MAX);
            self.before = self.before.checked_shl(shift).unwrap_or(0) | bit(ahead);
            self.last = number;
            return true;
        }
        let bit = bit(self.last - number);
        let is_new = self.before & bit == 0 && bit != 0;
        self.before |= bit;
        is_new
    }
}

/// The limits of all sites that edges count together, with the names that edges have for them.
fn shared(sites: &Sites) -> impl Iterator<Item = (String, &Limit)> {
    sites.all().iter().flat_map(|site| {
        let shared = site.limits().filter(|limit| limit.config.region);
        shared.map(|limit| (format!("{}/{}", site.name, limit.name), limit))
    })
}

impl LimitExchange {
    pub(crate) fn new() -> Self {
        Self { run: rand::random(), state: Mutex::default() }
    }

    /// What a replica is to be told. `None`: no site of this edge has such a limit.
    pub(crate) fn report(&self, edge: &Edge, told: Told) -> Option<LimitReport> {
        let sites = edge.sites.load();
        let mut limits = shared(&sites).peekable();
        limits.peek()?;
        let mut batch = LimitBatch::default();
        for (name, limit) in limits {
            if batch.bytes() > MAX_BYTES / 2 {
                break; // the rest goes with the next heartbeat
            }
            let untold = limit.take_untold().into_iter();
            let untold: BTreeMap<_, _> = untold.map(|(who, n)| (who.to_string(), n)).collect();
            if !untold.is_empty() {
                batch.counts.insert(name, untold);
            }
        }
        let mut state = self.state.lock();
        if !batch.counts.is_empty() {
            state.last += 1;
            batch.number = state.last;
            state.kept.push_back(batch);
            if state.kept.len() > MAX_KEPT {
                state.kept.pop_front();
            }
        }
        // After a long silence only the newest: a replica takes no more at once.
        let mut bytes = 0;
        let fits = |batch: &&LimitBatch| {
            bytes += batch.bytes();
            batch.number > told.sent && bytes <= MAX_BYTES
        };
        let mut batches: Vec<_> = state.kept.iter().rev().take_while(fits).cloned().collect();
        batches.reverse();
        Some(LimitReport { run: self.run, batches, heard: told.heard })
    }

    /// Adds what others have counted. Returns how far the exchange is after `report`.
    pub(crate) fn hear(
        &self,
        edge: &Edge,
        told: Told,
        report: &LimitReport,
        news: LimitNews,
    ) -> Told {
        let sites = edge.sites.load();
        let now = edge.clock.mono().saturating_duration_since(edge.began);
        for batch in news.told {
            let is_new = {
                let mut state = self.state.lock();
                if state.received.len() >= MAX_EDGES && !state.received.contains_key(&batch.edge) {
                    state.received.clear();
                }
                let received = state.received.entry(batch.edge).or_default();
                received.is_new(batch.run, batch.batch.number)
            };
            if !is_new {
                continue;
            }
            for (name, limit) in shared(&sites) {
                for (who, requests) in batch.batch.counts.get(&name).into_iter().flatten() {
                    if let Ok(who) = who.parse() {
                        limit.add_told(who, *requests, now);
                    }
                }
            }
        }
        let sent = report.batches.last().map_or(told.sent, |last| last.number);
        Told { sent, heard: Some(news.heard) }
    }
}

#[cfg(test)]
mod tests {
    use super::Received;

    #[test]
    fn each_batch_counts_once() {
        let mut received = Received::default();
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
            assert_eq!(received.is_new(run, number), want, "{run}, {number}");
        }
    }
}
