//! One step of a trace: a request that a process serves or sends, or other work.
//!
//! # Invariants
//! - A span ends when it is dropped, and is sent then.
//! - No caller gives it a query, a credential or a signature.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{Method, StatusCode, Uri, Version};
use meridian_config::signed_path::strip_token;
use meridian_control_node::sys;
use meridian_control_node::trace_context::TraceContext;
use opentelemetry::trace::{
    Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use tokio::sync::mpsc;

use crate::traces::counts::SpanCounters;

/// The queue to the exporter.
#[derive(Debug, Clone)]
pub(super) struct SpanQueue {
    pub(super) spans: mpsc::Sender<SpanData>,
    pub(super) counts: Arc<SpanCounters>,
}

/// The OpenTelemetry span kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A request that this process serves.
    Server,
    /// A request to another process.
    Client,
    /// Other work.
    Internal,
}

pub struct Span(Option<Box<OpenSpan>>);

struct OpenSpan {
    context: TraceContext,
    started_at: Instant,
    data: SpanData,
    queue: SpanQueue,
}

impl Span {
    pub(super) fn new(
        context: TraceContext,
        parent: Option<TraceContext>,
        kind: Kind,
        queue: SpanQueue,
    ) -> Self {
        let start_time = now();
        let data = SpanData {
            span_context: to_span_context(context),
            parent_span_id: SpanId::from(parent.map_or(0, TraceContext::span_id)),
            parent_span_is_remote: parent.is_some() && kind == Kind::Server,
            span_kind: match kind {
                Kind::Server => SpanKind::Server,
                Kind::Client => SpanKind::Client,
                Kind::Internal => SpanKind::Internal,
            },
            name: Cow::Borrowed("HTTP"),
            start_time,
            end_time: start_time,
            attributes: Vec::with_capacity(12),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: Status::Unset,
            instrumentation_scope: InstrumentationScope::builder("meridian").build(),
        };
        Self(Some(Box::new(OpenSpan { context, started_at: sys::now(), data, queue })))
    }

    /// The context that outgoing requests name as their parent.
    pub fn context(&self) -> TraceContext {
        let open = self.0.as_ref().expect("a span is open until it is dropped");
        open.context
    }

    fn data(&mut self) -> &mut SpanData {
        &mut self.0.as_mut().expect("a span is open until it is dropped").data
    }

    /// Sets the name, which must not contain per-request values.
    pub fn set_name(&mut self, name: impl Into<Cow<'static, str>>) {
        self.data().name = name.into();
    }

    /// Adds an attribute.
    pub fn set_attribute(&mut self, key: &'static str, value: impl Into<Value>) {
        self.data().attributes.push(KeyValue::new(key, value));
    }

    /// Links to a span of another trace.
    pub(super) fn add_link(&mut self, other: Option<TraceContext>) {
        let links = other.map(|other| Link::with_context(to_span_context(other)));
        self.data().links.links.extend(links);
    }

    pub(super) fn backdate_start(&mut self, ago: Duration) {
        let data = self.data();
        data.start_time = data.start_time.checked_sub(ago).unwrap_or(data.start_time);
    }

    /// Records the method, and names the span after it.
    pub fn record_method(&mut self, method: &Method) {
        let standard = [
            Method::GET,
            Method::HEAD,
            Method::POST,
            Method::PUT,
            Method::DELETE,
            Method::CONNECT,
            Method::OPTIONS,
            Method::TRACE,
            Method::PATCH,
        ];
        if standard.contains(method) {
            self.set_name(method.as_str().to_owned());
            self.set_attribute("http.request.method", method.as_str().to_owned());
        } else {
            self.set_attribute("http.request.method", "_OTHER"); // the name stays "HTTP"
        }
    }

    /// Records the attributes of an incoming request, except its query.
    pub fn record_request(
        &mut self,
        method: &Method,
        uri: &Uri,
        version: Version,
        scheme: &'static str,
    ) {
        self.record_method(method);
        self.set_attribute("url.path", strip_token(uri.path()).to_owned());
        self.set_attribute("url.scheme", scheme);
        let version = match version {
            Version::HTTP_09 => "0.9",
            Version::HTTP_10 => "1.0",
            Version::HTTP_2 => "2",
            Version::HTTP_3 => "3",
            _ => "1.1",
        };
        self.set_attribute("network.protocol.version", version);
    }

    /// Records the response status. A 4xx is an error only for a client span.
    pub fn record_status(&mut self, status: StatusCode) {
        self.set_attribute("http.response.status_code", i64::from(status.as_u16()));
        let is_client = self.data().span_kind == SpanKind::Client;
        if status.is_server_error() || is_client && status.is_client_error() {
            self.record_error(status.as_str().to_owned());
        }
    }

    /// Marks the span as failed, with the type of the error.
    pub fn record_error(&mut self, error: impl Into<Cow<'static, str>>) {
        let error: Cow<'static, str> = error.into();
        self.set_attribute("error.type", error);
        self.data().status = Status::Error { description: Cow::Borrowed("") };
    }
}

fn now() -> SystemTime {
    UNIX_EPOCH + sys::wall()
}

fn to_span_context(context: TraceContext) -> SpanContext {
    let trace = TraceId::from(context.trace_id().get());
    let flags = TraceFlags::new(context.flags());
    SpanContext::new(trace, SpanId::from(context.span_id()), flags, false, TraceState::default())
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let context = self.0.as_ref().map(|open| open.context);
        f.debug_tuple("Span").field(&context).finish()
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Some(open) = self.0.take() else { return };
        let OpenSpan { started_at, mut data, queue, .. } = *open;
        // Uses the monotonic clock, since the wall clock may have been set meanwhile.
        let elapsed = sys::now().saturating_duration_since(started_at);
        data.end_time = data.end_time.checked_add(elapsed).unwrap_or(data.end_time);
        if queue.spans.try_send(data).is_err() {
            queue.counts.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}
