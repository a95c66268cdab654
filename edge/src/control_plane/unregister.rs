//! Unregisters a stopping edge, so that purges do not wait for it until `health.edge_expiry`.
//!
//! # Invariants
//! - A silent replica delays the others only by [`ATTEMPT_DELAY`].
//! - Only a replica that responds is tried again, and only while enough are left to elect a leader.
//!   So an edge without a control plane stops quickly, and its successor can start.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use meridian_control_wire::{DiskHistory, LeaveRequest};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::control_plane::replica_connection::{
    EdgeCredentials, Replica, ReplicaConnection, ReplicaError, body_excerpt,
};

/// The time that a process has for this after `accept.drain_timeout`.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Long enough for an election among distant replicas.
const MAX_TIMEOUT: Duration = Duration::from_secs(6);

/// Delay before the next replica is tried as well, and before one is tried again.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// `unused_drain` is the part of `accept.drain_timeout` that the last requests did not need.
pub(super) async fn unregister_edge(
    replicas: &[Replica],
    identity: &Arc<EdgeCredentials>,
    disk: Option<DiskHistory>,
    unused_drain: Duration,
) {
    let request = disk.map(|disk| LeaveRequest { disk: Some(disk) });
    let body = request.and_then(|request| serde_json::to_vec(&request).ok());
    let body = Bytes::from(body.unwrap_or_default());
    let no_majority = CancellationToken::new();
    let mut attempts = JoinSet::new();
    for (replica, position) in replicas.iter().zip(0_u32..) {
        let delay = ATTEMPT_DELAY * position;
        let identity = Arc::clone(identity);
        attempts.spawn(unregister_at(
            replica.clone(),
            identity,
            body.clone(),
            delay,
            no_majority.clone(),
        ));
    }
    let first_success = async {
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Some(replica)) = attempt {
                return info!(replica, "unregistered from the control plane");
            }
            if attempts.len() <= replicas.len() / 2 {
                no_majority.cancel();
            }
        }
        info!("stopping without unregistering: no majority of the replicas responds");
    };
    drop(timeout(unused_drain.clamp(MIN_TIMEOUT, MAX_TIMEOUT), first_success).await);
}

/// Returns the name of the replica if it succeeds.
async fn unregister_at(
    replica: Replica,
    identity: Arc<EdgeCredentials>,
    body: Bytes,
    delay: Duration,
    no_majority: CancellationToken,
) -> Option<String> {
    sleep(delay).await;
    loop {
        let Err(error) = send_delete(&replica, &identity, body.clone()).await else {
            return Some(replica.name);
        };
        debug!(replica = replica.name, %error, "unregistering failed");
        if !matches!(error, ReplicaError::Rejected { status, .. } if status.is_server_error()) {
            return None;
        }
        // The replicas may be electing a leader.
        no_majority.run_until_cancelled(sleep(ATTEMPT_DELAY)).await?;
    }
}

async fn send_delete(
    replica: &Replica,
    identity: &EdgeCredentials,
    body: Bytes,
) -> Result<(), ReplicaError> {
    let path = format!("/v1/edges/{}", identity.id);
    let (status, body) =
        ReplicaConnection::open(replica).await?.delete(&path, &identity.secret, body).await?;
    if status.is_success() || status == StatusCode::FORBIDDEN || status == StatusCode::NOT_FOUND {
        return Ok(()); // or another edge has taken the name
    }
    Err(ReplicaError::Rejected { status, body: body_excerpt(&body) })
}
