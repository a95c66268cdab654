//! Passes the purges of plugins on to the control plane, so that they reach every edge.
//!
//! The edge has no right of its own to purge: the control plane checks the sender's token, or the edge's.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::control_plane::replica_connection::{
    CallError, Replica, ReplicaConnection, ReplicaList, lossy,
};
use crate::control_plane::token_file::TokenFile;
use crate::state::purge_relay::{PurgeRelay, RelayError};

/// Max purges on their way to the control plane.
const MAX_IN_FLIGHT: usize = 64;

struct Sender {
    replicas: ReplicaList,
    token: Arc<TokenFile>,
    /// Index of the replica that answered last.
    last: AtomicUsize,
    permits: Semaphore,
}

pub(super) fn build_relay(replicas: ReplicaList, token: Arc<TokenFile>) -> PurgeRelay {
    let (last, permits) = (AtomicUsize::new(0), Semaphore::new(MAX_IN_FLIGHT));
    let sender = Arc::new(Sender { replicas, token, last, permits });
    Box::new(move |order, authorization| {
        let (sender, body) = (Arc::clone(&sender), json!(order).to_string());
        Box::pin(async move { sender.send(body.into(), authorization).await })
    })
}

impl Sender {
    async fn send(
        &self,
        body: Bytes,
        authorization: Option<HeaderValue>,
    ) -> Result<Value, RelayError> {
        let full = |_| RelayError::Unavailable(format!("{MAX_IN_FLIGHT} purges are in progress"));
        let _permit = self.permits.try_acquire().map_err(full)?;
        let whose =
            if authorization.is_some() { "this token" } else { "control.token_file of the edge" };
        let token = authorization.unwrap_or_else(|| self.token.bearer());
        let mut failure = String::new();
        let replicas = self.replicas.load();
        let turns = replicas.iter().enumerate().cycle().skip(self.last.load(Ordering::Relaxed));
        // A purge that is accepted twice only costs fetches.
        for (index, replica) in turns.take(replicas.len()) {
            match post_purge(replica, &token, body.clone()).await {
                Ok((StatusCode::ACCEPTED, receipt)) => {
                    self.last.store(index, Ordering::Relaxed);
                    return Ok(serde_json::from_slice(&receipt).unwrap_or_default());
                }
                Ok((StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _)) => {
                    let detail = format!(
                        "{whose} needs the scope purge at the control plane, for this site"
                    );
                    return Err(RelayError::Denied(detail));
                }
                Ok((status, body)) => {
                    failure = format!("{}: {status}: {}", replica.name, lossy(&body))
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
) -> Result<(StatusCode, Bytes), CallError> {
    ReplicaConnection::open(replica).await?.call("/v1/purges", token, body).await
}
