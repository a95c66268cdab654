//! The logs with a line for each request: `[access_log]`, and the older `log.access`, whose lines go to the log of
//! the edge.
//!
//! A serving thread only copies what a line needs ([`mod@line`]) into the queue of its core ([`queue`]). One thread makes
//! lines from it and writes them ([`writer`], [`format`](mod@format), [`output`]).
//!
//! # Invariants
//! - No request waits for a log: what cannot be written is lost and counted.
//! - No line has credentials or cookies, and no query but with `queries`, which masks signatures.

mod entry;
mod escape;
mod format;
pub(crate) mod line;
mod mask;
mod output;
mod queue;
mod watched;
mod writer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::access_log::AccessLog as Config;
use meridian_config::edge::{Edge, Site};
use meridian_config::shared::Log;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;
use tracing::warn;

use crate::downstream::access_log::line::Wanted;
use crate::downstream::access_log::queue::{Lane, Shared};
use crate::downstream::access_log::writer::{Desk, Plan, Writer};
use crate::error::RunError;
use crate::sys::clock::SharedClock;

const THREAD: &str = "access-log";

/// See the module.
#[derive(Debug)]
pub(crate) struct AccessLog {
    /// `log.access`.
    is_traced: AtomicBool,
    /// The share of requests with a line in `[access_log]`: the bits of an `f64`.
    share: AtomicU64,
    desk: Arc<Desk>,
    /// What it follows; `None`: the thread was never needed.
    config: Mutex<Option<Config>>,
}

impl AccessLog {
    /// Blocks.
    ///
    /// # Errors
    /// As for [`Self::apply`].
    pub(crate) fn open(edge: &Edge, cores: usize, clock: &SharedClock) -> Result<Self, RunError> {
        let log = Self::new(cores, clock);
        log.mask(&edge.site);
        log.apply(&edge.log, edge.access_log.as_ref())?;
        Ok(log)
    }

    /// Off until [`Self::apply`].
    fn new(cores: usize, clock: &SharedClock) -> Self {
        let shared = Arc::new(Shared::default());
        let lanes = (0..cores).map(|_| Lane::new(&shared)).collect();
        let (next, signatures) = (Mutex::default(), ArcSwap::default());
        let desk = Desk { shared, lanes, next, signatures, clock: SharedClock::clone(clock) };
        Self {
            is_traced: AtomicBool::new(false),
            share: AtomicU64::new(0),
            desk: Arc::new(desk),
            config: Mutex::default(),
        }
    }

    fn config(&self) -> MutexGuard<'_, Option<Config>> {
        self.config.lock()
    }

    /// Follows this configuration from now on. Blocks.
    ///
    /// # Errors
    /// If the log cannot be opened. Then the last configuration still counts.
    pub(crate) fn apply(&self, log: &Log, config: Option<&Config>) -> Result<(), RunError> {
        let mut last = self.config();
        if let Some(config) = config {
            let is_on = self.share.load(Ordering::Relaxed) > 0;
            if !is_on || last.as_ref() != Some(config) {
                let failed = |source| RunError::AccessLog { to: config.to.to_string(), source };
                let plan = Plan::open(config).map_err(failed)?;
                let lanes = self.desk.lanes.len().max(1);
                // While the writer is busy with one half, the other one fills.
                self.desk
                    .shared
                    .room
                    .store(config.buffer.to_usize() / lanes / 2, Ordering::Relaxed);
                match &*last {
                    Some(_) => self.follow(plan),
                    None => self.start(plan)?,
                }
                self.share.store(config.sample.get().to_bits(), Ordering::Relaxed);
                *last = Some(config.clone());
            }
        } else if let Some(last) = &*last {
            self.share.store(0, Ordering::Relaxed);
            self.follow(Plan::off(last));
        }
        self.is_traced.store(log.access, Ordering::Relaxed);
        Ok(())
    }

    fn follow(&self, plan: Plan) {
        *self.desk.next.lock() = Some(plan);
        self.desk.shared.wake();
    }

    fn start(&self, plan: Plan) -> Result<(), RunError> {
        let writer = Writer::new(Arc::clone(&self.desk), plan);
        let spawned = thread::Builder::new().name(THREAD.to_owned()).spawn(|| writer.run());
        let failed = |source| RunError::Thread { name: THREAD.to_owned(), source };
        spawned.map(drop).map_err(failed) // `end` waits for it
    }

    /// Masks the parameters of URLs that have the signatures of these sites.
    pub(crate) fn mask<'s>(&self, sites: impl IntoIterator<Item = &'s Site>) {
        let rules = sites.into_iter().flat_map(|site| &site.rule);
        let names = rules.filter_map(|rule| Some(rule.signed.as_ref()?.parameter.clone()));
        // Sorted and unique, because each logged parameter is looked up in them.
        let names: BTreeSet<String> = names.collect();
        self.desk.signatures.store(Arc::new(names.into_iter().collect()));
    }

    /// The logs that want a line of the next request at this core, if any does.
    pub(crate) fn wanted(&self, core: usize) -> Option<Wanted> {
        let is_traced = self.is_traced.load(Ordering::Relaxed);
        let share = f64::from_bits(self.share.load(Ordering::Relaxed));
        if !is_traced && share <= 0.0 {
            return None; // each hit asks, and most edges have no log
        }
        let is_chosen = share > 0.0 && (share >= 1.0 || rand::random::<f64>() < share);
        let lane = self.desk.lanes.get(core).filter(|_| is_chosen).cloned();
        (is_traced || lane.is_some()).then_some(Wanted { is_traced, lane, watch: None })
    }

    /// Lines that were not written.
    pub(crate) fn lost(&self) -> u64 {
        self.desk.shared.lost.load(Ordering::Relaxed)
    }

    /// Writes everything that is queued, within `limit`.
    pub(crate) async fn end(&self, limit: Duration) {
        let has_begun = self.config().is_some();
        self.stop();
        if has_begun && timeout(limit, self.desk.shared.ended.cancelled()).await.is_err() {
            warn!(?limit, "access log not flushed: its reader is too slow");
        }
    }

    fn stop(&self) {
        self.desk.shared.is_ending.store(true, Ordering::SeqCst);
        self.desk.shared.wake();
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests;
