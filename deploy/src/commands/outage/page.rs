//! The outage report as an HTML page.

use std::collections::BTreeSet;

use meridian_control_wire::outage::{Fix, Reason};
use meridian_load::document::{Document, Section};
use meridian_report::outage::{RegionRow, Report};
use meridian_report::traffic::format_share;
use meridian_support::numbers::format_now;
use meridian_support::outage_stages::{LONG_OUTAGE, STAGES, plot_stages};

use crate::cli::outage::OutageArgs;
use crate::commands::outage::forecast::{Forecast, select_regions};
use crate::commands::outage::text::{
    NO_REQUESTS, describe_outlook, format_headline, list_caveats, must_wait, name_units,
    rank_failures,
};

pub(super) fn format_page(
    report: &Report,
    forecast: &Forecast,
    tune: Option<String>,
    args: &OutageArgs,
) -> String {
    let site = report.site.as_ref().map(|site| format!(" for {site}")).unwrap_or_default();
    let title = format!("Outage report{site}, {}", format_now());
    if report.share.is_none() {
        return Document { title, answer: NO_REQUESTS.to_owned(), ..Document::default() }
            .render_html();
    }
    let [pages, all] = name_units(args);
    let unit = if report.pages.checked > 0 { pages } else { all };
    let stages = STAGES.map(|time| forecast.find_report(time));
    let mut advice = list_fixes(report);
    advice.extend(tune.iter().flat_map(|text| text.lines()).map(str::to_owned));
    advice.extend(describe_outlook(report, forecast, args));
    let mut doubts = report.unvisited_hosts.clone();
    doubts.extend(list_caveats(report, args));
    let edges = report.unreachable.iter().map(|failed| &failed.edge);
    doubts.extend(
        edges.chain(&report.unchecked_shields).map(|name| format!("{name} was not checked.")),
    );
    let mut sections = vec![list_causes("What fails", report, args, |_| true)];
    if let Some(long) = forecast.find_report(LONG_OUTAGE).filter(|_| args.after.is_none()) {
        let title = format!("What also fails within {LONG_OUTAGE}");
        sections.push(list_causes(&title, long, args, |reason| *reason == Reason::Expires));
    }
    sections.extend([list_missing_assets(report), list_regions(report, forecast, unit)]);
    let document = Document {
        title,
        answer: format_headline(report, forecast, args),
        advice,
        figures: list_figures(forecast, unit),
        plots: vec![plot_stages([
            (pages, stages.map(|report| report?.pages.share)),
            (all, stages.map(|report| report?.share)),
        ])],
        sections,
        doubts,
        details: Vec::new(),
    };
    document.render_html()
}

fn name_stages() -> [String; STAGES.len()] {
    STAGES.map(|time| if time.get().is_zero() { "now".to_owned() } else { format!("after {time}") })
}

fn list_figures(forecast: &Forecast, unit: &str) -> Vec<(String, String)> {
    let [now, _, minute, _, hour, long] = std::array::from_fn(|index| {
        let report = forecast.find_report(*STAGES.get(index)?)?;
        let caption = format!("of {unit} served {}", name_stages().get(index)?);
        Some((format_share(report.pages.share.or(report.share)?), caption))
    });
    [now, minute, hour, long].into_iter().flatten().collect()
}

fn list_fixes(report: &Report) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut lines = Vec::new();
    for failure in rank_failures(report) {
        let (Some(advice), Some(site)) = (&failure.advice, &failure.site) else { continue };
        let goal =
            if must_wait(report, failure) { "Once the origin is back" } else { "To serve more" };
        let place = format!("add to the end of the site file ({site})");
        let step = if failure.fix == Some(Fix::Seed) { "run" } else { &place };
        // A site must not have the same rule twice.
        lines.extend(seen.insert((site, advice)).then(|| format!("{goal}, {step}: `{advice}`")));
    }
    let command = report.asset_command.as_ref();
    lines.extend(command.map(|it| format!("For the missing styles and scripts, run: `{it}`")));
    lines
}

fn list_causes(
    title: &str,
    report: &Report,
    args: &OutageArgs,
    is_listed: fn(&Reason) -> bool,
) -> Section {
    let failures = rank_failures(report).into_iter().filter(|failure| is_listed(&failure.reason));
    let rows = failures.map(|failure| {
        let mut urls = failure.examples.join("\n");
        if failure.url_count > failure.examples.len() {
            urls += &format!("\nand {} more", failure.url_count - failure.examples.len());
        }
        let [pages, all] = [failure.page_share, failure.share].map(format_share);
        vec![failure.reason.to_string(), urls, failure.summary.clone(), pages, all]
    });
    let [pages, all] = name_units(args);
    Section::from_rows(title, &["reason", "URLs", "why", pages, all], rows.collect())
}

fn list_missing_assets(report: &Report) -> Section {
    let rows = report.incomplete_pages.iter().map(|page| {
        let missing = page.missing.iter().map(|(url, reason)| format!("{url} ({reason})"));
        vec![page.url.clone(), Vec::from_iter(missing).join("\n")]
    });
    Section::from_rows(
        "Pages that lose styles or scripts",
        &["page", "loads without"],
        rows.collect(),
    )
}

fn list_regions(report: &Report, forecast: &Forecast, unit: &str) -> Section {
    let build_row = |row: &RegionRow| {
        let cells = STAGES.map(|time| forecast.find_share(time, select_regions, &row.region));
        let cells = cells.map(|share| share.map(format_share).unwrap_or_default());
        [row.region.clone()].into_iter().chain(cells).collect()
    };
    let rows = select_regions(report).iter().filter(|row| row.share.is_some()).map(build_row);
    let names = name_stages();
    let header = Vec::from_iter(["region"].into_iter().chain(names.iter().map(String::as_str)));
    Section::from_rows(&format!("Share of {unit} served, by region"), &header, rows.collect())
}
