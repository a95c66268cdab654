//! Unregisters a stopping edge, so that purges do not wait for it until `health.edge_expiry`.
//!
//! # Invariants
//! - A silent replica delays the others only by [`ATTEMPT_DELAY`].
//! - Only a replica that responds is tried again, so an edge without a control plane stops quickly.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use meridian_control_wire::{DiskHistory, LeaveRequest};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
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
    let mut attempts = JoinSet::new();
    for (replica, position) in replicas.iter().zip(0_u32..) {
        let delay = ATTEMPT_DELAY * position;
        attempts.spawn(unregister_at(replica.clone(), Arc::clone(identity), body.clone(), delay));
    }
    let first_success = async {
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Some(replica)) = attempt {
                return info!(replica, "unregistered from the control plane");
            }
        }
    };
    drop(timeout(unused_drain.clamp(MIN_TIMEOUT, MAX_TIMEOUT), first_success).await);
}

/// Returns the name of the replica if it succeeds.
async fn unregister_at(
    replica: Replica,
    identity: Arc<EdgeCredentials>,
    body: Bytes,
    delay: Duration,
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
        sleep(ATTEMPT_DELAY).await; // the replicas may be electing a leader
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
