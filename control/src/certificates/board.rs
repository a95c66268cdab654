//! What orders need of the replica: registers, its leadership, the edges and the time.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::{DataClass, Engine};
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::EdgeState;
use meridian_control_wire::wait::Wait;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::certificates::records::{Registers, Seconds};
use crate::context::Context;
use crate::edges::delivery::Member;
use crate::replication::command::{Change, Revision};
use crate::replication::store::{LogPosition, Promise};

/// A wait.
pub(crate) type Pause<'b> = Pin<Box<dyn Future<Output = ()> + Send + 'b>>;

/// A question to other replicas.
pub(crate) type Answer<'b> = Pin<Box<dyn Future<Output = bool> + Send + 'b>>;

/// The largest status of a replica: it lists the certificates.
const STATUS: usize = 16 << 20;

/// What matters here of the status of a replica. Earlier versions do not tell it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Said {
    acme_directory: Option<String>,
}

/// A replica, or a model of one.
pub(crate) trait Board: Send + Sync + 'static {
    /// Whether this replica leads now.
    fn leads(&self) -> bool;
    /// Existing registers with this key prefix.
    fn registers(&self, prefix: &str) -> Registers;
    /// Changes a register.
    fn change(&self, change: Change) -> Promise<'_, Arc<Revision>>;
    /// Changes with every entry of the log.
    fn last(&self) -> watch::Receiver<u64>;
    /// Whether a majority of the replicas has this `acme.directory`, as this one has.
    fn agrees_on<'b>(&'b self, directory: &'b str) -> Answer<'b>;
    /// Waits until all connected edges have applied the entry `seq`, but no longer than `patience`.
    fn applied(&self, seq: u64, patience: Duration) -> Pause<'_>;
    /// The time since 1970.
    fn now(&self) -> Seconds;
    /// Waits.
    fn pause(&self, span: Duration) -> Pause<'_>;
}

impl Board for Arc<Context> {
    fn leads(&self) -> bool {
        self.store(DataClass::Config).leads().is_some()
    }

    fn registers(&self, prefix: &str) -> Registers {
        self.store(DataClass::Config).registers(prefix)
    }

    fn change(&self, change: Change) -> Promise<'_, Arc<Revision>> {
        self.store(DataClass::Config).change(change)
    }

    fn last(&self) -> watch::Receiver<u64> {
        self.store(DataClass::Config).last()
    }

    fn agrees_on<'b>(&'b self, directory: &'b str) -> Answer<'b> {
        Box::pin(async move {
            let (all, mut asking) = (self.ledger.replicas.borrow().clone(), JoinSet::new());
            for name in all.iter().filter(|name| **name != self.config.name) {
                asking.spawn(directory_of(Arc::clone(self), name.clone()));
            }
            let mut same = 1;
            while let Some(said) = asking.join_next().await {
                same += usize::from(said.is_ok_and(|said| said.as_deref() == Some(directory)));
            }
            2 * same > all.len()
        })
    }

    fn applied(&self, seq: u64, patience: Duration) -> Pause<'_> {
        Box::pin(async move {
            if self.config.consistency.purges != Engine::Cp {
                // Edges acknowledge positions of another log.
                return tokio::time::sleep(patience).await;
            }
            let place = LogPosition { numbering: self.store(DataClass::Purges).numbering(), seq };
            let connected = || -> Vec<Member> {
                let edges = self.ledger.register().edges(sys::now()).into_iter();
                let healthy = edges.filter(|edge| edge.state == EdgeState::Healthy);
                healthy.map(|edge| (edge.name, edge.region)).collect()
            };
            if connected().is_empty() {
                // This replica has just started: edges come back within this time.
                return tokio::time::sleep(patience).await;
            }
            self.hub.reached(&Wait::Effective, place, connected, patience).await;
        })
    }

    fn now(&self) -> Seconds {
        sys::wall().as_secs()
    }

    fn pause(&self, span: Duration) -> Pause<'_> {
        Box::pin(tokio::time::sleep(span))
    }
}

/// The `acme.directory` of another replica, if it answers.
async fn directory_of(context: Arc<Context>, name: NodeName) -> Option<String> {
    let request = context.replica_request("/v1/status");
    let limit = context.config.limits.call_timeout.get();
    let answer = context.peers.call(&name, request, STATUS, limit).await.ok()?;
    serde_json::from_slice::<Said>(answer.body()).ok()?.acme_directory
}
