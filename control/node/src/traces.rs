//! Traces: records requests as spans, and sends these to an OpenTelemetry collector.
//!
//! - [`settings`] where they go, from the configuration and the environment
//! - [`span`] one step of a trace, with the names of OpenTelemetry's conventions for HTTP
//! - `exporter` the thread that sends them, `collector` its HTTP client
//! - `counts` how many were sent and lost, for metrics
//!
//! A process has one [`Tracer`], or none: then nothing is recorded, and a request costs one look here.
//!
//! # Invariants
//! - A request waits for nothing here. Spans for which the exporter has no room are lost, and counted.
//! - The decision to record a trace is made once, where it begins. All other nodes follow it.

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
use prometheus_client::registry::Registry;

use crate::sys;
use crate::trace_context::{TRACEPARENT, TRACESTATE, TraceContext, write};
use crate::traces::exporter::Exporter;
use crate::traces::settings::{Process, Settings, TracesError};
use crate::traces::span::{Kind, Span};

static TRACER: OnceLock<Tracer> = OnceLock::new();

/// The tracer of this process, if it records traces.
pub fn tracer() -> Option<&'static Tracer> {
    TRACER.get()
}

/// Begins the span of a request to another process, if the trace in `fields` is recorded, and names it there.
pub fn call(method: &Method, fields: &mut HeaderMap) -> Option<Span> {
    let mut span = tracer()?.call(TraceContext::of(fields)?)?;
    span.method(method);
    fields.insert(TRACEPARENT, span.context().to_value());
    Some(span)
}

/// Begins to record traces, if the configuration or the environment names a collector. Blocks.
///
/// # Errors
/// If they are wrong. A collector that does not answer is no error.
pub fn start(config: &Traces, process: &Process<'_>) -> Result<(), TracesError> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let Some(settings) = Settings::of(config, process, variable)? else { return Ok(()) };
    let tracer = Tracer::new(config, settings)?;
    if TRACER.set(tracer).is_err() {
        tracing::debug!("tracing is already started");
    }
    Ok(())
}

/// Adds to the metrics of a node how many spans were sent and lost.
pub fn register(registry: &mut Registry) {
    counts::register(registry, || tracer().map_or((0, 0), |tracer| tracer.exporter.counts()));
}

/// The number of spans that did not reach the collector.
pub fn count_lost() -> u64 {
    tracer().map_or(0, |tracer| tracer.exporter.counts().1)
}

/// Sends what is recorded, for at most `limit`. Returns whether the collector got everything. Blocks.
pub fn finish(limit: Duration) -> bool {
    tracer().is_none_or(|tracer| tracer.exporter.finish(limit))
}

/// Tells the next node not to begin a trace, if this one records traces and has not begun one.
pub fn decline(fields: &mut HeaderMap) {
    if tracer().is_some() && !fields.contains_key(TRACEPARENT) {
        fields.insert(TRACEPARENT, TraceContext::begin(false).to_value());
    }
}

/// Decides what is recorded.
#[derive(Debug)]
pub struct Tracer {
    /// The share of new traces that is recorded.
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

    /// Begins the span of a request that this process answers, if it is recorded. `fields` then name that
    /// span; otherwise they keep only a trace that is not recorded.
    ///
    /// `is_trusted`: whether the sender is a node, a trusted proxy or has a token, not just any client.
    pub fn serve(
        &self,
        fields: &mut HeaderMap,
        is_trusted: impl FnOnce(&HeaderMap) -> bool,
    ) -> Option<Span> {
        let Some(parent) = TraceContext::of(fields) else { return self.begin(fields, None) };
        if self.clients == ClientTraces::Continue && !parent.is_sampled() {
            return None; // most requests of other nodes: without a look at who they are
        }
        let is_trusted = is_trusted(fields);
        if !is_trusted && self.clients == ClientTraces::Link {
            return self.begin(fields, Some(parent));
        }
        if !parent.is_sampled() {
            return None;
        }
        if !is_trusted && !self.client_limit.admits(sys::wall()) {
            fields.insert(TRACEPARENT, parent.unsampled().to_value());
            return None;
        }
        let span = Span::new(parent.child(), Some(parent), Kind::Server, self.exporter.queue());
        fields.insert(TRACEPARENT, span.context().to_value());
        Some(span)
    }

    /// Begins a trace, which may refer to that of a client.
    fn begin(&self, fields: &mut HeaderMap, link: Option<TraceContext>) -> Option<Span> {
        if rand::random::<f64>() >= self.sample {
            if fields.remove(TRACEPARENT).is_some() {
                fields.remove(TRACESTATE);
            }
            return None;
        }
        let context = TraceContext::begin(true);
        let mut span = Span::new(context, None, Kind::Server, self.exporter.queue());
        span.refer(link);
        write(fields, context, None);
        Some(span)
    }

    /// Begins the span of a command or another work that no request asked for. It is always recorded.
    pub fn work(&self, name: &'static str, parent: Option<TraceContext>) -> Span {
        let context = parent.map_or_else(|| TraceContext::begin(true), TraceContext::child);
        let mut span = Span::new(context, parent, Kind::Internal, self.exporter.queue());
        span.name(name);
        span
    }

    /// Begins the span of a request to another process, if `parent` is recorded.
    pub fn call(&self, parent: TraceContext) -> Option<Span> {
        let queue = self.exporter.queue();
        parent.is_sampled().then(|| Span::new(parent.child(), Some(parent), Kind::Client, queue))
    }

    /// Records a step of `parent` that began `ago` and ends now.
    pub fn ended(&self, name: &'static str, parent: TraceContext, ago: Duration) -> Span {
        let queue = self.exporter.queue();
        let mut span = Span::new(parent.child(), Some(parent), Kind::Internal, queue);
        span.name(name);
        span.began_before(ago);
        span
    }
}

/// How many traces clients may have recorded. Counts by the second.
#[derive(Debug)]
struct ClientLimit {
    most: u64,
    /// The second, and below it the traces in it.
    window: AtomicU64,
}

impl ClientLimit {
    const COUNT: u64 = (1 << 32) - 1;

    fn new(most: u32) -> Self {
        Self { most: most.into(), window: AtomicU64::new(0) }
    }

    /// Counts one more at `now`, if it is below the limit.
    fn admits(&self, now: Duration) -> bool {
        let second = now.as_secs() & Self::COUNT;
        let more = |window: u64| {
            let count = if window >> 32 == second { window & Self::COUNT } else { 0 };
            (count < self.most).then_some(second << 32 | (count + 1))
        };
        self.window.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }
}

#[cfg(test)]
mod tests;
