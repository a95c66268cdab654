//! `demo slow-origin URL` and `demo flapping URL`: the same visitors at two edges, of which only one
//! has stale responses and a circuit breaker.
//!
//! # Invariants
//! - Statuses and waits are counted at the visitors, and connections at the link.
//! - While a link is up, all its requests pass one [`Fetcher`]. While it is not, none reaches the site.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use http::StatusCode;
use meridian_load::crawl::{Crawl, Resource};
use meridian_load::document::{Document, Section};
use meridian_origin_release::references::Syntax;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_now;
use meridian_support::output::{Format, print_notice, write_file, write_result};
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::args::{DemoArgs, DemoName};
use crate::own_site::cdn::{Cdn, Setup};
use crate::own_site::link::LinkState;
use crate::own_site::target::Target;
use crate::own_site::warm::Fetcher;
use crate::results::{format_share, format_time};
use crate::story::describe_demo;
use crate::width::print_step;

/// Requests that meet the slow origin at once.
const CROWD: usize = 200;
/// How long they wait: twice the default of `breaker.slow_call`.
const VISITOR_TIMEOUT: Duration = Duration::from_secs(10);
const OUTAGES: usize = 3;
/// Requests in each recovery.
const PHASE_REQUESTS: usize = 20;
/// An outage repeats them this often, and faster than `--rate`: they do not reach the site, and a
/// breaker that probes five times a second cannot reduce less traffic than that.
const OUTAGE_ROUNDS: usize = 5;
const OUTAGE_INTERVAL: Duration = Duration::from_millis(10);

/// What one edge did while its origin was in one state.
#[derive(Default, Serialize)]
struct Tally {
    pages: usize,
    pages_served: usize,
    assets: usize,
    assets_served: usize,
    /// Of the requests that were served. Only measured at a slow origin.
    longest_wait_ms: Option<u64>,
    /// Only counted while the origin fails.
    origin_connections: Option<usize>,
    failed_urls: BTreeSet<String>,
}

impl Tally {
    fn record(&mut self, resource: &Resource, status: Option<StatusCode>) {
        let is_served = status == Some(resource.status);
        if resource.syntax == Some(Syntax::Html) {
            self.pages += 1;
            self.pages_served += usize::from(is_served);
        } else {
            self.assets += 1;
            self.assets_served += usize::from(is_served);
        }
        if !is_served {
            self.failed_urls.insert(resource.path.clone());
        }
    }

    fn format_pages(&self) -> String {
        format_share(self.pages_served, self.pages)
    }
}

/// The results of one edge.
#[derive(Serialize)]
struct Run {
    failing: Tally,
    /// Between the outages of a flapping origin.
    recovered: Option<Tally>,
}

/// `protected` has the responses of `crawl`.
pub(super) async fn run(
    name: DemoName,
    target: &Target,
    mut protected: Cdn,
    crawl: &Crawl,
    interval: Duration,
    args: &DemoArgs,
) -> Result<(), CommandError> {
    let after = args.own.after;
    let max_urls = if name == DemoName::SlowOrigin { CROWD } else { OUTAGES * PHASE_REQUESTS };
    let resources = crawl.resources.iter().filter(|resource| resource.syntax.is_some());
    let resources = Vec::from_iter(resources.take(max_urls));
    if resources.is_empty() {
        return Err(CommandError::Failed(format!("{} is not a web page", target.start)));
    }
    print_step(&format!(
        "[warm] Requesting {} pages, styles and scripts through a second edge, without the protection.",
        resources.len()
    ));
    let mut unprotected = Cdn::start(target, Setup::Unprotected).await?;
    let mut fetcher = Fetcher::new(interval, args.own.max_time);
    for resource in &resources {
        fetcher.fetch(&unprotected, &resource.path).await.map_err(map_fetch_error)?;
    }
    let runs = if name == DemoName::SlowOrigin {
        print_step(&format!(
            "[slow] The links to the site stall. At each edge, {CROWD} visitors wait up to {VISITOR_TIMEOUT:?}, with a cache that is {after} older."
        ));
        let (with, without) = tokio::try_join!(
            measure_stall(&mut protected, &resources, after.get()),
            measure_stall(&mut unprotected, &resources, after.get())
        )?;
        [with, without]
    } else {
        print_step(&format!(
            "[flap] Each edge's link to the site fails {OUTAGES} times, each time with a cache that is {after} older."
        ));
        [
            measure_flaps(&mut protected, &resources, after.get(), &mut fetcher).await?,
            measure_flaps(&mut unprotected, &resources, after.get(), &mut fetcher).await?,
        ]
    };
    protected.stop().await?;
    unprotected.stop().await?;

    let [demo, _] = describe_demo(name);
    let title = format!("demo {demo} of {}, {}", target.start, format_now());
    let document = Document { title, doubts: crawl.list_notes(), ..describe_runs(&runs) };
    let saved =
        args.report.as_ref().map_or(Ok(()), |file| write_file(file, &document.render_html()));
    let text = document.render_text(args.details);
    print_notice(if args.json { &text } else { "" }); // an empty line ends the steps
    let [with, without] = runs;
    let report = json!({
        "demo": demo, "site": target.start.as_str(), "after": after,
        "protected": with, "unprotected": without, "notes": document.doubts,
    });
    write_result(&report, Format::from_flag(args.json), |_| text).and(saved)
}

/// A comparison in which one edge got fewer requests would be wrong.
fn map_fetch_error(cause: String) -> CommandError {
    CommandError::Failed(format!("the demo ended early, because {cause}"))
}

async fn measure_stall(
    cdn: &mut Cdn,
    resources: &[&Resource],
    age: Duration,
) -> Result<Run, CommandError> {
    cdn.add_age(age).await?;
    cdn.switch_link(LinkState::Stalled).await?;
    let visit = async |path: &str| {
        let started = Instant::now();
        let response = timeout(VISITOR_TIMEOUT, cdn.get(path)).await;
        (response.ok().and_then(Result::ok).map(|response| response.status), started.elapsed())
    };
    let crowd = resources.iter().cycle().take(CROWD);
    let results = join_all(crowd.clone().map(|resource| visit(&resource.path))).await;
    let mut failing = Tally::default();
    for (resource, (status, wait)) in crowd.zip(results) {
        failing.record(resource, status);
        if status == Some(resource.status) {
            failing.longest_wait_ms = failing.longest_wait_ms.max(wait.as_millis().try_into().ok());
        }
    }
    failing.origin_connections = Some(cdn.switch_link(LinkState::Down).await?);
    Ok(Run { failing, recovered: None })
}

async fn measure_flaps(
    cdn: &mut Cdn,
    resources: &[&Resource],
    age: Duration,
    fetcher: &mut Fetcher,
) -> Result<Run, CommandError> {
    let mut failing = Tally::default();
    let mut recovered = Tally::default();
    for outage in 0..OUTAGES {
        let phase = resources.iter().cycle().skip(outage * PHASE_REQUESTS).take(PHASE_REQUESTS);
        cdn.add_age(age).await?;
        cdn.switch_link(LinkState::Down).await?;
        for resource in phase.clone().cycle().take(OUTAGE_ROUNDS * PHASE_REQUESTS) {
            failing.record(resource, Some(cdn.get(&resource.path).await?.status));
            sleep(OUTAGE_INTERVAL).await;
        }
        cdn.wait_idle().await?; // a background refresh must not reach the site
        *failing.origin_connections.get_or_insert(0) += cdn.switch_link(LinkState::Up).await?;
        for resource in phase {
            let response = fetcher.fetch(cdn, &resource.path).await.map_err(map_fetch_error)?;
            recovered.record(resource, Some(response.status));
        }
    }
    Ok(Run { failing, recovered: Some(recovered) })
}

fn describe_runs(runs: &[Run; 2]) -> Document {
    let [with, without] = runs;
    let state = if with.recovered.is_some() { "down" } else { "slow" };
    let failing = [&with.failing, &without.failing];
    let mut sections = vec![build_section(&format!("While the origin is {state}"), failing)];
    if let (Some(with), Some(without)) = (&with.recovered, &without.recovered) {
        sections.push(build_section("When it is up again", [with, without]));
    }
    let failed = Vec::from_iter(with.failing.failed_urls.iter().cloned());
    let next = if failed.is_empty() {
        "Next: to tune the timeouts and the breaker, see `meridian help outages#timeouts`."
    } else {
        "Next: `meridian demo outage URL` shows why a URL has no copy, and the fix."
    };
    Document {
        answer: format!(
            "{} requests for pages were served while the origin was {state}.",
            with.failing.format_pages()
        ),
        advice: vec![
            format!(
                "Without stale responses and the circuit breaker: {}.",
                without.failing.format_pages()
            ),
            next.to_owned(),
        ],
        sections,
        details: vec![Section::from_lines("URLs that fail despite the protection", failed)],
        ..Document::default()
    }
}

fn build_section(title: &str, tallies: [&Tally; 2]) -> Section {
    let build_row = |label: &str, format: fn(&Tally) -> String| {
        let [with, without] = tallies.map(format);
        vec![label.to_owned(), with, without]
    };
    let mut rows = vec![
        build_row("pages served", Tally::format_pages),
        build_row("styles and scripts served", |it| format_share(it.assets_served, it.assets)),
    ];
    if tallies.iter().any(|tally| tally.longest_wait_ms.is_some()) {
        let format = |tally: &Tally| format_time(tally.longest_wait_ms.map(Duration::from_millis));
        rows.push(build_row("longest wait until served", format));
    }
    if let [Some(with), Some(without)] = tallies.map(|tally| tally.origin_connections) {
        rows.push(vec![
            "connections to the origin".to_owned(),
            with.to_string(),
            without.to_string(),
        ]);
    }
    Section::from_rows(title, &["measured", "protected", "unprotected"], rows)
}
