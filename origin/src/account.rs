//! Counts a request from its head to the last byte of its response.

use std::sync::Arc;

use http::{Method, StatusCode};
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::traces::span::Span;
use tokio::time::Instant;

use crate::counts::Tally;
use crate::metrics::{Metrics, Outcome};

/// Counts what is sent for a request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Account {
    connection: Arc<Connection>,
    tally: Arc<Tally>,
    metrics: Arc<Metrics>,
    began: Instant,
    body_bytes: u64,
    status: Option<StatusCode>,
    /// Entry for the access log, if that is on.
    line: Option<LoggedRequest>,
    /// Set if its trace is recorded; ends with it.
    span: Option<Span>,
}

/// A request in the access log, without its query, which may be confidential.
#[derive(Debug)]
pub(crate) struct LoggedRequest {
    pub(crate) method: Method,
    pub(crate) path: String,
}

impl Account {
    pub(crate) fn open(
        connection: Arc<Connection>,
        tally: Arc<Tally>,
        metrics: Arc<Metrics>,
        line: Option<LoggedRequest>,
        span: Option<Span>,
    ) -> Self {
        let began = Instant::now();
        Self { connection, tally, metrics, began, body_bytes: 0, status: None, line, span }
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Records the status of the response.
    pub(crate) fn answers(&mut self, status: StatusCode) {
        self.status = Some(status);
        if let Some(span) = &mut self.span {
            span.record_status(status);
        }
    }

    /// Counts `bytes` of the body.
    pub(crate) fn sends(&mut self, bytes: u64) {
        self.body_bytes += bytes;
        self.tally.sends(bytes);
        self.metrics.sends(bytes);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let took = self.began.elapsed();
        self.metrics.request(Outcome::of(self.status), took);
        if let Some(LoggedRequest { method, path }) = &self.line {
            let status = self.status.map(|status| status.as_u16());
            let (body_bytes, seconds) = (self.body_bytes, took.as_secs_f64());
            tracing::info!(%method, %path, status, body_bytes, seconds, "request");
        }
    }
}
