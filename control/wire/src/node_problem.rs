//! The problems of a node, for `meridian status`. Each node lists its own in `GET /v1/status`.
//! Edges also send theirs in heartbeats, and replicas in their observations, so that one replica
//! can report all.
//!
//! # Invariants
//! - A problem describes the present: it is listed only while its cause lasts.
//! - A list is bounded, however many sites are affected.
//! - Codes are stable, and documented in the manual. Readers accept unknown ones.

use std::fmt::Display;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::front_report::FrontReport;
use crate::seed::Timestamp;

/// Max entries per code. Further subjects are only counted.
const MAX_PER_CODE: usize = 10;
/// Max characters of a subject or message.
const MAX_TEXT: usize = 400;
/// Max size of a summary as JSON. A heartbeat must fit the smallest `limits.body_size`, 4 KiB.
pub const MAX_SUMMARY_BYTES: usize = 2_560;
/// How long before its expiry the node certificate is reported. The log warning uses the same
/// period.
const NODE_CERTIFICATE_WARNING: Duration = Duration::from_hours(30 * 24);

/// The code for a node whose problems are not known.
pub const STATUS_UNKNOWN: &str = "status_unknown";

/// Something that is wrong at a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeProblem {
    /// A stable name of its kind, such as `site_rejected`.
    pub code: String,
    /// The site, origin, file or node that it is about; empty for the reporting node as a whole.
    pub subject: String,
    /// One line for people. Its wording may change.
    pub message: String,
    /// Number of further subjects with this code that are not listed.
    pub more: u64,
}

/// `GET /v1/status` at the admin listener of a front door.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontStatus {
    /// Its name.
    pub name: String,
    /// Its current problems.
    pub problems: Vec<NodeProblem>,
    /// What its visitors get; absent up to 0.7.0.
    #[serde(default)]
    pub visitors: Option<FrontReport>,
    /// The process that an upgrade has replaced still finishes transfers.
    #[serde(default)]
    pub has_old_process: bool,
}

impl NodeProblem {
    /// A problem whose texts are cut to one line of bounded length.
    pub fn new(code: &str, subject: &str, message: impl Display) -> Self {
        let subject = truncate_line(subject, MAX_TEXT);
        let message = truncate_line(&message.to_string(), MAX_TEXT);
        Self { code: truncate_line(code, MAX_TEXT), subject, message, more: 0 }
    }
}

/// Collects the problems of a node.
#[derive(Debug, Default)]
pub struct Problems(Vec<NodeProblem>);

impl Problems {
    /// Adds a problem. `message` is formatted only if the problem is listed.
    pub fn add(&mut self, code: &str, subject: &str, message: impl Display) {
        match self.0.iter_mut().filter(|existing| existing.code == code).nth(MAX_PER_CODE - 1) {
            Some(last) => last.more += 1,
            None => self.0.push(NodeProblem::new(code, subject, message)),
        }
    }

    /// Adds a problem if the mTLS certificate of the node expires soon. Both times are since 1970.
    pub fn check_node_certificate(&mut self, expires: Option<Duration>, now: Duration) {
        let is_due = |expires: &Duration| expires.saturating_sub(now) < NODE_CERTIFICATE_WARNING;
        if let Some(expires) = expires.filter(is_due).map(Timestamp::from_unix) {
            let message =
                format!("its mTLS certificate is valid until {expires}: meridian identity renew");
            self.add("node_certificate_expiring", "", message);
        }
    }

    /// Whether a problem has this code.
    pub fn has(&self, code: &str) -> bool {
        self.0.iter().any(|existing| existing.code == code)
    }

    /// The problems, in the order in which they were added.
    pub fn into_list(self) -> Vec<NodeProblem> {
        self.0
    }
}

/// Shrinks `problems` to [`MAX_SUMMARY_BYTES`]. It drops subjects first, then truncates messages,
/// and drops entire codes last.
pub fn summarize(problems: &[NodeProblem]) -> Vec<NodeProblem> {
    let fits = |list: &[NodeProblem]| {
        serde_json::to_vec(list).is_ok_and(|json| json.len() <= MAX_SUMMARY_BYTES)
    };
    let mut summary = Vec::new();
    for (per_code, length) in [(MAX_PER_CODE, MAX_TEXT), (3, MAX_TEXT), (1, MAX_TEXT), (1, 60)] {
        summary = shrink(problems, per_code, length);
        if fits(&summary) {
            return summary;
        }
    }
    summary.truncate(MAX_SUMMARY_BYTES / 40); // no entry is shorter than 40 bytes
    while !fits(&summary) && summary.pop().is_some() {}
    summary
}

fn shrink(problems: &[NodeProblem], per_code: usize, length: usize) -> Vec<NodeProblem> {
    let mut shrunk: Vec<NodeProblem> = Vec::new();
    for problem in problems.iter().take(MAX_SUMMARY_BYTES) {
        let NodeProblem { code, subject, message, more } = problem;
        match shrunk.iter_mut().filter(|existing| existing.code == *code).nth(per_code - 1) {
            Some(last) => last.more = last.more.saturating_add(*more).saturating_add(1),
            None => shrunk.push(NodeProblem {
                more: *more,
                ..NodeProblem::new(
                    code,
                    &truncate_line(subject, length),
                    truncate_line(message, length),
                )
            }),
        }
    }
    shrunk
}

/// At most `length` characters on one line, without control characters: the text goes to a terminal.
fn truncate_line(text: &str, length: usize) -> String {
    let text = text.trim().replace('\n', "; ");
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    if text.chars().count() <= length {
        return printable.collect();
    }
    printable.take(length - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{MAX_PER_CODE, MAX_SUMMARY_BYTES, NodeProblem, Problems, summarize};
    use crate::Ping;

    fn count_subjects(list: &[NodeProblem], code: &str) -> u64 {
        list.iter().filter(|one| one.code == code).map(|one| 1 + one.more).sum()
    }

    #[test]
    fn ten_thousand_sites_fit_a_heartbeat_and_hide_no_other_code() {
        let mut problems = Problems::default();
        for site in 0..10_000 {
            for code in ["site_rejected", "server_errors", "function_failing"] {
                problems.add(code, &format!("site-{site}"), "\"ü\n".repeat(200));
            }
        }
        problems.add("disk_off", "", "it is full");
        let list = problems.into_list();
        assert_eq!(list.len(), 3 * MAX_PER_CODE + 1);
        let summary = summarize(&list);
        for list in [&list, &summary] {
            assert_eq!(count_subjects(list, "site_rejected"), 10_000);
            assert_eq!(count_subjects(list, "disk_off"), 1);
            assert!(list.iter().all(|one| !one.message.contains('\n')));
        }
        assert_eq!(summarize(&summary), summary, "a replica passes it on unchanged");
    }

    #[test]
    fn the_largest_heartbeat_fits_the_smallest_body_limit() {
        let list = (0..500).map(|code| NodeProblem::new(&code.to_string(), "", "x".repeat(900)));
        let summary = summarize(&list.collect::<Vec<_>>());
        assert!(!summary.is_empty());
        assert!(serde_json::to_vec(&summary).unwrap().len() <= MAX_SUMMARY_BYTES);
        let ping = serde_json::to_vec(&Ping { problems: summary, ..Ping::default() });
        let all_counters = 1_000;
        assert!(ping.unwrap().len() + all_counters <= 4_096);
    }

    #[test]
    fn node_certificates_are_reported_in_their_last_month() {
        let day = Duration::from_hours(24);
        for (expires, want) in
            [(None, false), (Some(131), false), (Some(129), true), (Some(1), true)]
        {
            let mut problems = Problems::default();
            problems.check_node_certificate(expires.map(|days: u32| day * days), day * 100);
            assert_eq!(problems.has("node_certificate_expiring"), want, "{expires:?}");
        }
    }
}
