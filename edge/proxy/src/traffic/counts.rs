//! All counters of a site as one array, and its packed form for the history.
//!
//! Most counts of a step are zero and the others small, so a packed row has only the index and the
//! variable-length value of those that are not zero.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_node::metrics::StatusCodeCounters;
use meridian_control_wire::series::{BUCKETS, ResponseKind, SeriesStep};
use meridian_control_wire::traffic::{Cause, Totals};

use crate::traffic::counters::SiteCounters;
use crate::traffic::outcome::Outcome;

// Where each group of counts starts. Before `CAUSES`: requests, hits, errors, and the wait time of
// misses.
const CAUSES: usize = 4;
const CLIENT_BYTES: usize = CAUSES + Cause::ALL.len();
const ORIGIN_BYTES: usize = CLIENT_BYTES + 1;
const KINDS: usize = ORIGIN_BYTES + 1;
const ABANDONED: usize = KINDS + ResponseKind::Abandoned as usize;
const STATUSES: usize = KINDS + ResponseKind::ALL.len();
const FIRST_BYTE: usize = STATUSES + StatusCodeCounters::LEN;
const ORIGIN_REQUESTS: usize = FIRST_BYTE + BUCKETS;
const LEN: usize = ORIGIN_REQUESTS + 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficCounts([u64; LEN]);

impl Default for TrafficCounts {
    fn default() -> Self {
        Self([0; LEN])
    }
}

impl TrafficCounts {
    /// The sum over all cores.
    pub fn read(cores: &[Arc<SiteCounters>], origin_bytes: &AtomicU64) -> Self {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut sum = Self::default();
        sum.add_from(ORIGIN_BYTES, [load(origin_bytes)]);
        for core in cores {
            sum.add_from(CAUSES, Cause::ALL.map(|cause| core.read_cause(cause)));
            sum.add_from(
                1,
                [core.read_client_hits(), core.read_client_errors(), load(&core.miss_micros)],
            );
            sum.add_from(ORIGIN_REQUESTS, [load(&core.origin_requests)]);
            // Read last, so that it includes all of the others while requests are being counted.
            // Abandoned requests have no cause, so they are not among these.
            let requests = core.read_client_requests();
            let abandoned = core.read_outcome(Outcome::Abandoned);
            sum.add_from(0, [requests.saturating_sub(abandoned)]);
            sum.add_from(ABANDONED, [abandoned]);
            if let Some(clients) = core.responses.clients() {
                sum.add_from(CLIENT_BYTES, [load(&core.responses.bytes_sent)]);
                sum.add_from(KINDS, clients.kinds.iter().map(load));
                sum.add_from(STATUSES, clients.codes.read());
                sum.add_from(FIRST_BYTE, clients.first_byte.iter().map(load));
            }
        }
        sum
    }

    pub(super) fn add_from(&mut self, start: usize, values: impl IntoIterator<Item = u64>) {
        self.0.iter_mut().skip(start).zip(values).for_each(|(sum, value)| *sum += value);
    }

    fn list_from(&self, start: usize) -> impl Iterator<Item = u64> {
        self.0.iter().skip(start).copied()
    }

    pub fn add(&mut self, other: &Self) {
        self.add_from(0, other.0);
    }

    /// The increase since the packed counts `earlier`.
    #[must_use]
    pub fn subtract(&self, earlier: &[u8]) -> Self {
        let mut delta = Self::unpack(earlier);
        delta.0.iter_mut().zip(self.0).for_each(|(count, now)| *count = now.saturating_sub(*count));
        delta
    }

    pub const fn requests(&self) -> u64 {
        self.0[0]
    }

    /// Empty if all counts are zero.
    pub(super) fn pack(&self) -> Vec<u8> {
        let mut packed = Vec::new();
        for (index, count) in (0_u8..).zip(self.0).filter(|(_, count)| *count > 0) {
            packed.push(index);
            write_number(&mut packed, count);
        }
        packed
    }

    pub(super) fn unpack(packed: &[u8]) -> Self {
        let mut counts = Self::default();
        counts.add_packed(packed);
        counts
    }

    pub(super) fn add_packed(&mut self, mut packed: &[u8]) {
        while let Some(index) = packed.split_off_first() {
            self.add_from(usize::from(*index), read_number(&mut packed));
        }
    }

    pub fn to_totals(&self) -> Totals {
        let [requests, hits, errors, miss_micros, ..] = self.0;
        let causes = || Cause::ALL.into_iter().zip(self.list_from(CAUSES));
        let answered = hits + causes().map(|(_, count)| count).sum::<u64>();
        let requests = requests.max(answered);
        let causes = causes().filter(|(_, count)| *count > 0).collect();
        let local = requests - answered;
        let origin_requests = self.0[ORIGIN_REQUESTS];
        Totals { requests, hits, local, causes, errors, miss_micros, origin_requests }
    }

    pub(super) fn to_step(&self, at: u64) -> SeriesStep {
        let kinds =
            ResponseKind::ALL.into_iter().zip(self.list_from(KINDS)).take(ABANDONED - KINDS);
        let statuses = StatusCodeCounters::list_labels().zip(self.list_from(STATUSES));
        let statuses = statuses.filter(|(_, count)| *count > 0);
        let mut first_byte: Vec<u64> = self.list_from(FIRST_BYTE).take(BUCKETS).collect();
        while first_byte.pop_if(|count| *count == 0).is_some() {}
        SeriesStep {
            at,
            results: kinds.filter(|(_, count)| *count > 0).collect(),
            abandoned: self.0[ABANDONED],
            waiting: 0,
            client_bytes: self.0[CLIENT_BYTES],
            origin_bytes: self.0[ORIGIN_BYTES],
            statuses: statuses.map(|(status, count)| (status.to_owned(), count)).collect(),
            first_byte,
        }
    }
}

/// Appends seven bits per byte, the lowest first. The top bit says that more follow.
pub(super) fn write_number(packed: &mut Vec<u8>, mut number: u64) {
    loop {
        let [lowest, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return packed.push(lowest);
        }
        packed.push(lowest | 0x80);
    }
}

pub(super) fn read_number(packed: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = packed.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_loses_nothing() {
        let mut counts = TrafficCounts::default();
        assert!(counts.pack().is_empty());
        counts.add_from(0, [0, 1, 127, 128, 16_383, 16_384, u64::MAX].into_iter().cycle());
        assert_eq!(TrafficCounts::unpack(&counts.pack()), counts);
    }
}
