//! Collects the access log line of a request, from its arrival to the queue.

use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderName, HeaderValue, Request, Response, header};
use meridian_config::signed_path::strip_token;
use meridian_control_node::trace_context::trace_id;
use meridian_control_wire::traffic::Cause;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::header_lines::iter_headers;

use crate::downstream::access_log::entry::{EntryView, LogEntry, TextField};
use crate::downstream::access_log::queue::CoreQueue;
use crate::downstream::access_log::traffic_report::{RequestExtras, report_request};
use crate::traffic::TrafficSample;
use crate::traffic::outcome::Outcome;

/// The status logged if the client disconnected before there was a response. This is nginx's
/// convention, which log tools recognize.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// Longer header values are truncated: no browser sends them.
const MAX_HEADER_LEN: usize = 4 << 10;

/// A larger buffer is not reused for the next request.
const MAX_SPARE_CAPACITY: usize = 64 << 10;

thread_local! {
    /// The allocation of the last line, reused for the next one.
    static SPARE: Cell<Option<Box<PendingLine>>> = const { Cell::new(None) };
}

/// The logs that record a request.
#[derive(Debug, Default)]
pub(crate) struct LogTargets {
    /// The queue for `[access_log]`, if the request is logged there.
    pub(super) queue: Option<Arc<CoreQueue>>,
    /// Set if the request is reported to the top lists and live tails.
    pub(crate) sample: Option<TrafficSample>,
}

/// The client's address, scheme and TLS version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientInfo {
    /// The client that a trusted proxy reports, or else the other end of the connection.
    pub(crate) client: IpAddr,
    pub(crate) scheme: &'static str,
    pub(crate) tls: Option<&'static str>,
}

/// How a request ended.
#[derive(Debug)]
pub(crate) struct RequestSummary<'e> {
    /// Empty if no site answered.
    pub(crate) site: &'e str,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) cause: Option<Cause>,
    /// 0: the client left before there was a response.
    pub(crate) status: u16,
    pub(crate) bytes_sent: u64,
    pub(crate) duration: Duration,
    pub(crate) upstream_time: Option<Duration>,
}

/// The log line of a request in progress.
#[derive(Debug)]
pub(crate) struct PendingLine {
    targets: LogTargets,
    entry: LogEntry,
    texts: Vec<u8>,
    extras: RequestExtras,
}

impl PendingLine {
    pub(crate) fn begin<B>(
        targets: LogTargets,
        request: &Request<B>,
        client: &ClientInfo,
        received_at: SystemTime,
    ) -> Box<Self> {
        let target = request.uri();
        let headers = request.headers();
        let entry = LogEntry {
            received_at,
            client: client.client,
            protocol: request.version(),
            tls: client.tls,
            scheme: client.scheme,
            trace: trace_id(headers),
            ..LogEntry::default()
        };
        let mut line = match SPARE.try_with(Cell::take).ok().flatten() {
            Some(mut line) => {
                line.targets = targets;
                line.entry = entry;
                line.texts.clear();
                line
            }
            None => Box::new(Self {
                targets,
                entry,
                texts: Vec::new(),
                extras: RequestExtras::default(),
            }),
        };
        let header_bytes = |name: HeaderName| {
            let value = headers.get(name).map_or(&[][..], |value| value.as_bytes());
            value.get(..MAX_HEADER_LEN).unwrap_or(value)
        };
        line.push_text(TextField::Method, request.method().as_str().as_bytes());
        line.push_text(TextField::Path, strip_token(target.path()).as_bytes());
        line.push_text(TextField::Query, target.query().unwrap_or_default().as_bytes());
        line.push_text(TextField::Host, host::host(target, headers).unwrap_or_default().as_bytes());
        line.push_text(TextField::Referer, header_bytes(header::REFERER));
        line.push_text(TextField::UserAgent, header_bytes(header::USER_AGENT));
        if line.targets.sample.is_some() {
            line.extras.read_request(target, headers);
        }
        line
    }

    /// Appends a text field. Fields must be added in order.
    fn push_text(&mut self, text: TextField, value: &[u8]) {
        self.texts.extend_from_slice(value);
        if let Some(end) = self.entry.ends.get_mut(text as usize) {
            *end = self.texts.len();
        }
    }

    pub(crate) fn record_response<B>(&mut self, response: &Response<B>, head: &[u8]) {
        if self.targets.queue.is_some() {
            let serialized = || Some(iter_headers(head).find(|(name, _)| *name == b"age")?.1);
            let age =
                response.headers().get(header::AGE).map(HeaderValue::as_bytes).or_else(serialized);
            self.entry.age = age.and_then(|age| str::from_utf8(age).ok()?.trim().parse().ok());
        }
        if self.targets.sample.is_some() {
            self.extras.read_response(response.status(), response.headers(), head);
        }
    }

    /// For a hit that is written without a `Response`.
    pub(crate) fn set_age(&mut self, seconds: u64) {
        self.entry.age = Some(seconds);
    }

    /// Records the time to first byte. `elapsed` is only called the first time.
    pub(crate) fn record_first_byte(&mut self, elapsed: impl FnOnce() -> Duration) {
        self.entry.first_byte.get_or_insert_with(elapsed);
    }

    /// Logs and live tails still get the request.
    pub(crate) fn leave_out_of_top_lists(&mut self) {
        if let Some(sample) = &mut self.targets.sample {
            sample.weight = 0;
        }
    }

    /// Hands the line over to the logs.
    pub(crate) fn finish(mut self: Box<Self>, summary: &RequestSummary<'_>) {
        self.push_text(TextField::Site, summary.site.as_bytes());
        let is_aborted = summary.status == 0;
        let entry = LogEntry {
            status: if is_aborted { CLIENT_CLOSED_REQUEST } else { summary.status },
            outcome: summary.outcome.map_or("", Outcome::as_str),
            cause: summary.cause,
            bytes_sent: summary.bytes_sent,
            duration: summary.duration,
            first_byte: self.entry.first_byte.or((!is_aborted).then_some(summary.duration)),
            upstream_time: summary.upstream_time,
            ..self.entry
        };
        if let Some(sample) = self.targets.sample.take() {
            let view = EntryView { entry: &entry, texts: &self.texts };
            report_request(&sample, &view, &self.extras);
        }
        if let Some(queue) = self.targets.queue.take() {
            queue.push(entry, &self.texts);
        }
        if self.texts.capacity() <= MAX_SPARE_CAPACITY {
            // Fails only while the thread exits.
            let _stored = SPARE.try_with(|spare| spare.set(Some(self)));
        }
    }
}
