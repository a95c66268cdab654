//! The trace of a request on its way upstream: each attempt is a span, and the upstream learns of it.

use std::sync::Arc;

use http::StatusCode;
use meridian_control_node::trace_context::{TRACEPARENT, TRACESTATE, TraceContext, state};
use meridian_control_node::traces::span::Span;
use meridian_control_node::traces::tracer;

use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::upstream::Upstream;
use crate::upstream::field_lines::FieldLines;

/// Begins the span of an attempt, if the trace is recorded. `earlier`: how many there were before.
pub(super) fn begin(
    client: &ClientRequest,
    upstream: &Arc<Upstream>,
    earlier: u32,
) -> Option<Span> {
    let tracer = tracer()?;
    if client.is_signed() {
        return None; // nothing may tell the upstream of the span
    }
    let mut span = tracer.call(TraceContext::of(&client.headers)?)?;
    span.method(&client.method);
    let path = client.target.split('?').next().unwrap_or_default(); // a query may be confidential
    let scheme = if upstream.tls.is_some() { "https" } else { "http" };
    span.set("url.full", format!("{scheme}://{}{path}", upstream.address));
    if let Some((host, port)) = upstream.address.rsplit_once(':') {
        span.set("server.address", host.to_owned());
        span.set("server.port", port.parse::<i64>().unwrap_or_default());
    }
    span.set("meridian.upstream", upstream.name.clone());
    if earlier > 0 {
        span.set("http.request.resend_count", i64::from(earlier));
    }
    Some(span)
}

/// Ends the span of an attempt with its response head.
pub(super) fn end(span: Option<Span>, outcome: Result<StatusCode, &FetchError>) {
    let Some(mut span) = span else { return };
    match outcome {
        Ok(status) => span.answered(status),
        Err(error) => span.failed(error.token()),
    }
}

/// Names the trace that a request belongs to. `is_shared`: other clients may get the response, so it must
/// not depend on what one of them has written.
pub(super) fn add_trace_headers(
    fields: &mut FieldLines,
    client: &ClientRequest,
    span: Option<&Span>,
    is_shared: bool,
) {
    let takes_part = tracer().is_some();
    let has_trace = || fields.get("traceparent").or(fields.get("tracestate")).is_some();
    if !(takes_part || is_shared && has_trace()) || client.is_signed() {
        return; // the fields of the client, unchanged
    }
    let named = match span {
        Some(span) => Some(span.context()),
        None => TraceContext::of(&client.headers),
    };
    // Upstreams must not record a part of a trace that this edge does not record.
    let named = named.or_else(|| takes_part.then(|| TraceContext::begin(false)));
    match named {
        Some(named) => fields.set(&TRACEPARENT, &named.to_value()),
        None => fields.remove(&TRACEPARENT),
    }
    let is_believed = named.is_some() && (client.trusted || !is_shared);
    match state(&client.headers).filter(|_| is_believed) {
        Some(state) => fields.set(&TRACESTATE, &state),
        None => fields.remove(&TRACESTATE),
    }
}
