//! Detects an origin that accepts requests but answers none, long before those time out.
//!
//! A hang refuses no request: it is reported, other origins are preferred, and cached responses
//! replace the wait.
//!
//! # Invariants
//! - Any response ends a hang.
//! - Only URLs that used to be quick start one, since reports and long polls look the same.
//! - Requests for one path start one only if they are those of guests.

use std::time::{Duration, Instant};

const MIN_UNANSWERED: u32 = 3;
/// Without requests, nothing else would end a hang.
const HANG_TTL: Duration = Duration::from_secs(60);
/// Slots for quick URLs. A URL that loses its slot gets it back with its next response.
const QUICK_URLS: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct HangDetector {
    last_response: Option<Instant>,
    /// Hashes of the URLs whose last response was quick.
    quick_urls: Vec<u64>,
    silence: Silence,
}

/// The slow calls that were sent since the last response.
#[derive(Debug, Default)]
struct Silence {
    has_slow_call: bool,
    /// Those for quick URLs.
    overdue_calls: u32,
    first_path: Option<u64>,
    has_other_path: bool,
    /// The guests that got a copy in place of a quick page.
    overdue_pages: u32,
    hangs_until: Option<Instant>,
}

impl HangDetector {
    /// `url` is `None` for a call that may be a long poll.
    pub(crate) fn record_response(&mut self, url: Option<u64>, is_quick: bool, now: Instant) {
        self.last_response = Some(now);
        self.silence = Silence::default();
        let Some(url) = url else { return };
        self.quick_urls.resize(QUICK_URLS, 0);
        let Some(slot) = self.quick_urls.get_mut(find_slot(url)) else { return };
        if is_quick {
            *slot = url;
        } else if *slot == url {
            *slot = 0;
        }
    }

    /// Records a call that has `waited` in vain. Returns whether it shows a hang.
    pub(crate) fn record_wait(
        &mut self,
        path: u64,
        url: Option<u64>,
        waited: Duration,
        now: Instant,
    ) -> bool {
        if self.last_response.is_some_and(|at| now.saturating_duration_since(at) < waited) {
            return false;
        }
        let silence = &mut self.silence;
        silence.has_slow_call = true;
        if url.is_none_or(|url| self.quick_urls.get(find_slot(url)) != Some(&url)) {
            return false;
        }
        silence.overdue_calls = silence.overdue_calls.saturating_add(1);
        silence.has_other_path |= *silence.first_path.get_or_insert(path) != path;
        silence.check_hang(now)
    }

    /// Records a guest that has waited in vain for a quick page. Returns whether it shows a hang.
    pub(crate) fn record_overdue_page(&mut self, now: Instant) -> bool {
        let silence = &mut self.silence;
        if !silence.has_slow_call {
            return false; // other requests are answered, or this one went to a shield
        }
        silence.overdue_pages = silence.overdue_pages.saturating_add(1);
        silence.check_hang(now)
    }

    pub(crate) fn is_hanging(&self, now: Instant) -> bool {
        self.silence.hangs_until.is_some_and(|until| now < until)
    }
}

impl Silence {
    fn check_hang(&mut self, now: Instant) -> bool {
        let is_hang = self.overdue_calls >= MIN_UNANSWERED && self.has_other_path
            || self.overdue_pages >= MIN_UNANSWERED;
        if is_hang {
            self.hangs_until = Some(now + HANG_TTL);
        }
        is_hang
    }
}

fn find_slot(url: u64) -> usize {
    usize::try_from(url % QUICK_URLS as u64).unwrap_or_default()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;

    #[test]
    fn only_urls_whose_last_response_was_quick_show_a_hang() {
        let start = Instant::now();
        let waited = Duration::from_secs(5);
        // The earlier responses of each URL, and whether the calls may be long polls.
        for (history, is_poll, want) in [
            (&[true][..], false, true),
            (&[false, true], false, true),
            (&[true, false], false, false),
            (&[], false, false),
            (&[true], true, false),
        ] {
            let mut detector = HangDetector::default();
            for url in 1..=3 {
                history.iter().for_each(|quick| detector.record_response(Some(url), *quick, start));
            }
            for url in 1..=3 {
                detector.record_wait(url, (!is_poll).then_some(url), waited, start + waited);
            }
            assert_eq!(detector.is_hanging(start + waited), want, "{history:?} {is_poll}");
            detector.record_response(None, false, start + waited);
            assert!(!detector.is_hanging(start + waited));
        }
    }
}
