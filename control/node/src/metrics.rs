//! Metrics code that all roles share.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use rustix::time::{ClockId, clock_gettime};

use crate::response::{self, ApiResponse};
use crate::{metrics_format, sys};

/// The status codes that have their own series. The most frequent come first, for a short search.
const STATUS_CODES: [u16; 31] = [
    200, 304, 206, 404, 301, 302, 101, 201, 202, 204, 303, 307, 308, 400, 401, 403, 405, 408, 409,
    410, 412, 413, 416, 421, 422, 429, 431, 500, 502, 503, 504,
];

static STATUS_LABELS: LazyLock<[String; STATUS_CODES.len()]> =
    LazyLock::new(|| STATUS_CODES.map(|code| code.to_string()));

static PROCESS: OnceLock<ProcessStart> = OnceLock::new();

#[derive(Debug)]
struct ProcessStart {
    /// Unix time.
    time: Duration,
    revision: &'static str,
}

/// Records that this process starts now. `revision` is the commit of its build, if that is known.
/// Only the first call has an effect.
pub fn record_process_start(revision: Option<&'static str>) {
    init_process(revision);
}

fn init_process(revision: Option<&'static str>) -> &'static ProcessStart {
    PROCESS
        .get_or_init(|| ProcessStart { time: sys::wall(), revision: revision.unwrap_or("unknown") })
}

/// A registry with the metrics that every role has.
pub fn new_registry() -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessCollector));
    registry
}

#[derive(Debug)]
struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let start = init_process(None);
        let seconds = Some(&Unit::Seconds);

        let help =
            "Always 1. The labels identify the program, and differ between nodes during an upgrade";
        let labels = [("version", env!("CARGO_PKG_VERSION")), ("revision", start.revision)];
        let mut metric =
            encoder.encode_descriptor("meridian_build_info", help, None, MetricType::Gauge)?;
        ConstGauge::new(1_i64).encode(metric.encode_family(&labels)?)?;

        let help = "When the process started, as Unix time. A rise: it was restarted or upgraded";
        let metric =
            encoder.encode_descriptor("process_start_time", help, seconds, MetricType::Gauge)?;
        ConstGauge::new(start.time.as_secs_f64()).encode(metric)?;

        let help = "User and system CPU time of the process. A rate near its number of cores: it is overloaded";
        let used = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let metric =
            encoder.encode_descriptor("process_cpu", help, seconds, MetricType::Counter)?;
        ConstCounter::new(used.as_secs_f64()).encode(metric)
    }
}

/// Responses by status code. Uncommon codes share one counter, so that an origin cannot add series.
#[derive(Debug, Default)]
pub struct StatusCodeCounters([AtomicU64; STATUS_CODES.len() + 1]);

impl StatusCodeCounters {
    /// The number of counters.
    pub const LEN: usize = STATUS_CODES.len() + 1;

    /// The label value of each counter.
    pub fn list_labels() -> impl Iterator<Item = &'static str> {
        STATUS_LABELS.iter().map(String::as_str).chain(["other"])
    }

    /// The counts, in the order of [`Self::list_labels`].
    pub fn read(&self) -> [u64; Self::LEN] {
        self.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    pub fn count(&self, status: u16) {
        let index = STATUS_CODES.iter().position(|code| *code == status);
        if let Some(count) = self.0.get(index.unwrap_or(STATUS_CODES.len())) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The totals of `all` by label value: for 200, and for each other code that has occurred.
    pub fn sum<'c>(all: impl IntoIterator<Item = &'c Self>) -> Vec<(&'static str, u64)> {
        let mut totals = [0; STATUS_CODES.len() + 1];
        for counters in all {
            for (total, count) in totals.iter_mut().zip(&counters.0) {
                *total += count.load(Ordering::Relaxed);
            }
        }
        Self::list_labels()
            .zip(totals)
            .filter(|(label, total)| *total > 0 || *label == "200")
            .collect()
    }
}

/// The remaining lifetime of this node's mTLS certificate.
#[derive(Debug, Default)]
pub struct CertificateGauge(Gauge<f64, AtomicU64>);

impl CertificateGauge {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Time until the mTLS certificate of this node expires; negative if expired, \
                    infinite if it has none. Below 30 days: renew it, or the nodes will reject \
                    each other";
        registry.register("own_certificate_remaining_seconds", help, self.0.clone());
    }

    /// Sets the gauge to the time left. Both arguments are Unix times.
    pub fn observe(&self, expires: Option<Duration>, now: Duration) {
        let left = expires.map(|expires| expires.as_secs_f64() - now.as_secs_f64());
        self.0.set(left.unwrap_or(f64::INFINITY));
    }
}

/// The response to a `request` for `/metrics`.
pub fn render_metrics(registry: &Registry, request: &HeaderMap) -> ApiResponse {
    let mut text = String::new();
    match encode(&mut text, registry) {
        Ok(()) => {
            let (content_type, text) = metrics_format::negotiate_format(request, text);
            let content_type = HeaderValue::from_static(content_type);
            response::from_bytes(StatusCode::OK, content_type, Bytes::from(text))
        }
        Err(error) => {
            tracing::error!(%error, "could not write metrics");
            response::empty(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}
