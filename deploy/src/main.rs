//! The `meridian` program: a local CDN, single nodes, and commands for a cluster.
//!
//! - [`cli`] the arguments · [`commands`] what each command does
//! - [`command_trace`] traces their calls
//!
//! `up`, `demo` and `tune` are crates in `deploy/tools`, and what commands share is in
//! `meridian_support`. The logic of nodes is in the crate of each role, and that of reports in
//! `meridian_report`.

mod cli;
mod command_trace;
mod commands;
#[cfg(test)]
#[path = "../tools/support/src/scripted.rs"]
mod scripted;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{FromArgMatches, Parser};
use meridian_config::edge::Edge;
use meridian_control_node::reload::Reloader;
use meridian_features as _;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{print_notice, write_text};

use crate::cli::node::EdgeArgs;
use crate::cli::{Cli, Command};
use crate::commands::run::edge_flags;
use crate::commands::run::reload::load_config;
use crate::commands::{
    api, backup, certificate, check, config, console, explain, function, host, identity, init,
    install, invite, join, load, logs, manual, net, node, open, outage, password, publish, purge,
    region, reload, restore, run, seed, sign, site, status, stop, traffic, trust, upgrade,
};

/// mimalloc, which is faster than glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let is_worker = std::env::args_os().nth(1).is_some_and(|command| command == "function-worker");
    let is_child =
        is_worker || std::env::args_os().any(|it| it == "--supervised" || it == "--detached");
    meridian_support::signals::ignore_harmless_signals(!is_child);
    // Edges start function workers often, so skip the full parsing of the command line for them.
    if is_worker {
        return meridian_edge_function::worker::run();
    }
    // Builds the complete help texts only if parsing fails, since that takes longer than most
    // commands.
    let cli = Cli::try_parse().or_else(|_needs_help| parse_with_help());
    match cli.and_then(|cli| command_trace::run_traced(cli.command, dispatch)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error @ CommandError::Configuration(_)) => {
            print_notice(&error.to_string()); // one line per violation, each with its file
            error.exit_code()
        }
        Err(error) => {
            print_notice(&format!("meridian: {}", error_chain(&error)));
            error.exit_code()
        }
    }
}

/// Parses the command line again; exits after printing a help text or a usage error of clap.
fn parse_with_help() -> Result<Cli, CommandError> {
    let command = cli::help::build_command();
    let arguments = cli::help::hoist_help(&command, std::env::args_os().collect());
    if let Some(suggestion) = cli::help::suggest_command(&arguments) {
        return Err(CommandError::Usage(suggestion));
    }
    let matches = command.try_get_matches_from(arguments).unwrap_or_else(|error| {
        if !error.use_stderr() {
            error.exit();
        }
        print_notice(error.to_string().trim_end()); // it quotes arguments
        std::process::exit(error.exit_code())
    });
    Ok(Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()))
}

fn dispatch(command: Command) -> Result<(), CommandError> {
    if matches!(command, Command::Up(_) | Command::Edge(_) | Command::Origin(_)) {
        meridian_config::own_paths::start_recording();
    }
    match command {
        Command::Up(args) => meridian_up::run::run_up(&args),
        Command::Tune(args) => meridian_tune::run::run_tune(&args),
        Command::Edge(args) => {
            run::run_node(edge_config(&args)?, &args.process, |reloader, stop| {
                run::edge::run_edge(reloader, &args, stop)
            })
        }
        Command::Origin(args) => {
            run::run_node(load_config(&args.config)?, &args.process, meridian_origin::run_reloading)
        }
        Command::Control(args) => run::run_node(
            load_config(&args.config)?,
            &args.process,
            meridian_control::run_reloading,
        ),
        Command::Front(args) => {
            run::run_node(load_config(&args.config)?, &args.process, run::joined::run_front)
        }
        Command::Hold(args) => run::run_hold(&args),
        Command::Api(args) => api::print_openapi(&args),
        Command::Status(args) => status::run_status(&args),
        Command::Open(args) => open::run_open(&args),
        Command::Console(args) => console::run_console(&args),
        Command::Trust(args) => trust::trust(&args.stores),
        Command::Untrust(args) => trust::untrust(&args.stores),
        Command::Logs(args) => logs::print_logs(&args),
        Command::Stop(args) => stop::stop(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Traffic(args) => traffic::run_traffic(&args),
        Command::Outage(args) => outage::run_outage(&args),
        Command::Sign(args) => sign::sign(&args),
        Command::Password(args) => password::hash_password(&args),
        Command::Region(args) => region::run_region(&args),
        Command::Init(args) => init::init_cluster(&args),
        Command::Invite(args) => invite::invite_node(&args),
        Command::Join(args) => join::join_cluster(&args),
        Command::Host(args) => host::run_host(&args),
        Command::Node(args) => node::manage_nodes(&args),
        Command::Check(args) => check::run_check(&args),
        Command::Reload(args) => reload::run_reload(&args),
        Command::Upgrade(args) => upgrade::run_upgrade(&args),
        Command::Load(args) => load::run_load(*args),
        Command::Identity(args) => identity::run_identity(&args),
        Command::Net(args) => net::run_net(&args),
        Command::Publish(args) => publish::publish(&args),
        Command::Rollback(args) => publish::rollback(&args),
        Command::Purge(args) => purge::purge(&args),
        Command::Seed(args) => seed::seed(&args),
        Command::Site(args) => site::run_site(&args),
        Command::Config(args) => config::run_config(&args),
        Command::Function(args) => function::run_function(&args),
        Command::Certificate(args) => certificate::run_certificate(&args),
        Command::Backup(args) => backup::backup(&args),
        Command::Restore(args) => restore::restore(&args),
        Command::Demo(args) => meridian_demo::run::run_demo(&args),
        Command::Completions(args) => install::print_completions(&args),
        Command::Man(args) => install::write_man_pages(&args),
        Command::Help(args) => manual::print_help(&args),
        Command::Version => write_text(&format!("meridian {}", cli::VERSION)),
    }
}

/// Loads the edge's configuration from its file, or builds it from the flags.
fn edge_config(args: &EdgeArgs) -> Result<Arc<Reloader<Edge>>, CommandError> {
    match (&args.config, &args.site.origin, args.files.as_slice()) {
        (Some(file), ..) => load_config(file),
        (None, Some(origin), _) => {
            Ok(Reloader::new(edge_flags::edge_for_origin(origin, &args.site)?, None))
        }
        (None, None, _) => edge_flags::load_site_files(args),
    }
}
