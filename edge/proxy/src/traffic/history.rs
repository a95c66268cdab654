//! The counts of a site over the last day, at three resolutions. A timer samples the counters, so
//! requests do not touch it.
//!
//! # Invariants
//! - The rows of all sites together take at most [`MAX_BYTES`]. A site that exceeds its share loses
//!   its oldest rows, and its series says so.

use std::collections::BTreeMap;

use meridian_control_wire::series::{EdgeSeries, SeriesRange, SeriesStep};

use crate::traffic::counts::{TrafficCounts, read_number, write_number};

/// The minutes of a day.
pub const MAX_MINUTES: usize = 1_440;
const MAX_BYTES: usize = 48 << 20;
/// Max share of one history, which is enough for a day of the largest rows in practice.
const MAX_SHARE: usize = 1_536 << 10;

/// The bytes for the rows of each site, if `sites` of them have had requests.
pub fn compute_share(sites: usize) -> usize {
    (MAX_BYTES / sites.max(1)).min(MAX_SHARE)
}

/// The counts of each step at one resolution. Times are Unix seconds.
#[derive(Debug, Default)]
struct Timeline {
    /// The start of the current step.
    open_at: u64,
    /// The packed counts at that time.
    baseline: Box<[u8]>,
    /// The completed steps with traffic, oldest first: each its start, its length and its counts.
    rows: Vec<u8>,
    /// The end of the last row that was dropped.
    dropped_until: u64,
}

/// Splits off the start and the packed counts of the first row.
fn read_row<'r>(rows: &mut &'r [u8]) -> Option<(u64, &'r [u8])> {
    let at = read_number(rows)?;
    let length = usize::try_from(read_number(rows)?).ok()?;
    Some((at, rows.split_off(..length)?))
}

impl Timeline {
    /// Closes the current step if it is over, and returns its counts.
    fn advance(&mut self, start: u64, counts: &TrafficCounts) -> Option<TrafficCounts> {
        let ended_at = std::mem::replace(&mut self.open_at, start);
        let delta = (ended_at != start).then(|| counts.subtract(&self.baseline))?;
        let packed = delta.pack();
        if !packed.is_empty() {
            let mut head = Vec::new();
            write_number(&mut head, ended_at);
            write_number(&mut head, packed.len() as u64);
            self.rows.reserve_exact(head.len() + packed.len());
            self.rows.extend(head.into_iter().chain(packed));
            self.baseline = counts.pack().into();
        }
        Some(delta)
    }

    /// Drops the rows before `oldest`, and further ones until they fit into `max_bytes`.
    fn trim(&mut self, oldest: u64, step: u64, max_bytes: usize) {
        let mut rest = self.rows.as_slice();
        let mut kept = rest.len();
        while let Some((at, _)) =
            read_row(&mut rest).filter(|(at, _)| *at < oldest || kept > max_bytes)
        {
            self.dropped_until = at + step;
            kept = rest.len();
        }
        self.rows.drain(..self.rows.len() - kept);
        self.rows.shrink_to_fit();
    }

    /// Adds the steps from `first` on to `sums`, with the current one up to `counts`.
    fn add_to(&self, sums: &mut BTreeMap<u64, TrafficCounts>, first: u64, counts: &TrafficCounts) {
        let mut rows = self.rows.as_slice();
        let open = counts.subtract(&self.baseline).pack();
        let all = std::iter::from_fn(|| read_row(&mut rows)).chain([(self.open_at, &*open)]);
        for (at, packed) in all.filter(|(at, packed)| *at >= first && !packed.is_empty()) {
            sums.entry(at).or_default().add_packed(packed);
        }
    }
}

#[derive(Debug, Default)]
pub struct TrafficHistory {
    /// When the counters started.
    pub since: u64,
    /// The requests that were waiting at the last two samples.
    pub waiting: u64,
    samples: Timeline,
    /// These cover a day, too: the report of misses has them.
    minutes: Timeline,
    quarter_hours: Timeline,
}

impl TrafficHistory {
    pub fn new(now: u64) -> Self {
        let mut history = Self { since: now, ..Self::default() };
        history.advance(now, &TrafficCounts::default(), 0);
        history
    }

    /// Records the current `counts`, and returns their increase since the last sample. The rows
    /// take at most `share` bytes afterwards.
    pub fn advance(&mut self, now: u64, counts: &TrafficCounts, share: usize) -> TrafficCounts {
        let advance = |timeline: &mut Timeline, step: u64, kept: SeriesRange| {
            let delta = timeline.advance(now - now % step, counts);
            timeline.trim(now.saturating_sub(kept.seconds()), step, share / 3);
            delta
        };
        let [samples, hour, day] = [SeriesRange::FiveMinutes, SeriesRange::Hour, SeriesRange::Day];
        advance(&mut self.minutes, hour.step(), day);
        advance(&mut self.quarter_hours, day.step(), day);
        advance(&mut self.samples, samples.step(), samples).unwrap_or_default()
    }

    /// The counts at the last sample.
    pub fn read_sample(&self) -> TrafficCounts {
        TrafficCounts::unpack(&self.samples.baseline)
    }

    /// Adds the minutes from `first` on to `sums`, given the current counts.
    pub fn add_minutes(
        &self,
        sums: &mut BTreeMap<u64, TrafficCounts>,
        first: u64,
        counts: &TrafficCounts,
    ) {
        self.minutes.add_to(sums, first, counts);
    }

    /// The series up to the last sample, without the list of sites.
    pub fn read_series(&self, range: SeriesRange) -> EdgeSeries {
        let timeline = match range {
            SeriesRange::FiveMinutes => &self.samples,
            SeriesRange::Hour => &self.minutes,
            SeriesRange::Day => &self.quarter_hours,
        };
        let until = self.samples.open_at;
        let mut sums = BTreeMap::new();
        timeline.add_to(&mut sums, range.find_start(until), &self.read_sample());
        let last = until.saturating_sub(1) / range.step() * range.step();
        if self.waiting > 0 {
            sums.entry(last).or_default();
        }
        let to_step = |(at, counts): (&u64, &TrafficCounts)| SeriesStep {
            waiting: if *at == last { self.waiting } else { 0 },
            ..counts.to_step(*at)
        };
        EdgeSeries {
            until,
            complete_from: Some(self.since.max(timeline.dropped_until)),
            steps: sums.iter().map(to_step).collect(),
            sites: BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts that all have this value, which makes the largest rows.
    fn count(value: u64) -> TrafficCounts {
        let mut counts = TrafficCounts::default();
        counts.add_from(0, std::iter::repeat(value));
        counts
    }

    fn list_minutes(history: &TrafficHistory, requests: u64) -> Vec<(u64, u64)> {
        let mut sums = BTreeMap::new();
        history.add_minutes(&mut sums, 0, &count(requests));
        sums.iter().map(|(at, counts)| (*at, counts.requests())).collect()
    }

    fn list_steps(history: &TrafficHistory, range: SeriesRange) -> Vec<(u64, u64)> {
        history.read_series(range).steps.iter().map(|step| (step.at, step.client_bytes)).collect()
    }

    #[test]
    fn steps_hold_differences_and_idle_ones_are_left_out() {
        let mut history = TrafficHistory::new(61);
        let samples = [(100, 3), (120, 5), (180, 5), (241, 12), (245, 14)];
        let deltas = samples.map(|(now, value)| history.advance(now, &count(value), MAX_SHARE));
        assert_eq!(deltas.map(|delta| delta.requests()), [3, 2, 0, 7, 2]);
        assert_eq!(list_minutes(&history, 15), [(60, 5), (180, 7), (240, 3)]);
        let want = [(60, 3), (100, 2), (180, 7), (240, 2)];
        assert_eq!(list_steps(&history, SeriesRange::FiveMinutes), want);
        assert_eq!(list_steps(&history, SeriesRange::Hour), [(60, 5), (180, 7), (240, 2)]);
        assert_eq!(list_steps(&history, SeriesRange::Day), [(0, 14)]);
    }

    #[test]
    fn it_keeps_a_day_or_its_share_of_the_memory() {
        let end = 1_800 * 60;
        for sites in [1, 10_000] {
            let mut history = TrafficHistory::new(0);
            for minute in 1..=1_800 {
                history.advance(minute * 60, &count(minute * 1_000), compute_share(sites));
            }
            let TrafficHistory { samples, minutes, quarter_hours, .. } = &history;
            let bytes: usize =
                [samples, minutes, quarter_hours].map(|it| it.rows.capacity()).iter().sum();
            assert!(bytes * sites <= MAX_BYTES, "{bytes}");
            let day = history.read_series(SeriesRange::Day);
            let first = day.steps[0].at;
            assert_eq!(day.complete_from, Some(first), "it says what is missing");
            assert_eq!(first == end - 86_400, sites == 1);
            assert_eq!(list_minutes(&history, 0).len() == MAX_MINUTES, sites == 1);
        }
    }
}
