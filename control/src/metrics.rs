//! All metrics of control replicas (`control_`) and front doors (`front_`).
//!
//! # Invariants
//! - Labels come from enums and from the edge registry, which needs a token; never from client
//!   input.
//! - Everything is exported from the start, as zero, except the cost of consistency, which has a
//!   row per observed case.

mod consistency_cost;
pub(crate) mod pacelc;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use meridian_control_client::traces;
use meridian_control_node::metrics::{CertificateGauge, new_registry, render_metrics};
use meridian_control_node::response::ApiResponse;
use meridian_control_replication::metrics::RaftMetrics;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::node_problem::Problems;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::{EdgeState, EdgeView, RegionState, RegionView};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::metrics::consistency_cost::CostMetrics;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceLabel {
    resource: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabel {
    code: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StateLabel {
    state: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SiteLabel {
    site: String,
}

type CounterFamily<L> = Family<L, Counter>;
type GaugeFamily<L> = Family<L, Gauge>;

/// Metrics of a replica.
#[derive(Debug)]
pub(crate) struct ControlMetrics {
    registry: Registry,
    requests: CounterFamily<ResourceLabel>,
    errors: CounterFamily<CodeLabel>,
    edges: GaugeFamily<StateLabel>,
    regions: GaugeFamily<StateLabel>,
    position: Gauge,
    quorum: Gauge,
    storage_healthy: Gauge,
    /// Accepted registrations.
    pub(crate) registrations: Counter,
    /// Accepted heartbeats.
    pub(crate) heartbeats: Counter,
    /// Late or duplicate heartbeats.
    pub(crate) late_heartbeats: Counter,
    /// State changes of edges.
    transitions: CounterFamily<StateLabel>,
    /// Accepted purges.
    pub(crate) purges: Counter,
    /// Purge requests that repeated an idempotency key.
    pub(crate) replays: Counter,
    /// Open streams.
    pub(crate) streams: Gauge,
    /// Sent snapshots.
    pub(crate) snapshots: Counter,
    byes: CounterFamily<ReasonLabel>,
    journal: GaugeFamily<MarkLabel>,
    certificates: GaugeFamily<SiteLabel>,
    certificate_failures: GaugeFamily<SiteLabel>,
    /// The sites that have a label in the two certificate gauges.
    certificate_sites: Mutex<BTreeSet<String>>,
    pub(crate) own_certificate: CertificateGauge,
    /// Replication with other replicas.
    pub(crate) raft: Arc<RaftMetrics>,
    /// Cost of consistency.
    pub(crate) costs: CostMetrics,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MarkLabel {
    mark: &'static str,
}

const EDGE_STATES: [EdgeState; 2] = [EdgeState::Healthy, EdgeState::Unhealthy];
const BYE_REASONS: [ByeReason; 6] = [
    ByeReason::Slow,
    ByeReason::Stopping,
    ByeReason::Replaced,
    ByeReason::Unregistered,
    ByeReason::Broken,
    ByeReason::NoQuorum,
];
const REGION_STATES: [RegionState; 4] =
    [RegionState::Active, RegionState::Degraded, RegionState::Down, RegionState::Drained];

impl ControlMetrics {
    /// All metrics, at zero. `resources` are the labels for requests.
    pub(crate) fn new(resources: &[&'static str]) -> Self {
        let mut metrics = Self {
            registry: new_registry(),
            requests: Family::default(),
            errors: Family::default(),
            edges: Family::default(),
            regions: Family::default(),
            position: Gauge::default(),
            quorum: Gauge::default(),
            storage_healthy: Gauge::default(),
            registrations: Counter::default(),
            heartbeats: Counter::default(),
            late_heartbeats: Counter::default(),
            transitions: Family::default(),
            purges: Counter::default(),
            replays: Counter::default(),
            streams: Gauge::default(),
            snapshots: Counter::default(),
            byes: Family::default(),
            journal: Family::default(),
            certificates: Family::default(),
            certificate_failures: Family::default(),
            certificate_sites: Mutex::default(),
            own_certificate: CertificateGauge::default(),
            raft: Arc::default(),
            costs: CostMetrics::default(),
        };
        metrics.register();
        metrics.register_streams();
        for resource in resources {
            drop(metrics.requests.get_or_create(&ResourceLabel { resource }));
        }
        for code in ErrorCode::ALL {
            drop(metrics.errors.get_or_create(&CodeLabel { code: code.token() }));
        }
        for state in EDGE_STATES.map(EdgeState::as_str) {
            drop(metrics.transitions.get_or_create(&StateLabel { state }));
        }
        for reason in BYE_REASONS {
            drop(metrics.byes.get_or_create(&ReasonLabel { reason: reason.as_str() }));
        }
        metrics.observe(&[], &[], 0);
        metrics.observe_journal(0, 0);
        metrics
    }

    fn register(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("control");
        let help = "Requests to the API by resource. A rise: more edges, front doors or operators";
        registry.register("requests", help, self.requests.clone());
        let help = "Refused requests by code. `overloaded` or `internal`: an operator must act; \
                    `unknown_edge`: a replica has lost its edge registry";
        registry.register("errors", help, self.errors.clone());
        let help = "Registered edges by state. A rise of `unhealthy`: edges are dead or cut off";
        registry.register("edges", help, self.edges.clone());
        let help = "Regions by state. A rise of `down`: clients are sent to more distant regions";
        registry.register("regions", help, self.regions.clone());
        let help = "Durable changes so far. Not growing while operators write: the disk fails";
        registry.register("store_position", help, self.position.clone());
        let help = "Accepted registrations. A rise without new edges: edges are in a restart loop";
        registry.register("registrations", help, self.registrations.clone());
        let help = "Accepted heartbeats. A fall: edges or the network are down";
        registry.register("beats", help, self.heartbeats.clone());
        let help = "Late or duplicate heartbeats. A rise: the network delays or duplicates them";
        registry.register("late_beats", help, self.late_heartbeats.clone());
        let help = "State transitions of edges. A rise: edges flap, check the network";
        registry.register("edge_turns", help, self.transitions.clone());
        let help = "1 while this replica reaches a leader with a majority, or needs none. 0 at \
                    all replicas: changes are refused";
        registry.register("quorum", help, self.quorum.clone());
        let help = "1 while this replica can store changes. 0: its disk is full or has failed";
        registry.register("storage_healthy", help, self.storage_healthy.clone());
        self.raft.register(registry);
        self.costs.register(registry);
    }

    fn register_streams(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("control");
        let help = "Accepted purges. A rise: a release, or a client in a loop";
        registry.register("purges", help, self.purges.clone());
        let help = "Purge requests that repeated an earlier idempotency key. A rise: clients lose \
             responses";
        registry.register("purge_replays", help, self.replays.clone());
        let help = "Open streams to edges. Fewer than healthy edges: some cannot follow";
        registry.register("streams", help, self.streams.clone());
        let help =
            "Snapshots sent. A rise: edges were disconnected for longer than journal.keep covers";
        registry.register("stream_snapshots", help, self.snapshots.clone());
        let help = "Ended streams by reason. A rise of `slow`: an edge or its link is overloaded; \
                    `broken`: check the disk";
        registry.register("stream_byes", help, self.byes.clone());
        let help = "Entries of the journal: the last one, and the one before the oldest kept";
        registry.register("journal_entries", help, self.journal.clone());
        let help = "Time until the certificate of a site expires; 0 if there is none. Below a third of \
                    its lifetime: orders fail, `meridian status` says why";
        registry.register("certificate_remaining_seconds", help, self.certificates.clone());
        let help = "1 if the last order of a certificate failed. `meridian status` says why";
        let failures = self.certificate_failures.clone();
        registry.register("certificate_order_failed", help, failures);
        self.own_certificate.register(registry);
        traces::register_metrics(registry);
    }

    /// Updates the certificate gauges at `now`, the time since 1970.
    pub(crate) fn observe_certificates(&self, statuses: &[CertificateStatus], now: Duration) {
        let mut certificate_sites = self.certificate_sites.lock();
        let sites: BTreeSet<String> = statuses.iter().map(|status| status.site.clone()).collect();
        // Remove only the sites that are gone: a concurrent scrape may be reading these metrics.
        for site in certificate_sites.difference(&sites) {
            let label = SiteLabel { site: site.clone() };
            self.certificates.remove(&label);
            self.certificate_failures.remove(&label);
        }
        *certificate_sites = sites;
        for status in statuses {
            let label = SiteLabel { site: status.site.clone() };
            let remaining = status.expires.map_or(0, |expires| expires.remaining(now).as_secs());
            let remaining = i64::try_from(remaining).unwrap_or(i64::MAX);
            self.certificates.get_or_create(&label).set(remaining);
            let failed = i64::from(status.failure.is_some());
            self.certificate_failures.get_or_create(&label).set(failed);
        }
    }

    /// Updates the gauges that follow the problems of this replica, so that alerts and
    /// `meridian status` agree.
    pub(crate) fn observe_problems(&self, problems: &Problems) {
        self.quorum.set(i64::from(!problems.has("no_quorum")));
        self.storage_healthy.set(i64::from(!problems.has("storage_failed")));
    }

    /// Counts a stream that ended with a `bye`.
    pub(crate) fn count_bye(&self, reason: ByeReason) {
        self.byes.get_or_create(&ReasonLabel { reason: reason.as_str() }).inc();
    }

    /// Updates the first and last position of the journal.
    pub(crate) fn observe_journal(&self, last: u64, low_water: u64) {
        for (mark, seq) in [("last", last), ("low_water", low_water)] {
            let gauge = self.journal.get_or_create(&MarkLabel { mark });
            gauge.set(i64::try_from(seq).unwrap_or(i64::MAX));
        }
    }

    /// Counts a request to `resource`, and its error if it failed.
    pub(crate) fn count_request(&self, resource: &'static str, error: Option<ErrorCode>) {
        self.requests.get_or_create(&ResourceLabel { resource }).inc();
        if let Some(code) = error {
            self.errors.get_or_create(&CodeLabel { code: code.token() }).inc();
        }
    }

    /// Counts an edge that changed to `state`.
    pub(crate) fn count_transition(&self, state: EdgeState) {
        self.transitions.get_or_create(&StateLabel { state: state.as_str() }).inc();
    }

    /// Updates the gauges for edges and regions.
    pub(crate) fn observe(&self, edges: &[EdgeView], regions: &[RegionView], position: u64) {
        for state in EDGE_STATES {
            let count = edges.iter().filter(|edge| edge.state == state).count();
            set_gauge(&self.edges, state.as_str(), count);
        }
        for state in REGION_STATES {
            let count = regions.iter().filter(|region| region.state == state).count();
            set_gauge(&self.regions, state.as_str(), count);
        }
        self.position.set(i64::try_from(position).unwrap_or(i64::MAX));
    }

    /// Renders all metrics in the format that the client accepts.
    pub(crate) fn render(&self, headers: &HeaderMap) -> ApiResponse {
        render_metrics(&self.registry, headers)
    }
}

fn set_gauge(family: &GaugeFamily<StateLabel>, state: &'static str, count: usize) {
    family.get_or_create(&StateLabel { state }).set(i64::try_from(count).unwrap_or(i64::MAX));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::HeaderMap;
    use http_body_util::BodyExt;
    use meridian_control_wire::replica_status::CertificateStatus;

    use super::{ApiResponse, ControlMetrics};

    async fn lines(answer: ApiResponse) -> Vec<String> {
        let bytes = answer.into_body().collect().await.unwrap().to_bytes();
        String::from_utf8(bytes.to_vec()).unwrap().lines().map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn exports_everything_from_zero() {
        let control = lines(ControlMetrics::new(&["edges"]).render(&HeaderMap::new())).await;
        for line in [
            r#"control_requests_total{resource="edges"} 0"#,
            r#"control_errors_total{code="overloaded"} 0"#,
            r#"control_edges{state="unhealthy"} 0"#,
            r#"control_regions{state="down"} 0"#,
            "control_beats_total 0",
            r#"control_edge_turns_total{state="healthy"} 0"#,
        ] {
            assert!(control.iter().any(|have| have == line), "{line} in {control:#?}");
        }
        assert_eq!(control.last().map(String::as_str), Some("# EOF"));
    }

    #[tokio::test]
    async fn forgets_the_certificates_of_removed_sites() {
        let metrics = ControlMetrics::new(&[]);
        let of = |site: &str| {
            let site = site.to_owned();
            CertificateStatus { site, ..CertificateStatus::default() }
        };
        metrics.observe_certificates(&[of("a"), of("b")], Duration::ZERO);
        metrics.observe_certificates(&[of("b"), of("c")], Duration::ZERO);
        let lines = lines(metrics.render(&HeaderMap::new())).await;
        for (site, rows) in [("a", 0), ("b", 2), ("c", 2)] {
            let label = format!("{{site=\"{site}\"}}");
            let found = lines.iter().filter(|line| line.contains(&label)).count();
            assert_eq!(found, rows, "{site} in {lines:#?}");
        }
        // Alerts ask for these names.
        for name in ["certificate_remaining_seconds", "certificate_order_failed"] {
            let line = format!("control_{name}{{site=\"b\"}} 0");
            assert!(lines.contains(&line), "{line} in {lines:#?}");
        }
    }
}
