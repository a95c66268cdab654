//! Forwards the purges of plugins to the control plane, so that they reach every edge.
//!
//! The edge has no purge permission of its own: the control plane checks the sender's token, or the
//! edge's.
//!
//! # Invariants
//! - The edge retries for the sender, which may have left. All attempts have the same
//!   `Idempotency-Key`, so there is only one purge.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode};
use meridian_control_client::client::request::BuilderExt;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_edge_base::message::header_kinds::IDEMPOTENCY_KEY;
use meridian_edge_proxy::state::purge_relay::{PurgeRelay, RelayError};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::control_plane::replica_connection::{
    Replica, ReplicaConnection, ReplicaError, ReplicaList, body_excerpt,
};
use crate::control_plane::token_file::TokenFile;

/// Max concurrent purge requests to the control plane.
const MAX_IN_FLIGHT: usize = 64;
/// Max purges in flight or waiting. A plugin that reads no responses sends all its purges at once,
/// and would not repeat a rejected one.
const MAX_PENDING: usize = 4_096;
/// How long a purge may wait for its turn and for a replica. No round of attempts starts later.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff between two rounds of attempts at all replicas.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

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
        let deadline = sys::now() + QUEUE_TIMEOUT;
        let _in_flight =
            timeout(QUEUE_TIMEOUT, self.in_flight.acquire()).await.map_err(|_late| {
                RelayError::Unavailable(format!("earlier purges took more than {QUEUE_TIMEOUT:?}"))
            })?;
        let token_name =
            if authorization.is_some() { "this token" } else { "control.token_file of the edge" };
        let token = authorization.unwrap_or_else(|| self.token.bearer());
        let key = format!("{:032x}", rand::random::<u128>());
        let mut backoff = BACKOFF;
        loop {
            let mut failure = String::new();
            let mut is_retryable = false;
            let replicas = self.replicas.load();
            let first = self.last.load(Ordering::Relaxed);
            for (index, replica) in
                replicas.iter().enumerate().cycle().skip(first).take(replicas.len())
            {
                match post_purge(replica, &token, &key, body.clone()).await {
                    Ok((StatusCode::ACCEPTED, receipt)) => {
                        self.last.store(index, Ordering::Relaxed);
                        return Ok(serde_json::from_slice(&receipt).unwrap_or_default());
                    }
                    Ok((StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _)) => {
                        return Err(RelayError::Denied(format!(
                            "{token_name} needs the scope purge at the control plane, for this site"
                        )));
                    }
                    Ok((status, body)) => {
                        is_retryable |= matches!(status.as_u16(), 502..=504);
                        failure = format!("{}: {status}: {}", replica.name, body_excerpt(&body));
                    }
                    Err(error) => {
                        is_retryable = true;
                        failure = format!("{}: {error}", replica.name);
                    }
                }
            }
            let delay = sys::jittered(backoff.next_delay());
            if !is_retryable || sys::now() + delay >= deadline {
                let detail = format!("no control replica accepted the purge; {failure}");
                return Err(RelayError::Unavailable(detail));
            }
            sleep(delay).await;
        }
    }
}

async fn post_purge(
    replica: &Replica,
    token: &HeaderValue,
    key: &str,
    body: Bytes,
) -> Result<(StatusCode, Bytes), ReplicaError> {
    let request = Request::post("/v1/purges")
        .header(AUTHORIZATION, token)
        .header(IDEMPOTENCY_KEY, key)
        .json_body(body)
        .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
    ReplicaConnection::open(replica).await?.send_request(request).await
}
