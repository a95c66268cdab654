//! Generates `reference/metrics.md` from `/metrics` of the nodes of a real `meridian up`.
//!
//! A node omits the metrics of features that it does not use. The cluster uses most features, and
//! [`UNEXERCISED`] has the rest. A scan of the source files proves that no metric is missing.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use meridian_report::client::Client;
use serde_json::Value;

use crate::commands::manual::generated::markdown::{format_names, format_sentence, format_table};

const INTRODUCTION: &str = "\
# Metrics reference

This page is generated from the metrics that the nodes export at `/metrics`: on the admin listener of edges,
origins and front doors, and on the main listener of control replicas. [Monitoring](../operate/monitoring.md)
explains how to scrape them.

A metric is absent while its feature is not in use, such as the disk cache, rate limits or functions. A histogram
has the series `NAME_bucket`, `NAME_sum` and `NAME_count`.

";

const ROLES: [(&str, &str); 4] = [
    ("edge", "Edge metrics"),
    ("control", "Control replica metrics"),
    ("front", "Front door metrics"),
    ("origin", "Origin metrics"),
];

/// Name, type and labels of the metrics that need an ACME server, certificate files, several replicas
/// or heavy traffic. Their help is read from the source.
const UNEXERCISED: [(&str, &str, &str); 6] = [
    ("edge_certificate_validity_seconds", "gauge", "name"),
    ("edge_estimated_hit_ratio", "gauge", "memory"),
    ("edge_disk_estimated_hit_ratio", "gauge", "disk"),
    ("control_certificate_remaining_seconds", "gauge", "site"),
    ("control_certificate_order_failed", "gauge", "site"),
    ("control_raft_rpc_failures", "counter", "peer"),
];

/// Only reached if the test fails.
const DEADLINE: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    /// `None` until it has a series.
    labels: Option<Vec<String>>,
}

/// The metrics by role and name.
type Metrics = BTreeMap<(String, String), Metric>;

/// A metric as a source file declares it: without the prefix of its registry and without its unit.
struct Declaration {
    name: String,
    help: String,
}

impl Declaration {
    fn is_named(&self, name: &str) -> bool {
        let unprefixed = name.split_once('_').map_or(name, |(_, rest)| rest);
        let units = [name, unprefixed].map(|name| name.strip_prefix(&self.name));
        units.iter().flatten().any(|unit| ["", "_bytes", "_seconds"].contains(unit))
    }
}

pub(super) async fn generate_page() -> String {
    let declared = scan_sources();
    let cluster = Cluster::start();
    let start = Instant::now();
    let mut metrics = Metrics::new();
    loop {
        cluster.run_command(&["load", "--requests", "10", "--connections", "1"]);
        cluster.scrape_nodes(&mut metrics).await;
        add_unexercised(&declared, &mut metrics);
        let complete = || metrics.iter().filter(|(_, metric)| metric.labels.is_some());
        let is_missing = |one: &&Declaration| !complete().any(|((_, name), _)| one.is_named(name));
        let missing: Vec<_> = declared.iter().filter(is_missing).map(|one| &one.name).collect();
        if missing.is_empty() {
            return format_page(&metrics);
        }
        assert!(
            start.elapsed() < DEADLINE,
            "no node exports {missing:?}: use their feature in Cluster::start, or extend UNEXERCISED"
        );
    }
}

fn format_page(metrics: &Metrics) -> String {
    let sections = ROLES.map(|(role, title)| {
        let own = metrics.iter().filter(|((owner, _), _)| owner == role);
        let rows = own.map(|((_, name), metric)| {
            let suffix = if metric.kind == "counter" { "_total" } else { "" };
            let labels = format_names(metric.labels.iter().flatten());
            [
                format!("`{name}{suffix}`"),
                metric.kind.clone(),
                labels,
                format_sentence(&metric.help),
            ]
        });
        let table =
            format_table(["Name", "Type", "Labels", "Description"], &rows.collect::<Vec<_>>());
        format!("## {title}\n\n{table}")
    });
    format!("{INTRODUCTION}{}", sections.concat())
}

fn add_unexercised(declared: &[Declaration], metrics: &mut Metrics) {
    for (name, kind, label) in UNEXERCISED {
        let declaration = declared.iter().find(|one| one.is_named(name));
        let help = declaration.unwrap_or_else(|| panic!("{name} no longer exists")).help.clone();
        let role = name.split('_').next().unwrap().to_owned();
        let metric = Metric { kind: kind.to_owned(), help, labels: Some(vec![label.to_owned()]) };
        metrics.insert((role, name.to_owned()), metric);
    }
}

/// Adds the metrics in an OpenMetrics text.
fn parse_metrics(role: &str, text: &str, metrics: &mut Metrics) {
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let metric = metrics.entry((role.to_owned(), name.to_owned())).or_default();
        metric.help = help.to_owned();
        metric.kind = lines.next().unwrap().rsplit(' ').next().unwrap().to_owned();
        // The first series of a histogram is its sum, which has no label `le`.
        if let Some(series) = lines.find(|line| !line.starts_with('#')) {
            let pairs = series.split_once('{').map_or("", |(_, pairs)| pairs).split("\",");
            let labels = pairs.filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()));
            metric.labels = Some(labels.collect());
        }
    }
}

/// Finds the metrics in the source files that have `metrics` in their path.
fn scan_sources() -> Vec<Declaration> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut paths = [
        "edge/src",
        "edge/base/src",
        "edge/front/src",
        "control/src",
        "control/node/src/metrics.rs",
        "control/replication/src",
        "origin/src",
    ]
    .map(PathBuf::from)
    .to_vec();
    let mut declared = Vec::new();
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(root.join(&path)) {
            paths.extend(entries.map(|entry| path.join(entry.unwrap().file_name())));
        } else if path.to_string_lossy().contains("metrics") {
            let source = fs::read_to_string(root.join(path)).unwrap();
            declared.extend(find_declarations(source.split("#[cfg(test)]").next().unwrap()));
        }
    }
    assert!(declared.len() > 100, "only {} metrics in the sources", declared.len());
    declared
}

/// Recognises `"edge_name", "help"`, and `let help = "help"; registry.register("name", help, ...)`.
fn find_declarations(source: &str) -> Vec<Declaration> {
    let code: Vec<&str> =
        source.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let code = code.join("\n").replace("\\\n", "").replace("\\\"", "\0");
    // Even parts are code, odd parts are string literals.
    let parts: Vec<&str> = code.split('"').collect();
    let mut declared = Vec::new();
    for index in (1..parts.len()).step_by(2) {
        let name = parts[index];
        let before = parts[index - 1].trim_end();
        let is_registered = before.ends_with(".register(") || before.ends_with("_with_unit(");
        let is_edge_name = name.starts_with("edge_") && !name.contains(' ');
        if is_registered || is_edge_name {
            let help_follows = parts[index + 1].trim() == ",";
            let help = parts[if help_follows { index + 2 } else { index.saturating_sub(2) }];
            declared.push(Declaration { name: name.to_owned(), help: help.replace('\0', "\"") });
        }
    }
    declared
}

/// A `meridian up` with one node of each kind. It stops when dropped.
struct Cluster {
    up: Child,
    home: tempfile::TempDir,
}

impl Cluster {
    fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let function = "export default { fetch: request => fetch(request) }";
        fs::write(home.path().join("pass.js"), function).unwrap();
        let options = "up --port 0 --regions fra --replicas 1 --direct --console off \
                       --function pass.js --json --supervised";
        let mut up = prepare_program(home.path());
        up.args(options.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut cluster = Self { up: up.spawn().unwrap(), home };
        let mut ready = String::new();
        BufReader::new(cluster.up.stdout.as_mut().unwrap()).read_line(&mut ready).unwrap();
        assert!(!ready.is_empty(), "`meridian up` has exited");
        let rule = r#"rule=[{"name":"all","rate_limits":[{"by":"address","rate":"10000/s"}]}]"#;
        cluster.run_command(&["config", "set", "site/default", "control_loss=fail_closed", rule]);
        cluster
    }

    /// The exit status is ignored: a failure shows as a missing metric, with the error printed.
    fn run_command(&self, arguments: &[&str]) {
        let output = prepare_program(self.home.path()).args(arguments).output().unwrap();
        if !output.status.success() {
            eprintln!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }

    async fn scrape_nodes(&self, metrics: &mut Metrics) {
        let file = fs::read(self.home.path().join(".meridian/prometheus.json")).unwrap();
        for node in serde_json::from_slice::<Vec<Value>>(&file).unwrap() {
            let url = format!("http://{}", node["targets"][0].as_str().unwrap());
            let client = Client::new(&url, None).unwrap().with_timeout(DEADLINE);
            let text = client.get_bytes("/metrics").await.unwrap();
            let role = node["labels"]["role"].as_str().unwrap();
            parse_metrics(role, str::from_utf8(&text).unwrap(), metrics);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.up.wait().unwrap(); // closes its standard input first, which stops it
    }
}

/// The program that was built next to this test, isolated from the user's files and variables.
fn prepare_program(home: &Path) -> Command {
    // The test is target/PROFILE/build/PACKAGE/HASH/out/TEST.
    let program = env::current_exe().unwrap().ancestors().nth(5).unwrap().join("meridian");
    assert!(program.is_file(), "{} is missing: run `cargo build` first", program.display());
    let mut command = Command::new(program);
    command.current_dir(home).env_clear().env("HOME", home).env("MERIDIAN_DIR", ".meridian");
    command
}
