//! All metrics of an origin. Each help text explains what an increase means.

use std::time::Duration;

use http::StatusCode;
use meridian_control_client::traces;
use meridian_control_node::metrics::new_registry;
use meridian_edge_http::server::limits::TimeoutKind;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

/// Outcomes of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    Informational,
    Success,
    Redirection,
    ClientError,
    ServerError,
    /// No response: the client disconnected, or a fault or shutdown ended the request.
    NoResponse,
}

impl Outcome {
    const ALL: [Self; 6] = [
        Self::Informational,
        Self::Success,
        Self::Redirection,
        Self::ClientError,
        Self::ServerError,
        Self::NoResponse,
    ];

    pub(crate) fn from_status(status: Option<StatusCode>) -> Self {
        match status.map(|status| status.as_u16() / 100) {
            None => Self::NoResponse,
            Some(1) => Self::Informational,
            Some(2) => Self::Success,
            Some(3) => Self::Redirection,
            Some(4) => Self::ClientError,
            Some(_) => Self::ServerError,
        }
    }

    const fn token(self) -> &'static str {
        match self {
            Self::Informational => "1xx",
            Self::Success => "2xx",
            Self::Redirection => "3xx",
            Self::ClientError => "4xx",
            Self::ServerError => "5xx",
            Self::NoResponse => "none",
        }
    }
}

/// Effects of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum FaultEffect {
    Delay,
    Hang,
    Status,
    CutAfter,
    LoseReply,
    Reset,
    /// The fault would have exceeded `max_held`.
    Shed,
}

impl FaultEffect {
    const ALL: [Self; 7] = [
        Self::Delay,
        Self::Hang,
        Self::Status,
        Self::CutAfter,
        Self::LoseReply,
        Self::Reset,
        Self::Shed,
    ];

    const fn token(self) -> &'static str {
        match self {
            Self::Delay => "delay",
            Self::Hang => "hang",
            Self::Status => "status",
            Self::CutAfter => "cut_after",
            Self::LoseReply => "lose_reply",
            Self::Reset => "reset",
            Self::Shed => "shed",
        }
    }
}

/// Results of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum OrderResult {
    /// A new order was stored.
    Placed,
    /// A retry with the same idempotency key got the earlier result.
    Replayed,
    /// The key belongs to another order or is in use, or a limit is reached.
    Rejected,
}

impl OrderResult {
    const ALL: [Self; 3] = [Self::Placed, Self::Replayed, Self::Rejected];

    const fn token(self) -> &'static str {
        match self {
            Self::Placed => "placed",
            Self::Replayed => "replayed",
            Self::Rejected => "refused",
        }
    }
}

macro_rules! label_by_token {
    ($($name:ident),*) => {$(
        impl EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> std::fmt::Result {
                self.token().encode(encoder)
            }
        }
    )*};
}

label_by_token!(Outcome, FaultEffect, OrderResult);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByStatus {
    status: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByFault {
    fault: FaultEffect,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByResult {
    result: OrderResult,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByLimit {
    limit: &'static str,
}

#[derive(Debug)]
pub(crate) struct Metrics {
    requests: Family<ByStatus, Counter>,
    body_bytes: Counter,
    duration: Histogram,
    faults: Family<ByFault, Counter>,
    held: Gauge,
    orders: Family<ByResult, Counter>,
    connections: Gauge,
    accepted: Counter,
    timeouts: Family<ByLimit, Counter>,
    hashes: Counter,
    hashed_bytes: Counter,
    registry: Registry,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        // In seconds, from a small cached file to a delayed response.
        let buckets = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0];
        let mut metrics = Self {
            requests: Family::default(),
            body_bytes: Counter::default(),
            duration: Histogram::new(buckets),
            faults: Family::default(),
            held: Gauge::default(),
            orders: Family::default(),
            connections: Gauge::default(),
            accepted: Counter::default(),
            timeouts: Family::default(),
            hashes: Counter::default(),
            hashed_bytes: Counter::default(),
            registry: new_registry(),
        };
        // Create all series now, so that they are exported as 0 before their first event.
        for status in Outcome::ALL {
            drop(metrics.requests.get_or_create(&ByStatus { status }));
        }
        for fault in FaultEffect::ALL {
            drop(metrics.faults.get_or_create(&ByFault { fault }));
        }
        for result in OrderResult::ALL {
            drop(metrics.orders.get_or_create(&ByResult { result }));
        }
        for limit in
            [TimeoutKind::Head, TimeoutKind::Idle, TimeoutKind::Send, TimeoutKind::Handshake]
        {
            drop(metrics.timeouts.get_or_create(&ByLimit { limit: limit.as_str() }));
        }
        metrics.register_requests();
        metrics.register_connections();
        metrics
    }

    fn register_requests(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("origin");
        registry.register(
            "requests",
            "Requests by status class. 2xx rises with the misses of the edges; for 5xx and none \
             check origin_faults, then the log",
            self.requests.clone(),
        );
        registry.register_with_unit(
            "response_body",
            "Bytes of bodies sent. A rise without more requests: larger files are requested",
            Unit::Bytes,
            self.body_bytes.clone(),
        );
        registry.register_with_unit(
            "request_duration",
            "Time from a request's headers to the end of its response. A rise: a slow disk, slow \
             readers, or injected delays",
            Unit::Seconds,
            self.duration.clone(),
        );
        registry.register(
            "faults",
            "Injected faults that were applied. They are configured at /v1/faults",
            self.faults.clone(),
        );
        registry.register(
            "held_requests",
            "Requests that faults delay or leave hanging now. At limits.max_held more are shed",
            self.held.clone(),
        );
        registry.register(
            "orders",
            "Orders by result. replayed: responses were lost and requested again; refused: keys \
             are used twice, or orders.max_orders or orders.max_keys is too low",
            self.orders.clone(),
        );
    }

    fn register_connections(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("origin");
        registry.register(
            "connections",
            "Open connections, admin included. Near limits.max_connections new ones wait",
            self.connections.clone(),
        );
        registry.register(
            "connections_accepted",
            "Connections accepted. A rise with a constant number of requests: edges do not reuse theirs",
            self.accepted.clone(),
        );
        registry.register(
            "connections_overdue",
            "Connections closed because of a limit. head_timeout: slow or hostile clients; \
             send_timeout: stalled readers; idle_timeout is harmless",
            self.timeouts.clone(),
        );
        registry.register(
            "hashes",
            "Files hashed for their ETag. A steady rise with unchanged files: increase \
             limits.max_hashed_files",
            self.hashes.clone(),
        );
        registry.register_with_unit(
            "hashed",
            "Bytes hashed for ETags. See origin_hashes",
            Unit::Bytes,
            self.hashed_bytes.clone(),
        );
        traces::register_metrics(registry);
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }

    pub(crate) fn record_request(&self, status: Outcome, elapsed: Duration) {
        self.requests.get_or_create(&ByStatus { status }).inc();
        self.duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn record_bytes(&self, bytes: u64) {
        self.body_bytes.inc_by(bytes);
    }

    pub(crate) fn record_fault(&self, fault: FaultEffect) {
        self.faults.get_or_create(&ByFault { fault }).inc();
    }

    pub(crate) fn record_order(&self, result: OrderResult) {
        self.orders.get_or_create(&ByResult { result }).inc();
    }

    pub(crate) fn record_timeout(&self, limit: TimeoutKind) {
        self.timeouts.get_or_create(&ByLimit { limit: limit.as_str() }).inc();
    }

    pub(crate) fn record_hash(&self, bytes: u64) {
        self.hashes.inc();
        self.hashed_bytes.inc_by(bytes);
    }

    pub(crate) fn count_accepted(&self) {
        self.accepted.inc();
    }

    pub(crate) fn count_connections(&self, change: i64) {
        self.connections.inc_by(change);
    }

    /// Counts a request held by a fault until the guard is dropped.
    pub(crate) fn track_held(&self) -> GaugeGuard {
        GaugeGuard::new(&self.held)
    }
}

/// Increments a gauge until it is dropped.
#[derive(Debug)]
pub(crate) struct GaugeGuard(Gauge);

impl GaugeGuard {
    fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::Metrics;

    #[test]
    fn exports_all_metrics_from_zero() {
        let mut text = String::new();
        encode(&mut text, Metrics::new().registry()).unwrap();
        for line in [
            "origin_requests_total{status=\"2xx\"} 0",
            "origin_requests_total{status=\"none\"} 0",
            "origin_response_body_bytes_total 0",
            "origin_request_duration_seconds_count 0",
            "origin_faults_total{fault=\"cut_after\"} 0",
            "origin_held_requests 0",
            "origin_connections 0",
            "origin_connections_accepted_total 0",
            "origin_connections_overdue_total{limit=\"head_timeout\"} 0",
            "origin_hashes_total 0",
            "origin_hashed_bytes_total 0",
        ] {
            assert!(text.contains(line), "{line} is missing in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }
}
