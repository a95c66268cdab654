//! `meridian demo`: narrated scenarios with a verdict for each claim.
//!
//! Shared parts: [`cluster`] the cluster and its APIs · [`edge_stats`] counters of its edges ·
//! [`load`] background traffic, sampled each second · [`clients`] clients that record each request
//! · [`replica`] calls to single control replicas · [`wait`] polling · [`report`] narration and
//! checks · [`html`] the report as a page · [`width`] line lengths. Each other module is one demo.
//!
//! # Invariants
//! - No verdict depends on the speed of the machine: demos wait for states and check counts.
//! - When a demo ends, by success, failure or a signal, its own cluster is stopped. A cluster that
//!   was already running (`--dir`) gets its links restored and its faults removed.

mod clients;
mod cluster;
mod cold_region;
mod edge_stats;
mod flapping;
mod herd;
mod html;
mod load;
mod lost_reply;
mod outage;
mod own_site;
mod partition;
mod partition_ap;
mod partition_cp;
mod release;
mod replace;
mod replica;
mod report;
mod restart;
mod retry_storm;
mod slow_origin;
mod stale_purge;
mod wait;
mod width;

use clap::ValueEnum;

use crate::cli::demo::{DemoArgs, DemoName};
use crate::commands::demo::cluster::DemoCluster;
use crate::commands::demo::report::{Report, Verdict};
use crate::commands::run::{Signals, runtime};
use crate::error::CommandError;
use crate::output::{Format, print_notice, write_file, write_result, write_text};
use crate::table::Table;

/// Threads for clients and measurements; the cluster needs the other processors.
const WORKERS: usize = 2;

/// Runs a demo, or lists them.
pub(crate) fn demo(args: &DemoArgs) -> Result<(), CommandError> {
    let Some(name) = args.name else { return write_text(&format_list()) };
    if let Some(url) = &args.own.url {
        if name != DemoName::Outage {
            return Err(CommandError::Usage("only `demo outage` takes a URL".to_owned()));
        }
        return runtime(WORKERS)?.block_on(own_site::run(url, args));
    }
    meridian_control_node::open_files::raise_limit(); // each client needs a connection
    let format = Format::from_flag(args.json);
    let mut report = Report::new(name.as_str(), args.seconds.get(), format);
    report.about = describe(name);
    report.lesson = select_lesson(name);
    report.broken = args.broken;
    runtime(WORKERS)?.block_on(run(name, args, &mut report))?;
    let passed = report.finish();
    if let Some(file) = &args.report {
        write_file(file, &html::render(&report))?;
    }
    if args.json {
        report.print(&format_checks(&report))?;
    }
    write_result(&report, format, format_checks)?;
    if passed { Ok(()) } else { Err(CommandError::Failed("a claim failed".to_owned())) }
}

async fn run(name: DemoName, args: &DemoArgs, report: &mut Report) -> Result<(), CommandError> {
    let mut signals = Signals::new(|| print_notice("SIGHUP ignored"))?;
    let running = args.dir.as_deref().map(DemoCluster::attach).transpose()?;
    let result = tokio::select! { // dropping the future stops the clients and the demo's own cluster
        result = dispatch(name, running.as_ref(), report) => result,
        signal = signals.recv() => Err(CommandError::Failed(format!("{signal}: ended early"))),
    };
    let restored = match &running {
        Some(cluster) => cluster.restore().await,
        None => Ok(()),
    };
    result.and(restored)
}

async fn dispatch(
    name: DemoName,
    running: Option<&DemoCluster>,
    report: &mut Report,
) -> Result<(), CommandError> {
    match name {
        DemoName::Outage => outage::run(running, report).await,
        DemoName::SlowOrigin => slow_origin::run(running, report).await,
        DemoName::Flapping => flapping::run(running, report).await,
        DemoName::RetryStorm => retry_storm::run(running, report).await,
        DemoName::Herd => herd::run(running, report).await,
        DemoName::LostReply => lost_reply::run(running, report).await,
        DemoName::PartitionCp => partition_cp::run(running, report).await,
        DemoName::PartitionAp => partition_ap::run(running, report).await,
        DemoName::Partition => partition::run(running, report).await,
        DemoName::StalePurge => stale_purge::run(running, report).await,
        DemoName::Release => release::run(running, report).await,
        DemoName::ColdRegion => cold_region::run(running, report).await,
        DemoName::Restart => restart::run(running, report).await,
        DemoName::Replace => replace::run(running, report).await,
    }
}

/// All demos with a short description.
fn format_list() -> String {
    let mut table = Table::default().text_col("demo").text_col("what happens");
    for name in DemoName::value_variants() {
        table.add_row([name.as_str().to_owned(), describe(*name)]);
    }
    format!("{table}\nRun one with `meridian demo NAME`.\n")
}

/// The description from the help text.
fn describe(name: DemoName) -> String {
    let value = name.to_possible_value();
    value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
}

/// The closing sentence, which is also true with `--broken`.
fn select_lesson(name: DemoName) -> &'static str {
    match name {
        DemoName::Outage => {
            "Stale copies keep cached pages up, and a circuit breaker lets the other requests fail fast."
        }
        DemoName::SlowOrigin => {
            "Limits on requests, queues and waits keep a slow origin from slowing down cached pages."
        }
        DemoName::Flapping => {
            "A breaker that probes first and then ramps up does not flood an origin that has just recovered."
        }
        DemoName::RetryStorm => {
            "Retries multiply the load on a failing origin, unless a budget and a breaker limit them."
        }
        DemoName::Herd => {
            "If clients share one fetch, a crowd costs the origin one request per edge."
        }
        DemoName::LostReply => {
            "A lost response looks like a lost request, so a retry is safe only with an idempotency key."
        }
        DemoName::StalePurge => {
            "A purge must also cover fetches in flight, and is complete only when every edge has applied it."
        }
        DemoName::PartitionCp => {
            "In cp mode, the replicas keep one history because only the majority accepts requests."
        }
        DemoName::PartitionAp => {
            "In ap mode, every replica accepts writes, so the conflicts have to be resolved afterwards."
        }
        DemoName::Partition => {
            "In a partition, cp pays with refused requests, and ap pays with stale reads and conflicts."
        }
        DemoName::Release => {
            "With hashed asset names and one purge, a release replaces only what has changed."
        }
        DemoName::ColdRegion => {
            "A new region starts with hits if it fills its cache before it gets clients."
        }
        DemoName::Restart => {
            "A cache on disk survives a crash, but the edge must apply the purges that it has missed."
        }
        DemoName::Replace => {
            "A cache outlives its edges only if each one hands it over to the others before it exits."
        }
    }
}

fn format_checks(report: &Report) -> String {
    let mut table = Table::default()
        .text_col("verdict")
        .text_col("claim")
        .num_col("measured")
        .text_col("expected");
    for check in &report.verdicts {
        table.add_row([
            check.verdict.text().to_owned(),
            check.claim.clone(),
            check.measured.clone(),
            check.limit.clone(),
        ]);
    }
    let failed = report.verdicts.iter().filter(|check| check.verdict == Verdict::Failed).count();
    let summary = match (report.ok, failed) {
        (true, _) => "All claims hold.".to_owned(),
        (false, 0) => "No claims were judged.".to_owned(),
        (false, failed) => format!("{failed} of {} claims failed.", report.verdicts.len()),
    };
    let measured = report.verdicts.iter().any(|check| check.verdict == Verdict::Measured);
    let note =
        if measured { " Times depend on the machine: they are measured, not judged." } else { "" };
    format!("\n{table}\n{summary}{note}\n\n{}", report.lesson)
}
