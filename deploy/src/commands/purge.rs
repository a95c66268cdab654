//! `meridian purge`: purges at a cluster or a single edge, or shows past purges.
//! `edge/cache/src/purge.rs` has the whole path of a purge.

mod at_edge;
mod batches;
mod count;
mod history;

use meridian_control_wire::wait::PurgeWait;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::purging::{check_outcome, format_outcome, random_key, send_batches};
use meridian_support::runtime::runtime;
use meridian_support::site_loss::check_purge;
use meridian_support::target::Target;
use meridian_support::target::single_edge::SingleEdge;

use crate::cli::purge::{PurgeArgs, PurgeCommand, PurgeRequestArgs};
use crate::commands::purge::at_edge::purge_at_edge;
use crate::commands::purge::batches::{join_batches, read_batches};
use crate::commands::purge::count::RemovalCounter;
use crate::commands::purge::history::print_history;

/// Purges, or shows past purges.
pub(crate) fn purge(args: &PurgeArgs) -> Result<(), CommandError> {
    match &args.command {
        Some(PurgeCommand::History(args)) => print_history(args),
        None => run_purge(&args.order),
    }
}

fn run_purge(args: &PurgeRequestArgs) -> Result<(), CommandError> {
    let runtime = runtime(1)?;
    let batches = runtime.block_on(read_batches(args))?;
    if let Some(edge) =
        runtime.block_on(SingleEdge::find(args.single.edge.as_deref(), &args.target))?
    {
        return runtime.block_on(purge_at_edge(&edge, args, &batches));
    }
    let target = Target::find(&args.target)?;
    let key = args.idempotency_key.clone().unwrap_or_else(random_key);
    // `--count` is only accurate once every edge has applied the purge.
    let must_wait = args.count && args.wait == PurgeWait::None;
    let wait = if must_wait { PurgeWait::Effective } else { args.wait.clone() };
    let outcome = runtime.block_on(async {
        if !args.force {
            check_purge(&target, &join_batches(args, &batches)).await?;
        }
        let count = if args.count { Some(RemovalCounter::begin(&target).await?) } else { None };
        let mut outcome = send_batches(&target, &batches, &key, &wait, args.timeout.get()).await?;
        if let Some(count) = count {
            outcome.removed = Some(count.end().await);
        }
        Ok::<_, CommandError>(outcome)
    })?;
    write_result(&outcome, Format::from_flag(args.target.json), |outcome| {
        format_outcome(&join_batches(args, &batches), outcome)
    })?;
    check_outcome(&outcome, &args.timeout.to_string())
}
