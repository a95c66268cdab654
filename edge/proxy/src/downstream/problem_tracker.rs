//! The state behind the problems of an edge, which [`crate::state::problems`] lists.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::reload::Reloader;
use meridian_control_wire::node_problem::{NodeProblem, Problems};
use parking_lot::Mutex;

use crate::downstream::error_window::ErrorWindow;

/// The problem code of a site whose newest value is not in use.
pub const SITE_REJECTED: &str = "site_rejected";

const EVENT_REPORT_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct ProblemTracker {
    /// Problems that events have raised: messages by code and subject.
    raised: Mutex<BTreeMap<&'static str, BTreeMap<String, String>>>,
    /// The message and the last time of problems whose end cannot be observed, by code.
    events: Mutex<BTreeMap<&'static str, (&'static str, Instant)>>,
    pub reloader: OnceLock<Arc<Reloader<EdgeConfig>>>,
    pub(crate) history: Mutex<ProblemHistory>,
    /// The problem list, cached for heartbeats, which are too frequent to scan every site.
    pub summary: Mutex<Vec<NodeProblem>>,
}

/// Samples from earlier checks.
#[derive(Debug, Default)]
pub(crate) struct ProblemHistory {
    pub(crate) sites: HashMap<String, SiteWindows>,
    pub(crate) all_sites: ErrorWindow,
    /// State changes of each circuit breaker.
    pub(crate) breakers: HashMap<String, ErrorWindow>,
    pub(crate) access_log: ErrorWindow,
    pub(crate) traces: ErrorWindow,
    /// Since when the edge has been without a control replica or its change stream.
    pub(crate) disconnected: Option<Instant>,
}

/// The recent errors of a site.
#[derive(Debug, Default)]
pub(crate) struct SiteWindows {
    pub(crate) server_errors: ErrorWindow,
    pub(crate) stale: ErrorWindow,
    pub(crate) function: ErrorWindow,
}

impl ProblemTracker {
    /// Raises a problem that cannot be derived from other state, or clears it with `None`. The
    /// configuration must bound the number of subjects.
    pub fn set(&self, code: &'static str, subject: &str, message: Option<String>) {
        let message = message.map(|message| NodeProblem::new(code, "", message).message);
        let mut raised = self.raised.lock();
        let subjects = raised.entry(code).or_default();
        match message {
            Some(message) => subjects.insert(subject.to_owned(), message),
            None => subjects.remove(subject),
        };
    }

    pub(crate) fn has_subject(&self, code: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.raised.lock().get(code).is_some_and(|raised| raised.keys().any(|name| matches(name)))
    }

    /// Raises a problem for the next minute.
    pub fn record_event(&self, code: &'static str, message: &'static str, now: Instant) {
        self.events.lock().insert(code, (message, now));
    }

    /// Clears the problems of `code` whose subject does not satisfy `keep`.
    pub fn retain(&self, code: &'static str, keep: impl Fn(&str) -> bool) {
        self.raised.lock().entry(code).or_default().retain(|subject, _| keep(subject));
    }

    /// The number of raised problems with this code.
    pub fn count_subjects(&self, code: &str) -> usize {
        self.raised.lock().get(code).map_or(0, BTreeMap::len)
    }

    /// Adds the raised problems to `problems`.
    pub(crate) fn list_raised(&self, now: Instant, problems: &mut Problems) {
        for (code, (message, time)) in &*self.events.lock() {
            if now < *time + EVENT_REPORT_TIME {
                problems.add(code, "", format_args!("in the last minute, {message}"));
            }
        }
        for (code, subjects) in &*self.raised.lock() {
            subjects.iter().for_each(|(subject, message)| problems.add(code, subject, message));
        }
    }
}
