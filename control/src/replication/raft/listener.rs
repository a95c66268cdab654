//! Handles messages of other replicas, under `/raft/`.
//!
//! # Invariants
//! - Accepts only messages of members with the secret, for this node and this cluster. Without a
//!   secret, only from this machine.
//! - Receives one snapshot at a time; a newer one replaces it.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use meridian_config::hex;
use meridian_config::units::NodeName;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::query::find_params;
use meridian_control_node::response::{Answer, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::problem::ErrorCode;
use openraft::alias::SnapshotOf;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest,
};
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use crate::net::replica_secret::of_replica;
use crate::replication::disk::room::Room;
use crate::replication::raft::doubt::{Held, Reluctance};
use crate::replication::raft::network::{PeerClient, Promised};
use crate::replication::raft::rpc::{
    self, Freshness, Identity, Install, ReadAnswer, ReadQuestion, Rpc, node_in,
};
use crate::replication::raft::snapshot::SnapshotFile;
use crate::replication::raft::state::{Raft, is_initialized, read_raft_state};
use crate::replication::raft::types::TypeConfig;
use crate::replication::version;

/// Messages up to this size are heartbeats, votes and the like, without entries.
const SMALL: usize = 4 << 10;

/// Handles messages for this replica.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) raft: Raft,
    pub(crate) name: NodeName,
    pub(crate) speaker: Arc<PeerClient>,
    /// The secret of the replicas; without one, peers must be on this machine.
    pub(crate) secret: Option<Fingerprint>,
    /// Folder for received snapshots.
    pub(crate) folder: PathBuf,
    /// Limit of a body.
    pub(crate) body_size: usize,
    /// The leader heard last, and when.
    pub(crate) leader_seen: Mutex<Option<(u64, Instant)>>,
    pub(crate) receiving: tokio::sync::Mutex<Option<Receiving>>,
    pub(crate) room: Room,
    /// Entries committed before the restart are applied again.
    pub(crate) recovered: AtomicBool,
    /// Cancelled when this replica shuts down.
    pub(crate) ending: CancellationToken,
    /// Its engine has stopped.
    pub(crate) ended: AtomicBool,
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(crate) struct Receiving {
    transfer: u64,
    file: SnapshotFile,
    length: u64,
}

impl Listener {
    /// Time since the last message of the leader `node`.
    pub(crate) fn heard_ago(&self, node: u64, now: Instant) -> Option<Duration> {
        let received = *self.leader_seen.lock();
        let (_, at) = received.filter(|(leader, _)| *leader == node)?;
        Some(now.saturating_duration_since(at))
    }

    /// Handles a message. Installing a snapshot may take `snapshot_timeout`, anything else as long
    /// as the sender waits.
    pub(crate) async fn answer(
        &self,
        rpc: Rpc,
        request: Request<ClientBody>,
        from: IpAddr,
    ) -> Result<Answer, Refusal> {
        self.check(rpc, request.headers(), from)?;
        self.takes_part(rpc)?;
        let sender = node_in(request.headers(), &rpc::FROM).unwrap_or_default();
        let query = request.uri().query().unwrap_or_default().to_owned();
        let patience = match rpc {
            Rpc::Snapshot => self.speaker.limits.snapshot_timeout.get(),
            _ => self.speaker.limits.rpc_timeout.get().saturating_mul(2),
        };
        let body = Limited::new(request.into_body(), self.body_size).collect();
        let body = tokio::time::timeout(patience, body).await.map_err(|_elapsed| {
            Refusal::new(ErrorCode::RequestTimeout, format!("incomplete body after {patience:?}"))
        })?;
        let body = body
            .map_err(|error| Refusal::new(ErrorCode::BadRequest, format!("the body: {error}")))?
            .to_bytes();
        if body.len() > SMALL && rpc != Rpc::Transfer && self.room.is_stuck(sys::now()) {
            // openraft would keep it in memory, and the sender repeats it.
            return Err(Refusal::new(ErrorCode::DiskFull, "the disk of this replica is full"));
        }
        let answered = match rpc {
            Rpc::Append => self.append(sender, &body).await,
            Rpc::Vote => said(self.raft.vote(self.supported(&body)?).await),
            Rpc::PreVote => said(self.raft.pre_vote(self.supported(&body)?).await),
            Rpc::Snapshot => self.take_piece(&query, body).await,
            Rpc::Install => self.install(read(&body)?).await,
            Rpc::Transfer if self.ending.is_cancelled() => {
                // Refuses leadership while shutting down, as when all replicas stop together.
                let offer: TransferLeaderRequest<TypeConfig> = read(&body)?;
                let expected = offer.last_log_id().cloned();
                let refused = TransferLeaderError::LogNotFlushed { expected, actual: None };
                Ok(json(StatusCode::OK, &TransferLeaderResponse::<TypeConfig>::Err(refused)))
            }
            Rpc::Transfer => {
                let moved = self.raft.handle_transfer_leader(read(&body)?).await;
                moved.map_err(fatal).map(|moved| json(StatusCode::OK, &moved))
            }
            Rpc::ReadIndex => self.read_index(&read(&body)?).await,
            Rpc::Identity => self.identity().await,
        };
        answered.map(|mut answer| {
            answer.headers_mut().insert(version::READS, version::VERSION.into());
            answer
        })
    }

    fn check(&self, rpc: Rpc, fields: &HeaderMap, from: IpAddr) -> Result<(), Refusal> {
        of_replica(self.secret.as_ref(), fields, from)?;
        let misdirected = |detail: String| Err(Refusal::new(ErrorCode::Misdirected, detail));
        let node = self.speaker.node;
        let to = node_in(fields, &rpc::TO);
        if to != Some(node) && (rpc != Rpc::Identity || to.is_some()) {
            return misdirected(format!("this is node {node}, not {to:?}"));
        }
        let ours = self.speaker.machine.cluster();
        let theirs = fields.get(rpc::CLUSTER);
        if let (Some(ours), Some(theirs)) = (ours, theirs)
            && theirs.as_bytes() != hex::encode(&ours).as_bytes()
        {
            return misdirected(format!("this node belongs to the cluster {}", hex::encode(&ours)));
        }
        if node_in(fields, &rpc::FROM).is_none() {
            return Err(Refusal::new(ErrorCode::BadRequest, "sender missing"));
        }
        static TOLD: Once = Once::new(); // the leader repeats its messages
        let (holds, reads) = (version::stated(fields, &version::HOLDS), version::VERSION);
        if holds > reads {
            let detail = format!(
                "the cluster has changes of a newer Meridian (version {holds}, this replica reads \
                 {reads}): upgrade this replica"
            );
            TOLD.call_once(|| {
                tracing::error!(
                    holds,
                    reads,
                    "messages of a newer Meridian refused: upgrade this replica"
                )
            });
            return Err(Refusal::new(ErrorCode::NotOffered, detail));
        }
        Ok(())
    }

    /// Refuses messages that this replica does not answer now.
    fn takes_part(&self, rpc: Rpc) -> Result<(), Refusal> {
        let not_ready = |why: String| Err(Refusal::new(ErrorCode::NotReady, why));
        if self.ended.load(Ordering::Relaxed) && rpc != Rpc::Transfer {
            return not_ready("this replica is shutting down".to_owned());
        }
        match rpc {
            Rpc::Identity | Rpc::ReadIndex => return Ok(()),
            Rpc::Vote | Rpc::PreVote if self.speaker.is_promised() => {
                return not_ready(Promised.to_string());
            }
            Rpc::PreVote => {
                let allowed = self.speaker.stalls.check_pre_vote(sys::now());
                allowed.or_else(|stalled| not_ready(stalled.to_string()))?;
            }
            _ => {}
        }
        self.speaker.doubts.takes_part().or_else(|reluctance| not_ready(reluctance.to_string()))
    }

    /// The request of a candidate that this replica may vote for.
    fn supported(&self, body: &Bytes) -> Result<VoteRequest<TypeConfig>, Refusal> {
        let request: VoteRequest<TypeConfig> = read(body)?;
        let refused =
            |reluctance: Reluctance| Refusal::new(ErrorCode::NotReady, reluctance.to_string());
        self.speaker.doubts.may_vote(request.last_log_id).map_err(refused)?;
        Ok(request)
    }

    async fn append(&self, sender: u64, body: &Bytes) -> Result<Answer, Refusal> {
        let request: AppendEntriesRequest<TypeConfig> = read(body)?;
        let appended = self.raft.append_entries(request).await;
        if let Ok(appended) = &appended
            && !matches!(appended, AppendEntriesResponse::HigherVote(_))
        {
            let received = Some((sender, sys::now()));
            *self.leader_seen.lock() = received;
            self.speaker.stalls.record_contact();
        }
        said(appended)
    }

    /// Marks that all entries committed before the restart are applied.
    pub(crate) fn recovered(&self) {
        self.recovered.store(true, Ordering::Relaxed);
    }

    /// Whether reads may rely on this replica. A restarted leader knows only the committed index on
    /// its disk, which may be lower than the one it announced. Until its whole log is committed
    /// again, its read index lies in the past.
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovered.load(Ordering::Relaxed)
    }

    async fn read_index(&self, question: &ReadQuestion) -> Result<Answer, Refusal> {
        if !self.has_recovered() {
            return Ok(json(StatusCode::OK, &ReadAnswer::No));
        }
        let patience = Duration::from_millis(question.patience_ms);
        let option = option(question.freshness, patience);
        let answer = match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                ReadAnswer::At { log: *linearizer.read_log_id().log_id(), term: self.term() }
            }
            Err(RaftError::APIError(_)) => ReadAnswer::No,
            Err(RaftError::Fatal(error)) => return Err(fatal(error)),
        };
        Ok(json(StatusCode::OK, &answer))
    }

    fn term(&self) -> u64 {
        use openraft::async_runtime::watch::WatchReceiver;
        self.raft.metrics().borrow_watched().current_term
    }

    async fn identity(&self) -> Result<Answer, Refusal> {
        let pristine = !is_initialized(&self.raft).await.map_err(fatal)?;
        let leader = self.raft.current_leader().await;
        let forgetful = self.speaker.doubts.is_forgetful();
        let held = read_raft_state(&self.raft, move |state| Held {
            vote: *state.vote_ref(),
            last: state.log_ids.last().copied(),
            committed: state.cluster_committed().max(state.local_committed()).copied(),
            forgetful,
        });
        let held = Some(held.await.map_err(fatal)?);
        let (name, node) = (self.name.clone(), self.speaker.node);
        let reads = version::VERSION;
        Ok(json(StatusCode::OK, &Identity { name, node, pristine, leader, reads, held }))
    }

    async fn take_piece(&self, query: &str, bytes: Bytes) -> Result<Answer, Refusal> {
        let number = |name: &str| find_params(query, name).next()?.value?.parse::<u64>().ok();
        let bad = |detail: &str| Refusal::new(ErrorCode::BadRequest, detail);
        let (transfer, offset) = number("transfer")
            .zip(number("offset"))
            .ok_or_else(|| bad("transfer or offset missing"))?;
        let mut receiving = self.receiving.lock().await;
        if receiving.as_ref().is_none_or(|old| old.transfer != transfer) {
            if offset != 0 {
                return Err(bad("earlier chunks missing: start again"));
            }
            let folder = self.folder.clone();
            let made = blocking(move || SnapshotFile::create(&folder, "received")).await?;
            *receiving = Some(Receiving { transfer, file: made, length: 0 });
        }
        let Some(current) = receiving.as_mut() else { return Err(bad("no transfer in progress")) };
        if offset != current.length {
            return Err(bad("unexpected chunk: start again"));
        }
        let (file, taken) = (current.file.clone(), bytes.len());
        blocking(move || file.write(offset, &bytes)).await?;
        current.length = offset.saturating_add(u64::try_from(taken).unwrap_or(u64::MAX));
        Ok(json(StatusCode::OK, &()))
    }

    async fn install(&self, order: Install) -> Result<Answer, Refusal> {
        let received = {
            let mut receiving = self.receiving.lock().await;
            receiving.take_if(|received| {
                received.transfer == order.transfer && received.length == order.length
            })
        };
        let Some(Receiving { file, .. }) = received else {
            let detail = "snapshot incomplete: start again";
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        };
        let bytes = order.length;
        tracing::info!(file = %file.path().display(), bytes, "snapshot received");
        self.speaker.metrics.snapshots.inc();
        let synced = file.clone();
        blocking(move || synced.sync()).await?;
        let snapshot = SnapshotOf::<TypeConfig, _> { meta: order.meta, snapshot: file };
        let installed = self.raft.install_full_snapshot(order.vote, snapshot).await;
        installed.map_err(fatal).map(|answer| json(StatusCode::OK, &answer))
    }
}

/// The read option of openraft for this freshness.
pub(crate) fn option(freshness: Freshness, patience: Duration) -> LinearizerOption {
    match freshness {
        Freshness::ReadIndex => {
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(patience)
        }
        Freshness::Lease => LinearizerOption::from(ReadPolicy::LeaseRead),
        Freshness::Bounded(ms) => {
            LinearizerOption::new(Some(Duration::from_millis(ms)), true).with_wait_timeout(patience)
        }
    }
}

/// Runs disk work outside the async threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    let broken = |error: std::io::Error| {
        tracing::error!(%error, "could not receive a snapshot");
        Refusal::new(ErrorCode::Internal, "could not write the snapshot")
    };
    let done = sys::blocking(work).await;
    done.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(broken)
}

fn read<T: DeserializeOwned>(body: &Bytes) -> Result<T, Refusal> {
    rpc::read(body)
        .map_err(|error| Refusal::new(ErrorCode::BadRequest, format!("the body: {error}")))
}

fn said<T: Serialize>(said: Result<T, RaftError<TypeConfig>>) -> Result<Answer, Refusal> {
    match said {
        Ok(said) => Ok(json(StatusCode::OK, &said)),
        Err(RaftError::Fatal(error)) => Err(fatal(error)),
        Err(RaftError::APIError(never)) => match never {},
    }
}

/// The engine stopped, or its disk failed.
fn fatal(error: Fatal<TypeConfig>) -> Refusal {
    if !matches!(error, Fatal::Stopped) {
        tracing::warn!(%error, "raft stopped on this replica");
    }
    Refusal::new(ErrorCode::NotReady, "raft stopped on this replica: see its log")
}
