//! Decides from the reports of edges whether a staged rollout waits, advances or rolls back. Pure state.
//!
//! Each stage is compared with its own traffic before the rollout, and with a control group: the regions that still have
//! the old site or, in the last stage, those that have passed. Only the leader has this state, so a new leader holds the
//! current stage again.
//!
//! # Invariants
//! - A rise that the control group shares neither fails nor passes a stage.
//! - A stage does not pass while an edge with the new site is silent.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_wire::rollout::{Rollout, RolloutCounts as Counts, RolloutReport};

use crate::edges::edge_table::RolloutEdge;

/// How long a rise in errors or misses must last before a rollback. Other regions may report the
/// same outage a few heartbeats later.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);
/// How long after an outage a rise is still attributed to it. Circuit breakers close at different
/// times.
const OUTAGE_GRACE: Duration = Duration::from_secs(60);
/// Min requests for a meaningful comparison.
const MIN_SAMPLE: u64 = 20;
/// A rise within this many standard errors may be chance.
const NOISE_SIGMAS: f64 = 3.0;
/// The fraction of a rise that the control group must also show for it to count as an outage. Low,
/// since a warmer cache hides more of an outage.
const SHARED_FRACTION: f64 = 0.1;

/// The next action for a rollout, with the reason.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Wait(String),
    Advance,
    RollBack(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Signal {
    ServerErrors,
    ClientErrors,
    Forwarded,
}

impl Signal {
    fn name(self) -> &'static str {
        match self {
            Self::ServerErrors => "5xx responses",
            Self::ClientErrors => "4xx responses",
            Self::Forwarded => "origin requests",
        }
    }

    fn compute_share(self, counts: Counts) -> f64 {
        let part = match self {
            Self::ServerErrors => counts.server_errors,
            Self::ClientErrors => counts.client_errors,
            Self::Forwarded => counts.forwarded,
        };
        part.min(counts.requests) as f64 / counts.requests.max(1) as f64
    }

    /// Returns the increase in this signal's share of requests, and the increase that random noise
    /// could explain. If `before` has no requests, its share is 0.
    fn compute_rise(self, Sample { before, now }: Sample) -> (f64, f64) {
        let pooled = self.compute_share(before.plus(now));
        let sizes = [before.requests, now.requests].into_iter().filter(|size| *size > 0);
        let variance = pooled * (1.0 - pooled) * sizes.map(|size| 1.0 / size as f64).sum::<f64>();
        (self.compute_share(now) - self.compute_share(before), NOISE_SIGMAS * variance.sqrt())
    }
}

/// The request counts of a group of edges, before and during the rollout.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    before: Counts,
    now: Counts,
}

/// A signal whose share of requests has risen by more than the rollout tolerates.
struct Rise {
    signal: Signal,
    is_shared: bool,
    text: String,
}

/// The counts of each edge at the start of a period.
type Offsets = BTreeMap<NodeName, Counts>;

/// The edges that have reported on the current stage.
struct Reports<'r> {
    rollout: &'r Rollout,
    all: Vec<(&'r RolloutEdge, &'r RolloutReport)>,
}

/// The report of `edge` if it is about the current stage.
pub(crate) fn find_report<'e>(
    rollout: &Rollout,
    edge: &'e RolloutEdge,
) -> Option<&'e RolloutReport> {
    edge.report.as_ref().filter(|report| (report.id, report.stage) == (rollout.id, rollout.stage))
}

impl Reports<'_> {
    fn take_offsets(&self) -> Offsets {
        self.all.iter().map(|(edge, report)| (edge.name.clone(), report.now)).collect()
    }

    fn sum_stages(&self, offsets: &Offsets, includes: impl Fn(usize) -> bool) -> Sample {
        let included =
            self.all.iter().filter(|(edge, _)| includes(self.rollout.find_stage(&edge.region)));
        included.fold(Sample::default(), |sum, (edge, report)| Sample {
            before: sum.before.plus(report.before),
            now: sum
                .now
                .plus(report.now.since(offsets.get(&edge.name).copied().unwrap_or_default())),
        })
    }

    fn count_requests(&self, offsets: &Offsets, stage: usize) -> u64 {
        self.sum_stages(offsets, |other| other == stage).now.requests
    }

    fn find_rise(&self, offsets: &Offsets, stage: usize, signal: Signal) -> Option<Rise> {
        #[cfg(feature = "simulation")]
        if meridian_control_replication::fault_injection::is_active(
            meridian_control_replication::fault_injection::InjectedFault::BlindRollouts,
        ) {
            return None;
        }
        let rollout = self.rollout;
        let is_last = rollout.stage == rollout.last_stage();
        let control =
            self.sum_stages(offsets, |other| other > rollout.stage || is_last && other != stage);
        let Sample { before, now } = self.sum_stages(offsets, |other| other == stage);
        // Current 5xx responses in the control group may be an outage, so they cannot serve as a
        // baseline.
        let current = if signal == Signal::ServerErrors { Counts::default() } else { control.now };
        let before = [before, control.before, current]
            .into_iter()
            .find(|counts| counts.requests >= MIN_SAMPLE);
        // Without a baseline, errors are compared with zero. Misses are normal, so they are not
        // checked.
        let before = before.or((signal != Signal::Forwarded).then(Counts::default))?;
        let (rise, noise) = signal.compute_rise(Sample { before, now });
        if rise <= rollout.tolerate + noise {
            return None;
        }
        let baseline = if control.before.requests >= MIN_SAMPLE { control.before } else { before };
        let (control_rise, noise) = signal.compute_rise(Sample { before: baseline, ..control });
        let [from, to] = [before, now].map(|counts| signal.compute_share(counts) * 100.0);
        let text = format!(
            "{} in {} rose from {from:.1}% to {to:.1}%",
            signal.name(),
            rollout.stages.get(stage)?
        );
        Some(Rise { signal, is_shared: control_rise > noise.max(rise * SHARED_FRACTION), text })
    }
}

/// The leader's in-memory state for the current stage of a rollout.
#[derive(Debug, Default)]
pub(crate) struct StageMonitor {
    /// The id of the rollout, and the stage.
    stage_id: Option<(u64, usize)>,
    /// When the stage's hold time began: once all edges of the stage had the site, or after an
    /// outage.
    hold_started_at: Option<Instant>,
    start: Offsets,
    halfway: Option<Offsets>,
    failing_since: Option<Instant>,
    /// When each signal last rose in the control group too.
    outages: BTreeMap<Signal, Instant>,
}

impl StageMonitor {
    pub(crate) fn decide(
        &mut self,
        rollout: &Rollout,
        edges: &[RolloutEdge],
        now: Instant,
    ) -> Decision {
        if self.stage_id != Some((rollout.id, rollout.stage)) {
            *self = Self { stage_id: Some((rollout.id, rollout.stage)), ..Self::default() };
        }
        let all = edges.iter().filter_map(|edge| Some((edge, find_report(rollout, edge)?)));
        let reports = Reports { rollout, all: all.collect() };
        for (edge, report) in &reports.all {
            if let Some(reason) = &report.rejection {
                return Decision::RollBack(format!("{} rejects the site: {reason}", edge.name));
            }
        }
        let staged = || edges.iter().filter(|edge| rollout.has_reached(&edge.region));
        let silent = staged().find(|edge| edge.is_silent || find_report(rollout, edge).is_none());
        self.hold_started_at = self.hold_started_at.or(silent.is_none().then_some(now));
        let elapsed = now.saturating_duration_since(self.hold_started_at.unwrap_or(now));
        if self.halfway.is_none() && elapsed >= rollout.hold.get() / 2 {
            self.halfway = Some(reports.take_offsets());
        }
        let remaining = rollout.hold.get().saturating_sub(elapsed);
        if let Some(decision) = self.judge_traffic(&reports, remaining.is_zero(), now) {
            return decision;
        }
        let requests = reports.count_requests(&self.start, rollout.stage);
        let min = rollout.min_requests;
        let has_edges = staged().any(|edge| rollout.find_stage(&edge.region) == rollout.stage);
        let has_outage = self.outages.keys().any(|signal| self.is_in_outage(*signal, now));
        let note = if has_outage { "; restarted after a rise in other regions too" } else { "" };
        Decision::Wait(match silent {
            Some(edge) => format!("waiting for a report from {}", edge.name),
            None if !has_edges && rollout.stage > 0 => return Decision::Advance,
            None if !has_edges => "this stage has no edge".to_owned(),
            None if requests < min => format!("waiting for requests: {requests} of {min}{note}"),
            None if remaining.is_zero() => return Decision::Advance,
            None => format!("holding for another {}s{note}", remaining.as_secs().saturating_add(1)),
        })
    }

    fn is_in_outage(&self, signal: Signal, now: Instant) -> bool {
        self.outages
            .get(&signal)
            .is_some_and(|at| now.saturating_duration_since(*at) < OUTAGE_GRACE)
    }

    fn list_rises(&self, reports: &Reports<'_>, is_hold_over: bool) -> Vec<Rise> {
        let Rollout { stage: current, min_requests: min, .. } = reports.rollout;
        let mut rises = Vec::new();
        for stage in
            (0..=*current).filter(|stage| reports.count_requests(&self.start, *stage) >= *min)
        {
            for signal in [Signal::ServerErrors, Signal::ClientErrors] {
                rises.extend(reports.find_rise(&self.start, stage, signal));
            }
            // New cache keys start with a cold cache, so allow the first half of the hold time for
            // it to warm up.
            if is_hold_over && stage == *current {
                let late = self
                    .halfway
                    .as_ref()
                    .filter(|late| reports.count_requests(late, stage) > min / 2);
                rises.extend(reports.find_rise(
                    late.unwrap_or(&self.start),
                    stage,
                    Signal::Forwarded,
                ));
            }
        }
        rises
    }

    /// Decides from the rises in errors and misses. `None`: no signal has risen.
    fn judge_traffic(
        &mut self,
        reports: &Reports<'_>,
        is_hold_over: bool,
        now: Instant,
    ) -> Option<Decision> {
        let rises = self.list_rises(reports, is_hold_over);
        for rise in rises.iter().filter(|rise| rise.is_shared) {
            // Origin errors also raise the share of origin requests.
            self.outages.extend([(rise.signal, now), (Signal::Forwarded, now)]);
        }
        if let Some(Rise { text, .. }) =
            rises.iter().find(|rise| !self.is_in_outage(rise.signal, now))
        {
            let since = *self.failing_since.get_or_insert(now);
            let is_confirmed = now.saturating_duration_since(since) >= CONFIRMATION_DELAY;
            return Some(if is_confirmed { Decision::RollBack } else { Decision::Wait }(
                text.clone(),
            ));
        }
        self.failing_since = None;
        // Every rise is attributed to an outage, so the hold time and the counts start over.
        let text = &rises.first()?.text;
        (self.hold_started_at, self.start, self.halfway) = (None, reports.take_offsets(), None);
        Some(Decision::Wait(format!("{text}, with a rise in other regions too")))
    }
}
