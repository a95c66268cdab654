//! Metrics code that replicas and front doors share.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::metrics_format;
use crate::response::{self, ApiResponse};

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
