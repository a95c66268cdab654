//! The reports that front doors send with their polls. They are only passed on to operators, and
//! change nothing in the cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::HeaderMap;
use meridian_config::units::NodeName;
use meridian_control_node::sys::millis;
use meridian_control_wire::front_report::{FRONT_REPORT, FrontContact, FrontReport};

const MAX_FRONT_DOORS: usize = 256;
const MAX_REPORT_SIZE: usize = 2_048;
/// The upper limit of a front door's `poll`.
const MAX_POLL: Duration = Duration::from_secs(60);
/// How late a poll may be, as when its front door tries other replicas first.
const MAX_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct FrontContacts {
    /// Each report with the time of its arrival.
    reports: BTreeMap<NodeName, (FrontReport, Instant)>,
}

fn is_polling(report: &FrontReport, arrived_at: Instant, now: Instant) -> bool {
    now < arrived_at + Duration::from_millis(report.poll_ms).min(MAX_POLL) + MAX_DELAY
}

impl FrontContacts {
    /// Records the report in the `headers` of a poll, if it has one.
    pub(crate) fn record(&mut self, headers: &HeaderMap, now: Instant) {
        let header = headers.get(FRONT_REPORT).filter(|value| value.len() <= MAX_REPORT_SIZE);
        let Some(header) = header else { return };
        let Ok(report) = serde_json::from_slice::<FrontReport>(header.as_bytes()) else { return };
        self.reports.retain(|_, (report, at)| is_polling(report, *at, now));
        if self.reports.len() < MAX_FRONT_DOORS || self.reports.contains_key(&report.name) {
            self.reports.insert(report.name.clone(), (report, now));
        }
    }

    /// One that is gone stays listed until another polls, so the loss of the last one shows.
    pub(crate) fn list(&self, now: Instant) -> Vec<FrontContact> {
        let contacts = self.reports.values().map(|(report, at)| FrontContact {
            report: report.clone(),
            heard_ms_ago: millis(now.saturating_duration_since(*at)),
            is_polling: is_polling(report, *at, now),
        });
        contacts.collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_node::sys;

    use super::*;

    fn poll(contacts: &mut FrontContacts, name: &str, now: Instant) {
        let report = format!(r#"{{"name":"{name}","poll_ms":{},"has_edge":true}}"#, u64::MAX);
        let mut headers = HeaderMap::new();
        headers.insert(FRONT_REPORT, report.parse().unwrap());
        contacts.record(&headers, now);
    }

    #[test]
    fn lists_a_bounded_number_and_forgets_those_that_were_replaced() {
        let mut contacts = FrontContacts::default();
        let start = sys::now();
        for number in 0..1_000 {
            poll(&mut contacts, &format!("front-{number}"), start);
        }
        assert_eq!(contacts.list(start).len(), MAX_FRONT_DOORS);
        let later = start + MAX_POLL + MAX_DELAY;
        assert!(contacts.list(later).iter().all(|contact| !contact.is_polling));
        poll(&mut contacts, "new", later);
        assert!(matches!(&contacts.list(later)[..], [contact] if contact.is_polling));
    }
}
