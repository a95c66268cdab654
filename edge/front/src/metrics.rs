//! The metrics of a front door. Labels never come from client requests.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use http::{HeaderMap, StatusCode};
use meridian_control_client::traces;
use meridian_control_node::metrics::{
    CertificateGauge, StatusCodeCounters, new_registry, render_metrics,
};
use meridian_control_node::response::ApiResponse;
use meridian_control_wire::problem::ErrorCode;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::memory::FrontMemory;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RegionLabel {
    region: String,
}

type CounterFamily<L> = Family<L, Counter>;
type GaugeFamily<L> = Family<L, Gauge>;

/// The outcome of a request to the redirect listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RedirectOutcome {
    /// Sent to an edge.
    Redirected,
    /// Invalid request.
    Rejected,
    /// No edge is available.
    NoEdge,
}

impl RedirectOutcome {
    const ALL: [Self; 3] = [Self::Redirected, Self::Rejected, Self::NoEdge];

    /// The label value in metrics.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Redirected => "redirected",
            Self::Rejected => "refused",
            Self::NoEdge => "no_edge",
        }
    }
}

/// The outcome of a request to the proxy listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyOutcome {
    /// An edge responded.
    Proxied,
    /// The request is invalid, or a limit is reached.
    Rejected,
    /// No edge is available.
    NoEdge,
    /// None of the edges that were tried responded.
    Failed,
}

impl ProxyOutcome {
    const ALL: [Self; 4] = [Self::Proxied, Self::Rejected, Self::NoEdge, Self::Failed];

    /// The outcome of a request that fails with this error.
    pub(crate) const fn from_error(error: ErrorCode) -> Self {
        match error {
            ErrorCode::NoEdge => Self::NoEdge,
            ErrorCode::UpstreamUnreachable
            | ErrorCode::UpstreamBadAnswer
            | ErrorCode::UpstreamTimeout => Self::Failed,
            _ => Self::Rejected,
        }
    }

    /// The label value in metrics.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Proxied => "passed",
            Self::Rejected => "refused",
            Self::NoEdge => "no_edge",
            Self::Failed => "failed",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

#[derive(Debug)]
struct StatusCodeCollector(Arc<StatusCodeCounters>);

impl Collector for StatusCodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Proxied responses and redirects by status code; uncommon codes are `other`. \
                    More 5xx than at the edges: front doors do not reach them";
        let mut metric =
            encoder.encode_descriptor("responses_by_code", help, None, MetricType::Counter)?;
        for (code, count) in StatusCodeCounters::sum([self.0.as_ref()]) {
            ConstCounter::new(count).encode(metric.encode_family(&[("code", code)])?)?;
        }
        Ok(())
    }
}

/// Metrics of a front door.
#[derive(Debug)]
pub(crate) struct FrontMetrics {
    registry: Registry,
    requests: CounterFamily<OutcomeLabel>,
    redirects: CounterFamily<RegionLabel>,
    proxy_requests: CounterFamily<OutcomeLabel>,
    codes: Arc<StatusCodeCounters>,
    /// Requests that were retried at another edge after one did not respond.
    pub(crate) proxy_retries: Counter,
    usable: GaugeFamily<RegionLabel>,
    /// Successful polls.
    pub(crate) polls: Counter,
    /// Failed polls.
    pub(crate) poll_failures: Counter,
    pub(crate) dns_queries: Counter,
    /// DNS queries for which no edge was available.
    pub(crate) dns_failures: Counter,
    view_age: Gauge<f64, AtomicU64>,
    memory_used: Gauge<u64, AtomicU64>,
    memory_reserved: Gauge<u64, AtomicU64>,
    memory_limit: Gauge<u64, AtomicU64>,
    memory_pressure: Gauge<u64, AtomicU64>,
    pub(crate) certificate_expiry: CertificateGauge,
}

impl FrontMetrics {
    /// All metrics, at zero.
    pub(crate) fn new() -> Self {
        let mut metrics = Self {
            registry: new_registry(),
            requests: Family::default(),
            redirects: Family::default(),
            proxy_requests: Family::default(),
            codes: Arc::default(),
            proxy_retries: Counter::default(),
            usable: Family::default(),
            polls: Counter::default(),
            poll_failures: Counter::default(),
            dns_queries: Counter::default(),
            dns_failures: Counter::default(),
            view_age: Gauge::default(),
            memory_used: Gauge::default(),
            memory_reserved: Gauge::default(),
            memory_limit: Gauge::default(),
            memory_pressure: Gauge::default(),
            certificate_expiry: CertificateGauge::default(),
        };
        let registry = metrics.registry.sub_registry_with_prefix("front");
        registry.register_collector(Box::new(StatusCodeCollector(Arc::clone(&metrics.codes))));
        let help = "Requests by outcome. A rise of `no_edge`: every edge is dead or drained";
        registry.register("requests", help, metrics.requests.clone());
        let help = "Clients sent to a region. A shift: another region is down or drained";
        registry.register("redirects", help, metrics.redirects.clone());
        let help = "Requests proxied at `site`, by outcome. A rise of `failed`: edges die";
        registry.register("site_requests", help, metrics.proxy_requests.clone());
        let help = "Requests sent to another edge after one did not answer. A rise: edges die";
        registry.register("site_retries", help, metrics.proxy_retries.clone());
        let help = "1 if a region accepts clients. 0: it is down or drained";
        registry.register("region_usable", help, metrics.usable.clone());
        let help = "Successful polls of the control plane for the list of edges";
        registry.register("polls", help, metrics.polls.clone());
        let help = "Polls that no replica answered. A rise: the control plane is unreachable; this \
                    front door continues with the last known edges";
        registry.register("poll_failures", help, metrics.poll_failures.clone());
        let help = "DNS queries. A rise without more clients: a possible reflection attack";
        registry.register("dns_queries", help, metrics.dns_queries.clone());
        let help = "Queries that led to no edge. A rise: every edge is dead or drained";
        registry.register("dns_failures", help, metrics.dns_failures.clone());
        let help = "Age of the list of edges at this front door. A rise: see poll_failures";
        registry.register("view_age_seconds", help, metrics.view_age.clone());
        let help = "Memory in use, as measured. A rise: more connections or transfers";
        registry.register("memory_bytes", help, metrics.memory_used.clone());
        let help = "Memory reserved for the buffers of responses. A rise: more slow downloads";
        registry.register("memory_reserved_bytes", help, metrics.memory_reserved.clone());
        let help = "The lowest of memory.limit, the cgroup's limit and the machine's memory";
        registry.register("memory_limit_bytes", help, metrics.memory_limit.clone());
        let help = "1: further large downloads get 503. 2: new connections wait, too";
        registry.register("memory_pressure", help, metrics.memory_pressure.clone());
        metrics.certificate_expiry.register(registry);
        traces::register_metrics(registry);
        for outcome in RedirectOutcome::ALL {
            drop(metrics.requests.get_or_create(&OutcomeLabel { outcome: outcome.as_str() }));
        }
        for outcome in ProxyOutcome::ALL {
            drop(metrics.proxy_requests.get_or_create(&OutcomeLabel { outcome: outcome.as_str() }));
        }
        metrics
    }

    pub(crate) fn observe_memory(&self, memory: &FrontMemory) {
        self.memory_used.set(memory.used());
        self.memory_reserved.set(memory.reserved());
        self.memory_limit.set(memory.limit().min(i64::MAX as u64)); // the encoder's max
        self.memory_pressure.set(memory.pressure() as u64);
    }

    /// Counts a request to the proxy listener.
    pub(crate) fn count_proxied(&self, outcome: ProxyOutcome) {
        self.proxy_requests.get_or_create(&OutcomeLabel { outcome: outcome.as_str() }).inc();
    }

    /// Counts a request to the redirect listener.
    pub(crate) fn count_request(&self, outcome: RedirectOutcome) {
        self.requests.get_or_create(&OutcomeLabel { outcome: outcome.as_str() }).inc();
    }

    /// Counts a response of the proxy or the redirect listener.
    pub(crate) fn count_response(&self, status: StatusCode) {
        self.codes.count(status.as_u16());
    }

    /// Counts a client sent to `region`.
    pub(crate) fn count_redirect(&self, region: &str) {
        self.redirects.get_or_create(&RegionLabel { region: region.to_owned() }).inc();
    }

    /// Updates the gauges of usable regions: removes the `previous` regions, and sets those in
    /// `now`.
    pub(crate) fn update_regions<'r>(
        &self,
        previous: impl Iterator<Item = &'r str>,
        now: impl Iterator<Item = (&'r str, bool)>,
    ) {
        for region in previous {
            self.usable.remove(&RegionLabel { region: region.to_owned() });
        }
        for (region, usable) in now {
            let label = RegionLabel { region: region.to_owned() };
            self.usable.get_or_create(&label).set(i64::from(usable));
            drop(self.redirects.get_or_create(&label));
        }
    }

    /// Renders all metrics in the format that `request` accepts. `age_seconds` is the age of the
    /// list of edges, if one was received.
    pub(crate) fn render(&self, age_seconds: Option<f64>, request: &HeaderMap) -> ApiResponse {
        self.view_age.set(age_seconds.unwrap_or(f64::INFINITY));
        render_metrics(&self.registry, request)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http_body_util::BodyExt;

    use super::FrontMetrics;

    #[tokio::test]
    async fn exports_everything_from_zero() {
        let body = FrontMetrics::new().render(None, &HeaderMap::new()).into_body();
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
        for line in [r#"front_requests_total{outcome="no_edge"} 0"#, "front_poll_failures_total 0"]
        {
            assert!(text.lines().any(|have| have == line), "{line} in {text}");
        }
    }
}
