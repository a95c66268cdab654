//! A collector of traces (OTLP over HTTP): a scripted origin, and the spans in what it has received.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use prost::Message;

use crate::origin::{ReceivedRequest, ScriptedOrigin, ok};
use crate::wait::{WAIT_TIMEOUT, eventually};

/// The path for traces.
pub const TRACES_PATH: &str = "/v1/traces";

/// An OTLP trace collector.
pub struct Collector(ScriptedOrigin);

/// A received span.
#[derive(Debug, Clone, PartialEq)]
pub struct Span {
    /// `service.name`.
    pub service: String,
    /// `service.instance.id`: the node.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Its trace ID, in hex.
    pub trace: String,
    /// Its span ID.
    pub id: String,
    /// The span ID of its parent; empty if it has none.
    pub parent: String,
    /// The IDs of the linked traces.
    pub links: Vec<String>,
    /// Its attributes as text.
    pub attributes: BTreeMap<String, String>,
}

impl Span {
    /// An attribute, or an empty string.
    pub fn get(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }
}

impl Collector {
    /// Starts a collector that accepts all spans.
    pub async fn start() -> Self {
        let server = ScriptedOrigin::start().await;
        server.script(TRACES_PATH, ok(""));
        Self(server)
    }

    /// Its URL.
    pub fn url(&self) -> String {
        self.0.url()
    }

    /// The server, to change its responses.
    pub fn server(&self) -> &ScriptedOrigin {
        &self.0
    }

    /// All spans so far.
    pub fn spans(&self) -> Vec<Span> {
        self.0.requests(TRACES_PATH).iter().flat_map(spans_in).collect()
    }

    /// Waits until `condition` returns a value for the received spans.
    pub async fn wait_for<T>(&self, what: &str, condition: impl Fn(&[Span]) -> Option<T>) -> T {
        eventually(what, WAIT_TIMEOUT, async || condition(&self.spans())).await
    }
}

fn spans_in(request: &ReceivedRequest) -> Vec<Span> {
    let batch = ExportTraceServiceRequest::decode(request.body.clone()).unwrap();
    let mut found = Vec::new();
    for group in batch.resource_spans {
        let about = texts(&group.resource.unwrap_or_default().attributes);
        let of = |name: &str| about.get(name).cloned().unwrap_or_default();
        for span in group.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            found.push(Span {
                service: of("service.name"),
                node: of("service.instance.id"),
                name: span.name,
                trace: hex(&span.trace_id),
                id: hex(&span.span_id),
                parent: hex(&span.parent_span_id),
                links: span.links.iter().map(|link| hex(&link.trace_id)).collect(),
                attributes: texts(&span.attributes),
            });
        }
    }
    found
}

fn texts(attributes: &[KeyValue]) -> BTreeMap<String, String> {
    attributes.iter().map(|pair| (pair.key.clone(), text(pair.value.as_ref()))).collect()
}

fn text(value: Option<&AnyValue>) -> String {
    match value.and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        other => format!("{other:?}"),
    }
}

fn hex(bytes: &[u8]) -> String {
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    if digits.bytes().all(|digit| digit == b'0') { String::new() } else { digits }
}
