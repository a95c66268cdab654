//! Runs a demo, and prints its result.

use std::path::Path;

use clap::ValueEnum;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_file, write_result, write_text};
use meridian_support::runtime::runtime;
use meridian_support::signals::Signals;
use meridian_support::table::Table;

use crate::args::{DemoArgs, DemoName};
use crate::cluster::DemoCluster;
use crate::cold_region;
use crate::flapping;
use crate::herd;
use crate::html;
use crate::lost_reply;
use crate::outage;
use crate::own_site;
use crate::partition;
use crate::release;
use crate::replace;
use crate::report::Report;
use crate::restart;
use crate::retry_storm;
use crate::slow_origin;
use crate::stale_purge;
use crate::story;
use crate::text;

/// Threads for clients and measurements; the cluster needs the other processors.
const WORKERS: usize = 2;

/// Runs a demo, or lists them.
pub fn run_demo(args: &DemoArgs) -> Result<(), CommandError> {
    if args.own.url.is_none() && !(args.visit.visits.is_empty() && args.visit.headers.is_empty()) {
        return Err(CommandError::Usage(
            "--visit and --header need the URL of your site".to_owned(),
        ));
    }
    let Some(name) = args.name else { return write_text(&format_list()) };
    meridian_control_node::open_files::raise_limit(); // each client needs a connection
    if let Some(url) = &args.own.url {
        return runtime(WORKERS)?.block_on(own_site::run(name, url, args));
    }
    let mut report = Report::new(name, args.seconds.get(), args.broken);
    runtime(WORKERS)?.block_on(run(name, args, &mut report))?;
    let passed = report.finish();
    if let Some(file) = &args.report {
        write_file(file, &html::render(&report))?;
    }
    let text = text::render(&report, args.details);
    print_notice(if args.json { &text } else { "" }); // an empty line ends the steps
    write_result(&report, Format::from_flag(args.json), |_| text)?;
    if passed { Ok(()) } else { Err(CommandError::Failed("a check failed".to_owned())) }
}

async fn run(name: DemoName, args: &DemoArgs, report: &mut Report) -> Result<(), CommandError> {
    let mut signals = Signals::new(|| print_notice("SIGHUP ignored"))?;
    let running = args.dir.as_deref().map(DemoCluster::attach).transpose()?;
    let result = tokio::select! { // dropping the future stops the clients and the demo's own cluster
        result = compare_runs(name, args, report) => result,
        signal = signals.recv() => Err(CommandError::Failed(format!("{signal}: ended early"))),
    };
    let restored = match &running {
        Some(cluster) => cluster.restore().await,
        None => Ok(()),
    };
    result.and(restored)
}

/// Runs the demo, and then again without its protection. Only the checks of the first run count.
async fn compare_runs(
    name: DemoName,
    args: &DemoArgs,
    report: &mut Report,
) -> Result<(), CommandError> {
    if args.dir.is_some() {
        report.column = "this cluster";
    }
    dispatch(name, args.dir.as_deref(), report).await?;
    if args.broken || args.json || args.dir.is_some() || report.story.columns.is_none() {
        return Ok(());
    }
    print_notice(&format!("Repeating these steps without {}.", report.story.protection));
    let mut unprotected = Report::new(name, report.seconds, true);
    unprotected.is_quiet = true;
    dispatch(name, None, &mut unprotected).await?;
    report.results.add_unprotected(unprotected.results);
    Ok(())
}

async fn dispatch(
    name: DemoName,
    dir: Option<&Path>,
    report: &mut Report,
) -> Result<(), CommandError> {
    match name {
        DemoName::Outage => outage::run(dir, report).await,
        DemoName::SlowOrigin => slow_origin::run(dir, report).await,
        DemoName::Herd => herd::run(dir, report).await,
        DemoName::LostReply => lost_reply::run(dir, report).await,
        DemoName::StalePurge => stale_purge::run(dir, report).await,
        DemoName::Restart => restart::run(dir, report).await,
        _ if dir.is_some() => {
            Err(CommandError::Usage("this demo needs its own cluster: omit --dir".to_owned()))
        }
        DemoName::Flapping => flapping::run(report).await,
        DemoName::RetryStorm => retry_storm::run(report).await,
        DemoName::Partition => partition::run(report).await,
        DemoName::Release => release::run(report).await,
        DemoName::ColdRegion => cold_region::run(report).await,
        DemoName::Replace => replace::run(report).await,
    }
}

/// All demos with a short description.
fn format_list() -> String {
    let mut table = Table::default().text_col("demo").text_col("what happens");
    for name in DemoName::value_variants() {
        table.add_row(story::describe_demo(*name));
    }
    format!("{table}\nRun one with `meridian demo NAME`.\n")
}
