//! The messages of `up` for the operator: a table of addresses, next steps, and one line per event.

use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use crate::cluster::Cluster;
use crate::commands::start::up::child::ExitCause;
use crate::commands::start::up::plan::{Node, NodeKind};
use crate::numbers::format_count;
use crate::output::print_notice;
use crate::table::Table;

/// The addresses of all nodes, and the next steps.
pub(crate) fn format_addresses(
    nodes: &[(&Node, Option<u32>)],
    cluster: &Cluster,
    serves: &str,
    console: Option<String>,
    dir: &Path,
    elapsed: Duration,
) -> String {
    let mut table = Table::default()
        .text_col("node")
        .text_col("role")
        .text_col("region")
        .text_col("city")
        .text_col("url")
        .text_col("admin")
        .num_col("pid");
    for (node, pid) in nodes.iter().filter(|(node, _)| node.kind != NodeKind::Console) {
        table.add_row([
            node.name.to_string(),
            node.kind.subcommand().to_owned(),
            node.place.map_or("-", |place| place.code).to_owned(),
            node.place.map_or("-", |place| place.city).to_owned(),
            node.url(),
            node.admin().unwrap_or_else(|| "-".to_owned()),
            pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
        ]);
    }
    let front = &cluster.front;
    let https = cluster
        .https
        .as_ref()
        .map(|https| format!("  https    {https}: `meridian trust` makes browsers accept it\n"));
    let console =
        console.map(|link| format!("  console  {link} to inspect and control the cluster\n"));
    let edges = nodes.iter().filter(|(node, _)| node.kind == NodeKind::Edge).count();
    format!(
        "{table}\nReady after {:.1} s: {}.\n  serves   {serves}\n  front    {front}/ \
         sends each client to its edge\n{https}{console}  look     meridian status{flag}\n\
         {links}  explain  meridian explain /{flag}\n  files    {}\n  Ctrl-C   drains and stops \
         all nodes\n",
        elapsed.as_secs_f64(),
        format_count(edges as u64, "edge"),
        dir.display(),
        flag = dir_flag(dir),
        https = https.unwrap_or_default(),
        console = console.unwrap_or_default(),
        links = if cluster.net.is_some() {
            format!("  links    meridian net show{}\n", dir_flag(dir))
        } else {
            String::new()
        },
    )
}

/// The `--dir` argument for other commands, unless the directory is the default.
fn dir_flag(dir: &Path) -> String {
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
        ExitCause::Exit(status) => format!("died ({})", format_status(*status)),
        ExitCause::SpawnFailed(error) => format!("start failed: {error}"),
    }
}

/// Describes an exit status.
fn format_status(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(9)) => "killed by signal 9".to_owned(),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "for no known reason".to_owned(),
    }
}
