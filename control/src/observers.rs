//! Collects the edge states of the other replicas several times per `heartbeat_timeout`.
//!
//! Does not judge them: `verdict` does. Needs no leader, quorum or engine, only `replicas` and
//! `[peers]`.
//!
//! # Invariants
//! - A replica only reports its own observations: the report counts only under the name that was
//!   asked.
//! - A replica that does not answer does not delay the others.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::observation::Observations;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::net::replica_client::CallError;

/// The largest report: 100,000 edges.
const ANSWER_SIZE: usize = 16 << 20;

/// Requests to each replica per `heartbeat_timeout`, while the state of an edge is disputed.
const TIMES: u32 = 8;

/// The same while all observers agree: enough that a report never expires.
const TIMES_IN_AGREEMENT: u32 = 3;

/// Why a report is unusable.
#[derive(Debug, thiserror::Error)]
enum Unobserved {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("invalid answer: {0}")]
    Nonsense(#[from] serde_json::Error),
    #[error("the answer is from {0}")]
    Other(NodeName),
}

/// Asks all others until `stop`.
pub(crate) async fn observe(context: Arc<Context>, stop: CancellationToken) {
    let mut replicas = context.ledger.replicas.subscribe();
    while !stop.is_cancelled() {
        let mut asking = JoinSet::new();
        for name in replicas.borrow_and_update().iter().filter(|name| **name != context.config.name)
        {
            asking.spawn(listen_to(Arc::clone(&context), name.clone()));
        }
        // Cancel-safe: the next request gets the same data.
        stop.run_until_cancelled(replicas.changed()).await;
    }
}

async fn listen_to(context: Arc<Context>, name: NodeName) {
    let lapse = context.config.health.heartbeat_timeout.get();
    let pause = (lapse / TIMES).max(Duration::from_millis(5));
    let mut next_report = sys::now();
    loop {
        let now = sys::now();
        if now >= next_report || context.ledger.register().has_disputed_edge(now) {
            match ask(&context, &name, lapse / 2).await {
                Ok(reported) => {
                    context.ledger.register().report(reported, now);
                    next_report = now + lapse / TIMES_IN_AGREEMENT;
                }
                Err(error) => {
                    tracing::debug!(observer = %name, %error, "cannot get the edge states of a replica");
                }
            }
        }
        tokio::time::sleep(sys::jittered(pause)).await;
    }
}

async fn ask(
    context: &Context,
    name: &NodeName,
    limit: Duration,
) -> Result<Observations, Unobserved> {
    let request = context.replica_request("/v1/observations");
    let answer = context.peers.call(name, request, ANSWER_SIZE, limit).await?;
    if answer.status() != StatusCode::OK {
        return Err(Unobserved::Status(answer.status()));
    }
    let reported: Observations = serde_json::from_slice(answer.body())?;
    if reported.observer == *name {
        Ok(reported)
    } else {
        Err(Unobserved::Other(reported.observer))
    }
}
