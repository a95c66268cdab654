//! Exchanges operations with every other replica: immediately after a change, and periodically.
//!
//! An exchange is one request and its response, and syncs in both directions: each side sends what
//! the other is missing. Operations of third replicas are included, so that replicas without a
//! direct link get them too. A peer's last response also proves that it is alive; there is no other
//! failure detector. [`schedule`] decides when an exchange starts.
//!
//! # Invariants
//! - A message starts at a position up to which the receiver has everything, in the local arrival
//!   order: every operation follows those that it depends on.
//! - Operations that a response confirms are on that replica's disk.
//! - Peers are addressed by name through `[peers]`, so that tests can cut a link.

mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use meridian_config::control::ap::Ap;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_node::tokens::{Fingerprint, format_bearer};
use meridian_control_wire::secret::Secret;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::ap::log::Log;
use crate::ap::message::{COPY_PATH, EXCHANGE_PATH, EdgeAck, Message, MessageHeader};
use crate::ap::peer_table::PeerTable;
use crate::ap::vector::{Vector, replica_id, replica_name};
use crate::ap::writer::WriteQueue;
use crate::error::StoreError;
use crate::machine::copy;
use crate::net::replica_client::{CallError, ReplicaClient};
use crate::store::OperationError;
use crate::version::{BASE_VERSION, MemberVersions, VERSION};

/// Max bytes of the operations in a message. A single operation always fits.
const MESSAGE_SIZE: usize = 4 << 20;

/// Max size of a message, large enough for any single operation.
pub const MAX_MESSAGE_SIZE: usize = 2 * MESSAGE_SIZE + (8 << 20);

/// Min time between two reports of edge acknowledgements to a peer.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(25);

/// Tracks how far edges have applied purges, for exchange with other replicas.
pub trait AckExchange: Debug + Send + Sync {
    /// The acknowledgements that have changed since the positions in `reported`, which are updated.
    fn collect_updates(&self, reported: &mut BTreeMap<NodeName, u64>) -> Vec<EdgeAck>;
    /// Receives the acknowledgements reported by another replica; the list is empty if nothing
    /// changed.
    fn receive(&self, received: Vec<EdgeAck>);
}

/// The edge acknowledgements last reported to another replica, and when.
#[derive(Debug, Default)]
struct GossipState {
    sent_at: Option<Instant>,
    /// A report was deferred, because the last one was too recent.
    is_deferred: bool,
    reported: BTreeMap<NodeName, u64>,
}

/// Exchanges with the other replicas.
#[derive(Debug)]
pub struct Exchange {
    pub(crate) name: NodeName,
    pub(crate) log: Arc<Log>,
    pub inbox: WriteQueue,
    pub(crate) peers: Arc<ReplicaClient>,
    pub(crate) limits: Ap,
    /// Fingerprint of the replicas' shared secret. Without one, they must run on the same machine.
    pub secret: Option<Fingerprint>,
    bearer: Option<HeaderValue>,
    peer_table: Mutex<PeerTable>,
    /// The names in the peer table.
    others: watch::Sender<BTreeSet<NodeName>>,
    /// Notified when the peer table changes.
    peers_changed: watch::Sender<u64>,
    /// Notified when other replicas should be contacted immediately.
    urgent: watch::Sender<u64>,
    /// Notified when there are new operations to send.
    new_operations: watch::Sender<u64>,
    acks: OnceLock<Arc<dyn AckExchange>>,
}

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{name} answered {status}: {what}")]
    Status { name: NodeName, status: StatusCode, what: String },
    #[error("invalid message: {0}")]
    InvalidMessage(#[from] serde_json::Error),
    #[error(transparent)]
    Apply(#[from] crate::ap::draft::ApplyError),
    #[error(transparent)]
    Operation(#[from] OperationError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("read task failed: {0}")]
    TaskFailed(#[from] tokio::task::JoinError),
    #[error(
        "{name} has changes of a newer Meridian (version {found}, this replica reads {VERSION}): \
         upgrade this replica"
    )]
    Newer { name: NodeName, found: u64 },
    #[error("cannot use the copy of {name}: {source}")]
    Copy { name: NodeName, source: std::io::Error },
}

fn notify(count: &watch::Sender<u64>) {
    count.send_modify(|count| *count = count.wrapping_add(1));
}

impl Exchange {
    pub(crate) fn new(
        name: NodeName,
        others: impl IntoIterator<Item = NodeName>,
        log: Arc<Log>,
        inbox: WriteQueue,
        peers: Arc<ReplicaClient>,
        limits: Ap,
        secret: Option<&Secret>,
    ) -> Self {
        let others = BTreeSet::from_iter(others);
        let peer_table = PeerTable::new(others.clone());
        log.set_common_vector(peer_table.common_vector());
        Self {
            name,
            log,
            inbox,
            peers,
            limits,
            secret: secret.map(|secret| Fingerprint::from_secret(secret.expose())),
            bearer: secret.and_then(|secret| format_bearer(secret.expose())),
            peer_table: Mutex::new(peer_table),
            others: watch::Sender::new(others),
            peers_changed: watch::Sender::new(0),
            urgent: watch::Sender::new(0),
            new_operations: watch::Sender::new(0),
            acks: OnceLock::new(),
        }
    }

    /// Replaces the list of replicas, in a cluster that others join and leave.
    pub fn set_replicas(&self, replicas: impl IntoIterator<Item = NodeName>) {
        let others = BTreeSet::from_iter(replicas.into_iter().filter(|name| *name != self.name));
        let common = {
            let mut peer_table = self.peer_table();
            peer_table.set_peers(&others);
            peer_table.common_vector()
        };
        self.log.set_common_vector(common);
        self.others.send_replace(others);
        notify(&self.peers_changed);
    }

    /// Enables the exchange of edge acknowledgements.
    pub fn set_ack_exchange(&self, acks: Arc<dyn AckExchange>) {
        drop(self.acks.set(acks));
    }

    /// The state of the other replicas. Never held across an await.
    pub(crate) fn peer_table(&self) -> MutexGuard<'_, PeerTable> {
        self.peer_table.lock()
    }

    /// Whether the last exchange with any other replica has failed.
    pub fn has_unreachable_peer(&self) -> bool {
        self.peer_table().peers().any(|(_, peer)| peer.reachable == Some(false))
    }

    /// The newest format version that each replica can read.
    pub(crate) fn member_versions(&self) -> MemberVersions {
        let peer_table = self.peer_table();
        let peers = peer_table.peers().map(|(name, peer)| (name.clone(), peer.max_version));
        MemberVersions::new(
            peers.chain([(self.name.clone(), Some(VERSION))]),
            self.log.versions().0,
        )
    }

    /// Schedules an exchange after the batching delay, for new operations that no client waits for.
    pub(crate) fn schedule_sync(&self) {
        notify(&self.new_operations);
    }

    /// Triggers an immediate exchange with all peers, because a client is waiting.
    pub fn sync_now(&self) {
        notify(&self.urgent);
    }

    /// Waits until the peer table satisfies the predicate; `false` after the timeout.
    pub(crate) async fn wait_until(
        &self,
        predicate: impl Fn(&PeerTable) -> bool,
        timeout: Duration,
    ) -> bool {
        let mut peers_changed = self.peers_changed.subscribe();
        let satisfied = peers_changed.wait_for(|_| predicate(&self.peer_table()));
        matches!(self.peers.links.start_deadline(timeout).run(satisfied).await, Some(Ok(_)))
    }

    /// Runs one exchange. Returns whether both sides are up to date. `gossip` tracks the edge
    /// acknowledgements reported to this peer.
    async fn exchange_once(
        &self,
        name: &NodeName,
        gossip: &Mutex<GossipState>,
    ) -> Result<bool, ExchangeError> {
        let started_at = sys::now();
        let peer_vector = self.peer_table().vector(name);
        let mut message = self.build_message(peer_vector).await?;
        message.head.received = self.collect_acks(&mut gossip.lock(), started_at);
        let sent_all = message.head.whole || message.head.far;
        let peer_needs_copy = message.head.far;
        let limit = self.limits.rpc_timeout.get();
        let response = self
            .send_request(name, EXCHANGE_PATH, message.to_bytes(), MAX_MESSAGE_SIZE, limit)
            .await?;
        let Message { head, lines } = Message::parse(&response)?;
        let is_complete = head.whole;
        let needs_copy = head.far;
        self.apply_message(head, lines).await?;
        if needs_copy {
            self.fetch_copy(name, peer_needs_copy).await?;
        } else if is_complete {
            self.peer_table().record_full_sync(name, started_at);
        }
        Ok(sent_all && (is_complete || needs_copy))
    }

    fn collect_acks(&self, gossip: &mut GossipState, now: Instant) -> Vec<EdgeAck> {
        let is_due = |last| now.saturating_duration_since(last) >= GOSSIP_INTERVAL;
        gossip.is_deferred = !gossip.sent_at.is_none_or(is_due);
        let Some(acks) = self.acks.get().filter(|_| !gossip.is_deferred) else { return Vec::new() };
        let updates = acks.collect_updates(&mut gossip.reported);
        gossip.sent_at = (!updates.is_empty()).then_some(now);
        updates
    }

    /// Builds the message for a peer with this version vector.
    pub async fn build_message(&self, peer_vector: Vector) -> Result<Message, ExchangeError> {
        let log = Arc::clone(&self.log);
        // The hash chains are read before the operations, so that the header never claims
        // operations that arrived after the read.
        let chains = self.log.chains();
        let missing = if self.log.vector().count_ahead_of(&peer_vector) == 0 {
            Some((Vec::new(), true))
        } else {
            sys::blocking(move || log.read_missing(&peer_vector, MESSAGE_SIZE)).await??
        };
        let needs_copy = missing.is_none();
        let (lines, is_complete) = missing.unwrap_or_default();
        let head = MessageHeader {
            name: self.name.clone(),
            has: Vector(chains.iter().map(|(id, n, _)| (id.clone(), *n)).collect()),
            chains: chains.into_iter().map(|(id, _, chain)| (id, chain)).collect(),
            whole: is_complete,
            far: needs_copy,
            reads: VERSION,
            holds: self.log.versions().1.max(BASE_VERSION),
            received: Vec::new(),
        };
        Ok(Message { head, lines })
    }

    /// Applies a message of another replica.
    pub async fn apply_message(
        &self,
        head: MessageHeader,
        lines: Vec<Bytes>,
    ) -> Result<(), ExchangeError> {
        let MessageHeader { name, has: peer_vector, chains, received, reads, holds, .. } = head;
        if holds > VERSION {
            return Err(ExchangeError::Newer { name, found: holds });
        }
        self.peer_table().record_version(&name, reads);
        if let Some(version) = self.member_versions().newly_agreed() {
            let log = Arc::clone(&self.log);
            sys::blocking(move || log.set_agreed_version(version)).await??;
        }
        self.renew_id_if_stale(&peer_vector).await?;
        if !lines.is_empty() {
            self.inbox.apply_remote(lines).await??;
        }
        if let Some(acks) = self.acks.get() {
            acks.receive(received);
        }
        for (id, n, chain) in self.log.chains() {
            let other =
                chains.get(&id).filter(|other| peer_vector.get(&id) == n && **other != chain);
            if let Some(other) = other {
                tracing::error!(
                    replica = id, n, chain, other, peer = %name,
                    "two replicas have different operations with the same numbers: one of them \
                     uses a copy of its files, or a damaged disk"
                );
            }
        }
        let common = {
            let local = self.log.vector();
            let mut peer_table = self.peer_table();
            peer_table.record_vector(&name, peer_vector, &local);
            peer_table.common_vector()
        };
        self.log.set_common_vector(common);
        notify(&self.peers_changed);
        Ok(())
    }

    /// Switches to a new replica id if a peer has more of this replica's operations than it has
    /// itself. That means it runs on an old copy of its files, and would reuse sequence numbers.
    async fn renew_id_if_stale(&self, peer_vector: &Vector) -> Result<(), ExchangeError> {
        let id = self.log.id();
        if peer_vector.get(&id) <= self.log.vector().get(&id) {
            return Ok(());
        }
        tracing::warn!(
            replica = id,
            "other replicas have newer operations of this replica than its own files, which are an \
            old copy: it continues under a new incarnation"
        );
        let log = Arc::clone(&self.log);
        let id = replica_id(&self.name, sys::random_u64());
        sys::blocking(move || log.set_id(&id)).await??;
        Ok(())
    }

    /// Fetches a full copy of the state of `name`, whose log no longer has the operations missing
    /// here. The copy replaces the local state if it includes every local operation. If
    /// `peer_needs_copy` says that the peer cannot catch up either, the two states are merged.
    async fn fetch_copy(
        &self,
        name: &NodeName,
        peer_needs_copy: bool,
    ) -> Result<(), ExchangeError> {
        if !peer_needs_copy && !self.peer_table().vector(name).covers(&self.log.vector()) {
            return Ok(()); // send the missing operations first
        }
        tracing::warn!(peer = %name, "log too old for an exchange; fetching a complete copy");
        let max_size = self.limits.copy_size.to_usize();
        let limit = self.limits.rpc_timeout.get() * 60;
        let bytes = self.send_request(name, COPY_PATH, Bytes::new(), max_size, limit).await?;
        let log = Arc::clone(&self.log);
        let checked = bytes.clone();
        let copy_error = |source| ExchangeError::Copy { name: name.clone(), source };
        sys::blocking(move || copy::verify(&checked[..])).await?.map_err(copy_error)?;
        let apply = move || {
            if peer_needs_copy { log.merge_copy(&bytes[..]) } else { log.install_copy(&bytes[..]) }
        };
        sys::blocking(apply).await??;
        Ok(())
    }

    async fn send_request(
        &self,
        name: &NodeName,
        target: &'static str,
        body: Bytes,
        max_size: usize,
        limit: Duration,
    ) -> Result<Bytes, ExchangeError> {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = http::Uri::from_static(target);
        if let Some(bearer) = &self.bearer {
            request.headers_mut().insert(AUTHORIZATION, bearer.clone());
        }
        let response: Response<Bytes> = self.peers.call(name, request, max_size, limit).await?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(response.into_body());
        }
        let what = String::from_utf8_lossy(response.body()).chars().take(200).collect();
        Err(ExchangeError::Status { name: name.clone(), status, what })
    }

    /// Waits until every peer has been contacted once or found unreachable, so that a stale local
    /// log is detected, if possible, before sequence numbers are reused.
    pub(crate) async fn wait_for_first_contact(&self) {
        let is_probed =
            |peer_table: &PeerTable| peer_table.peers().all(|(_, peer)| peer.reachable.is_some());
        if !is_probed(&self.peer_table()) {
            self.wait_until(is_probed, self.limits.rpc_timeout.get()).await;
        }
    }

    /// Fetches everything that the other replicas had at `since`, and returns whether that
    /// succeeded. Does not wait for a replica whose last exchange has failed.
    pub async fn sync_with_all(&self, since: Instant) -> bool {
        let is_settled = |table: &PeerTable| {
            table
                .peers()
                .all(|(_, peer)| peer.synced_at >= Some(since) || peer.reachable == Some(false))
        };
        if !is_settled(&self.peer_table()) {
            self.sync_now();
            self.wait_until(is_settled, self.limits.quorum_timeout.get()).await;
        }
        let table = self.peer_table();
        table.count_synced_since(since) == table.replica_count()
    }

    /// Waits until this replica has everything that `count` replicas, including itself, had at
    /// `since`.
    pub(crate) async fn wait_for_sync(&self, since: Instant, count: usize) -> bool {
        let is_synced = |peer_table: &PeerTable| peer_table.count_synced_since(since) >= count;
        if is_synced(&self.peer_table()) {
            return true;
        }
        self.sync_now();
        self.wait_until(is_synced, self.limits.quorum_timeout.get()).await
    }
}

/// Whether the replica `id` belongs to `name`.
pub(crate) fn is_id_of(id: &str, name: &NodeName) -> bool {
    !id.is_empty() && replica_name(id) == name.as_str()
}
