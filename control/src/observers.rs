//! Collects the edge states of the other replicas several times per `heartbeat_timeout`.
//!
//! Does not judge them: `verdict` does. Needs no leader, quorum or engine, only `replicas` and
//! `[peers]`.
//!
//! # Invariants
//! - A replica only reports its own observations: a report is accepted only under the name of the
//!   replica that was polled.
//! - A replica that does not respond does not delay the others.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::net::replica_client::CallError;
use meridian_control_wire::observation::Observations;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::context::Context;

/// Max size of a report: enough for 100,000 edges.
const MAX_REPORT_SIZE: usize = 16 << 20;

/// Requests to each replica per `heartbeat_timeout`, while the state of an edge is disputed.
const POLLS_IN_DISPUTE: u32 = 8;

/// Requests to each replica per `heartbeat_timeout`, while all observers agree: enough that a
/// report never expires.
const POLLS_IN_AGREEMENT: u32 = 3;

/// Why a report is unusable.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("invalid answer: {0}")]
    InvalidJson(#[from] serde_json::Error),
    #[error("the answer is from {0}")]
    WrongReplica(NodeName),
}

/// Polls all other replicas until `stop`.
pub(crate) async fn poll_replicas(context: Arc<Context>, stop: CancellationToken) {
    let mut replicas = context.registry.replicas.subscribe();
    while !stop.is_cancelled() {
        let mut pollers = JoinSet::new();
        for name in replicas.borrow_and_update().iter().filter(|name| **name != context.config.name)
        {
            pollers.spawn(poll_replica(Arc::clone(&context), name.clone()));
        }
        // Cancel-safe: the next request gets the same data.
        stop.run_until_cancelled(replicas.changed()).await;
    }
}

async fn poll_replica(context: Arc<Context>, name: NodeName) {
    let timeout = context.config.health.heartbeat_timeout.get();
    let interval = (timeout / POLLS_IN_DISPUTE).max(Duration::from_millis(5));
    let mut next_report = sys::now();
    loop {
        let now = sys::now();
        if now >= next_report || context.registry.table().has_disputed_edge(now) {
            match fetch_observations(&context, &name, timeout / 2).await {
                Ok(reported) => {
                    context.registry.table().record_report(reported, now);
                    next_report = now + timeout / POLLS_IN_AGREEMENT;
                }
                Err(error) => {
                    tracing::debug!(observer = %name, %error, "cannot get the edge states of a replica");
                }
            }
        }
        tokio::time::sleep(sys::align_period(interval)).await;
    }
}

async fn fetch_observations(
    context: &Context,
    name: &NodeName,
    timeout: Duration,
) -> Result<Observations, PollError> {
    let request = context.replica_request("/v1/observations");
    let response = context.peers.call(name, request, MAX_REPORT_SIZE, timeout).await?;
    if response.status() != StatusCode::OK {
        return Err(PollError::Status(response.status()));
    }
    let reported: Observations = serde_json::from_slice(response.body())?;
    if reported.observer == *name {
        Ok(reported)
    } else {
        Err(PollError::WrongReplica(reported.observer))
    }
}
