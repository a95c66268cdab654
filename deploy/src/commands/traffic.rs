//! `meridian traffic`: why requests miss, the top lists, and live requests.
//!
//! [`misses`], [`top`] and [`tail`] are one command each.
//!
//! # Invariants
//! - Text from clients and origins is only printed through [`meridian_support::report_text`].

mod misses;
mod tail;
mod top;

use meridian_support::error::CommandError;
use meridian_support::runtime::runtime;

use crate::cli::traffic::{TrafficArgs, TrafficCommand};

/// Runs the command.
pub(crate) fn run_traffic(args: &TrafficArgs) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        match &args.command {
            TrafficCommand::Misses { details, source } => {
                misses::print_misses(source, *details).await
            }
            TrafficCommand::Top(args) => top::print_top(args).await,
            TrafficCommand::Tail(args) => tail::follow_requests(args).await,
        }
    })
}
