//! What the edges of a region have told each other of clients that ask often. Pure state of one replica.
//!
//! # Invariants
//! - Reads no clock.
//! - An edge never hears what it has told itself.
//! - Memory is bounded: what is older than [`KEPT`] is forgotten, and counts no more: the rates that it
//!   was about have gone on.
//!
//! Absent on purpose: replication. Edges tell every replica, so one that restarts knows all that matters
//! after a heartbeat.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use meridian_config::units::{NodeName, Region};
use meridian_control_wire::limits::{Heard, LimitNews, LimitReport, MAX_BYTES, ToldBatch};

/// How long a batch waits for edges to ask.
const KEPT: Duration = Duration::from_secs(5);

/// Most batches that wait in a region.
const MAX_KEPT: usize = 1_024;

/// What was told, by region.
#[derive(Debug)]
pub(crate) struct LimitBoard {
    run: u64,
    regions: BTreeMap<Region, Notes>,
}

#[derive(Debug, Default)]
struct Notes {
    last: u64,
    kept: VecDeque<Note>,
}

#[derive(Debug)]
struct Note {
    place: u64,
    at: Instant,
    told: ToldBatch,
}

impl LimitBoard {
    /// An empty board; `run` is a random number of this process.
    pub(crate) const fn new(run: u64) -> Self {
        Self { run, regions: BTreeMap::new() }
    }

    /// Takes the report of an edge, and returns what the others have told since its last one.
    pub(crate) fn exchange(
        &mut self,
        region: &Region,
        edge: &NodeName,
        report: LimitReport,
        now: Instant,
    ) -> LimitNews {
        let notes = self.regions.entry(region.clone()).or_default();
        for batch in report.batches.into_iter().filter(|batch| batch.bytes() <= MAX_BYTES) {
            notes.last += 1;
            let told = ToldBatch { edge: edge.clone(), run: report.run, batch };
            notes.kept.push_back(Note { place: notes.last, at: now, told });
        }
        let is_old = |note: &Note| now.saturating_duration_since(note.at) > KEPT;
        while notes.kept.len() > MAX_KEPT || notes.kept.front().is_some_and(is_old) {
            notes.kept.pop_front();
        }
        let heard = report.heard.filter(|heard| heard.replica == self.run);
        let mut place = heard.map_or(notes.last, |heard| heard.place);
        let (mut told, mut bytes) = (Vec::new(), 0);
        let news = notes.kept.iter().skip_while(|note| note.place <= place);
        for note in news.collect::<Vec<_>>() {
            if note.told.edge != *edge {
                bytes += note.told.batch.bytes();
                if bytes > MAX_BYTES {
                    break; // the rest comes with the next answer
                }
                told.push(note.told.clone());
            }
            place = note.place;
        }
        LimitNews { heard: Heard { replica: self.run, place }, told }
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
        board: &mut LimitBoard,
        edge: &str,
        heard: &mut Option<Heard>,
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
        let (mut board, now) = (LimitBoard::new(7), sys::now());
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
        let mut board = LimitBoard::new(8);
        assert_eq!(hears(&mut board, "fra-1", &mut one, vec![batch(4, 1)], now), [0; 0]);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), [0; 0]);
    }

    #[test]
    fn answers_and_memory_are_bounded() {
        let (mut board, now) = (LimitBoard::new(7), sys::now());
        let (mut one, mut other) = (None, None);
        hears(&mut board, "fra-2", &mut other, vec![], now);
        let many = (1..=5).map(|number| batch(number, 900)).collect(); // 18 KB each
        hears(&mut board, "fra-1", &mut one, many, now);
        for want in [&[1, 2][..], &[3, 4], &[5], &[]] {
            assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], now), want);
        }
        let many = (1..=2_000).map(|number| batch(number, 1)).collect();
        hears(&mut board, "fra-1", &mut one, many, now);
        assert_eq!(board.regions.values().map(|notes| notes.kept.len()).sum::<usize>(), MAX_KEPT);
        let later = now + KEPT + Duration::from_millis(1);
        assert_eq!(hears(&mut board, "fra-2", &mut other, vec![], later), [0; 0]);
    }
}
