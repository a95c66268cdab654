//! Visitors who browse a site: each starts at `/`, loads pages with their assets, and follows links.
//! With a recorded visit, each repeats its requests instead.
//!
//! # Invariants
//! - They send only GETs and HEADs, and only to the front door and the edges.
//! - They share no cookies, cached responses or connections.
//!
//! Absent on purpose: running scripts, and layout.

mod browser_cache;
mod cookies;
mod counters;
pub(crate) mod crowd;
mod replay;
mod route;
pub(crate) mod visit;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::visitors::counters::VisitorCounters;
use crate::visitors::crowd::Crowd;
use crate::visitors::replay::replay_visit;
use crate::visitors::visit::Visit;
use crate::workers::RunContext;

/// The first visitors arrive over this time, not in one instant.
const ARRIVAL_TIME: Duration = Duration::from_secs(1);

/// Starts the visitors, with new counters. If the run has a length, a new visitor replaces each
/// one who leaves. Equal values of `first_visit` give equal visits from equal regions.
pub(crate) fn spawn_visitors(
    crowd: &Arc<Crowd>,
    context: &RunContext,
    first_visit: u64,
) -> JoinSet<()> {
    let length = context.length;
    let is_endless = length.duration.is_some() || length.requests < u64::MAX;
    crowd.remaining_requests.store(length.requests, Ordering::Relaxed);
    *crowd.counters.lock() = VisitorCounters::default();
    let mut tasks = JoinSet::new();
    for index in 0..crowd.size.get() {
        let crowd = Arc::clone(crowd);
        let context = context.clone();
        tasks.spawn(async move {
            let size = crowd.size.get();
            let region = crowd.placement.region_at((f64::from(index) + 0.5) / f64::from(size));
            // Spread by the golden ratio, so that the regions do not arrive one after the other.
            let delay = ARRIVAL_TIME.mul_f64((f64::from(index) * 0.618).fract());
            context.stop.run_until_cancelled(sleep(delay)).await;
            let mut number = first_visit + u64::from(index);
            while !context.stop.is_cancelled() && crowd.has_requests_left() {
                let visit = Visit::new(&crowd, &context, region, number);
                match crowd.select_visit(number) {
                    Some(recorded) => replay_visit(&visit, recorded).await,
                    None => visit.browse().await,
                }
                number += u64::from(size);
                if !is_endless {
                    return;
                }
            }
        });
    }
    tasks
}
