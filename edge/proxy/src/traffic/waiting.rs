//! Counts the requests that have no response: those that still wait, and those whose client has left.
//!
//! Every other count needs a response, so without these a hanging origin would leave only hits. The
//! samples of the history tell a long wait from a short one, so no request needs a timer.

use std::sync::Arc;

use crate::traffic::counters::SiteCounters;
use crate::traffic::outcome::Outcome;

/// A client's request until it has a response. Dropping it earlier counts it as abandoned.
#[derive(Debug)]
pub(crate) struct WaitingRequest {
    site: Arc<SiteCounters>,
    sample: u32,
    is_answered: bool,
}

impl WaitingRequest {
    pub(crate) fn begin(site: Arc<SiteCounters>) -> Self {
        let mut counts = site.waiting.lock();
        counts.recent += 1;
        let sample = counts.sample;
        drop(counts);
        Self { site, sample, is_answered: false }
    }

    pub(crate) fn mark_answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for WaitingRequest {
    fn drop(&mut self) {
        if !self.is_answered {
            self.site.count(Outcome::Abandoned, false);
        }
        let mut counts = self.site.waiting.lock();
        if counts.sample == self.sample {
            counts.recent -= 1;
        } else {
            counts.older -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_waiting_from_its_second_sample_until_it_ends() {
        let site = Arc::new(SiteCounters::default());
        let [answered, left, brief] = [(); 3].map(|()| WaitingRequest::begin(Arc::clone(&site)));
        brief.mark_answered();
        assert_eq!([(); 3].map(|()| site.sample_waiting()), [0, 2, 2]);
        answered.mark_answered();
        assert_eq!((site.sample_waiting(), site.requests()), (1, 0));
        drop(left);
        assert_eq!((site.sample_waiting(), site.read_outcome(Outcome::Abandoned)), (0, 1));
    }
}
