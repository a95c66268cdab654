//! One step of a trace: a request that a process answers or sends, or other work.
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
use opentelemetry::trace::{
    Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use tokio::sync::mpsc;

use crate::sys;
use crate::trace_context::TraceContext;
use crate::traces::counts::Counts;

/// The way to the exporter.
#[derive(Debug, Clone)]
pub(super) struct Queue {
    pub(super) spans: mpsc::Sender<SpanData>,
    pub(super) counts: Arc<Counts>,
}

/// What a span is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A request that this process answers.
    Server,
    /// A request to another process.
    Client,
    /// Other work.
    Internal,
}

/// See the module.
pub struct Span(Option<Box<Open>>);

struct Open {
    context: TraceContext,
    began: Instant,
    data: SpanData,
    queue: Queue,
}

impl Span {
    pub(super) fn new(
        context: TraceContext,
        parent: Option<TraceContext>,
        kind: Kind,
        queue: Queue,
    ) -> Self {
        let start_time = now();
        let data = SpanData {
            span_context: exported(context),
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
        Self(Some(Box::new(Open { context, began: sys::now(), data, queue })))
    }

    /// What requests have to name as their parent.
    pub fn context(&self) -> TraceContext {
        let open = self.0.as_ref().expect("a span is open until it is dropped");
        open.context
    }

    fn data(&mut self) -> &mut SpanData {
        &mut self.0.as_mut().expect("a span is open until it is dropped").data
    }

    /// Names the step. The name must not contain what differs between requests.
    pub fn name(&mut self, name: impl Into<Cow<'static, str>>) {
        self.data().name = name.into();
    }

    /// Adds an attribute.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.data().attributes.push(KeyValue::new(key, value));
    }

    /// Refers to the span of another trace.
    pub(super) fn refer(&mut self, other: Option<TraceContext>) {
        let links = other.map(|other| Link::with_context(exported(other)));
        self.data().links.links.extend(links);
    }

    pub(super) fn began_before(&mut self, ago: Duration) {
        let data = self.data();
        data.start_time = data.start_time.checked_sub(ago).unwrap_or(data.start_time);
    }

    /// Adds the method and names the step after it.
    pub fn method(&mut self, method: &Method) {
        let known = [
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
        if known.contains(method) {
            self.name(method.as_str().to_owned());
            self.set("http.request.method", method.as_str().to_owned());
        } else {
            self.set("http.request.method", "_OTHER"); // the name stays "HTTP"
        }
    }

    /// Adds what a server knows of a request, but for its query.
    pub fn request(&mut self, method: &Method, uri: &Uri, version: Version, scheme: &'static str) {
        self.method(method);
        self.set("url.path", strip_token(uri.path()).to_owned());
        self.set("url.scheme", scheme);
        let version = match version {
            Version::HTTP_09 => "0.9",
            Version::HTTP_10 => "1.0",
            Version::HTTP_2 => "2",
            Version::HTTP_3 => "3",
            _ => "1.1",
        };
        self.set("network.protocol.version", version);
    }

    /// Adds the status of the response. An error of the client is none of the server.
    pub fn answered(&mut self, status: StatusCode) {
        self.set("http.response.status_code", i64::from(status.as_u16()));
        let is_client = self.data().span_kind == SpanKind::Client;
        if status.is_server_error() || is_client && status.is_client_error() {
            self.failed(status.as_str().to_owned());
        }
    }

    /// Tells that the step failed, by the kind of the error.
    pub fn failed(&mut self, error: impl Into<Cow<'static, str>>) {
        let error: Cow<'static, str> = error.into();
        self.set("error.type", error);
        self.data().status = Status::Error { description: Cow::Borrowed("") };
    }
}

fn now() -> SystemTime {
    UNIX_EPOCH + sys::wall()
}

fn exported(context: TraceContext) -> SpanContext {
    let trace = TraceId::from(context.trace_id().get());
    let flags = TraceFlags::new(context.flags());
    SpanContext::new(trace, SpanId::from(context.span_id()), flags, false, TraceState::default())
}

impl fmt::Debug for Span {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let context = self.0.as_ref().map(|open| open.context);
        to.debug_tuple("Span").field(&context).finish()
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let Some(open) = self.0.take() else { return };
        let Open { began, mut data, queue, .. } = *open;
        // Not by the clock, which may be set meanwhile.
        let took = sys::now().saturating_duration_since(began);
        data.end_time = data.end_time.checked_add(took).unwrap_or(data.end_time);
        if queue.spans.try_send(data).is_err() {
            queue.counts.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}
