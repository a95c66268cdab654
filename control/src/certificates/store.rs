//! The interface that ACME orders need from a replica: registers, leadership, edges and a clock.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::{DataClass, Engine};
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::command::{RegisterChange, Revision};
use meridian_control_replication::store::{LogPosition, StoreFuture};
use meridian_control_wire::EdgeState;
use meridian_control_wire::wait::PurgeWait;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::certificates::records::{Registers, Seconds};
use crate::context::Context;
use crate::edges::delivery::Member;

pub(crate) type WaitFuture<'b> = Pin<Box<dyn Future<Output = ()> + Send + 'b>>;

pub(crate) type BoolFuture<'b> = Pin<Box<dyn Future<Output = bool> + Send + 'b>>;

/// Max size of a replica's status, which lists all certificates.
const MAX_STATUS_SIZE: usize = 16 << 20;

/// The part of a replica's status that is needed here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PeerAcmeStatus {
    acme_directory: Option<String>,
}

/// Implemented by a replica, by a single edge, and by mocks in tests.
pub(crate) trait AcmeStore: Send + Sync + 'static {
    fn is_leader(&self) -> bool;
    /// Existing registers with this key prefix.
    fn registers(&self, prefix: &str) -> Registers;
    /// Changes a register.
    fn change(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>>;
    /// Returns a receiver that is notified of every new log entry.
    fn watch_log(&self) -> watch::Receiver<u64>;
    /// Whether a majority of the replicas, including this one, has this `acme.directory`.
    fn majority_uses<'b>(&'b self, directory: &'b str) -> BoolFuture<'b>;
    /// Waits until all connected edges have applied the entry `seq`, but no longer than `timeout`.
    fn wait_applied(&self, seq: u64, timeout: Duration) -> WaitFuture<'_>;
    /// Whether an edge reports that it does not use the stored version of a site.
    fn is_site_rejected(&self, _name: &str) -> bool {
        false
    }
    /// The time since 1970.
    fn now(&self) -> Seconds;
    fn delay(&self, duration: Duration) -> WaitFuture<'_>;
}

impl AcmeStore for Arc<Context> {
    fn is_leader(&self) -> bool {
        self.store(DataClass::Config).leader_term().is_some()
    }

    fn registers(&self, prefix: &str) -> Registers {
        self.store(DataClass::Config).registers(prefix)
    }

    fn change(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        self.store(DataClass::Config).change_register(change)
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.store(DataClass::Config).watch_last()
    }

    fn majority_uses<'b>(&'b self, directory: &'b str) -> BoolFuture<'b> {
        Box::pin(async move {
            let replicas = self.registry.replicas.borrow().clone();
            let mut requests = JoinSet::new();
            for name in replicas.iter().filter(|name| **name != self.config.name) {
                requests.spawn(fetch_directory(Arc::clone(self), name.clone()));
            }
            let mut matching = 1;
            while let Some(reported) = requests.join_next().await {
                matching += usize::from(
                    reported.is_ok_and(|reported| reported.as_deref() == Some(directory)),
                );
            }
            2 * matching > replicas.len()
        })
    }

    fn wait_applied(&self, seq: u64, timeout: Duration) -> WaitFuture<'_> {
        Box::pin(async move {
            if self.config.consistency.purges != Engine::Cp {
                // Edges acknowledge positions in the purge log, which does not contain `seq` in
                // this mode.
                return tokio::time::sleep(timeout).await;
            }
            let position =
                LogPosition { numbering: self.store(DataClass::Purges).numbering(), seq };
            let connected = || -> Vec<Member> {
                let edges = self.registry.table().edges(sys::now()).into_iter();
                let healthy = edges.filter(|edge| edge.state == EdgeState::Healthy);
                healthy.map(|edge| (edge.name, edge.region)).collect()
            };
            if connected().is_empty() {
                // This replica has just started: edges reconnect within this time.
                return tokio::time::sleep(timeout).await;
            }
            self.broadcaster
                .wait_for_delivery(&PurgeWait::Effective, position, connected, timeout)
                .await;
        })
    }

    fn is_site_rejected(&self, name: &str) -> bool {
        let reported = self.registry.table().reported_problems(sys::now());
        let mut problems = reported.iter().flat_map(|(_, problems)| problems);
        problems.any(|problem| problem.code == "site_rejected" && problem.subject == name)
    }

    fn now(&self) -> Seconds {
        sys::wall().as_secs()
    }

    fn delay(&self, duration: Duration) -> WaitFuture<'_> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// The `acme.directory` of another replica, if it responds.
async fn fetch_directory(context: Arc<Context>, name: NodeName) -> Option<String> {
    let request = context.replica_request("/v1/status");
    let timeout = context.config.limits.call_timeout.get();
    let response = context.peers.call(&name, request, MAX_STATUS_SIZE, timeout).await.ok()?;
    serde_json::from_slice::<PeerAcmeStatus>(response.body()).ok()?.acme_directory
}
