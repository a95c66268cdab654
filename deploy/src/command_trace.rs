//! Traces commands that change something, if the environment configures a collector.
//!
//! The variable `TRACEPARENT` makes the command a part of another trace, such as that of a
//! deployment.

use std::env;

use meridian_config::shared::traces::Traces;
use meridian_control_client::traces;
use meridian_control_client::traces::settings::ProcessInfo;
use meridian_control_node::trace_context::TraceContext;
use meridian_report::client::COMMAND_SPAN;
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;

use crate::cli::config::ConfigCommand;
use crate::cli::function::FunctionCommand;
use crate::cli::{Command, VERSION};
use crate::commands::run::traces::FLUSH_TIMEOUT;

/// Runs a command, and records it if it changes something.
pub(crate) fn run_traced(
    command: Command,
    dispatch: impl FnOnce(Command) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let Some(name) = mutating_name(&command) else { return dispatch(command) };
    let process = ProcessInfo { service: "meridian", node: None, region: None, version: VERSION };
    if let Err(error) = traces::start(&Traces::default(), &process) {
        print_notice(&format!("no trace is recorded: {error}"));
    }
    let Some(tracer) = traces::tracer() else { return dispatch(command) };
    let parent = env::var("TRACEPARENT").ok();
    let parent = parent.and_then(|parent| TraceContext::parse(parent.trim().as_bytes()));
    if parent.is_some_and(|parent| !parent.is_sampled()) {
        return dispatch(command); // the parent trace is not sampled
    }
    let mut span = tracer.start_internal_span(name, parent);
    COMMAND_SPAN.get_or_init(|| span.context());
    let outcome = dispatch(command);
    if outcome.is_err() {
        span.record_error("failed"); // not the error message, which may contain user input
    }
    drop(span);
    if !traces::finish(FLUSH_TIMEOUT) {
        print_notice("the trace of this command did not reach the collector");
    }
    outcome
}

/// The span name of a command that changes something; `None` for commands that are not traced.
fn mutating_name(command: &Command) -> Option<&'static str> {
    match command {
        Command::Publish(args) if !args.dry_run => Some("meridian publish"),
        Command::Rollback(_) => Some("meridian rollback"),
        Command::Purge(args) if args.command.is_none() => Some("meridian purge"),
        Command::Seed(_) => Some("meridian seed"),
        Command::Restore(_) => Some("meridian restore"),
        Command::Region(args) if args.action.is_some() => Some("meridian region"),
        Command::Config(args) => match &args.command {
            ConfigCommand::Put(_) => Some("meridian config put"),
            ConfigCommand::Set(_) => Some("meridian config set"),
            ConfigCommand::Resolve(_) => Some("meridian config resolve"),
            ConfigCommand::Get(_) | ConfigCommand::Conflicts(_) | ConfigCommand::Example(_) => None,
        },
        Command::Function(args) => match &args.command {
            FunctionCommand::Deploy(_) => Some("meridian function deploy"),
            FunctionCommand::Rollback(_) => Some("meridian function rollback"),
            FunctionCommand::Test(_) | FunctionCommand::List(_) | FunctionCommand::Logs(_) => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::mutating_name;
    use crate::cli::Cli;

    #[test]
    fn records_only_changes() {
        let rows = [
            ("purge --all", Some("meridian purge")),
            ("purge history", None),
            ("region fra drain", Some("meridian region")),
            ("region fra", None),
            ("config get site/a", None),
            ("status", None),
        ];
        for (words, want) in rows {
            let words = ["meridian"].into_iter().chain(words.split(' '));
            assert_eq!(mutating_name(&Cli::try_parse_from(words).unwrap().command), want);
        }
    }
}
