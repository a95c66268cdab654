//! Forwards the purges of plugins to the control plane, so that they reach every edge.
//!
//! The edge has no purge permission of its own: the control plane checks the sender's token, or the
//! edge's.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use meridian_edge_proxy::state::purge_relay::{PurgeRelay, RelayError};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::control_plane::replica_connection::{
    Replica, ReplicaConnection, ReplicaError, ReplicaList, body_excerpt,
};
use crate::control_plane::token_file::TokenFile;

/// Max concurrent purge requests to the control plane.
const MAX_IN_FLIGHT: usize = 64;
/// Max purges in flight or waiting. A plugin that reads no responses sends all its purges at once,
/// and would not repeat a rejected one.
const MAX_PENDING: usize = 4_096;
/// How long a purge may wait for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

struct RelayClient {
    replicas: ReplicaList,
    token: Arc<TokenFile>,
    /// Index of the replica that last accepted a purge.
    last: AtomicUsize,
    pending: Semaphore,
    in_flight: Semaphore,
}

pub(super) fn build_relay(replicas: ReplicaList, token: Arc<TokenFile>) -> PurgeRelay {
    let last = AtomicUsize::new(0);
    let pending = Semaphore::new(MAX_PENDING);
    let in_flight = Semaphore::new(MAX_IN_FLIGHT);
    let client = Arc::new(RelayClient { replicas, token, last, pending, in_flight });
    Box::new(move |spec, authorization| {
        let client = Arc::clone(&client);
        let body = json!(spec).to_string();
        Box::pin(async move { client.send(body.into(), authorization).await })
    })
}

impl RelayClient {
    async fn send(
        &self,
        body: Bytes,
        authorization: Option<HeaderValue>,
    ) -> Result<Value, RelayError> {
        let full = |_| RelayError::Unavailable(format!("{MAX_PENDING} purges are in progress"));
        let _pending = self.pending.try_acquire().map_err(full)?;
        let _in_flight =
            timeout(QUEUE_TIMEOUT, self.in_flight.acquire()).await.map_err(|_late| {
                RelayError::Unavailable(format!("earlier purges took more than {QUEUE_TIMEOUT:?}"))
            })?;
        let token_name =
            if authorization.is_some() { "this token" } else { "control.token_file of the edge" };
        let token = authorization.unwrap_or_else(|| self.token.bearer());
        let mut failure = String::new();
        let replicas = self.replicas.load();
        let rotation = replicas.iter().enumerate().cycle().skip(self.last.load(Ordering::Relaxed));
        // Retrying at the next replica is safe: a duplicate purge only costs extra fetches.
        for (index, replica) in rotation.take(replicas.len()) {
            match post_purge(replica, &token, body.clone()).await {
                Ok((StatusCode::ACCEPTED, receipt)) => {
                    self.last.store(index, Ordering::Relaxed);
                    return Ok(serde_json::from_slice(&receipt).unwrap_or_default());
                }
                Ok((StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _)) => {
                    let detail = format!(
                        "{token_name} needs the scope purge at the control plane, for this site"
                    );
                    return Err(RelayError::Denied(detail));
                }
                Ok((status, body)) => {
                    failure = format!("{}: {status}: {}", replica.name, body_excerpt(&body))
                }
                Err(error) => failure = format!("{}: {error}", replica.name),
            }
        }
        Err(RelayError::Unavailable(format!("no control replica accepted the purge; {failure}")))
    }
}

async fn post_purge(
    replica: &Replica,
    token: &HeaderValue,
    body: Bytes,
) -> Result<(StatusCode, Bytes), ReplicaError> {
    ReplicaConnection::open(replica).await?.post("/v1/purges", token, body).await
}
