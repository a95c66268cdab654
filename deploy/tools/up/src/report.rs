//! The messages of `up` for the operator: the first screen, and one line per event.

use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use meridian_support::cluster::Cluster;
use meridian_support::numbers::format_count;
use meridian_support::output::print_notice;

use crate::child::ExitCause;
use crate::options::Options;

/// The first screen: the addresses that people open, what runs, and three next steps. `console` is
/// the login link. Scripts wait for the line that starts with `Ready`.
pub(crate) fn format_summary(
    options: &Options,
    cluster: &Cluster,
    content: &str,
    console: Option<String>,
    dir: &Path,
    elapsed: Duration,
) -> String {
    let site = cluster.site.as_ref().unwrap_or(&cluster.front);
    let https = cluster
        .https
        .as_ref()
        .map(|https| format!("HTTPS    {https}: `meridian trust` makes browsers accept it\n"));
    let console = console.map(|link| format!("Console  {link}\n"));
    let regions: Vec<_> = options.regions.iter().map(|place| place.code).collect();
    let watch = match options.access_log {
        Some(_) => ("logs --access --follow", "watch requests, with hit or miss"),
        None => ("status --watch", "watch the traffic"),
    };
    let steps = [
        watch,
        ("traffic misses", "see why requests miss the cache"),
        ("status", "list the nodes and their problems"),
    ];
    let flag = dir_flag(dir);
    let width = watch.0.len() + flag.len();
    let steps = steps.map(|(command, purpose)| {
        format!("  meridian {:<width$}  {purpose}\n", format!("{command}{flag}"))
    });
    let (stop, next) = if options.is_detached {
        (format!("To stop it, run `meridian stop{flag}`."), "Next")
    } else {
        ("Press Ctrl-C to stop.".to_owned(), "Next, in another terminal")
    };
    format!(
        "Site     {site}/\n{}{}Serving  {content}\n\n\
         Ready after {:.1} s, with {} in {}. {stop}\n\n\
         {next}:\n{}",
        https.unwrap_or_default(),
        console.unwrap_or_default(),
        elapsed.as_secs_f64(),
        format_count(cluster.edges.len() as u64, "edge"),
        regions.join(", "),
        steps.concat(),
    )
}

/// Explains why the site is at `port` and not at its fixed port, if that is so.
pub(crate) fn explain_site_port(options: &Options, port: u16) -> Option<String> {
    let fixed = options.fixed_port().filter(|fixed| *fixed != port)?;
    Some(if options.has_fixed_port {
        format!(
            "warning: port {fixed} is not available, so the site is at port {port}, which changes \
             with the number of nodes. For a fixed address, choose another --port"
        )
    } else {
        format!(
            "the site stays at port {port}, because the application may have stored that address. \
             With --fresh or other options, it moves to the fixed port {fixed}"
        )
    })
}

/// The `--dir` argument for other commands, unless the directory is the default.
pub(crate) fn dir_flag(dir: &Path) -> String {
    let default = std::env::current_dir().map(|cwd| cwd.join(".meridian"));
    if default.is_ok_and(|default| default == dir) {
        String::new()
    } else {
        format!(" --dir {}", dir.display())
    }
}

/// Prints an event of the node `source` with the time.
pub(crate) fn print_event(source: &str, message: &str) {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let time = now.get(11..19).unwrap_or(&now);
    print_notice(&format!("{time}  {source:<10}  {message}"));
}

/// Describes how a node ended.
pub(crate) fn format_exit(cause: &ExitCause) -> String {
    match cause {
        ExitCause::Exit(status) => format!("exited unexpectedly ({})", format_status(*status)),
        ExitCause::SpawnFailed(error) => format!("could not be started: {error}"),
    }
}

/// Describes an exit status.
fn format_status(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(9)) => "killed by signal 9".to_owned(),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "unknown cause".to_owned(),
    }
}
