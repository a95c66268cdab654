//! Starts the exchanges with each other replica: after a change, and periodically.
//!
//! A distant replica is busy with an exchange for much of the time. A change does not wait for
//! that one to return, but gets its own. Operations that arrive twice are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::ap::exchange::{Exchange, ExchangeError, GOSSIP_INTERVAL, GossipState, notify};

/// Max time between two comparisons with another replica. New changes are sent at once.
const EXCHANGE_INTERVAL: Duration = Duration::from_millis(200);

/// Operations without a waiting client are batched for this time. So a burst causes a few hundred
/// exchanges per second, not one per operation.
const BATCH_DELAY: Duration = Duration::from_millis(4);

/// Max concurrent exchanges with one replica, and the min time between their starts.
const MAX_CONCURRENT: usize = 4;
const SPACING: Duration = Duration::from_millis(10);

/// What one replica has not been sent yet.
struct Backlog {
    urgent: watch::Receiver<u64>,
    new_operations: watch::Receiver<u64>,
}

impl Backlog {
    fn clear(&mut self) {
        self.urgent.mark_unchanged();
        self.new_operations.mark_unchanged();
    }

    /// Waits for a change, and for `batch_delay` unless a client waits for it.
    async fn wait(&mut self, batch_delay: Duration) {
        let batch = async {
            drop(self.new_operations.changed().await);
            if !batch_delay.is_zero() {
                sleep(batch_delay).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.urgent.changed() => {}
            () = batch => {}
        }
    }
}

impl Exchange {
    /// Exchanges with every other replica until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut others = self.others.subscribe();
        let mut tasks = JoinSet::new();
        let mut running = BTreeMap::<NodeName, AbortHandle>::new();
        // Both sides store operations before confirming them, so cancelling an exchange loses
        // nothing.
        while !stop.is_cancelled() {
            let names = others.borrow_and_update().clone();
            running
                .extract_if(.., |name, _| !names.contains(name))
                .for_each(|(_, task)| task.abort());
            while tasks.try_join_next().is_some() {}
            for name in names {
                let this = Arc::clone(&self);
                let entry = running.entry(name.clone());
                entry.or_insert_with(|| tasks.spawn(async move { this.run_peer(&name).await }));
            }
            stop.run_until_cancelled(others.changed()).await;
        }
    }

    async fn run_peer(&self, name: &NodeName) {
        let mut backlog = Backlog {
            urgent: self.urgent.subscribe(),
            new_operations: self.new_operations.subscribe(),
        };
        let gossip = Mutex::default();
        loop {
            let result = self.run_exchanges(name, &mut backlog, &gossip).await;
            let is_deferred = gossip.lock().is_deferred;
            let pause =
                sys::jittered(if is_deferred { GOSSIP_INTERVAL } else { EXCHANGE_INTERVAL });
            match result {
                Ok(false) => {} // there is more to send
                Ok(true) => drop(tokio::time::timeout(pause, backlog.wait(BATCH_DELAY)).await),
                Err(_) => sleep(pause).await,
            }
        }
    }

    /// Runs an exchange, and further ones for changes in the meantime. Returns the last result.
    async fn run_exchanges(
        &self,
        name: &NodeName,
        backlog: &mut Backlog,
        gossip: &Mutex<GossipState>,
    ) -> Result<bool, ExchangeError> {
        let mut running = FuturesUnordered::new();
        loop {
            backlog.clear();
            running.push(self.exchange_and_record(name, gossip));
            let started_at = sys::now();
            loop {
                let may_add = running.len() < MAX_CONCURRENT && self.peers.links.is_distant(name);
                tokio::select! {
                    biased;
                    Some(result) = running.next() => {
                        if running.is_empty() || result.is_err() {
                            return result;
                        }
                    }
                    () = self.wait_for_turn(backlog, gossip, started_at), if may_add => break,
                }
            }
        }
    }

    /// Waits until another exchange should follow the one that began at `last_start`. Cancel safe.
    async fn wait_for_turn(
        &self,
        backlog: &mut Backlog,
        gossip: &Mutex<GossipState>,
        last_start: Instant,
    ) {
        sleep_until((last_start + SPACING).into()).await;
        let is_deferred = gossip.lock().is_deferred;
        if !is_deferred {
            backlog.wait(Duration::ZERO).await;
        }
        // Start no exchange during a transfer: it would repeat a large message that is not
        // confirmed yet.
        if self.peers.links.has_transfer() {
            backlog.urgent.mark_changed();
            std::future::pending::<()>().await;
        }
    }

    async fn exchange_and_record(
        &self,
        name: &NodeName,
        gossip: &Mutex<GossipState>,
    ) -> Result<bool, ExchangeError> {
        let result = self.exchange_once(name, gossip).await;
        if result.is_err() {
            *gossip.lock() = GossipState::default(); // it is unknown what the peer received
        }
        if self.peer_table().set_reachable(name, result.is_ok()) {
            match &result {
                Ok(_) => tracing::info!(peer = %name, "replica reachable"),
                Err(error) => tracing::warn!(%error, peer = %name, "replica unreachable"),
            }
        }
        notify(&self.peers_changed);
        result
    }
}
