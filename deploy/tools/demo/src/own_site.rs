//! `meridian demo outage URL`: which pages of the user's own site survive an outage of its origin.
//!
//! [`target`] the site · [`cdn`] an edge in front of it · [`link`] their connection · [`robots`] and [`warm`] fill the
//! cache · [`report`] the results · [`render`] their text and page · [`drills`] `slow-origin URL` and `flapping URL`
//!
//! # Invariants
//! - Every status in the report is that of a real request. Only reasons and remaining times are the edge's forecast.
//! - Everything runs in this process, so a signal leaves nothing behind.

mod cdn;
mod drills;
mod link;
mod render;
mod report;
mod robots;
mod target;
mod warm;

use std::path::Path;
use std::time::Duration;

use meridian_config::units::HumanDuration;
use meridian_load::crawl::Crawl;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_file, write_result};

use crate::args::{DemoArgs, DemoName, OwnSiteArgs};
use crate::own_site::cdn::{Cdn, Setup};
use crate::own_site::report::{Kind, Report, Row};
use crate::own_site::target::Target;
use crate::own_site::warm::warm_cache;
use crate::width::print_step;

const DEFAULT_REPORT: &str = "meridian-outage.html";
const DAY: u64 = 86_400;
/// Copies outlast a few nights on which their seed fails.
const MIN_DAYS: u64 = 7;
const MAX_DURATION: HumanDuration = HumanDuration::secs(30 * DAY);

pub(crate) async fn run(name: DemoName, url: &str, args: &DemoArgs) -> Result<(), CommandError> {
    let setup = match name {
        DemoName::Outage => Setup::Outage,
        DemoName::SlowOrigin | DemoName::Flapping => Setup::Protected,
        _ => {
            let text = "only the demos outage, slow-origin and flapping take a URL";
            return Err(CommandError::Usage(text.to_owned()));
        }
    };
    let site_args = &*args.own;
    let after = args.own.after;
    if after.max(site_args.max_time) > MAX_DURATION {
        return Err(CommandError::Usage(format!(
            "--after and --max-time must be at most {MAX_DURATION}"
        )));
    }
    let target = Target::new(url, site_args, &args.visit)?;
    let mut cdn = Cdn::start(&target, setup).await?;
    let urls = match target.recorded.len() {
        0 => format!("up to {} pages of {} and their assets", site_args.max_pages, target.server),
        count => format!("the {count} URLs of the visit from {}", target.server),
    };
    print_step(&format!(
        "[warm] Requesting {urls} through a local edge, at most {} per second.",
        site_args.rate
    ));
    let (crawl, interval) = warm_cache(&cdn, &target, site_args).await?;
    if setup == Setup::Protected {
        return drills::run(name, &target, cdn, &crawl, interval, args).await;
    }
    print_step(&format!(
        "[cut] Cutting the edge's link to the site. Requesting all {} URLs at once, and with a cache that is {after} older.",
        crawl.resources.len()
    ));
    let mut rows = measure_outage(&mut cdn, &crawl, after.get()).await?;
    cdn.stop().await?;

    let last_resort = HumanDuration::secs((after.get().as_secs() / DAY + 1).max(MIN_DAYS) * DAY);
    let mut notes = crawl.list_notes();
    if rows.iter().any(Row::is_lost) {
        print_step(&format!(
            "[fix] Repeating this after `meridian seed --for-outage {last_resort}` of the URLs that failed."
        ));
        let cdn = Cdn::start(&target, Setup::Outage).await?;
        notes.extend(measure_copies(cdn, &mut rows, last_resort, interval, site_args).await?);
    }
    report::mark_lost_assets(&mut rows, &crawl.resources);
    let report = Report::new(target.start.as_str(), after, last_resort, rows, notes);
    let file = args.report.as_deref().unwrap_or(Path::new(DEFAULT_REPORT));
    let saved = write_file(file, &render::format_page(&report));
    let text = render::format_text(&report, saved.is_ok().then_some(file), args.details);
    print_notice(if args.json { &text } else { "" }); // an empty line ends the steps
    write_result(&report, Format::from_flag(args.json), |_| text).and(saved)
}

async fn measure_outage(
    cdn: &mut Cdn,
    crawl: &Crawl,
    after: Duration,
) -> Result<Vec<Row>, CommandError> {
    let paths: Vec<&str> = crawl.resources.iter().map(|resource| resource.path.as_str()).collect();
    cdn.cut_link().await?;
    let initial = cdn.observe_all(&paths).await?;
    cdn.add_age(after).await?;
    let later = cdn.observe_all(&paths).await?;
    let all = crawl.resources.iter().zip(initial).zip(later);
    Ok(all.map(|((resource, initial), later)| Row::new(resource, &initial, &later)).collect())
}

/// Fills in `with_last_resort` of the lost URLs, whose copies are kept for `time`. Returns a note if a
/// limit left some of them out. `rows` are in the order of the crawl.
async fn measure_copies(
    mut cdn: Cdn,
    rows: &mut [Row],
    time: HumanDuration,
    interval: Duration,
    args: &OwnSiteArgs,
) -> Result<Option<String>, CommandError> {
    let start = rows.iter().position(|row| row.kind == Kind::Page).unwrap_or_default();
    let lost = Vec::from_iter(rows.iter_mut().enumerate().filter(|(_, row)| row.is_lost()));
    let urls = lost.iter().map(|(index, row)| (row.url.as_str(), *index < start));
    let seed = cdn.seed_for_outage(urls, time, interval, args.max_time).await?;
    cdn.cut_link().await?;
    cdn.add_age(args.after.get()).await?;
    let observations =
        cdn.observe_all(&Vec::from_iter(lost.iter().map(|(_, row)| &*row.url))).await?;
    for ((_, row), observation) in lost.into_iter().zip(&observations) {
        let failure = seed.failures.iter().find(|failure| cdn.find_path(&failure.url) == row.url);
        row.add_copy(observation, failure.map(|failure| failure.why.clone()));
    }
    cdn.stop().await?;
    let missed: u64 = seed.edges.iter().map(|edge| edge.left).sum();
    Ok((missed > 0).then(|| format!("URLs not seeded, because of --max-time or a 429: {missed}.")))
}
