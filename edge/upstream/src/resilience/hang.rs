//! Detects an origin that accepts requests but answers none, with far fewer requests than a breaker
//! needs.
//!
//! Long polls on an idle site look the same. So a hang blocks no request and changes no route: it is
//! reported, and cached responses replace the wait.
//!
//! # Invariants
//! - Any response ends a hang.
//! - Requests for one path start one only if guests wait for a page that used to be quick.

use std::time::{Duration, Instant};

const MIN_UNANSWERED: u32 = 3;
/// Without requests, nothing else would end a hang.
const HANG_TTL: Duration = Duration::from_secs(60);

/// The slow calls that were sent since the last response.
#[derive(Debug, Default)]
pub(crate) struct HangDetector {
    last_response: Option<Instant>,
    unanswered: u32,
    first_path: Option<u64>,
    has_other_path: bool,
    /// The guests that got a copy in place of such a page.
    overdue_pages: u32,
    hangs_until: Option<Instant>,
}

impl HangDetector {
    pub(crate) fn record_response(&mut self, now: Instant) {
        *self = Self { last_response: Some(now), ..Self::default() };
    }

    /// Records a call that has `waited` in vain. Returns whether it shows a hang.
    pub(crate) fn record_wait(&mut self, path: u64, waited: Duration, now: Instant) -> bool {
        if self.last_response.is_some_and(|at| now.saturating_duration_since(at) < waited) {
            return false;
        }
        self.unanswered = self.unanswered.saturating_add(1);
        self.has_other_path |= *self.first_path.get_or_insert(path) != path;
        self.check_hang(now)
    }

    /// Records a guest that has waited in vain for a quick page. Returns whether it shows a hang.
    pub(crate) fn record_overdue_page(&mut self, now: Instant) -> bool {
        if self.unanswered == 0 {
            return false; // other requests are answered, or this one went to a shield
        }
        self.overdue_pages = self.overdue_pages.saturating_add(1);
        self.check_hang(now)
    }

    fn check_hang(&mut self, now: Instant) -> bool {
        let is_hang = self.unanswered >= MIN_UNANSWERED && self.has_other_path
            || self.overdue_pages >= MIN_UNANSWERED;
        if is_hang {
            self.hangs_until = Some(now + HANG_TTL);
        }
        is_hang
    }

    pub(crate) fn is_hanging(&self, now: Instant) -> bool {
        self.hangs_until.is_some_and(|until| now < until)
    }
}
