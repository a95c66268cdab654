//! The record of a request, from its arrival until the last byte of its response is sent or its client has left.
//! The metrics of responses, both logs and the span of a trace come from it.
//!
//! # Invariants
//! - Each request of a client has one, whatever answers it. What a function fetches for it has none of its own.
//! - Without a log, a hit allocates nothing for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_control_node::traces::span::Span;
use meridian_control_wire::traffic::Cause;

use crate::downstream::access_log::line::{Ended, Line};
use crate::http::least_rate::Paced;
use crate::site::counters::SiteCounters;
use crate::site::outcome::Outcome;
use crate::sys::meter::Meter;

/// See the module. It is written on drop.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Bytes of the body that were passed to the connection.
    pub(crate) sent: u64,
    /// The counters of the site that answered, those of this core.
    site: Option<Arc<SiteCounters>>,
    meter: Meter,
    /// They have counted it already, except for its bytes.
    is_done: bool,
    /// The response goes to an edge whose shield this one is.
    pub(crate) is_for_edge: bool,
    pub(crate) outcome: Option<Outcome>,
    /// Why it went upstream.
    cause: Option<Cause>,
    /// 0: the client left before there was a response.
    status: u16,
    /// How long the request waited for an origin or a shield.
    waited: Option<Duration>,
    /// `None`: this is no response to a client, or not yet.
    begun: Option<Begun>,
    /// Set if a log wants it.
    line: Option<Box<Line>>,
    /// Set if its trace is recorded.
    pub(crate) span: Option<Span>,
}

/// How a response came about.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Course {
    pub(crate) outcome: Option<Outcome>,
    pub(crate) cause: Option<Cause>,
    pub(crate) waited: Option<Duration>,
}

#[derive(Debug)]
struct Begun {
    /// Has the clock. It is that of the connection: a count of references that all cores write would cost more.
    clock: Arc<Paced>,
    at: Instant,
}

impl Record {
    /// That of a request that has come now.
    pub(crate) fn begin(clock: &Arc<Paced>, line: Option<Box<Line>>) -> Self {
        let begun = Begun { clock: Arc::clone(clock), at: clock.now() };
        let (site, outcome) = (None, None);
        Self {
            sent: 0,
            site,
            meter: Meter::Off,
            is_done: false,
            is_for_edge: false,
            outcome,
            cause: None,
            status: 0,
            waited: None,
            begun: Some(begun),
            line,
            span: None,
        }
    }

    /// That of a response of a site. It counts when it goes to a client.
    pub(crate) const fn of_site(
        site: Option<Arc<SiteCounters>>,
        outcome: Outcome,
        meter: Meter,
    ) -> Self {
        Self {
            sent: 0,
            site,
            meter,
            is_done: false,
            is_for_edge: false,
            outcome: Some(outcome),
            cause: None,
            status: 0,
            waited: None,
            begun: None,
            line: None,
            span: None,
        }
    }

    /// The response goes to the client of `request`.
    pub(crate) fn answers(&mut self, mut request: Self, status: StatusCode) {
        (self.begun, self.line) = (request.begun.take(), request.line.take());
        self.span = request.span.take();
        self.status = status.as_u16();
        self.sends();
    }

    /// The same for a response to a request that came at this time.
    pub(crate) fn goes_to(&mut self, clock: &Arc<Paced>, at: Instant, line: Option<Box<Line>>) {
        self.begun = Some(Begun { clock: Arc::clone(clock), at });
        (self.status, self.line) = (StatusCode::OK.as_u16(), line);
    }

    /// The first byte is sent, and the last one is not.
    pub(crate) fn sends(&mut self) {
        if let (Some(line), Some(Begun { clock, at })) = (&mut self.line, &self.begun) {
            line.sends(|| clock.now().saturating_duration_since(*at));
        }
    }

    /// How the response came about: what a function returns counts as what it has fetched last.
    pub(crate) const fn course(&self) -> Course {
        Course { outcome: self.outcome, cause: self.cause, waited: self.waited }
    }

    /// Notes why and how long the request has waited for an origin or a shield.
    pub(crate) const fn set_upstream(&mut self, cause: Option<Cause>, waited: Option<Duration>) {
        (self.cause, self.waited) = (cause, waited);
    }

    /// Counts the response before its end: tunnels and event streams last as long as their clients want.
    pub(crate) fn count_now(&mut self) {
        if let Some(Begun { clock, at }) = &self.begun {
            self.count(clock.now().saturating_duration_since(*at));
            self.is_done = true;
        }
    }

    /// Ends the span of the request.
    fn end(&self, mut span: Span) {
        if let Some(counters) = &self.site {
            span.set("meridian.site", counters.site.to_string());
        }
        if let Some(outcome) = self.outcome {
            span.set("meridian.cache", outcome.token());
        }
        if let Ok(status) = StatusCode::from_u16(self.status) {
            span.answered(status);
        }
    }

    fn count(&self, took: Duration) {
        let Some(site) = self.site.as_ref().filter(|_| !self.is_done) else { return };
        self.meter
            .record(|| site.responses.count(self.status, self.outcome, self.is_for_edge, took));
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let Some(Begun { clock, at }) = self.begun.take() else { return };
        if let Some(span) = self.span.take() {
            self.end(span);
        }
        if self.site.is_none() && self.line.is_none() {
            return;
        }
        let took = clock.now().saturating_duration_since(at);
        self.count(took);
        if let Some(site) = &self.site {
            self.meter.add(&site.responses.sent, self.sent);
        }
        if let Some(line) = self.line.take() {
            line.end(&Ended {
                site: self.site.as_ref().map_or("", |counters| &counters.site),
                outcome: self.outcome,
                cause: self.cause,
                status: self.status,
                sent: self.sent,
                took,
                waited: self.waited,
            });
        }
    }
}
