//! Relays rate limit counters between the edges of a region. Pure state of one replica.
//!
//! # Invariants
//! - Reads no clock.
//! - An edge never receives its own reports.
//! - Memory is bounded: batches older than [`BATCH_TTL`] are dropped, since the rates that they
//!   describe are outdated.
//!
//! Deliberately not replicated: edges report to every replica, so a restarted one is up to date
//! after one heartbeat.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use meridian_config::units::{NodeName, Region};
use meridian_control_wire::limits::{
    BatchCursor, LimitReport, LimitResponse, MAX_BATCH_BYTES, PeerBatch,
};

/// How long a batch is retained for edges to fetch.
const BATCH_TTL: Duration = Duration::from_secs(5);

/// Max queued batches per region.
const MAX_BATCHES: usize = 1_024;

/// The reported batches, by region.
#[derive(Debug)]
pub(crate) struct LimitRelay {
    run_id: u64,
    regions: BTreeMap<Region, RegionQueue>,
}

#[derive(Debug, Default)]
struct RegionQueue {
    last_seq: u64,
    entries: VecDeque<QueuedBatch>,
}

#[derive(Debug)]
struct QueuedBatch {
    seq: u64,
    received_at: Instant,
    peer_batch: PeerBatch,
}

impl LimitRelay {
    /// An empty relay; `run_id` is a random ID of this process.
    pub(crate) const fn new(run_id: u64) -> Self {
        Self { run_id, regions: BTreeMap::new() }
    }

    /// Queues the report of an edge, and returns the batches that the other edges of its region
    /// have reported since its cursor.
    pub(crate) fn exchange(
        &mut self,
        region: &Region,
        edge: &NodeName,
        report: LimitReport,
        now: Instant,
    ) -> LimitResponse {
        let queue = self.regions.entry(region.clone()).or_default();
        for batch in
            report.batches.into_iter().filter(|batch| batch.estimated_size() <= MAX_BATCH_BYTES)
        {
            queue.last_seq += 1;
            let relayed = PeerBatch { edge: edge.clone(), run: report.run, batch };
            queue.entries.push_back(QueuedBatch {
                seq: queue.last_seq,
                received_at: now,
                peer_batch: relayed,
            });
        }
        let is_old =
            |entry: &QueuedBatch| now.saturating_duration_since(entry.received_at) > BATCH_TTL;
        while queue.entries.len() > MAX_BATCHES || queue.entries.front().is_some_and(is_old) {
            queue.entries.pop_front();
        }
        // A cursor from another relay process is meaningless here: start at the end of the queue.
        let cursor = report.heard.filter(|cursor| cursor.replica == self.run_id);
        let mut seq = cursor.map_or(queue.last_seq, |cursor| cursor.place);
        let mut relayed = Vec::new();
        let mut bytes = 0;
        let unseen = queue.entries.iter().skip_while(|entry| entry.seq <= seq);
        for entry in unseen.collect::<Vec<_>>() {
            if entry.peer_batch.edge != *edge {
                bytes += entry.peer_batch.batch.estimated_size();
                if bytes > MAX_BATCH_BYTES {
                    break; // the rest is sent with the next response
                }
                relayed.push(entry.peer_batch.clone());
            }
            seq = entry.seq;
        }
        LimitResponse { heard: BatchCursor { replica: self.run_id, place: seq }, told: relayed }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_node::sys;
    use meridian_control_wire::limits::LimitBatch;

    use super::*;

    fn batch(number: u64, counts: usize) -> LimitBatch {
        let counts: BTreeMap<_, _> = (0..counts).map(|n| (format!("a:{n:x}"), 1)).collect();
        LimitBatch { number, counts: [("shop/login".to_owned(), counts)].into() }
    }

    /// The numbers that `edge` hears after telling `batches`.
    fn hears(
        board: &mut LimitRelay,
        edge: &str,
        heard: &mut Option<BatchCursor>,
        batches: Vec<LimitBatch>,
        now: Instant,
    ) -> Vec<u64> {
        let region = if edge.starts_with("fra") { "fra" } else { "nrt" };
        let report = LimitReport { run: 1, batches, heard: *heard };
        let (region, edge) = (region.parse().unwrap(), edge.parse().unwrap());
        let news = board.exchange(&region, &edge, report, now);
        *heard = Some(news.heard);
        news.told.into_iter().map(|told| told.batch.number).collect()
    }

    #[test]
    fn edges_hear_of_others_in_their_region_once() {
        let (mut board, now) = (LimitRelay::new(7), sys::now());
        let (mut one, mut other, mut far) = (None, None, None);
        assert_eq!(hears(&mut board, "fra-1", &mut one, vec![batch(1, 1)], now), [0; 0]);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), [0; 0], "told before");
        assert_eq!(hears(&mut board, "nrt-1", &mut far, vec![], now), [0; 0]);
        assert_eq!(
            hears(&mut board, "fra-1", &mut one, vec![batch(2, 1), batch(3, 1)], now),
            [0; 0]
        );
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![batch(9, 1)], now), [2, 3]);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), [0; 0]);
        assert_eq!(hears(&mut board, "fra-1", &mut one, vec![], now), [9]);
        assert_eq!(hears(&mut board, "nrt-1", &mut far, vec![], now), [0; 0], "another region");
        // After a restart of the replica, old places mean nothing.
        let mut board = LimitRelay::new(8);
        assert_eq!(hears(&mut board, "fra-1", &mut one, vec![batch(4, 1)], now), [0; 0]);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), [0; 0]);
    }

    #[test]
    fn answers_and_memory_are_bounded() {
        let (mut board, now) = (LimitRelay::new(7), sys::now());
        let (mut one, mut other) = (None, None);
        hears(&mut board, "fra-2", &mut other, vec![], now);
        let many = (1..=5).map(|number| batch(number, 900)).collect(); // 18 KB each
        hears(&mut board, "fra-1", &mut one, many, now);
        for want in [&[1, 2][..], &[3, 4], &[5], &[]] {
            assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), want);
        }
        let many = (1..=2_000).map(|number| batch(number, 1)).collect();
        hears(&mut board, "fra-1", &mut one, many, now);
        assert_eq!(
            board.regions.values().map(|notes| notes.entries.len()).sum::<usize>(),
            MAX_BATCHES
        );
        let later = now + BATCH_TTL + Duration::from_millis(1);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], later), [0; 0]);
    }
}
