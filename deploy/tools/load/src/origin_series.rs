//! Reads the origin's counters during a run, for the measured hit ratio over time, and to notice a
//! reset.

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use crate::upstream_counts::{CounterSnapshot, CounterSource};

/// Equal to one step of the timeline.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Cumulative number of requests at the origin over time. Grows by 16 bytes per second.
#[derive(Debug, Default)]
pub(crate) struct OriginSeries {
    /// Seconds since the start, and the requests until then.
    points: Vec<(f64, u64)>,
    latest: Option<CounterSnapshot>,
    /// The counters were reset, so the result is unusable.
    pub(crate) was_reset: bool,
}

impl OriginSeries {
    /// Reads `source` regularly while `work` runs.
    pub(crate) async fn record_during<T>(
        work: impl Future<Output = T>,
        source: &CounterSource,
        before: &CounterSnapshot,
    ) -> (T, Self) {
        let finished = CancellationToken::new();
        let working = async {
            let done = work.await;
            finished.cancel();
            done
        };
        tokio::join!(working, Self::poll_until(&finished, source, before))
    }

    /// Polls until `finished` is cancelled. A failed read is retried at the next tick.
    async fn poll_until(
        finished: &CancellationToken,
        source: &CounterSource,
        before: &CounterSnapshot,
    ) -> Self {
        let mut series = Self::default();
        if let CounterSource::Unavailable = source {
            return series;
        }
        let started_at = Instant::now();
        let mut ticker = interval_at(started_at + POLL_INTERVAL, POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while finished.run_until_cancelled(ticker.tick()).await.is_some() {
            let seconds = started_at.elapsed().as_secs_f64();
            // Never cancel the read: nginx counts these requests too, and their number is
            // subtracted.
            if let Ok(snapshot) = source.read().await {
                series.push_snapshot(seconds, before, &snapshot);
            }
        }
        series
    }

    /// Appends a point with the number of requests since `before`, or records a counter reset.
    pub(crate) fn push_snapshot(
        &mut self,
        seconds: f64,
        before: &CounterSnapshot,
        now: &CounterSnapshot,
    ) {
        let last = self.points.last().map_or(0, |(_, requests)| *requests);
        let latest = self.latest.replace(now.clone());
        match now.total_since(latest.as_ref().unwrap_or(before)).and(now.total_since(before)) {
            // An attempt that was counted while it was connecting may have failed since.
            Some(count) => self.points.push((seconds, count.requests.max(last))),
            None => self.was_reset = true,
        }
    }

    /// Requests to the origin between two times, interpolated linearly.
    pub(crate) fn requests_between(&self, from: f64, to: f64) -> Option<f64> {
        (!self.was_reset).then_some(self.requests_until(to)? - self.requests_until(from)?)
    }

    fn requests_until(&self, seconds: f64) -> Option<f64> {
        let after = self.points.partition_point(|(at, _)| *at < seconds);
        let (end, above) = *self.points.get(after)?;
        let before = after.checked_sub(1).and_then(|at| self.points.get(at));
        let (begin, below) = before.copied().unwrap_or_default();
        let part = if end > begin { (seconds - begin) / (end - begin) } else { 1.0 };
        Some(below as f64 + (above - below) as f64 * part)
    }
}

#[cfg(test)]
mod tests {
    use super::OriginSeries;

    #[test]
    fn interpolates_between_readings() {
        let growth = OriginSeries {
            points: vec![(1.0, 10), (2.0, 10), (4.0, 30)],
            ..OriginSeries::default()
        };
        let rows = [(0.0, 1.0, Some(10.0)), (0.5, 1.0, Some(5.0)), (1.0, 3.0, Some(10.0))];
        for (from, to, want) in rows {
            assert_eq!(growth.requests_between(from, to), want, "{from} to {to}");
        }
        assert_eq!(growth.requests_between(3.0, 5.0), None, "nobody has looked yet");
        assert_eq!(OriginSeries { was_reset: true, ..growth }.requests_between(0.0, 1.0), None);
    }
}
