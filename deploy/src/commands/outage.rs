//! `meridian outage`: what each region would serve if the origin failed now.
//!
//! - [`urls`] reads the user's URLs · [`text`] formats the report
//!
//! # Invariants
//! - The `--min` check never passes if the report is empty or lacks an edge.

mod text;
mod urls;

use meridian_console::outage::report::build_report;
use meridian_console::outage::{EdgeApi, Options, QUERY_TIMEOUT, Report};
use meridian_control_wire::outage::{OutageQuery, OutageVerdicts};
use meridian_control_wire::steering::QueryPolicies;
use meridian_control_wire::traffic::EdgeTraffic;

use crate::cli::outage::OutageArgs;
use crate::cli::target::TargetArgs;
use crate::client::Client;
use crate::commands::outage::text::{format_report, format_share};
use crate::commands::run::runtime;
use crate::commands::traffic::edges::{
    describe_error, find_deployment, no_response_error, warn_of_edges,
};
use crate::commands::traffic::text::{escape_text, write_escaped};
use crate::discovery::{self, Search};
use crate::error::CommandError;
use crate::numbers::format_count;
use crate::output::{Format, print_notice};
use crate::target::Target;

/// Runtime threads. Several, because parsing the responses of the edges takes most of the time.
const THREADS: usize = 4;

/// Prints the report, and checks `--min`.
pub(crate) fn run_outage(args: &OutageArgs) -> Result<(), CommandError> {
    if let Some(header) = args.headers.iter().find(|header| !header.contains(':')) {
        return Err(CommandError::Usage(format!("--header {header:?}: must be \"Name: value\"")));
    }
    let report = runtime(THREADS)?.block_on(fetch_report(args))?;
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
    let written = write_escaped(&report, format, |report| format_report(report, args));
    // A closed pipe is treated as success, so it must not hide this check.
    args.min.map_or(Ok(()), |min| check_min(&report, min)).map_err(CommandError::Failed)?;
    written
}

async fn fetch_report(args: &OutageArgs) -> Result<Report, CommandError> {
    let source = &args.source;
    let deployment = find_deployment(&source.single, &source.target, Search::Machine).await?;
    let seed_command = deployment.target.map(|target| build_seed_command(&source.target, &target));
    let options = Options {
        site: source.site.as_ref().map(ToString::to_string),
        urls: urls::read_urls(args).await?,
        headers: args.headers.clone(),
        after_seconds: args.after.map_or(0, |after| after.get().as_secs()),
        seed_command: seed_command.unwrap_or_default(),
        sitemap: args.sitemap.clone(),
        lists_urls: source.target.json,
    };
    Ok(build_report(&deployment.edges, options).await)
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

fn check_min(report: &Report, min: f64) -> Result<(), String> {
    if !report.unreachable.is_empty() {
        let edges = format_count(report.unreachable.len() as u64, "edge");
        return Err(format!("cannot check --min: {edges} did not respond"));
    }
    if report.share.is_none() {
        return Err("cannot check --min: there are no URLs".to_owned());
    }
    // Allow for rounding: as `f64`, 99.9 / 100 is slightly more than 999 / 1000.
    let is_below = |share: f64| share + f64::EPSILON < min;
    let below = report.regions.iter().filter(|row| row.share.is_some_and(is_below));
    let below: Vec<String> =
        below.map(|row| format!("{} serves {}", row.region, format_share(row.share))).collect();
    if below.is_empty() { Ok(()) } else { Err(format!("below --min: {}", below.join(", "))) }
}
