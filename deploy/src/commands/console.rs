//! `meridian console`: the web console of a cluster, as a process of its own.

use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use meridian_config::shared::Level;
use meridian_console::load_tests::LoadCommand;
use meridian_console::{Settings, bind};
use meridian_control_node::tokens::read_secret;
use meridian_report::cluster::DescribeCluster;
use meridian_support::args::DEFAULT_DIR;
use meridian_support::console_key::{login_link, new_key};
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{print_notice, tolerate_failed_output, write_text};
use meridian_support::reachable::{check_addr_free, reachable_addr};
use meridian_support::runtime::runtime;
use meridian_support::signals::{Signals, on_stdin_closed};
use meridian_support::topology::{describe_dir, follow_cluster};
use meridian_support::{discovery, telemetry};
use tokio_util::sync::CancellationToken;

use crate::cli::console::ConsoleArgs;

/// Runs the console until a signal.
pub(crate) fn run_console(args: &ConsoleArgs) -> Result<(), CommandError> {
    let describe = cluster_source(args)?;
    if !args.supervised {
        let message =
            format!("another process listens at {} already: choose --listen", args.listen);
        check_addr_free(args.listen).map_err(|_taken| CommandError::Failed(message))?;
    }
    let key = match &args.key_file {
        Some(file) => read_key(file)
            .map_err(|rule| CommandError::Usage(format!("--key-file {} {rule}", file.display())))?,
        None => new_key(),
    };
    telemetry::init(Level::Info);
    let stop = CancellationToken::new();
    if args.supervised {
        let stop = stop.clone();
        on_stdin_closed(move || stop.cancel());
    }
    let settings = Settings {
        listen: args.listen,
        hosts: args.host.clone(),
        key: key.clone(),
        describe,
        web_dir: args.web.clone(),
        describe_at: Arc::new(|dir| describe_dir(dir).ok()),
        recovery_file: args.supervised.then(|| supervisor_dir(args).join("data/console.json")), // `up` restarts the console
        load: load_command(args),
    };
    runtime(1)?.block_on(async {
        let mut signals =
            Signals::new(|| tracing::info!("SIGHUP ignored: there is no configuration"))?;
        let failed = |source| CommandError::Node { node: "console".to_owned(), source };
        let bound = bind(settings).await.map_err(|error| failed(error.into()))?;
        if !args.supervised {
            let url = format!("http://{}", reachable_addr(bound.address()));
            let text = match &args.key_file {
                // Do not print this key: it outlives the process, and the output may be logged.
                Some(file) => format!("Open {url}/#KEY with the key in {}", file.display()),
                None => format!("Open {}", login_link(&url, &key)),
            };
            tolerate_failed_output(write_text(&text))?;
        }
        let serving = bound.serve(stop.clone());
        tokio::pin!(serving);
        tokio::select! { // both are cancel-safe; a second signal exits immediately
            () = &mut serving => return Ok(()),
            _ = signals.recv() => stop.cancel(),
        }
        tokio::select! {
            () = serving => {}
            _ = signals.recv() => print_notice("stopped at once"),
        }
        Ok(())
    })
}

/// Reads the key from a file. Its characters are restricted, because the page must distinguish it
/// from a route in the URL fragment.
fn read_key(file: &Path) -> Result<String, String> {
    let key = read_secret(file)?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if key.bytes().all(is_plain) {
        return Ok(key);
    }
    Err("must contain only letters, digits, - and _: the key is part of the link".to_owned())
}

/// Returns the callback that describes the cluster to the console.
fn cluster_source(args: &ConsoleArgs) -> Result<DescribeCluster, CommandError> {
    if args.supervised {
        let dir = supervisor_dir(args).to_owned(); // `cluster.json` appears once all nodes are ready
        return Ok(Arc::new(move || describe_dir(&dir).ok()));
    }
    follow_cluster(args.dir.as_deref(), &args.control, Search::Here) // the console changes clusters
}

/// The directory of the `up` that has started this console.
fn supervisor_dir(args: &ConsoleArgs) -> &Path {
    args.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR))
}

/// The command with which the console runs a load test: this binary, for the same cluster.
fn load_command(args: &ConsoleArgs) -> LoadCommand {
    let program = meridian_control_node::sys::platform::find_program();
    let arguments: Vec<OsString> =
        match (args.control.first(), discovery::find_chosen_dir(args.dir.as_deref())) {
            (Some(url), _) => vec!["--control".into(), url.into()],
            (None, Some(dir)) => vec!["--dir".into(), dir.into()],
            (None, None) => Vec::new(),
        };
    LoadCommand { program, arguments }
}
