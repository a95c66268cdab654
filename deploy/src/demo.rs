//! `meridian demo`: narrated scenarios with a verdict for each claim.
//!
//! Shared parts: [`stage`] the cluster · [`pulse`] status of its edges · [`scene`] clients and
//! measurements · [`story`] narration and verdicts · [`replica`] calls to control replicas ·
//! [`visitors`] clients that record each request · [`wait`] waits for a state · [`page`] the report.
//! Each other module is one demo.
//!
//! # Invariants
//! - No verdict depends on the speed of the machine: demos wait for states and judge counts.
//! - When a demo ends, by success, failure or a signal, its own cluster is stopped. A cluster that
//!   ran before gets its links restored and its faults removed.

mod cold_region;
mod flapping;
mod herd;
mod lost_reply;
mod outage;
mod own_site;
mod page;
mod partition;
mod partition_ap;
mod partition_cp;
mod pulse;
mod release;
mod replica;
mod restart;
mod retry_storm;
mod scene;
mod slow_origin;
mod stage;
mod stale_purge;
mod story;
mod visitors;
mod wait;

use clap::ValueEnum;

use crate::cli::demo::{DemoArgs, DemoName};
use crate::demo::stage::Stage;
use crate::demo::story::{Story, Word};
use crate::error::CommandError;
use crate::output::{Format, notice, write_file, write_result, write_text};
use crate::run::{Signals, runtime};
use crate::table::Table;

/// Threads for clients and measurements; the cluster needs the other processors.
const WORKERS: usize = 2;

/// Runs a demo, or lists them.
pub(crate) fn demo(args: &DemoArgs) -> Result<(), CommandError> {
    let Some(name) = args.name else { return write_text(&list()) };
    if let Some(url) = &args.own.url {
        if name != DemoName::Outage {
            return Err(CommandError::Usage("only `demo outage` takes a URL".to_owned()));
        }
        return runtime(WORKERS)?.block_on(own_site::play(url, args));
    }
    meridian_control_node::open_files::raise_limit(); // each client needs a connection
    let format = Format::of(args.json);
    let mut story = Story::new(name.word(), args.seconds.get(), format);
    story.about = about(name);
    story.broken = args.broken;
    runtime(WORKERS)?.block_on(play(name, args, &mut story))?;
    let holds = story.conclude();
    if let Some(file) = &args.report {
        write_file(file, &page::page(&story))?;
    }
    write_result(&story, format, verdicts)?;
    if holds { Ok(()) } else { Err(CommandError::Failed("a claim failed".to_owned())) }
}

async fn play(name: DemoName, args: &DemoArgs, story: &mut Story) -> Result<(), CommandError> {
    let mut signals = Signals::new(|| notice("SIGHUP ignored"))?;
    let running = args.dir.as_deref().map(Stage::running).transpose()?;
    let outcome = tokio::select! { // dropping the future stops the clients and the demo's own cluster
        outcome = act(name, running.as_ref(), story) => outcome,
        signal = signals.next() => Err(CommandError::Failed(format!("{signal}: ended early"))),
    };
    let left = match &running {
        Some(stage) => stage.leave().await,
        None => Ok(()),
    };
    outcome.and(left)
}

async fn act(
    name: DemoName,
    running: Option<&Stage>,
    story: &mut Story,
) -> Result<(), CommandError> {
    match name {
        DemoName::Outage => outage::play(running, story).await,
        DemoName::SlowOrigin => slow_origin::play(running, story).await,
        DemoName::Flapping => flapping::play(running, story).await,
        DemoName::RetryStorm => retry_storm::play(running, story).await,
        DemoName::Herd => herd::play(running, story).await,
        DemoName::LostReply => lost_reply::play(running, story).await,
        DemoName::PartitionCp => partition_cp::play(running, story).await,
        DemoName::PartitionAp => partition_ap::play(running, story).await,
        DemoName::Partition => partition::play(running, story).await,
        DemoName::StalePurge => stale_purge::play(running, story).await,
        DemoName::Release => release::play(running, story).await,
        DemoName::ColdRegion => cold_region::play(running, story).await,
        DemoName::Restart => restart::play(running, story).await,
    }
}

/// All demos with a short description.
fn list() -> String {
    let mut table = Table::default().words("demo").words("what happens");
    for name in DemoName::value_variants() {
        table.row([name.word().to_owned(), about(*name)]);
    }
    format!("{table}\nRun one with `meridian demo NAME`.\n")
}

/// The description from the help text.
fn about(name: DemoName) -> String {
    let value = name.to_possible_value();
    value.and_then(|value| value.get_help().map(ToString::to_string)).unwrap_or_default()
}

/// The verdicts as text.
fn verdicts(story: &Story) -> String {
    let mut table =
        Table::default().words("verdict").words("claim").numbers("measured").words("limit");
    for verdict in &story.verdicts {
        table.row([
            verdict.verdict.text().to_owned(),
            verdict.claim.clone(),
            verdict.measured.clone(),
            verdict.limit.clone(),
        ]);
    }
    let failed = story.verdicts.iter().filter(|verdict| verdict.verdict == Word::Failed).count();
    let end = match (story.ok, failed) {
        (true, _) => "All claims hold.".to_owned(),
        (false, 0) => "No claims were judged.".to_owned(),
        (false, failed) => format!("{failed} of {} claims failed.", story.verdicts.len()),
    };
    let measured = story.verdicts.iter().any(|verdict| verdict.verdict == Word::Measured);
    let note =
        if measured { " Times depend on the machine: they are measured, not judged." } else { "" };
    format!("\n{table}\n{end}{note}\n")
}
