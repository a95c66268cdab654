//! Reports to a replica how far the edge has applied its stream.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_wire::operation::Ack;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::control_plane::purge_stream::{ChangeStream, MAX_PAUSE, MIN_PAUSE, Session};
use crate::control_plane::replica_connection::{
    EdgeCredentials, ReplicaConnection, ReplicaError, body_excerpt,
};

/// Min interval between acknowledgements; each covers all changes since the previous one.
const ACK_INTERVAL: Duration = Duration::from_millis(10);
/// (threshold, factor): after an acknowledgement that covers at least `threshold` purges, the next
/// one waits `factor` times longer. An acknowledgement costs both sides as much as a dozen purges.
const ACK_THROTTLE: (u64, u32) = (8, 4);
/// A distant replica gets the last acknowledgement again after this time, so that it does not close
/// the connection. A new one would add two round trips to the next purge.
const KEEP_ALIVE: Duration = Duration::from_secs(4);

impl ChangeStream {
    /// Acknowledges the progress of the stream. After a failure it sends the newest cursor, which
    /// covers all earlier changes.
    pub(super) async fn acknowledge(
        &self,
        session: &Session<'_>,
        mut ack_receiver: watch::Receiver<Option<Ack>>,
    ) -> ! {
        let mut connection = None;
        let mut backoff = Backoff::new(MIN_PAUSE * 2, MAX_PAUSE);
        let mut acked_count = self.edge.purger.applied_count();
        handover::wait_for(Step::OldClosed).await;
        loop {
            match timeout(KEEP_ALIVE, ack_receiver.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_ended)) => pending::<!>().await, // this task ends with the stream
                Err(_idle) if session.distances.is_distant(&session.replica.name) => {}
                Err(_idle) => continue,
            }
            loop {
                let Some(ack) = ack_receiver.borrow_and_update().clone() else { break };
                let is_reused = connection.is_some();
                match self.send_ack(session, &mut connection, &ack).await {
                    Ok(()) => {
                        self.edge.counters.acks.fetch_add(1, Ordering::Relaxed);
                        backoff.reset();
                        let (threshold, factor) = ACK_THROTTLE;
                        let is_flood =
                            ack.applied_operations.saturating_sub(acked_count) >= threshold;
                        acked_count = ack.applied_operations;
                        sleep(ACK_INTERVAL * if is_flood { factor } else { 1 }).await;
                        break;
                    }
                    // The replica may just have closed an idle connection, so retry at once.
                    Err(error) if is_reused => {
                        debug!(%error, "idle control connection closed");
                        connection = None;
                    }
                    Err(error) => {
                        warn!(replica = session.replica.name, %error, "cannot report applied purges to the replica");
                        connection = None;
                        let delay = rand::rng().random_range(Duration::ZERO..=backoff.next_delay());
                        sleep(delay).await;
                    }
                }
            }
        }
    }

    async fn send_ack(
        &self,
        session: &Session<'_>,
        connection: &mut Option<ReplicaConnection>,
        ack: &Ack,
    ) -> Result<(), ReplicaError> {
        let json: Bytes = serde_json::to_vec(ack)
            .map_err(|error| ReplicaError::InvalidResponse(error.to_string()))?
            .into();
        let conn = match connection {
            Some(conn) => conn,
            None => connection.insert(ReplicaConnection::open(session.replica).await?),
        };
        let EdgeCredentials { id, secret, .. } = session.identity;
        let (status, body) = conn.post(&format!("/v1/edge/{id}/ack"), secret, json).await?;
        if status.is_success() {
            Ok(())
        } else {
            Err(ReplicaError::Rejected { status, body: body_excerpt(&body) })
        }
    }
}
