//! Live tails: the latest requests that match a filter, buffered only while a reader polls for
//! them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_control_wire::traffic::{TailFilter, TailLine, TailPage};
use parking_lot::Mutex;

/// Max lines that a tail buffers between polls.
const MAX_LINES: usize = 2_000;
/// A tail ends when it is not polled for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A tail that is not polled for this long may be replaced by a new one: its reader has probably
/// changed the filter.
const REPLACE_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Tails {
    is_active: AtomicBool,
    tails: Mutex<Vec<Tail>>,
    pub max: usize,
}

/// The buffered lines for one filter. Readers with equal filters share it.
#[derive(Debug)]
struct Tail {
    filter: TailFilter,
    polled_at: Instant,
    /// The position after the last line.
    next: u64,
    lines: VecDeque<TailLine>,
}

impl Tails {
    pub(crate) fn new(max: u32) -> Self {
        Self { is_active: AtomicBool::new(false), tails: Mutex::default(), max: max as usize }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub(crate) fn push(&self, line: &TailLine) {
        for tail in self.tails.lock().iter_mut().filter(|tail| matches_filter(&tail.filter, line)) {
            if tail.lines.len() == MAX_LINES {
                tail.lines.pop_front();
            }
            tail.lines.push_back(line.clone());
            tail.next += 1;
        }
    }

    /// The lines from `filter.from` on. `None`: there are too many tails.
    pub fn poll(&self, mut filter: TailFilter, now: Instant) -> Option<TailPage> {
        let from = filter.from.take();
        let mut tails = self.tails.lock();
        if !tails.iter().any(|tail| tail.filter == filter) {
            if tails.len() >= self.max {
                let is_idle = |tail: &Tail| now.duration_since(tail.polled_at) > REPLACE_AFTER;
                let idle = tails.iter().position(is_idle)?;
                tails.swap_remove(idle);
            }
            let filter = filter.clone();
            let next = from.unwrap_or_default();
            tails.push(Tail { filter, polled_at: now, next, lines: VecDeque::new() });
            self.is_active.store(true, Ordering::Relaxed);
        }
        let tail = tails.iter_mut().find(|tail| tail.filter == filter)?;
        tail.polled_at = now;
        let wanted = tail.next.saturating_sub(from.unwrap_or(tail.next));
        let available = usize::try_from(wanted).unwrap_or(usize::MAX).min(tail.lines.len());
        let lines = tail.lines.range(tail.lines.len() - available..).cloned().collect();
        Some(TailPage { lines, next: tail.next, lost: wanted - available as u64 })
    }

    /// Ends the tails whose readers have left.
    pub fn expire(&self, now: Instant) {
        let mut tails = self.tails.lock();
        tails.retain(|tail| now.duration_since(tail.polled_at) <= IDLE_TIMEOUT);
        self.is_active.store(!tails.is_empty(), Ordering::Relaxed);
    }
}

fn matches_filter(filter: &TailFilter, line: &TailLine) -> bool {
    let TailFilter { from: _, site, outcome, cause, status, path, client } = filter;
    let is = |wanted: &Option<String>, value: &str| {
        wanted.as_ref().is_none_or(|expected| expected == value)
    };
    let line_path = line.url.find('/').and_then(|index| line.url.get(index..)).unwrap_or_default();
    is(site, &line.site)
        && is(outcome, &line.outcome)
        && is(cause, line.cause.map_or("", |cause| cause.name()))
        && is(client, &line.client)
        && path.as_ref().is_none_or(|prefix| line_path.starts_with(prefix))
        && status.as_ref().is_none_or(|status| match status.strip_suffix("xx") {
            Some(class) => class.parse() == Ok(line.status / 100),
            None => status.parse() == Ok(line.status),
        })
}

#[cfg(test)]
mod tests {
    use meridian_edge_http::clock::{SystemClock, TimeSource as _};

    use super::*;

    fn filter(status: &str, from: Option<u64>) -> TailFilter {
        TailFilter { status: Some(status.to_owned()), from, ..TailFilter::default() }
    }

    #[test]
    fn only_matching_lines_are_kept_and_lost_ones_are_counted() {
        let (tails, now) = (Tails::new(1), SystemClock.mono());
        let start = tails.poll(filter("5xx", None), now).unwrap().next;
        for index in 0..2 * (MAX_LINES + 7) {
            tails.push(&TailLine { status: [200, 503][index % 2], ..TailLine::default() });
        }
        let page = tails.poll(filter("5xx", Some(start)), now).unwrap();
        assert_eq!((page.lines.len(), page.lost), (MAX_LINES, 7));
        assert!(page.lines.iter().all(|line| line.status == 503));
        assert_eq!(tails.poll(filter("5xx", Some(page.next)), now).unwrap().lines, []);
    }

    #[test]
    fn tails_are_limited_and_end_without_readers() {
        let (tails, now) = (Tails::new(1), SystemClock.mono());
        assert!(!tails.is_active());
        assert!(tails.poll(filter("404", None), now).is_some() && tails.is_active());
        assert!(tails.poll(filter("500", None), now).is_none());
        assert!(tails.poll(filter("500", None), now + 2 * REPLACE_AFTER).is_some());
        tails.expire(now + 2 * IDLE_TIMEOUT);
        assert!(!tails.is_active());
    }
}
