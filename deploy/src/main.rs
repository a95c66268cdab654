//! The `meridian` program: a local CDN, single nodes, and commands for a cluster.
//!
//! - [`cli`] arguments
//! - [`up`] the local CDN, one child process per node · [`run`] one node in the foreground, with
//!   signals and drain · [`fileless`] an edge without a file · [`telemetry`] its log
//!   · [`service_manager`] what systemd learns
//! - [`install`] shell completions and man pages · [`manual`] `meridian help` and the embedded manual
//! - [`status`], [`pacelc`], [`explain`], [`region`], [`purge`], [`publish`], [`seed`], [`site`], [`config`], [`function`],
//!   [`backup`], [`net`], [`identity`] with [`identity::node_certificates`], [`check`], [`mod@load`], [`api`], [`browse`], [`console`], [`logs`],
//!   [`stop`], [`traffic`] one command
//!   each · [`target`] their cluster, or a [`target::single_edge`] · [`running`] where it runs · [`cluster`] its description ·
//!   [`publish::serves`] what it serves · [`client`] HTTP · [`typed`] URLs as people type them · [`reachable`] the address
//!   of a listener for others
//! - [`identity::join`] creates a cluster, and adds and removes its nodes
//! - [`access`] signatures and hashes of passwords for site rules
//! - [`local_authority`] certificates for `localhost` · [`trust`] whether browsers accept them
//! - [`demo`] narrated scenarios · [`client::command_trace`] what traces record of commands
//! - [`output`], [`table`], [`numbers`] results · [`error`] exit codes
//!
//! Absent on purpose: the logic of nodes, which is in the crate of each role.

mod access;
mod api;
mod backup;
mod browse;
mod certificates;
mod check;
mod cli;
mod client;
mod cluster;
mod config;
mod console;
mod demo;
mod error;
mod explain;
mod fileless;
mod function;
mod identity;
mod install;
mod load;
mod local_authority;
mod logs;
mod manual;
mod net;
mod numbers;
mod output;
mod pacelc;
mod publish;
mod purge;
mod reachable;
mod region;
mod replicas;
mod run;
mod running;
#[cfg(test)]
mod scripted;
mod seed;
mod service_manager;
mod site;
mod status;
mod stop;
mod table;
mod target;
mod telemetry;
mod traffic;
mod trust;
mod typed;
mod up;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{FromArgMatches, Parser};
use meridian_config::edge::Edge;
use meridian_control_node::reload::Reloader;

use crate::cli::node::EdgeArgs;
use crate::cli::{Cli, Command};
use crate::error::{CommandError, chain};
use crate::identity::join;
use crate::output::{notice, write_text};
use crate::run::reload::from_file;

/// Faster than glibc's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Started often, by edges: it has no use for the other commands.
    if std::env::args_os().nth(1).is_some_and(|command| command == "function-worker") {
        return meridian_edge_function::worker::run();
    }
    // Completing the help texts takes longer than most commands do.
    let cli = Cli::try_parse().unwrap_or_else(|_needs_help| {
        let command = cli::help::command();
        let arguments = cli::help::hoist_help(&command, std::env::args_os().collect());
        let matches = command.get_matches_from(arguments);
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    });
    match client::command_trace::recorded(cli.command, dispatch) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(error @ CommandError::Configuration(_)) => {
            notice(&error.to_string()); // one line per violation, each with its file
            error.exit_code()
        }
        Err(error) => {
            notice(&format!("meridian: {}", chain(&error)));
            error.exit_code()
        }
    }
}

fn dispatch(command: Command) -> Result<(), CommandError> {
    match command {
        Command::Up(args) => up::up(&args),
        Command::Edge(args) => run::node(edge_config(&args)?, &args.process, run::edge::run_edge),
        Command::Origin(args) => {
            run::node(from_file(&args.config)?, &args.process, meridian_origin::run_reloading)
        }
        Command::Control(args) => {
            run::node(from_file(&args.config)?, &args.process, meridian_control::run_reloading)
        }
        Command::Front(args) => {
            run::node(from_file(&args.config)?, &args.process, run::joined::run_front)
        }
        Command::Hold(args) => run::hold(&args),
        Command::Api(args) => api::api(&args),
        Command::Status(args) => status::status(&args),
        Command::Open(args) => browse::open(&args),
        Command::Console(args) => console::console(&args),
        Command::Trust(args) => trust::trust(&args.stores),
        Command::Untrust(args) => trust::untrust(&args.stores),
        Command::Logs(args) => logs::logs(&args),
        Command::Stop(args) => stop::stop(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Traffic(args) => traffic::run_traffic(&args),
        Command::Outage(args) => traffic::outage::run_outage(&args),
        Command::Sign(args) => access::sign(&args),
        Command::Password(args) => access::password(&args),
        Command::Region(args) => region::region(&args),
        Command::Init(args) => join::init_cluster(&args),
        Command::Invite(args) => join::manage::invite_node(&args),
        Command::Join(args) => join::join_cluster(&args),
        Command::Node(args) => join::manage::manage_nodes(&args),
        Command::Check(args) => check::check(&args),
        Command::Reload(args) => config::reload::reload(&args),
        Command::Upgrade(args) => config::upgrade::upgrade(&args),
        Command::Load(args) => load::load(*args),
        Command::Identity(args) => identity::identity(&args),
        Command::Net(args) => net::net(&args),
        Command::Publish(args) => publish::publish(&args),
        Command::Rollback(args) => publish::rollback(&args),
        Command::Purge(args) => purge::purge(&args),
        Command::Seed(args) => seed::seed(&args),
        Command::Site(args) => site::site(&args),
        Command::Config(args) => config::config(&args),
        Command::Function(args) => function::function(&args),
        Command::Backup(args) => backup::backup(&args),
        Command::Restore(args) => backup::restore(&args),
        Command::Demo(args) => demo::demo(&args),
        Command::Completions(args) => install::completions(&args),
        Command::Man(args) => install::man(&args),
        Command::Help(args) => manual::print_help(&args),
        Command::Version => write_text(&format!("meridian {}", cli::VERSION)),
    }
}

/// From its file, or from the arguments alone.
fn edge_config(args: &EdgeArgs) -> Result<Arc<Reloader<Edge>>, CommandError> {
    match (&args.config, &args.site.origin, args.files.as_slice()) {
        (Some(file), ..) => from_file(file),
        (None, Some(origin), _) => Ok(Reloader::new(fileless::edge(origin, &args.site)?, None)),
        (None, None, _) => fileless::load_site_files(args),
    }
}
