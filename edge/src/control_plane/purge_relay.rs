//! Forwards the purges of plugins to the control plane, so that they reach every edge.
//!
//! The edge has no purge permission of its own: the control plane checks the sender's token, or the
//! edge's.
//!
//! # Invariants
//! - The edge retries for the sender, which may have left. All attempts have the same
//!   `Idempotency-Key`, so there is only one purge.
//! - The wait for the edges is a repetition of the accepted request, with its own limits. A dead edge
//!   therefore delays responses, but not the purges behind them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, StatusCode};
use meridian_config::units::NodeName;
use meridian_control_client::client::request::BuilderExt;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_wire::purge::PurgeReceipt;
use meridian_edge_base::message::header_kinds::IDEMPOTENCY_KEY;
use meridian_edge_proxy::state::purge_relay::{PurgeRelay, RelayError};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::control_plane::replica_connection::{
    Replica, ReplicaConnection, ReplicaError, ReplicaList, body_excerpt,
};
use crate::control_plane::token_file::TokenFile;

/// Max concurrent purge requests to the control plane, and max concurrent waits for edges.
const MAX_IN_FLIGHT: usize = 64;
/// Max purges in flight or waiting. A plugin that reads no responses sends all its purges at once,
/// and would not repeat a rejected one.
const MAX_PENDING: usize = 4_096;
/// How long a purge may wait for its turn and for a replica. No round of attempts starts later.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff between two rounds of attempts at all replicas.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// Timeout of the wait for edges. WordPress gives up on a request after 5 s.
const EDGES_TIMEOUT: Duration = Duration::from_secs(2);
/// One round of that wait, well within the timeout of a call.
const WAIT_TARGET: &str = "/v1/purges?ack=effective&timeout=250ms";
/// The pause between rounds, because a stopping replica ends them at once.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// For this long after an edge has missed [`EDGES_TIMEOUT`], purges wait only one round for it: a
/// plugin may send dozens, one after the other, while its user waits.
const LATE_PERIOD: Duration = Duration::from_secs(30);

/// A purge as it is sent to replicas.
struct RelayedPurge {
    token: HeaderValue,
    /// Names the token in errors.
    token_name: &'static str,
    key: String,
    body: Bytes,
}

/// The edges that last missed [`EDGES_TIMEOUT`].
struct LateEdges {
    names: Vec<NodeName>,
    until: Instant,
}

struct RelayClient {
    replicas: ReplicaList,
    token: Arc<TokenFile>,
    /// Index of the replica that last accepted a purge.
    last: AtomicUsize,
    pending: Semaphore,
    in_flight: Semaphore,
    waiting: Semaphore,
    late: Mutex<Option<LateEdges>>,
}

pub(super) fn build_relay(replicas: ReplicaList, token: Arc<TokenFile>) -> PurgeRelay {
    let client = Arc::new(RelayClient {
        replicas,
        token,
        last: AtomicUsize::new(0),
        pending: Semaphore::new(MAX_PENDING),
        in_flight: Semaphore::new(MAX_IN_FLIGHT),
        waiting: Semaphore::new(MAX_IN_FLIGHT),
        late: Mutex::default(),
    });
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
    ) -> Result<PurgeReceipt, RelayError> {
        let full = |_| RelayError::Unavailable(format!("{MAX_PENDING} purges are in progress"));
        let _pending = self.pending.try_acquire().map_err(full)?;
        let token_name =
            if authorization.is_some() { "this token" } else { "control.token_file of the edge" };
        let token = authorization.unwrap_or_else(|| self.token.bearer());
        let key = format!("{:032x}", rand::random::<u128>());
        let purge = RelayedPurge { token, token_name, key, body };
        let (replica, mut receipt) = self.submit_purge(&purge).await?;
        receipt.edges.partial = true; // only a wait checks the list of edges
        let waiting = self.wait_for_edges(&replica, &purge, &mut receipt);
        match timeout(EDGES_TIMEOUT, waiting).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::debug!(replica = replica.name, %error, "cannot wait for edges")
            }
            Err(_elapsed) => {
                let names = receipt.edges.pending.clone();
                *self.late.lock() = Some(LateEdges { names, until: sys::now() + LATE_PERIOD });
            }
        }
        Ok(receipt)
    }

    /// Updates the edges in `receipt` until all have applied the purge, except those known to be late.
    async fn wait_for_edges(
        &self,
        replica: &Replica,
        purge: &RelayedPurge,
        receipt: &mut PurgeReceipt,
    ) -> Result<(), ReplicaError> {
        let _waiting = self.waiting.acquire().await;
        loop {
            let (status, body) = post_purge(replica, WAIT_TARGET, purge).await?;
            if status != StatusCode::ACCEPTED {
                return Err(ReplicaError::Rejected { status, body: body_excerpt(&body) });
            }
            receipt.edges = parse_receipt(&body)?.edges;
            if receipt.edges.pending.iter().all(|edge| self.is_late(edge)) {
                return Ok(());
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    fn is_late(&self, edge: &NodeName) -> bool {
        let late = self.late.lock();
        late.as_ref().is_some_and(|late| sys::now() < late.until && late.names.contains(edge))
    }

    /// Sends the purge until a replica accepts it. Returns that replica, and its receipt.
    async fn submit_purge(
        &self,
        purge: &RelayedPurge,
    ) -> Result<(Replica, PurgeReceipt), RelayError> {
        let deadline = sys::now() + QUEUE_TIMEOUT;
        let _in_flight =
            timeout(QUEUE_TIMEOUT, self.in_flight.acquire()).await.map_err(|_late| {
                RelayError::Unavailable(format!("earlier purges took more than {QUEUE_TIMEOUT:?}"))
            })?;
        let mut backoff = BACKOFF;
        loop {
            let mut failure = String::new();
            let mut is_retryable = false;
            let replicas = self.replicas.load();
            let first = self.last.load(Ordering::Relaxed);
            for (index, replica) in
                replicas.iter().enumerate().cycle().skip(first).take(replicas.len())
            {
                match post_purge(replica, "/v1/purges", purge).await {
                    Ok((StatusCode::ACCEPTED, receipt)) => {
                        self.last.store(index, Ordering::Relaxed);
                        let receipt = parse_receipt(&receipt)
                            .map_err(|error| RelayError::Unavailable(error.to_string()))?;
                        return Ok((replica.clone(), receipt));
                    }
                    Ok((StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _)) => {
                        return Err(RelayError::Denied(format!(
                            "{} needs the scope purge at the control plane, for this site",
                            purge.token_name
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

fn parse_receipt(body: &[u8]) -> Result<PurgeReceipt, ReplicaError> {
    serde_json::from_slice(body).map_err(|error| ReplicaError::InvalidResponse(error.to_string()))
}

async fn post_purge(
    replica: &Replica,
    target: &str,
    purge: &RelayedPurge,
) -> Result<(StatusCode, Bytes), ReplicaError> {
    let request = Request::post(target)
        .header(AUTHORIZATION, &purge.token)
        .header(IDEMPOTENCY_KEY, &purge.key)
        .json_body(purge.body.clone())
        .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?;
    ReplicaConnection::open(replica).await?.send_request(request).await
}
