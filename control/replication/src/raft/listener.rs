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
use meridian_config::hex;
use meridian_config::units::NodeName;
use meridian_control_node::query::find_params;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use openraft::alias::SnapshotOf;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest,
};
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use crate::disk::space::DiskSpace;
use crate::net::replica_secret::authenticate_replica;
use crate::raft::network::{LeaseOutstanding, PeerClient};
use crate::raft::rpc::{
    self, AppendResponse, Freshness, InstallRequest, ReadIndexRequest, ReadIndexResponse,
    ReplicaInfo, Rpc, parse_node_header,
};
use crate::raft::snapshot::SnapshotFile;
use crate::raft::state::{Raft, is_initialized, read_raft_state};
use crate::raft::types::TypeConfig;
use crate::raft::vote_guard::{LogReport, VoteRejection};
use crate::version;

/// Messages up to this size are heartbeats, votes and the like, without entries.
const MAX_CONTROL_MESSAGE: usize = 4 << 10;

/// Handles messages for this replica.
#[derive(Debug)]
pub struct RaftListener {
    pub(crate) raft: Raft,
    pub(crate) name: NodeName,
    pub(crate) client: Arc<PeerClient>,
    /// The secret of the replicas; without one, peers must be on this machine.
    pub(crate) secret: Option<Fingerprint>,
    /// Directory for received snapshots.
    pub(crate) dir: PathBuf,
    /// Max size of a request body.
    pub(crate) body_size: usize,
    /// The leader that last sent a message, and when.
    pub(crate) last_leader_contact: Mutex<Option<(u64, Instant)>>,
    pub(crate) receiving: tokio::sync::Mutex<Option<IncomingSnapshot>>,
    pub(crate) space: DiskSpace,
    /// Whether the entries committed before the restart have been applied again.
    pub(crate) recovered: AtomicBool,
    /// Cancelled when this replica shuts down.
    pub(crate) shutdown: CancellationToken,
    /// Set when the Raft engine is being stopped.
    pub(crate) is_stopped: AtomicBool,
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    transfer: u64,
    file: SnapshotFile,
    length: u64,
}

impl RaftListener {
    /// Time since the last message of the leader `node`.
    pub(crate) fn leader_contact_age(&self, node: u64, now: Instant) -> Option<Duration> {
        let received = *self.last_leader_contact.lock();
        let (_, at) = received.filter(|(leader, _)| *leader == node)?;
        Some(now.saturating_duration_since(at))
    }

    /// Handles a message. Installing a snapshot may take `snapshot_timeout`, anything else as long
    /// as the sender waits.
    pub async fn handle_rpc(
        &self,
        rpc: Rpc,
        request: Request<ClientBody>,
        from: IpAddr,
    ) -> Result<ApiResponse, ApiError> {
        self.check_envelope(rpc, request.headers(), from)?;
        self.check_participation(rpc)?;
        let sender = parse_node_header(request.headers(), &rpc::FROM).unwrap_or_default();
        let query = request.uri().query().unwrap_or_default().to_owned();
        let timeout = match rpc {
            Rpc::Snapshot => self.client.limits.snapshot_timeout.get(),
            _ => self.client.limits.rpc_timeout.get().saturating_mul(2),
        };
        let links = &self.client.peers.links;
        let key = "twice raft.message_size";
        let body = links.receive_body(request.into_body(), self.body_size, key, timeout).await?;
        if body.len() > MAX_CONTROL_MESSAGE
            && rpc != Rpc::Transfer
            && self.space.is_write_blocked(sys::now())
        {
            // Rejected, because openraft would buffer the entries in memory. The sender retries.
            return Err(ApiError::new(ErrorCode::DiskFull, "the disk of this replica is full"));
        }
        let result = match rpc {
            Rpc::Append => self.handle_append(sender, &body).await,
            Rpc::Vote => json_response(self.raft.vote(self.parse_vote_request(&body)?).await),
            Rpc::PreVote => {
                json_response(self.raft.pre_vote(self.parse_vote_request(&body)?).await)
            }
            Rpc::Snapshot => self.receive_chunk(&query, body).await,
            Rpc::Install => self.handle_install(parse_body(&body)?).await,
            Rpc::Transfer if self.shutdown.is_cancelled() => {
                // Declines leadership while shutting down, as when all replicas stop together.
                let offer: TransferLeaderRequest<TypeConfig> = parse_body(&body)?;
                let expected = offer.last_log_id().cloned();
                let rejection = TransferLeaderError::LogNotFlushed { expected, actual: None };
                Ok(json(StatusCode::OK, &TransferLeaderResponse::<TypeConfig>::Err(rejection)))
            }
            Rpc::Transfer => {
                let transferred = self.raft.handle_transfer_leader(parse_body(&body)?).await;
                transferred
                    .map_err(fatal_error)
                    .map(|transferred| json(StatusCode::OK, &transferred))
            }
            Rpc::ReadIndex => self.handle_read_index(&parse_body(&body)?).await,
            Rpc::Identity => self.handle_identity().await,
        };
        result.map(|mut response| {
            response.headers_mut().insert(version::READS, version::VERSION.into());
            response
        })
    }

    fn check_envelope(&self, rpc: Rpc, headers: &HeaderMap, from: IpAddr) -> Result<(), ApiError> {
        authenticate_replica(self.secret.as_ref(), headers, from)?;
        let misdirected = |detail: String| Err(ApiError::new(ErrorCode::Misdirected, detail));
        let node = self.client.node;
        let to = parse_node_header(headers, &rpc::TO);
        if to != Some(node) && (rpc != Rpc::Identity || to.is_some()) {
            return misdirected(format!("this is node {node}, not {to:?}"));
        }
        let ours = self.client.machine.cluster();
        let theirs = headers.get(rpc::CLUSTER);
        if let (Some(ours), Some(theirs)) = (ours, theirs)
            && theirs.as_bytes() != hex::encode(&ours).as_bytes()
        {
            return misdirected(format!("this node belongs to the cluster {}", hex::encode(&ours)));
        }
        if parse_node_header(headers, &rpc::FROM).is_none() {
            return Err(ApiError::new(ErrorCode::BadRequest, "sender missing"));
        }
        static LOGGED: Once = Once::new(); // logged once, since the leader repeats its messages
        let holds = version::parse_header(headers, &version::HOLDS);
        let reads = version::VERSION;
        if holds > reads {
            let detail = format!(
                "the cluster has changes of a newer Meridian (version {holds}, this replica reads \
                 {reads}): upgrade this replica"
            );
            LOGGED.call_once(|| {
                tracing::error!(
                    holds,
                    reads,
                    "messages of a newer Meridian refused: upgrade this replica"
                )
            });
            return Err(ApiError::new(ErrorCode::NotOffered, detail));
        }
        Ok(())
    }

    /// Rejects messages that this replica does not handle now.
    fn check_participation(&self, rpc: Rpc) -> Result<(), ApiError> {
        let not_ready = |why: String| Err(ApiError::new(ErrorCode::NotReady, why));
        if self.is_stopped.load(Ordering::Relaxed) && rpc != Rpc::Transfer {
            return not_ready("this replica is shutting down".to_owned());
        }
        match rpc {
            Rpc::Identity | Rpc::ReadIndex => return Ok(()),
            Rpc::Vote | Rpc::PreVote if self.client.has_outstanding_lease() => {
                return not_ready(LeaseOutstanding.to_string());
            }
            Rpc::PreVote => {
                let allowed = self.client.stalls.check_pre_vote(sys::now());
                allowed.or_else(|stalled| not_ready(stalled.to_string()))?;
            }
            _ => {}
        }
        self.client.vote_guard.check_participation().or_else(|error| not_ready(error.to_string()))
    }

    /// Parses a vote request, and checks that this replica may vote for the candidate.
    fn parse_vote_request(&self, body: &Bytes) -> Result<VoteRequest<TypeConfig>, ApiError> {
        let request: VoteRequest<TypeConfig> = parse_body(body)?;
        let to_error = |error: VoteRejection| ApiError::new(ErrorCode::NotReady, error.to_string());
        self.client.vote_guard.check_vote(request.last_log_id).map_err(to_error)?;
        Ok(request)
    }

    async fn handle_append(&self, sender: u64, body: &Bytes) -> Result<ApiResponse, ApiError> {
        let request: AppendEntriesRequest<TypeConfig> = parse_body(body)?;
        let appended = self.raft.append_entries(request).await.map(|result| match result {
            Ok(_) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        });
        if let Ok(AppendResponse::Success | AppendResponse::Conflict) = &appended {
            let received = Some((sender, sys::now()));
            *self.last_leader_contact.lock() = received;
            self.client.stalls.record_contact();
        }
        json_response(appended)
    }

    /// Marks that all entries committed before the restart are applied.
    pub(crate) fn set_recovered(&self) {
        self.recovered.store(true, Ordering::Relaxed);
    }

    /// Whether reads may rely on this replica. A restarted leader knows only the committed index on
    /// its disk, which may be lower than the one it announced. Until its whole log is committed
    /// again, its read index lies in the past.
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovered.load(Ordering::Relaxed)
    }

    async fn handle_read_index(&self, query: &ReadIndexRequest) -> Result<ApiResponse, ApiError> {
        if !self.has_recovered() {
            return Ok(json(StatusCode::OK, &ReadIndexResponse::No));
        }
        let timeout = Duration::from_millis(query.patience_ms);
        let option = linearizer_option(query.freshness, timeout);
        let response = match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                ReadIndexResponse::At { log: *linearizer.read_log_id().log_id(), term: self.term() }
            }
            Err(RaftError::APIError(_)) => ReadIndexResponse::No,
            Err(RaftError::Fatal(error)) => return Err(fatal_error(error)),
        };
        Ok(json(StatusCode::OK, &response))
    }

    fn term(&self) -> u64 {
        use openraft::async_runtime::watch::WatchReceiver;
        self.raft.metrics().borrow_watched().current_term
    }

    async fn handle_identity(&self) -> Result<ApiResponse, ApiError> {
        let pristine = !is_initialized(&self.raft).await.map_err(fatal_error)?;
        let leader = self.raft.current_leader().await;
        let forgetful = self.client.vote_guard.may_have_lost_entries();
        let held = read_raft_state(&self.raft, move |state| LogReport {
            vote: *state.vote_ref(),
            last: state.log_ids.last().copied(),
            committed: state.cluster_committed().max(state.local_committed()).copied(),
            forgetful,
        });
        let held = held.await.map_err(fatal_error)?;
        let name = self.name.clone();
        let node = self.client.node;
        let reads = version::VERSION;
        Ok(json(StatusCode::OK, &ReplicaInfo { name, node, pristine, leader, reads, held }))
    }

    async fn receive_chunk(&self, query: &str, bytes: Bytes) -> Result<ApiResponse, ApiError> {
        let number = |name: &str| find_params(query, name).next()?.value?.parse::<u64>().ok();
        let bad = |detail: &str| ApiError::new(ErrorCode::BadRequest, detail);
        let (transfer, offset) = number("transfer")
            .zip(number("offset"))
            .ok_or_else(|| bad("transfer or offset missing"))?;
        let mut receiving = self.receiving.lock().await;
        if receiving.as_ref().is_none_or(|old| old.transfer != transfer) {
            if offset != 0 {
                return Err(bad("earlier chunks missing: start again"));
            }
            let dir = self.dir.clone();
            let created = run_blocking(move || SnapshotFile::create(&dir, "received")).await?;
            *receiving = Some(IncomingSnapshot { transfer, file: created, length: 0 });
        }
        let Some(current) = receiving.as_mut() else { return Err(bad("no transfer in progress")) };
        if offset != current.length {
            return Err(bad("unexpected chunk: start again"));
        }
        let file = current.file.clone();
        let len = bytes.len();
        run_blocking(move || file.write(offset, &bytes)).await?;
        current.length = offset.saturating_add(u64::try_from(len).unwrap_or(u64::MAX));
        Ok(json(StatusCode::OK, &()))
    }

    async fn handle_install(&self, request: InstallRequest) -> Result<ApiResponse, ApiError> {
        let received = {
            let mut receiving = self.receiving.lock().await;
            receiving.take_if(|received| {
                received.transfer == request.transfer && received.length == request.length
            })
        };
        let Some(IncomingSnapshot { file, .. }) = received else {
            let detail = "snapshot incomplete: start again";
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        };
        let bytes = request.length;
        tracing::info!(file = %file.path().display(), bytes, "snapshot received");
        self.client.metrics.snapshots.inc();
        let synced = file.clone();
        run_blocking(move || synced.sync()).await?;
        let snapshot = SnapshotOf::<TypeConfig, _> { meta: request.meta, snapshot: file };
        let installed = self.raft.install_full_snapshot(request.vote, snapshot).await;
        installed.map_err(fatal_error).map(|response| json(StatusCode::OK, &response))
    }
}

/// The read option of openraft for this freshness.
pub(crate) fn linearizer_option(freshness: Freshness, timeout: Duration) -> LinearizerOption {
    match freshness {
        Freshness::ReadIndex => {
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout)
        }
        Freshness::Lease => LinearizerOption::from(ReadPolicy::LeaseRead),
        Freshness::Bounded(ms) => {
            LinearizerOption::new(Some(Duration::from_millis(ms)), true).with_wait_timeout(timeout)
        }
    }
}

/// Runs disk work outside the async threads.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let write_error = |error: std::io::Error| {
        tracing::error!(%error, "could not receive a snapshot");
        ApiError::new(ErrorCode::Internal, "could not write the snapshot")
    };
    let result = sys::blocking(work).await;
    result.unwrap_or_else(|error| Err(std::io::Error::other(error))).map_err(write_error)
}

fn parse_body<T: DeserializeOwned>(body: &Bytes) -> Result<T, ApiError> {
    rpc::decode_body(body)
        .map_err(|error| ApiError::new(ErrorCode::BadRequest, format!("the body: {error}")))
}

fn json_response<T: Serialize>(
    result: Result<T, RaftError<TypeConfig>>,
) -> Result<ApiResponse, ApiError> {
    match result {
        Ok(result) => Ok(json(StatusCode::OK, &result)),
        Err(RaftError::Fatal(error)) => Err(fatal_error(error)),
        Err(RaftError::APIError(never)) => match never {},
    }
}

/// Converts a fatal openraft error: the engine stopped, or its disk failed.
fn fatal_error(error: Fatal<TypeConfig>) -> ApiError {
    if !matches!(error, Fatal::Stopped) {
        tracing::warn!(%error, "raft stopped on this replica");
    }
    ApiError::new(ErrorCode::NotReady, "raft stopped on this replica: see its log")
}
