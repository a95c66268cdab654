//! Tracing of upstream requests: each attempt is a span, whose context is propagated upstream.

use std::sync::Arc;

use http::StatusCode;
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::tracer;
use meridian_control_node::trace_context::{
    TRACEPARENT, TRACESTATE, TraceContext, parse_tracestate,
};
use meridian_edge_base::error::FetchError;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::Upstream;

use crate::downstream::client_request::ClientRequest;

/// Starts the span of an attempt, if the trace is recorded.
pub(super) fn start_span(
    client: &ClientRequest,
    upstream: &Arc<Upstream>,
    prior_attempts: u32,
) -> Option<Span> {
    let tracer = tracer()?;
    if client.is_signed() {
        return None; // a signed request must stay unchanged
    }
    let mut span = tracer.start_client_span(TraceContext::from_headers(&client.headers)?)?;
    span.record_method(&client.method);
    let path = client.target.split('?').next().unwrap_or_default(); // a query may be confidential
    let scheme = if upstream.tls.is_some() { "https" } else { "http" };
    span.set_attribute("url.full", format!("{scheme}://{}{path}", upstream.address));
    if let Some((host, port)) = upstream.address.rsplit_once(':') {
        span.set_attribute("server.address", host.to_owned());
        span.set_attribute("server.port", port.parse::<i64>().unwrap_or_default());
    }
    span.set_attribute("meridian.upstream", upstream.name.clone());
    if prior_attempts > 0 {
        span.set_attribute("http.request.resend_count", i64::from(prior_attempts));
    }
    Some(span)
}

/// Ends the span of an attempt with its response head.
pub(super) fn end_span(span: Option<Span>, outcome: Result<StatusCode, &FetchError>) {
    let Some(mut span) = span else { return };
    match outcome {
        Ok(status) => span.record_status(status),
        Err(error) => span.record_error(error.token()),
    }
}

/// Sets `traceparent` and `tracestate`. `is_shared`: other clients may get the response, so it must
/// not depend on one client's values.
pub(super) fn add_trace_headers(
    headers: &mut RequestHeaderLines,
    client: &ClientRequest,
    span: Option<&Span>,
    is_shared: bool,
) {
    let is_tracing = tracer().is_some();
    let has_trace = || headers.get("traceparent").or(headers.get("tracestate")).is_some();
    if !(is_tracing || is_shared && has_trace()) || client.is_signed() {
        return; // the client's headers stay unchanged
    }
    let trace = match span {
        Some(span) => Some(span.context()),
        None => TraceContext::from_headers(&client.headers),
    };
    // Upstreams must not record a part of a trace that this edge does not record.
    let trace = trace.or_else(|| is_tracing.then(|| TraceContext::new_root(false)));
    match trace {
        Some(trace) => headers.set(&TRACEPARENT, &trace.to_value()),
        None => headers.remove(&TRACEPARENT),
    }
    let is_trusted = trace.is_some() && (client.trusted || !is_shared);
    match parse_tracestate(&client.headers).filter(|_| is_trusted) {
        Some(state) => headers.set(&TRACESTATE, &state),
        None => headers.remove(&TRACESTATE),
    }
}
