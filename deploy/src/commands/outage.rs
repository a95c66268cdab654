//! `meridian outage`: what each region would serve if the origin failed now.
//!
//! - [`urls`] reads the user's URLs · [`visit`] checks recorded requests
//! - [`forecast`] the report at each time into an outage · [`text`] and [`page`] format it
//!
//! # Invariants
//! - `--min` and `--min-pages` never pass if the report is empty or lacks an edge.

mod forecast;
mod page;
mod text;
mod urls;
mod visit;

use meridian_control_wire::{EdgeView, Edges};
use meridian_report::outage::report::summarize_findings;
use meridian_report::outage::survey::survey_edges;
use meridian_report::outage::{Options, RegionRow, Report, UrlList};
use meridian_support::discovery::Search;
use meridian_support::edges::{Deployment, find_deployment, no_response_error, warn_of_edges};
use meridian_support::error::CommandError;
use meridian_support::numbers::{format_count, format_percent};
use meridian_support::output::{Format, print_notice, write_file, write_result};
use meridian_support::report_text::escape_text;
use meridian_support::runtime::runtime;
use meridian_support::site_steps::{CONTROL_TIMEOUT, format_flags, format_steps, format_tune};
use meridian_support::target::Target;
use meridian_support::visit::Visitors;
use tokio::time::timeout;

use crate::cli::outage::OutageArgs;
use crate::commands::outage::forecast::Forecast;
use crate::commands::outage::text::{find_changed_sites, format_report, rank_failures};

/// Runtime threads. Several, because parsing the responses of the edges takes most of the time.
const THREADS: usize = 4;

/// Prints the report, and checks `--min` and `--min-pages`.
pub(crate) fn run_outage(args: &OutageArgs) -> Result<(), CommandError> {
    let visitors = Visitors::read(&args.visit)?;
    let runtime = runtime(THREADS)?;
    let source = &args.source;
    let deployment =
        runtime.block_on(find_deployment(&source.single, &source.target, Search::Machine))?;
    let (report, forecast) = runtime.block_on(fetch_report(args, visitors, &deployment))?;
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
    let [steps, tune] =
        runtime.block_on(describe_changes(&report, args, deployment.target.as_ref()));
    let steps = Vec::from_iter(steps.into_iter().chain(tune.clone())).join("\n");
    let written = write_result(&report, format, |it| format_report(it, &forecast, &steps, args));
    if let Some(file) = &args.report {
        write_file(file, &page::format_page(&report, &forecast, tune, args))?;
    }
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

async fn fetch_report(
    args: &OutageArgs,
    visitors: Visitors,
    deployment: &Deployment,
) -> Result<(Report, Forecast), CommandError> {
    let source = &args.source;
    let registry = match &deployment.target {
        Some(target) if deployment.edges.len() > 1 => fetch_registry(target).await,
        _ => Vec::new(),
    };
    let is_visit = !visitors.visits.is_empty();
    let mut options = Options {
        site: source.site.as_ref().map(ToString::to_string),
        urls: urls::read_urls(args).await?.or(is_visit.then(UrlList::default)),
        headers: args.visit.headers.clone(),
        is_visit,
        after_seconds: args.after.map_or(0, |after| after.get().as_secs()),
        flags: format_flags(deployment.target.as_ref(), source),
        sitemap: args.sitemap.clone(),
        lists_urls: source.target.json,
        omits_pages: !source.target.json,
        registry,
    };
    let findings = if is_visit {
        visit::survey_visits(deployment, visitors, &options).await?
    } else {
        survey_edges(&deployment.edges, &options).await
    };
    let report = summarize_findings(&findings, &options);
    let is_shown = args.report.is_some() || args.after.is_none() && !source.target.json;
    if !is_shown || report.share.is_none() {
        return Ok((report, Forecast::default()));
    }
    options.lists_urls = false;
    let forecast = Forecast::build(|time| {
        options.after_seconds = time.get().as_secs();
        summarize_findings(&findings, &options)
    });
    Ok((report, forecast))
}

/// How to get the first advised rule into its site, and how to get copies for later outages.
async fn describe_changes(
    report: &Report,
    args: &OutageArgs,
    target: Option<&Target>,
) -> [Option<String>; 2] {
    let [edited, tuned] = find_changed_sites(report, args);
    let mut steps = None;
    if let Some(site) = edited.filter(|_| target.is_some() && !args.source.target.json) {
        steps = timeout(CONTROL_TIMEOUT, format_steps(site, target, &args.source)).await.ok();
    }
    let is_down =
        |site: Option<&str>| site.is_some_and(|site| report.sites_in_outage.contains(site));
    let name_goal = |site, goal| if is_down(site) { "Once the origin is back" } else { goal };
    let mut lines = Vec::new();
    if let Some(site) = tuned {
        let goal = name_goal(Some(site), "To keep copies for an outage");
        lines.push(format!("{goal}, run: {}", format_tune(site, target).await));
    }
    if let Some(failure) = rank_failures(report).into_iter().find(|it| it.copy_command.is_some()) {
        let goal = name_goal(failure.site.as_deref(), "To keep every public page");
        lines.extend(failure.copy_command.iter().map(|command| format!("{goal}, run: {command}")));
    }
    [steps, (!lines.is_empty()).then(|| lines.join("\n"))]
}

async fn fetch_registry(target: &Target) -> Vec<EdgeView> {
    let fetching = target.control.get_edge_state::<Edges>("/v1/edges");
    if let Ok(Ok(registered)) = timeout(CONTROL_TIMEOUT, fetching).await {
        return registered.edges;
    }
    print_notice("warning: cannot read the control plane: assuming that no edge is drained");
    Vec::new()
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
    let below = Vec::from_iter(regions.iter().filter_map(|row| {
        // Allow for rounding: as `f64`, 99.9 / 100 is slightly more than 999 / 1000.
        let share = row.share.filter(|share| share + f64::EPSILON < min)?;
        let rounded_down = (share * 1_000.0 + 1e-9).floor() / 1_000.0;
        Some(format!("{} serves {}", row.region, format_percent(rounded_down)))
    }));
    if below.is_empty() { Ok(()) } else { Err(format!("below {flag}: {}", below.join(", "))) }
}
