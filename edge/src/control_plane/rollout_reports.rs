//! Builds the rollout reports in heartbeats: the traffic of a site before a staged rollout, and in
//! its current stage.
//!
//! Both are differences of the site's usual counters, so they add no work to requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_control_wire::rollout::{Rollout, RolloutCounts, RolloutReport};
use meridian_edge_proxy::site::Sites;

/// The baseline before a rollout covers one to two such periods.
const PERIOD: Duration = Duration::from_secs(300);
/// Max characters of a rejection.
const MAX_REJECTION_LEN: usize = 300;

#[derive(Default)]
pub(crate) struct RolloutReports {
    /// The counters of each site at the start of the previous and of the current period.
    baselines: BTreeMap<String, [RolloutCounts; 2]>,
    period_start: Option<Instant>,
    /// The report of each running rollout by site, with the site's counters at the start of the
    /// stage.
    running: BTreeMap<String, (RolloutReport, RolloutCounts)>,
    /// The id of each site's last failed rollout that has reached this edge.
    failed: BTreeMap<String, u64>,
    /// The id of each site's last rollout whose responses this edge has purged on leaving it.
    pub(super) undone: BTreeMap<String, u64>,
}

fn read_counts(sites: &Sites, name: &str) -> RolloutCounts {
    let cores = sites.by_name(name).into_iter().flat_map(|site| site.counters.iter());
    cores
        .map(|core| core.responses.read_for_rollout())
        .fold(RolloutCounts::default(), RolloutCounts::plus)
}

impl RolloutReports {
    /// Starts counting for the current stage of `rollout`, unless already started.
    pub(super) fn begin_stage(&mut self, sites: &Sites, site: &str, rollout: &Rollout) {
        let Rollout { id, stage, .. } = rollout;
        let counts = read_counts(sites, site);
        let before = match self.running.get(site).filter(|(previous, _)| previous.id == *id) {
            Some((previous, _)) if previous.stage == *stage => return,
            Some((previous, _)) => previous.before,
            None => self.baselines.get(site).map_or(counts, |[start, _]| counts.since(*start)),
        };
        let report = RolloutReport {
            site: site.to_owned(),
            id: *id,
            stage: *stage,
            before,
            ..RolloutReport::default()
        };
        self.running.insert(site.to_owned(), (report, counts));
    }

    pub(super) fn reject(&mut self, site: &str, reason: &str) {
        if let Some((report, _)) = self.running.get_mut(site) {
            report.rejection = Some(reason.chars().take(MAX_REJECTION_LEN).collect());
        }
    }

    /// Stops reporting on `site`. `failed` is the ID of the rollout if it failed after reaching
    /// this edge. Returns `true` if that failure is new, and this edge has neither rejected nor undone
    /// the staged site.
    pub(super) fn end(&mut self, site: &str, failed: Option<u64>) -> bool {
        let was_rejected =
            self.running.remove(site).is_some_and(|(report, _)| report.rejection.is_some());
        let previous = self.failed.remove(site);
        self.failed.extend(failed.map(|id| (site.to_owned(), id)));
        failed.is_some()
            && failed != previous
            && !was_rejected
            && failed != self.undone.get(site).copied()
    }

    /// Restarts the baseline of `site`, so that the errors of a failed rollout do not become the
    /// baseline of the next one.
    pub(super) fn reset_baseline(&mut self, sites: &Sites, site: &str) {
        self.baselines.insert(site.to_owned(), [read_counts(sites, site); 2]);
    }

    pub(super) fn list_sites(&self) -> Vec<String> {
        self.running.keys().cloned().collect()
    }

    /// The reports for a heartbeat. Also starts the next period when it is due.
    pub(super) fn collect(&mut self, sites: &Sites, now: Instant) -> Vec<RolloutReport> {
        if now.saturating_duration_since(*self.period_start.get_or_insert(now)) >= PERIOD {
            let next = sites.all().iter().map(|site| {
                let [_, current] = self.baselines.get(&site.name).copied().unwrap_or_default();
                (site.name.clone(), [current, read_counts(sites, &site.name)])
            });
            (self.baselines, self.period_start) = (next.collect(), Some(now));
        }
        let reports = self.running.values().map(|(report, start)| RolloutReport {
            now: read_counts(sites, &report.site).since(*start),
            ..report.clone()
        });
        reports.collect()
    }
}
