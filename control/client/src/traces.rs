//! Traces: records requests as spans, and sends these to an OpenTelemetry collector.
//!
//! - [`settings`] exporter settings, from the configuration and the environment
//! - [`span`] one step of a trace, with the names of OpenTelemetry's conventions for HTTP
//! - `exporter` the thread that sends spans, `collector` its HTTP client
//! - `counts` metrics of sent and lost spans
//!
//! A process has one [`Tracer`], or none: then nothing is recorded, and a request costs a single
//! check.
//!
//! # Invariants
//! - A request never waits here. Spans that do not fit into the exporter's queue are dropped, and
//!   counted.
//! - The sampling decision is made once, where the trace starts. All other nodes follow it.

mod collector;
mod counts;
mod exporter;
pub mod settings;
pub mod span;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderMap, Method};
use meridian_config::shared::traces::{ClientTraces, Traces};
use meridian_control_node::sys;
use meridian_control_node::trace_context::{TRACEPARENT, TRACESTATE, TraceContext, write_headers};
use prometheus_client::registry::Registry;

use crate::traces::exporter::Exporter;
use crate::traces::settings::{ProcessInfo, Settings, TracesError};
use crate::traces::span::{Kind, Span};

static TRACER: OnceLock<Tracer> = OnceLock::new();

/// The tracer of this process, if it records traces.
pub fn tracer() -> Option<&'static Tracer> {
    TRACER.get()
}

/// Starts the span of a request to another process, if the trace in `headers` is sampled, and sets
/// its `traceparent`.
pub fn start_client_span(method: &Method, headers: &mut HeaderMap) -> Option<Span> {
    let mut span = tracer()?.start_client_span(TraceContext::from_headers(headers)?)?;
    span.record_method(method);
    headers.insert(TRACEPARENT, span.context().to_value());
    Some(span)
}

/// Starts to record traces, if the configuration or the environment names a collector. Blocks.
///
/// # Errors
/// If the settings are invalid. An unreachable collector is not an error.
pub fn start(config: &Traces, process: &ProcessInfo<'_>) -> Result<(), TracesError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let Some(settings) = Settings::resolve(config, process, variable)? else { return Ok(()) };
    let tracer = Tracer::new(config, settings)?;
    if TRACER.set(tracer).is_err() {
        tracing::debug!("tracing is already started");
    }
    Ok(())
}

/// Registers the counters of sent and lost spans with a node's metrics.
pub fn register_metrics(registry: &mut Registry) {
    counts::register(registry, || tracer().map_or((0, 0), |tracer| tracer.exporter.counts()));
}

/// The number of spans that did not reach the collector.
pub fn count_lost() -> u64 {
    tracer().map_or(0, |tracer| tracer.exporter.counts().1)
}

/// Flushes the recorded spans, for at most `limit`. Returns whether the collector received all of
/// them. Blocks.
pub fn finish(limit: Duration) -> bool {
    tracer().is_none_or(|tracer| tracer.exporter.finish(limit))
}

/// Adds an unsampled `traceparent`, so that the next node starts no trace, if this node records
/// traces and has not started one.
pub fn mark_unsampled(headers: &mut HeaderMap) {
    if tracer().is_some() && !headers.contains_key(TRACEPARENT) {
        headers.insert(TRACEPARENT, TraceContext::new_root(false).to_value());
    }
}

/// Makes sampling decisions, and creates spans.
#[derive(Debug)]
pub struct Tracer {
    /// The fraction of new traces that are sampled.
    sample: f64,
    clients: ClientTraces,
    client_limit: ClientLimit,
    exporter: Exporter,
}

impl Tracer {
    fn new(config: &Traces, settings: Settings) -> Result<Self, TracesError> {
        Ok(Self {
            sample: settings.sample,
            clients: config.clients,
            client_limit: ClientLimit::new(config.max_client_traces.get()),
            exporter: Exporter::start(settings)?,
        })
    }

    /// Starts the span of an incoming request, if it is sampled. `traceparent` then names that
    /// span; otherwise it is only kept if it is unsampled.
    ///
    /// `is_trusted`: whether the sender is a node, a trusted proxy or has a token, not just any
    /// client.
    pub fn start_server_span(
        &self,
        headers: &mut HeaderMap,
        is_trusted: impl FnOnce(&HeaderMap) -> bool,
    ) -> Option<Span> {
        let Some(parent) = TraceContext::from_headers(headers) else {
            return self.start_trace(headers, None);
        };
        if self.clients == ClientTraces::Continue && !parent.is_sampled() {
            return None; // most requests from other nodes: skips the trust check
        }
        let is_trusted = is_trusted(headers);
        if !is_trusted && self.clients == ClientTraces::Link {
            return self.start_trace(headers, Some(parent));
        }
        if !parent.is_sampled() {
            return None;
        }
        if !is_trusted && !self.client_limit.try_acquire(sys::wall()) {
            headers.insert(TRACEPARENT, parent.unsampled().to_value());
            return None;
        }
        let span = Span::new(parent.child(), Some(parent), Kind::Server, self.exporter.queue());
        headers.insert(TRACEPARENT, span.context().to_value());
        Some(span)
    }

    /// Starts a trace, which may link to the client's trace.
    fn start_trace(&self, headers: &mut HeaderMap, link: Option<TraceContext>) -> Option<Span> {
        if rand::random::<f64>() >= self.sample {
            if headers.remove(TRACEPARENT).is_some() {
                headers.remove(TRACESTATE);
            }
            return None;
        }
        let context = TraceContext::new_root(true);
        let mut span = Span::new(context, None, Kind::Server, self.exporter.queue());
        span.add_link(link);
        write_headers(headers, context, None);
        Some(span)
    }

    /// Starts the span of a command or other work that no request caused. It is always recorded.
    pub fn start_internal_span(&self, name: &'static str, parent: Option<TraceContext>) -> Span {
        let context = parent.map_or_else(|| TraceContext::new_root(true), TraceContext::child);
        let mut span = Span::new(context, parent, Kind::Internal, self.exporter.queue());
        span.set_name(name);
        span
    }

    /// Starts the span of a request to another process, if `parent` is sampled.
    pub fn start_client_span(&self, parent: TraceContext) -> Option<Span> {
        let queue = self.exporter.queue();
        parent.is_sampled().then(|| Span::new(parent.child(), Some(parent), Kind::Client, queue))
    }

    /// Records a step of `parent` that began `ago` and ends now.
    pub fn record_past_span(
        &self,
        name: &'static str,
        parent: TraceContext,
        ago: Duration,
    ) -> Span {
        let queue = self.exporter.queue();
        let mut span = Span::new(parent.child(), Some(parent), Kind::Internal, queue);
        span.set_name(name);
        span.backdate_start(ago);
        span
    }
}

/// Per-second rate limit for traces that clients ask to have recorded.
#[derive(Debug)]
struct ClientLimit {
    max: u64,
    /// The current second in the high 32 bits, and its trace count in the low 32 bits.
    window: AtomicU64,
}

impl ClientLimit {
    const COUNT_MASK: u64 = (1 << 32) - 1;

    fn new(max: u32) -> Self {
        Self { max: max.into(), window: AtomicU64::new(0) }
    }

    /// Counts one more trace at `now`, if that is within the limit.
    fn try_acquire(&self, now: Duration) -> bool {
        let second = now.as_secs() & Self::COUNT_MASK;
        let increment = |window: u64| {
            let count = if window >> 32 == second { window & Self::COUNT_MASK } else { 0 };
            (count < self.max).then_some(second << 32 | (count + 1))
        };
        self.window.try_update(Ordering::Relaxed, Ordering::Relaxed, increment).is_ok()
    }
}

#[cfg(test)]
mod tests;
