//! The log of a node: one line per event on standard error.
//!
//! `2026-01-31T12:00:00.000000Z WARN  meridian_edge_proxy::fetch: origin refused upstream=origin-1`
//!
//! [`LineFormat`] formats a line and [`LogLine`] reads it again, so that `up` can select the important
//! ones.
//!
//! # Invariants
//! - One event is one line, whatever its fields contain.
//! - Errors of standard error are ignored: a node still drains after its parent has ended.

use std::fmt;
use std::io::IsTerminal;
use std::panic;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_config::shared::Level;
use meridian_control_node::replica_names::replace_node_ids;
use meridian_report::text::round_durations;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use crate::output::escape_line;

/// Target of events that operators should see, whatever the level.
const EVENT_TARGET: &str = "event";

/// Target of lines about the progress of a long start.
const STARTING_TARGET: &str = "starting";

/// Target of the log lines of edge functions. They may contain personal data, so only the nodes of
/// `up` write them.
pub const FUNCTION_TARGET: &str = "function";

static LOGS_FUNCTIONS: AtomicBool = AtomicBool::new(false);

/// Handle for changing the log filter at run time.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Initializes logging for this process. Panics are logged as errors.
pub fn init(level: Level) {
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .log_internal_errors(false) // it would panic when standard error is closed
        .event_format(LineFormat);
    let (filter, handle) = reload::Layer::new(build_filter(level));
    tracing_subscriber::registry().with(filter).with(layer).init();
    let _only_once = FILTER.set(handle);
    panic::set_hook(Box::new(|panic| {
        let at = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("unknown panic");
        tracing::error!(at, "panicked: {message}");
    }));
}

/// Whether to write [`FUNCTION_TARGET`]. Call it before [`init`].
pub fn log_functions(is_enabled: bool) {
    LOGS_FUNCTIONS.store(is_enabled, Ordering::Relaxed);
}

/// Changes what is logged from now on.
pub fn set_level(level: Level) {
    if let Some(Err(error)) = FILTER.get().map(|handle| handle.reload(build_filter(level))) {
        tracing::warn!(%error, "the previous log level stays active");
    }
}

/// Logs our own events from the configured level on, and only warnings of libraries.
fn build_filter(level: Level) -> Targets {
    let level = match level {
        Level::Error => LevelFilter::ERROR,
        Level::Warn => LevelFilter::WARN,
        Level::Info => LevelFilter::INFO,
        Level::Debug => LevelFilter::DEBUG,
    };
    let functions =
        if LOGS_FUNCTIONS.load(Ordering::Relaxed) { LevelFilter::INFO } else { LevelFilter::OFF };
    Targets::new()
        .with_default(level.min(LevelFilter::WARN))
        .with_target("meridian", level)
        // It logs an error for each call that a normal shutdown interrupts. The caller gets the error
        // too, and the core logs why it has failed.
        .with_target("openraft::raft::raft_inner", LevelFilter::OFF)
        .with_target(EVENT_TARGET, LevelFilter::INFO)
        .with_target(STARTING_TARGET, LevelFilter::INFO)
        .with_target(FUNCTION_TARGET, functions)
}

/// Writes one event as one line: time, level, target, message and fields, then the spans from the
/// innermost to the outermost.
struct LineFormat;

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'s> LookupSpan<'s>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        SystemTime.format_time(&mut Writer::new(&mut line))?;
        let meta = event.metadata();
        let level = meta.level().as_str();
        let dim = writer.has_ansi_escapes();
        line.push_str(&format!(" {level:<5} {}: ", meta.target()));
        let head = line.len();
        context.field_format().format_fields(Writer::new(&mut line), event)?;
        for span in context.event_scope().into_iter().flatten() {
            line.push_str(&format!(" in {}", span.name()));
            if let Some(fields) = span.extensions().get::<FormattedFields<N>>()
                && !fields.is_empty()
            {
                line.push_str(&format!("{{{fields}}}"));
            }
        }
        // These lines contain the text of functions, which must stay as it is.
        if meta.target() != FUNCTION_TARGET {
            line = round_durations(&line);
        }
        let line = escape_line(&replace_node_ids(&line));
        match (dim, line.split_at_checked(head)) {
            (true, Some((head, rest))) => writeln!(writer, "\u{1b}[2m{head}\u{1b}[0m{rest}"),
            _ => writeln!(writer, "{line}"),
        }
    }
}

/// A parsed log line of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLine<'l> {
    /// `ERROR`, `WARN`, `INFO` or `DEBUG`.
    pub level: &'l str,
    /// The source: a module, or [`EVENT_TARGET`].
    pub target: &'l str,
    /// Message, fields and spans.
    pub text: &'l str,
}

impl<'l> LogLine<'l> {
    /// Parses a line of [`LineFormat`]; `None` for other output, such as that of a library.
    pub fn parse(line: &'l str) -> Option<Self> {
        let (time, rest) = line.split_once(' ')?;
        if !time.ends_with('Z') || !time.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        let (level, rest) = rest.split_once(' ')?;
        if !["ERROR", "WARN", "INFO", "DEBUG", "TRACE"].contains(&level) {
            return None;
        }
        let (target, text) = rest.trim_start().split_once(": ")?;
        Some(Self { level, target, text })
    }

    /// Whether it reports the progress of a long start.
    pub fn is_progress(&self) -> bool {
        self.target == STARTING_TARGET
    }

    /// Whether to show it to the operator. Warnings of libraries, for example about lost peers, are
    /// omitted: our own code reports them if they matter.
    pub fn is_important(&self) -> bool {
        match self.level {
            "ERROR" => true,
            "WARN" => self.target == EVENT_TARGET || self.target.starts_with("meridian"),
            _ => self.target == EVENT_TARGET || self.is_progress(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use meridian_config::shared::Level;
    use tracing_subscriber::layer::SubscriberExt;

    use super::{LineFormat, LogLine, build_filter};

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// The output of `act` at this log level.
    fn logged(level: Level, act: impl FnOnce()) -> String {
        let sink = Sink::default();
        let writer = sink.clone();
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(move || writer.clone())
            .with_ansi(false)
            .event_format(LineFormat);
        let subscriber = tracing_subscriber::registry().with(build_filter(level)).with(layer);
        tracing::subscriber::with_default(subscriber, act);
        let bytes = sink.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn parses_formatted_lines() {
        let text = logged(Level::Info, || {
            let span = tracing::info_span!("purge", tag = "news");
            let _inside = span.enter();
            tracing::warn!(upstream = "origin-1", note = "two\nlines: really", "refused");
        });
        assert_eq!(text.matches('\n').count(), 1, "{text}");
        let parsed = LogLine::parse(text.trim_end()).unwrap();
        assert_eq!((parsed.level, parsed.target), ("WARN", module_path!()));
        assert!(parsed.text.starts_with("refused upstream=\"origin-1\""), "{text}");
        assert!(parsed.text.contains("in purge{tag=\"news\"}"), "{text}");
        assert!(parsed.is_important());
    }

    #[test]
    fn rounds_durations() {
        let unheard = Duration::from_nanos(136_124_516);
        let text = logged(Level::Info, || tracing::warn!(?unheard, "edge is unhealthy"));
        assert!(text.ends_with("edge is unhealthy unheard=136ms\n"), "{text}");
    }

    #[test]
    fn rejects_other_output() {
        for line in ["", "thread 'main' panicked at x", "2026 12Z WARN a: b", "Z WARN x: y"] {
            assert_eq!(LogLine::parse(line), None, "{line:?}");
        }
    }

    #[test]
    fn filters_levels_and_events() {
        let act = || {
            tracing::debug!(target: "meridian_edge::key", "debug");
            tracing::info!(target: "meridian_edge::key", "info");
            tracing::info!(target: "event", "event");
            tracing::info!(target: "starting", "progress");
            tracing::info!(target: "hyper", "library");
            tracing::warn!(target: "hyper", "trouble");
        };
        let seen = |level| {
            let text = logged(level, act);
            let words = text.lines().filter_map(|line| line.rsplit(' ').next());
            words.map(str::to_owned).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(seen(Level::Info), "info event progress trouble");
        assert_eq!(seen(Level::Debug), "debug info event progress trouble");
        assert_eq!(seen(Level::Error), "event progress");
        let text = logged(Level::Info, act);
        let progress = text.lines().filter_map(LogLine::parse).filter(LogLine::is_progress);
        assert_eq!(progress.map(|line| line.text).collect::<Vec<_>>(), ["progress"]);
    }

    #[test]
    fn logs_failures_of_raft_but_not_interrupted_calls() {
        let text = logged(Level::Info, || {
            tracing::error!(target: "openraft::raft::raft_inner", "raft stopped");
            tracing::error!(target: "openraft::core::raft_core", "disk failed");
        });
        assert_eq!((text.contains("raft stopped"), text.contains("disk failed")), (false, true));
    }
}
