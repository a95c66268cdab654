//! The record of a request, from its arrival until the last byte of its response is sent or its
//! client has left. Response metrics, both access logs and the trace span are derived from it.
//!
//! # Invariants
//! - Each client request has one, whatever handles it. The subrequests of a function have none.
//! - Without a log, a hit allocates nothing for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use meridian_control_client::traces::span::Span;
use meridian_control_wire::traffic::Cause;
use meridian_edge_base::sys::meter::Meter;
use meridian_edge_http::server::rate::ConnectionRate;

use crate::downstream::access_log::line::{PendingLine, RequestSummary};
use crate::traffic::counters::SiteCounters;
use crate::traffic::outcome::Outcome;
use crate::traffic::response_counters::{ResponseCounters, SentResponse};

/// Updates the metrics and logs on drop.
#[derive(Debug, Default)]
pub(crate) struct RequestRecord {
    /// Bytes of the body that were passed to the connection.
    pub(crate) bytes_sent: u64,
    /// This core's counters of the site that served the request.
    site: Option<Arc<SiteCounters>>,
    meter: Meter,
    /// The response was already counted, except for its bytes.
    is_done: bool,
    /// The response goes to a child edge.
    is_for_edge: bool,
    /// The response is stale, in place of an error.
    pub(crate) is_fallback: bool,
    /// `None`: not sent yet, or sent in one write with the last byte.
    first_byte: Option<Duration>,
    pub(crate) outcome: Option<Outcome>,
    /// Why the request went upstream.
    cause: Option<Cause>,
    /// 0: the client left before there was a response.
    status: u16,
    /// How long the request waited for an origin or a shield.
    upstream_time: Option<Duration>,
    /// `None`: the response is not, or not yet, attached to a client request.
    start: Option<RequestStart>,
    /// The pending access log line, if the request is logged.
    line: Option<Box<PendingLine>>,
    /// Set if the request's trace is recorded.
    pub(crate) span: Option<Span>,
}

/// The cache outcome of a response, and why and how long it went upstream.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UpstreamSummary {
    pub(crate) outcome: Option<Outcome>,
    pub(crate) cause: Option<Cause>,
    pub(crate) upstream_time: Option<Duration>,
}

#[derive(Debug)]
struct RequestStart {
    /// The connection's handle to the clock: cloning an `Arc` that all cores share would cost more.
    clock: Arc<ConnectionRate>,
    at: Instant,
}

impl RequestRecord {
    /// The record of a request that has just arrived.
    pub(crate) fn begin(clock: &Arc<ConnectionRate>, line: Option<Box<PendingLine>>) -> Self {
        let start = RequestStart { clock: Arc::clone(clock), at: clock.now() };
        let site = None;
        let outcome = None;
        Self {
            bytes_sent: 0,
            site,
            meter: Meter::Off,
            is_done: false,
            is_for_edge: false,
            is_fallback: false,
            first_byte: None,
            outcome,
            cause: None,
            status: 0,
            upstream_time: None,
            start: Some(start),
            line,
            span: None,
        }
    }

    /// The record of a site's response. It is counted once it is attached to a client request.
    pub(crate) const fn for_site(
        site: Option<Arc<SiteCounters>>,
        outcome: Outcome,
        meter: Meter,
    ) -> Self {
        Self {
            bytes_sent: 0,
            site,
            meter,
            is_done: false,
            is_for_edge: false,
            is_fallback: false,
            first_byte: None,
            outcome: Some(outcome),
            cause: None,
            status: 0,
            upstream_time: None,
            start: None,
            line: None,
            span: None,
        }
    }

    /// Records what the top lists need of the response to this request. `head` has the headers that are
    /// already serialized.
    pub(crate) fn record_response<B>(&mut self, response: &Response<B>, head: &[u8]) {
        if let Some(line) = &mut self.line {
            line.record_response(response, head);
        }
    }

    /// Attaches this response to the client request `request`.
    pub(crate) fn attach_request(&mut self, mut request: Self, status: StatusCode) {
        (self.start, self.line) = (request.start.take(), request.line.take());
        self.span = request.span.take();
        self.status = status.as_u16();
        self.record_first_byte();
    }

    /// Attaches this response to a client request that arrived at `at`.
    pub(crate) fn attach_client(
        &mut self,
        clock: &Arc<ConnectionRate>,
        status: StatusCode,
        at: Instant,
        line: Option<Box<PendingLine>>,
    ) {
        self.start = Some(RequestStart { clock: Arc::clone(clock), at });
        (self.status, self.line) = (status.as_u16(), line);
    }

    /// Records the time to first byte of a response that is not complete yet.
    pub(crate) fn record_first_byte(&mut self) {
        let (None, Some(RequestStart { clock, at })) = (self.first_byte, &self.start) else {
            return;
        };
        let elapsed = clock.now().saturating_duration_since(*at);
        self.first_byte = Some(elapsed);
        if let Some(line) = &mut self.line {
            line.record_first_byte(|| elapsed);
        }
    }

    /// The outcome and upstream time. A function's response is counted with the summary of its last
    /// fetch.
    pub(crate) const fn upstream_summary(&self) -> UpstreamSummary {
        UpstreamSummary {
            outcome: self.outcome,
            cause: self.cause,
            upstream_time: self.upstream_time,
        }
    }

    /// Records why and how long the request has waited for an origin or a shield.
    pub(crate) const fn set_upstream(
        &mut self,
        cause: Option<Cause>,
        upstream_time: Option<Duration>,
    ) {
        (self.cause, self.upstream_time) = (cause, upstream_time);
    }

    /// The response goes to a child edge, which counts the request of its client.
    pub(crate) fn mark_for_edge(&mut self, status: StatusCode) {
        self.is_for_edge = true;
        if let (Some(site), Some(outcome)) = (&self.site, self.outcome) {
            self.meter.record(|| site.count_for_edge(outcome, status.is_server_error()));
        }
    }

    /// Counts the response before its end: tunnels and event streams last as long as their clients want.
    pub(crate) fn count_now(&mut self) {
        if let Some(RequestStart { clock, at }) = &self.start {
            self.count(clock.now().saturating_duration_since(*at));
            self.is_done = true;
        }
    }

    /// Ends the span of the request.
    fn end_span(&self, mut span: Span) {
        if let Some(counters) = &self.site {
            span.set_attribute("meridian.site", counters.site.to_string());
        }
        if let Some(outcome) = self.outcome {
            span.set_attribute("meridian.cache", outcome.as_str());
        }
        if let Ok(status) = StatusCode::from_u16(self.status) {
            span.record_status(status);
        }
    }

    fn count(&self, elapsed: Duration) {
        let Some(site) = self.site.as_ref().filter(|_| !self.is_done) else { return };
        let response = SentResponse {
            status: self.status,
            outcome: self.outcome,
            is_for_edge: self.is_for_edge,
            is_fallback: self.is_fallback || matches!(self.cause, Some(Cause::Failed)),
            first_byte: self.first_byte.unwrap_or(elapsed),
            duration: elapsed,
        };
        self.meter.record(|| site.responses.count(&response));
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        let Some(RequestStart { clock, at }) = self.start.take() else { return };
        if let Some(span) = self.span.take() {
            self.end_span(span);
        }
        if self.site.is_none() && self.line.is_none() {
            return;
        }
        let elapsed = clock.now().saturating_duration_since(at);
        self.count(elapsed);
        if let Some(site) = &self.site {
            let ResponseCounters { bytes_sent, edge_bytes_sent, .. } = &site.responses;
            let counter = if self.is_for_edge { edge_bytes_sent } else { bytes_sent };
            self.meter.add(counter, self.bytes_sent);
        }
        if let Some(mut line) = self.line.take() {
            if self.is_for_edge {
                line.leave_out_of_top_lists();
            }
            line.finish(&RequestSummary {
                site: self.site.as_ref().map_or("", |counters| &counters.site),
                outcome: self.outcome,
                cause: self.cause,
                status: self.status,
                bytes_sent: self.bytes_sent,
                duration: elapsed,
                upstream_time: self.upstream_time,
            });
        }
    }
}
