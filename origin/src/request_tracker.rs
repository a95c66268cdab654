//! Tracks a request from its headers to the last byte of its response.

use std::sync::Arc;

use http::{Method, StatusCode};
use meridian_control_client::traces::span::Span;
use meridian_edge_http::server::connection::Connection;
use tokio::time::Instant;

use crate::counts::Counters;
use crate::metrics::{Metrics, Outcome};

/// Counts what is sent for a request, and records its metrics and log line when dropped.
#[derive(Debug)]
pub(crate) struct RequestTracker {
    connection: Arc<Connection>,
    counters: Arc<Counters>,
    metrics: Arc<Metrics>,
    started_at: Instant,
    body_bytes: u64,
    status: Option<StatusCode>,
    /// Entry for the access log, if that is on.
    log_entry: Option<LoggedRequest>,
    /// Set if the request is traced; the span ends on drop.
    span: Option<Span>,
}

/// A request in the access log, without its query, which may be confidential.
#[derive(Debug)]
pub(crate) struct LoggedRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
}

impl RequestTracker {
    pub(crate) fn new(
        connection: Arc<Connection>,
        counters: Arc<Counters>,
        metrics: Arc<Metrics>,
        log_entry: Option<LoggedRequest>,
        span: Option<Span>,
    ) -> Self {
        let started_at = Instant::now();
        Self {
            connection,
            counters,
            metrics,
            started_at,
            body_bytes: 0,
            status: None,
            log_entry,
            span,
        }
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Records the status of the response.
    pub(crate) fn record_status(&mut self, status: StatusCode) {
        self.status = Some(status);
        if let Some(span) = &mut self.span {
            span.record_status(status);
        }
    }

    /// Counts `bytes` of the body.
    pub(crate) fn record_bytes(&mut self, bytes: u64) {
        self.body_bytes += bytes;
        self.counters.record_bytes(bytes);
        self.metrics.record_bytes(bytes);
    }
}

impl Drop for RequestTracker {
    fn drop(&mut self) {
        let elapsed = self.started_at.elapsed();
        self.metrics.record_request(Outcome::from_status(self.status), elapsed);
        if let Some(LoggedRequest { method, path }) = &self.log_entry {
            let status = self.status.map(|status| status.as_u16());
            let body_bytes = self.body_bytes;
            let seconds = elapsed.as_secs_f64();
            tracing::info!(%method, %path, status, body_bytes, seconds, "request");
        }
    }
}
