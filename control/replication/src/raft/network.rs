//! Sends messages to other replicas: the network layer of openraft, over HTTP to `[peers]`.
//!
//! # Invariants
//! - Every message has a deadline. Votes, pre-votes and acknowledgements are valid only if the
//!   other replica confirmed them.
//! - The size of a message is limited; longer content is split.
//! - The committed index is sent with the next entries, or alone after [`COMMIT_NOTICE_DELAY`].

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, StatusCode};
use meridian_config::control::raft::Raft as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::replica_names::record_name;
use meridian_control_node::sys;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;

use crate::machine::Machine;
use crate::metrics::RaftMetrics;
use crate::net::replica_client::{CallError, ReplicaClient};
use crate::raft::rpc::{self, AppendResponse, Envelope, InstallRequest, Rpc};
use crate::raft::snapshot::SnapshotFile;
use crate::raft::stalls::Stalls;
use crate::raft::types::{Replica, TypeConfig};
use crate::raft::vote_guard::VoteGuard;
use crate::version::{self, PeerVersions};

/// Max size of a response.
const MAX_RESPONSE_SIZE: usize = 64 << 10;

/// How long a new committed index waits to be sent along with further entries. A separate message
/// would cost both sides as much as another purge, and a client that purges sequentially sends the
/// next one within this time.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(1);

/// Sends messages to other replicas.
#[derive(Debug)]
pub struct PeerClient {
    pub(crate) node: u64,
    pub peers: Arc<ReplicaClient>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) limits: Limits,
    pub(crate) bearer: Option<HeaderValue>,
    pub(crate) metrics: Arc<RaftMetrics>,
    /// End of the time in which a leader may still hold a lease that this replica granted before
    /// its restart. Until then it neither votes nor becomes a candidate. `None` if it never voted.
    pub(crate) lease_until: Option<Instant>,
    /// The versions that other members can read.
    pub(crate) peer_versions: PeerVersions,
    /// Restricts voting while this replica may have lost log entries.
    pub(crate) vote_guard: VoteGuard,
    pub(crate) stalls: Stalls,
    /// The last log entry when a write of this leader last timed out.
    pub(crate) overdue_index: AtomicU64,
}

/// This replica does not vote yet.
#[derive(Debug, thiserror::Error)]
#[error("not voting yet: a leader may still hold a lease granted before this restart")]
pub(crate) struct LeaseOutstanding;

/// Why a message got no valid response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{name} answered {status}: {what}")]
    Status { name: NodeName, status: StatusCode, what: String },
    #[error("{name} sent an invalid answer: {source}")]
    InvalidResponse { name: NodeName, source: serde_json::Error },
}

impl PeerClient {
    /// How recent the last contact must be for a write to go ahead without a check. A check lets a
    /// replica that was just cut off refuse the write, whose result would be unknown otherwise. At
    /// a distance it would double the time of every write, so it waits for a missed heartbeat.
    pub(crate) fn find_max_silence(&self, is_distant: bool) -> Duration {
        let heartbeat = self.limits.heartbeat.get();
        if is_distant { heartbeat * 2 } else { heartbeat / 4 }
    }

    /// Whether a leader may still hold a lease from before the restart.
    pub(crate) fn has_outstanding_lease(&self) -> bool {
        #[cfg(feature = "simulation")]
        if crate::fault_injection::is_active(crate::fault_injection::InjectedFault::LeaseIgnored) {
            return false;
        }
        self.lease_until.is_some_and(|until| sys::now() < until)
    }

    /// Sends `body` to the replica `name`, which must be the node `to`, and returns its response.
    /// `limit` is as in [`ReplicaClient::call`].
    pub(crate) async fn send_rpc<T: DeserializeOwned>(
        &self,
        name: &NodeName,
        to: Option<u64>,
        rpc: Rpc,
        query: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<T, RpcError> {
        let result = self.call(name, to, rpc, query, body, limit).await;
        if let Err(error) = &result {
            self.metrics.count_failure(name);
            tracing::debug!(%error, peer = %name, rpc = rpc.path_segment(), "no answer from replica");
        }
        result
    }

    async fn call<T: DeserializeOwned>(
        &self,
        name: &NodeName,
        to: Option<u64>,
        rpc: Rpc,
        query: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<T, RpcError> {
        let from = self.node;
        let bearer = self.bearer.as_ref();
        let (_, required_version) = self.machine.versions();
        let envelope =
            Envelope { to, from, cluster: self.machine.cluster(), required_version, bearer };
        let request = rpc::build_request(rpc, query, envelope, body);
        let response = self.peers.call(name, request, MAX_RESPONSE_SIZE, limit).await?;
        if response.status() != StatusCode::OK {
            let status = response.status();
            let what = String::from_utf8_lossy(response.body());
            let name = name.clone();
            let what = what.chars().take(200).collect();
            return Err(RpcError::Status { name, status, what });
        }
        if let Some(node) = to {
            self.peer_versions
                .record(node, version::parse_header(response.headers(), &version::READS));
        }
        rpc::decode_body(response.body())
            .map_err(|source| RpcError::InvalidResponse { name: name.clone(), source })
    }
}

/// Creates the connections to other members.
#[derive(Debug)]
pub(crate) struct ConnectionFactory(pub(crate) Arc<PeerClient>);

impl RaftNetworkFactory<TypeConfig> for ConnectionFactory {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &Replica) -> PeerConnection {
        record_name(target, &node.name);
        PeerConnection { client: Arc::clone(&self.0), target, name: node.name.clone() }
    }
}

/// The connection to one member.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    client: Arc<PeerClient>,
    target: u64,
    name: NodeName,
}

type RaftRpcError = RPCError<TypeConfig>;

impl PeerConnection {
    async fn request<T: DeserializeOwned>(
        &self,
        rpc: Rpc,
        body: Bytes,
        action: RPCTypes,
        limit: Duration,
    ) -> Result<T, RaftRpcError> {
        let result =
            self.client.send_rpc(&self.name, Some(self.target), rpc, "", body, limit).await;
        result.map_err(|error| self.map_error(error, action))
    }

    /// Converts an error for openraft, which then backs off from this member.
    fn map_error(&self, error: RpcError, action: RPCTypes) -> RaftRpcError {
        match error {
            RpcError::Call(CallError::TimedOut { limit, .. }) => {
                let id = self.client.node;
                let target = self.target;
                RPCError::Timeout(Timeout { action, id, target, timeout: limit })
            }
            RpcError::Call(error @ (CallError::NoAddress { .. } | CallError::Connect { .. })) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            RpcError::Call(
                error @ (CallError::ConnectionLost { .. } | CallError::TooLarge { .. }),
            ) => RPCError::Network(NetworkError::new(&error)),
            error @ (RpcError::Status { .. } | RpcError::InvalidResponse { .. }) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }

    /// Sends a vote or pre-vote request.
    async fn request_vote(
        &self,
        rpc: Rpc,
        request: &VoteRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        if self.client.has_outstanding_lease() {
            return Err(RPCError::Unreachable(Unreachable::new(&LeaseOutstanding)));
        }
        if let Err(rejection) = self.client.vote_guard.check_vote(request.last_log_id) {
            return Err(RPCError::Unreachable(Unreachable::new(&rejection)));
        }
        self.request(rpc, rpc::encode_body(request), RPCTypes::Vote, limit).await
    }

    /// Sends a snapshot in chunks, and then requests its installation. Each step has its own timeout,
    /// so that a snapshot of any size arrives over a narrow link.
    async fn send_snapshot(
        &self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let limits = &self.client.limits;
        let transfer = sys::random_u64();
        let chunk_size = limits.message_size.to_usize();
        let file = snapshot.snapshot;
        let io_error = |error: std::io::Error| StreamingError::Network(NetworkError::new(&error));
        let length = file.len().map_err(io_error)?;
        let mut offset = 0;
        while offset < length {
            let from = file.clone();
            let read = sys::blocking(move || from.read(offset, chunk_size)).await;
            let bytes = read.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            let bytes = bytes.map_err(io_error)?;
            if bytes.is_empty() {
                break;
            }
            let len = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            let query = format!("?transfer={transfer}&offset={offset}");
            let part = Bytes::from(bytes);
            let limit = limits.rpc_timeout.get().max(limits.snapshot_timeout.get() / 10);
            let result = self
                .client
                .send_rpc::<()>(&self.name, Some(self.target), Rpc::Snapshot, &query, part, limit)
                .await;
            result.map_err(|error| self.map_error(error, RPCTypes::InstallSnapshot))?;
            offset += len;
        }
        let install = InstallRequest { transfer, length, vote, meta: snapshot.meta };
        let limit = limits.snapshot_timeout.get();
        let body = rpc::encode_body(&install);
        Ok(self.request(Rpc::Install, body, RPCTypes::InstallSnapshot, limit).await?)
    }
}

type Append = AppendEntriesRequest<TypeConfig>;

/// The results of a stream of append messages.
type AppendResults<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RaftRpcError>>;

/// Drops messages without entries if a later one within [`COMMIT_NOTICE_DELAY`] includes their content.
fn coalesce_appends(input: impl Stream<Item = Append> + Unpin) -> impl Stream<Item = Append> {
    stream::unfold(input.fuse(), async |mut input| {
        let mut message = input.next().await?;
        if message.entries.is_empty() {
            let until = (sys::now() + COMMIT_NOTICE_DELAY).into();
            // Cancel safe: an unfinished message stays in the stream.
            while message.entries.is_empty()
                && let Ok(Some(later)) = tokio::time::timeout_at(until, input.next()).await
            {
                message = later;
            }
        }
        Some((message, input))
    })
}

impl RaftNetworkV2<TypeConfig> for PeerConnection {
    type SnapshotData = SnapshotFile;

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RaftRpcError>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, Box::pin(coalesce_appends(input)), option)
    }

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RaftRpcError> {
        let limits = &self.client.limits;
        // A late heartbeat is useless, but entries may have to wait for the follower's disk.
        let limit =
            if request.entries.is_empty() { option.soft_ttl() } else { limits.rpc_timeout.get() };
        let max_size = limits.message_size.to_usize();
        let mut body = rpc::encode_body(&request);
        // Halves the entries until the message fits. openraft sends what is not acknowledged.
        while body.len() > max_size && request.entries.len() > 1 {
            request.entries.truncate(request.entries.len() / 2);
            body = rpc::encode_body(&request);
        }
        let response = self.request(Rpc::Append, body, RPCTypes::AppendEntries, limit).await?;
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        match (response, request.prev_log_id) {
            (AppendResponse::Success, _) => Ok(Ok(last)),
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (AppendResponse::Conflict, Some(log_id)) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (AppendResponse::Conflict, None) => {
                let error = std::io::Error::other("a conflict before the start of the log");
                Err(RPCError::Network(NetworkError::new(&error)))
            }
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        self.request_vote(Rpc::Vote, &request, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        if let Err(stalled) = self.client.stalls.check_pre_vote(sys::now()) {
            return Err(RPCError::Unreachable(Unreachable::new(&stalled)));
        }
        self.request_vote(Rpc::PreVote, &request, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The other replica drops an unfinished transfer when the next one begins.
        tokio::select! {
            sent = self.send_snapshot(vote, snapshot) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RaftRpcError> {
        let body = rpc::encode_body(&request);
        self.request(Rpc::Transfer, body, RPCTypes::TransferLeader, option.soft_ttl()).await
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::{StreamExt, stream};
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry;

    use super::{Append, coalesce_appends};
    use crate::raft::types::TypeConfig;

    /// A message with the committed index `agreed`, with or without an entry.
    fn message(agreed: u64, has_entry: bool) -> Append {
        let leader_id = openraft::impls::leader_id_adv::LeaderId { term: 1, node_id: 1 };
        let id = |index| openraft::alias::LogIdOf::<TypeConfig> { leader_id, index };
        let entry = has_entry.then(|| RaftEntry::new(id(agreed + 1), EntryPayload::Blank));
        Append {
            vote: openraft::alias::VoteOf::<TypeConfig>::new(1, 1),
            prev_log_id: Some(id(agreed)),
            leader_commit: Some(id(agreed)),
            entries: entry.into_iter().collect(),
        }
    }

    #[tokio::test]
    async fn committed_index_travels_with_entries_or_after_a_pause() {
        // (committed, has an entry): messages that arrive together, and those sent before the next
        // arrive.
        let rounds = [
            (vec![(1, true)], (1, true)),
            (vec![(2, false), (2, true)], (2, true)),
            (vec![(3, false), (4, false)], (4, false)),
            (vec![(4, true)], (4, true)),
            (vec![(5, false)], (5, false)),
            (vec![(5, true)], (5, true)),
        ];
        let (arrive, mut arrived) = tokio::sync::mpsc::channel(2);
        let mut sent = pin!(coalesce_appends(stream::poll_fn(|task| arrived.poll_recv(task))));
        for (arriving, want) in rounds {
            for (agreed, has_entry) in arriving {
                arrive.try_send(message(agreed, has_entry)).unwrap();
            }
            let sent = sent.next().await.unwrap();
            assert_eq!((sent.leader_commit.unwrap().index, !sent.entries.is_empty()), want);
        }
        drop(arrive);
        assert!(sent.next().await.is_none());
    }
}
