//! `meridian outage`: what each region would serve if the origin failed now.
//!
//! - [`urls`] reads the user's URLs · [`text`] formats the report
//!
//! # Invariants
//! - `--min` and `--min-pages` never pass if the report is empty or lacks an edge.

mod text;
mod urls;

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_console::outage::report::build_report;
use meridian_console::outage::{EdgeApi, Options, QUERY_TIMEOUT, RegionRow, Report};
use meridian_control_wire::outage::{Fix, OutageQuery, OutageVerdicts};
use meridian_control_wire::steering::QueryPolicies;
use meridian_control_wire::traffic::EdgeTraffic;
use meridian_control_wire::{EdgeView, Edges};
use tokio::time::timeout;

use crate::cli::outage::OutageArgs;
use crate::cli::target::TargetArgs;
use crate::client::Client;
use crate::commands::outage::text::{format_report, format_share, must_wait};
use crate::commands::run::runtime;
use crate::commands::traffic::edges::{
    Deployment, describe_error, find_deployment, no_response_error, warn_of_edges,
};
use crate::commands::traffic::steps::{Goal, SiteEdit, format_steps};
use crate::commands::traffic::text::{escape_text, write_escaped};
use crate::discovery::{self, Search};
use crate::error::CommandError;
use crate::numbers::format_count;
use crate::output::{Format, print_notice};
use crate::target::Target;

/// Runtime threads. Several, because parsing the responses of the edges takes most of the time.
const THREADS: usize = 4;

/// The report must not wait long for a control plane that is down too.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the report, and checks `--min` and `--min-pages`.
pub(crate) fn run_outage(args: &OutageArgs) -> Result<(), CommandError> {
    if let Some(header) = args.headers.iter().find(|header| !header.contains(':')) {
        return Err(CommandError::Usage(format!("--header {header:?}: must be \"Name: value\"")));
    }
    let runtime = runtime(THREADS)?;
    let source = &args.source;
    let deployment =
        runtime.block_on(find_deployment(&source.single, &source.target, Search::Machine))?;
    let report = runtime.block_on(fetch_report(args, &deployment))?;
    if report.edges == 0 {
        return Err(no_response_error(&report.unreachable));
    }
    warn_of_edges(&report.unreachable);
    for shield in &report.unchecked_shields {
        print_notice(&format!(
            "warning: the shield or peer {} was not queried: more may be served",
            escape_text(shield)
        ));
    }
    let format = Format::from_flag(args.source.target.json);
    let steps = runtime.block_on(describe_edit(&report, args, deployment.target.as_ref()));
    let written = write_escaped(&report, format, |report| format_report(report, args) + &steps);
    // A closed pipe is treated as success, so it must not hide this check.
    let checks = [
        ("--min-pages", args.min_pages, &report.pages.regions, "pages"),
        ("--min", args.min, &report.regions, "URLs"),
    ];
    for (flag, min, regions, unit) in checks {
        let Some(min) = min else { continue };
        check_min(&report, regions, min, flag, unit).map_err(CommandError::Failed)?;
    }
    written
}

async fn fetch_report(args: &OutageArgs, deployment: &Deployment) -> Result<Report, CommandError> {
    let source = &args.source;
    let registry = match &deployment.target {
        Some(target) if deployment.edges.len() > 1 => fetch_registry(target).await,
        _ => Vec::new(),
    };
    let seed_command =
        deployment.target.as_ref().map(|target| build_seed_command(&source.target, target));
    let options = Options {
        site: source.site.as_ref().map(ToString::to_string),
        urls: urls::read_urls(args).await?,
        headers: args.headers.clone(),
        after_seconds: args.after.map_or(0, |after| after.get().as_secs()),
        seed_command: seed_command.unwrap_or_default(),
        sitemap: args.sitemap.clone(),
        lists_urls: source.target.json,
        registry,
    };
    Ok(build_report(&deployment.edges, options).await)
}

/// How to get the first advised rule into its site. Users of `up URL` have no site file yet.
async fn describe_edit(report: &Report, args: &OutageArgs, target: Option<&Target>) -> String {
    let source = &args.source;
    let Some(target) = target else { return String::new() };
    let rules = report
        .failures
        .iter()
        .filter(|it| it.fix.map_or(it.advice.is_some(), |fix| fix != Fix::Seed));
    let Some(site) = rules.clone().find_map(|it| it.site.as_ref()).filter(|_| !source.target.json)
    else {
        return String::new();
    };
    let current = rules.filter(|it| it.site.as_ref() == Some(site) && !must_wait(report, it));
    let blocks: BTreeSet<_> = current.filter_map(|it| it.advice.as_deref()).collect();
    let edit = &SiteEdit { toml: Vec::from_iter(blocks).join("\n"), has_choices: false };
    let steps =
        format_steps(Goal::Outage, site, edit, Some(target), &source.single, &source.target);
    let Ok(steps) = timeout(CONTROL_TIMEOUT, steps).await else { return String::new() };
    format!("\n\n{}", steps.trim_end())
}

async fn fetch_registry(target: &Target) -> Vec<EdgeView> {
    let fetching = target.control.get_edge_state::<Edges>("/v1/edges");
    if let Ok(Ok(registered)) = timeout(CONTROL_TIMEOUT, fetching).await {
        return registered.edges;
    }
    print_notice("warning: cannot read the control plane: assuming that no edge is drained");
    Vec::new()
}

impl EdgeApi for Client {
    async fn get_traffic(&self, target: &str) -> Result<EdgeTraffic, String> {
        self.get(target).await.map_err(|error| describe_error(&error))
    }

    async fn get_policies(&self) -> Result<QueryPolicies, String> {
        self.get("/v1/query-policies").await.map_err(|error| describe_error(&error))
    }

    async fn post_query(&self, query: &OutageQuery) -> Result<OutageVerdicts, String> {
        let client = self.clone().with_timeout(QUERY_TIMEOUT);
        client.post("/v1/outage", query).await.map_err(|error| describe_error(&error))
    }
}

fn build_seed_command(args: &TargetArgs, target: &Target) -> Vec<String> {
    // A cluster that this command has found elsewhere must be named for one that changes it.
    let is_here = args.dir.is_none() && discovery::find_chosen_dir(None).is_some();
    let dir = target.dir.to_string_lossy();
    let cluster = match &args.control {
        Some(url) => vec!["--control", url],
        None if is_here => Vec::new(),
        None => vec!["--dir", &dir],
    };
    ["meridian", "seed"].into_iter().chain(cluster).map(str::to_owned).collect()
}

fn check_min(
    report: &Report,
    regions: &[RegionRow],
    min: f64,
    flag: &str,
    unit: &str,
) -> Result<(), String> {
    if !report.unreachable.is_empty() {
        let edges = format_count(report.unreachable.len() as u64, "edge");
        return Err(format!("cannot check {flag}: {edges} did not respond"));
    }
    if regions.iter().all(|row| row.share.is_none()) {
        return Err(format!("cannot check {flag}: there are no {unit}"));
    }
    // Allow for rounding: as `f64`, 99.9 / 100 is slightly more than 999 / 1000.
    let is_below = |share: f64| share + f64::EPSILON < min;
    let below = regions.iter().filter(|row| row.share.is_some_and(is_below));
    let below: Vec<String> =
        below.map(|row| format!("{} serves {}", row.region, format_share(row.share))).collect();
    if below.is_empty() { Ok(()) } else { Err(format!("below {flag}: {}", below.join(", "))) }
}
