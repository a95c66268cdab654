//! `meridian traffic`: why requests miss, the top lists, and live requests.
//!
//! - [`misses`], [`top`], [`tail`] one command each · [`edges`] queries all edges · [`text`] safe
//!   output
//!
//! # Invariants
//! - Text from clients and origins is only printed through [`text`].

pub(crate) mod edges;
mod misses;
pub(crate) mod steps;
mod tail;
pub(crate) mod text;
mod top;

use crate::cli::traffic::{TrafficArgs, TrafficCommand};
use crate::commands::run::runtime;
use crate::error::CommandError;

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
