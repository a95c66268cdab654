//! Exchanges operations with every other replica: at once after a change, and periodically.
//!
//! An exchange is one request and its answer, in both directions: each side sends what the other
//! lacks. Operations of third replicas are included, so that replicas without a direct link get
//! them too. A peer's last answer also proves that it is alive; there is no other failure detector.
//!
//! # Invariants
//! - A message starts at a position before which the receiver lacks nothing, in the order of
//!   arrival here: every operation follows those that it depends on.
//! - Operations that an answer confirms are on that replica's disk.
//! - Peers are addressed by name through `[peers]`, so that tests can cut a link.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use meridian_config::control::ap::Ap;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_node::tokens::{Fingerprint, bearer_of};
use meridian_control_wire::secret::Secret;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::error::StoreError;
use crate::net::replica_client::{CallError, Peers};
use crate::replication::ap::log::Log;
use crate::replication::ap::message::{COPY, EXCHANGE, EdgeAck, Head, Message};
use crate::replication::ap::reach::Reach;
use crate::replication::ap::vector::{Vector, name_of, replica_id};
use crate::replication::ap::writer::Inbox;
use crate::replication::machine::copy;
use crate::replication::store::Denied;
use crate::replication::version::{FIRST, Readers, VERSION};

/// Minimum time between two reports about edges.
const GOSSIP: Duration = Duration::from_millis(25);

/// Operations without a waiting client are gathered for this time. So a burst causes a few hundred
/// exchanges per second, not one per operation.
const GATHER: Duration = Duration::from_millis(4);

/// Knows how far edges have applied purges.
pub(crate) trait AckExchange: Debug + Send + Sync {
    /// What has changed since the positions in `told`, which are updated.
    fn news_for(&self, reported: &mut BTreeMap<NodeName, u64>) -> Vec<EdgeAck>;
    /// Another replica reported this; an empty list if there is no news.
    fn receive(&self, received: Vec<EdgeAck>);
}

/// What another replica was told about edges, and when.
#[derive(Debug, Default)]
struct Gossiped {
    at: Option<Instant>,
    /// There is more to report, but it was too early.
    waits: bool,
    reported: BTreeMap<NodeName, u64>,
}

/// Exchanges with the other replicas.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(crate) name: NodeName,
    pub(crate) log: Arc<Log>,
    pub(crate) inbox: Inbox,
    pub(crate) peers: Arc<Peers>,
    pub(crate) limits: Ap,
    /// The replicas' secret; without one they must share a machine.
    pub(crate) secret: Option<Fingerprint>,
    bearer: Option<HeaderValue>,
    reach: Mutex<Reach>,
    /// Changes when anything new is known about another replica.
    moved: watch::Sender<u64>,
    /// Changes when other replicas should be contacted at once.
    urgent: watch::Sender<u64>,
    /// Changes when there are new operations to send.
    news: watch::Sender<u64>,
    hearsay: OnceLock<Arc<dyn AckExchange>>,
}

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{name} answered {status}: {what}")]
    Status { name: NodeName, status: StatusCode, what: String },
    #[error("invalid message: {0}")]
    Nonsense(#[from] serde_json::Error),
    #[error(transparent)]
    Gap(#[from] crate::replication::ap::draft::Gap),
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("read task failed: {0}")]
    Broke(#[from] tokio::task::JoinError),
    #[error(
        "{name} has changes of a newer Meridian (version {found}, this replica reads {VERSION}): \
         upgrade this replica"
    )]
    Newer { name: NodeName, found: u64 },
    #[error("cannot use the copy of {name}: {source}")]
    Copy { name: NodeName, source: std::io::Error },
}

fn more(count: &watch::Sender<u64>) {
    count.send_modify(|count| *count = count.wrapping_add(1));
}

impl Exchange {
    pub(crate) fn new(
        name: NodeName,
        others: impl IntoIterator<Item = NodeName>,
        log: Arc<Log>,
        inbox: Inbox,
        peers: Arc<Peers>,
        limits: Ap,
        secret: Option<&Secret>,
    ) -> Self {
        let reach = Reach::new(others);
        log.share(reach.common());
        Self {
            name,
            log,
            inbox,
            peers,
            limits,
            secret: secret.map(|secret| Fingerprint::of(secret.expose())),
            bearer: secret.and_then(|secret| bearer_of(secret.expose())),
            reach: Mutex::new(reach),
            moved: watch::Sender::new(0),
            urgent: watch::Sender::new(0),
            news: watch::Sender::new(0),
            hearsay: OnceLock::new(),
        }
    }

    /// Also exchanges reports about edges.
    pub(crate) fn govern(&self, hearsay: Arc<dyn AckExchange>) {
        drop(self.hearsay.set(hearsay));
    }

    /// What is known about other replicas. Never held across an await.
    pub(crate) fn reach(&self) -> MutexGuard<'_, Reach> {
        self.reach.lock()
    }

    /// What all replicas read.
    pub(crate) fn readers(&self) -> Readers {
        let reach = self.reach();
        let peers = reach.peers().map(|(name, peer)| (name.clone(), peer.reads));
        Readers::new(peers.chain([(self.name.clone(), Some(VERSION))]), self.log.versions().0)
    }

    /// There are new operations, but no client waits: send them soon.
    pub(crate) fn announce(&self) {
        more(&self.news);
    }

    /// A client waits: contact the other replicas at once.
    pub(crate) fn hurry(&self) {
        more(&self.urgent);
    }

    /// Waits until `holds` is true of the known state; `false` after the timeout.
    pub(crate) async fn wait(&self, holds: impl Fn(&Reach) -> bool, patience: Duration) -> bool {
        let mut moved = self.moved.subscribe();
        let held = moved.wait_for(|_| holds(&self.reach()));
        matches!(tokio::time::timeout(patience, held).await, Ok(Ok(_)))
    }

    /// Exchanges with every other replica until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let names: Vec<NodeName> = self.reach().peers().map(|(name, _)| name.clone()).collect();
        let mut tasks = JoinSet::new();
        for name in names {
            let this = Arc::clone(&self);
            tasks.spawn(async move { this.keep_up(&name).await });
        }
        // Both sides store operations before confirming them, so cancelling an exchange loses
        // nothing.
        drop(stop.run_until_cancelled(tasks.join_next()).await);
        stop.cancelled().await;
    }

    async fn keep_up(&self, name: &NodeName) {
        let (mut urgent, mut news) = (self.urgent.subscribe(), self.news.subscribe());
        let mut gossip = Gossiped::default();
        loop {
            urgent.mark_unchanged();
            news.mark_unchanged();
            let done = self.exchange(name, &mut gossip).await;
            if self.reach().reached(name, done.is_ok()) {
                match &done {
                    Ok(_) => tracing::info!(peer = %name, "replica reachable"),
                    Err(error) => {
                        tracing::warn!(%error, peer = %name, "replica unreachable");
                    }
                }
            }
            more(&self.moved);
            let interval = self.limits.interval.get();
            let pause = sys::jittered(if gossip.waits { interval.min(GOSSIP) } else { interval });
            match done {
                Ok(false) => {} // there is more to send
                Ok(true) => {
                    // Changes missed here are noticed the next time.
                    tokio::select! {
                        _ = urgent.changed() => {}
                        () = wait_for_batch(&mut news) => {}
                        () = tokio::time::sleep(pause) => {}
                    }
                }
                Err(_) => {
                    gossip = Gossiped::default(); // it is unknown what the peer received
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    /// Runs one exchange. Returns whether both sides are up to date. `gossip` tracks the reports
    /// about edges.
    async fn exchange(
        &self,
        name: &NodeName,
        gossip: &mut Gossiped,
    ) -> Result<bool, ExchangeError> {
        let asked = sys::now();
        let theirs = self.reach().has(name);
        let mut message = self.message(theirs).await?;
        let is_due = |last| asked.saturating_duration_since(last) >= GOSSIP;
        gossip.waits = !gossip.at.is_none_or(is_due);
        if let Some(hearsay) = self.hearsay.get().filter(|_| !gossip.waits) {
            gossip.at = Some(asked);
            message.head.received = hearsay.news_for(&mut gossip.reported);
        }
        let (told_all, too_far) = (message.head.whole || message.head.far, message.head.far);
        let limit = self.limits.rpc_timeout.get();
        let answer = self.request(name, EXCHANGE, message.to_bytes(), self.most(), limit).await?;
        let Message { head, lines } = Message::read(&answer)?;
        let (whole, far) = (head.whole, head.far);
        self.take(head, lines).await?;
        if far {
            self.take_copy(name, too_far).await?;
        } else if whole {
            self.reach().whole(name, asked);
        }
        Ok(told_all && (whole || far))
    }

    /// Limit of a message: every single operation fits.
    pub(crate) fn most(&self) -> usize {
        self.limits.message_size.to_usize().saturating_mul(2).saturating_add(8 << 20)
    }

    /// The message for a replica that has `theirs`.
    pub(crate) async fn message(&self, theirs: Vector) -> Result<Message, ExchangeError> {
        let (log, size) = (Arc::clone(&self.log), self.limits.message_size.to_usize());
        // The chains are read before the operations, so that they never claim too much.
        let chains = self.log.chains();
        let lacking = if self.log.vector().beyond(&theirs) == 0 {
            Some((Vec::new(), true))
        } else {
            sys::blocking(move || log.lacking(&theirs, size)).await??
        };
        let far = lacking.is_none();
        let (lines, whole) = lacking.unwrap_or_default();
        let head = Head {
            name: self.name.clone(),
            has: Vector(chains.iter().map(|(id, n, _)| (id.clone(), *n)).collect()),
            chains: chains.into_iter().map(|(id, _, chain)| (id, chain)).collect(),
            whole,
            far,
            reads: VERSION,
            holds: self.log.versions().1.max(FIRST),
            received: Vec::new(),
        };
        Ok(Message { head, lines })
    }

    /// Applies a message of another replica.
    pub(crate) async fn take(&self, head: Head, lines: Vec<Bytes>) -> Result<(), ExchangeError> {
        let Head { name, has, chains, received, reads, holds, .. } = head;
        if holds > VERSION {
            return Err(ExchangeError::Newer { name, found: holds });
        }
        self.reach().states(&name, reads);
        if let Some(version) = self.readers().news() {
            let log = Arc::clone(&self.log);
            sys::blocking(move || log.agree(version)).await??;
        }
        self.know_oneself(&has).await?;
        if !lines.is_empty() {
            self.inbox.news(lines).await??;
        }
        if let Some(hearsay) = self.hearsay.get() {
            hearsay.receive(received);
        }
        for (id, n, chain) in self.log.chains() {
            let other = chains.get(&id).filter(|other| has.of(&id) == n && **other != chain);
            if let Some(other) = other {
                tracing::error!(
                    replica = id, n, chain, other, peer = %name,
                    "two replicas have different operations with the same numbers: one of them \
                     uses a copy of its files, or a damaged disk"
                );
            }
        }
        let common = {
            let here = self.log.vector();
            let mut reach = self.reach();
            reach.record(&name, has, &here);
            reach.common()
        };
        self.log.share(common);
        more(&self.moved);
        Ok(())
    }

    /// Takes a new id if other replicas know more operations of this replica than it has itself. It
    /// then runs on an older copy of its files, and would reuse numbers.
    async fn know_oneself(&self, has: &Vector) -> Result<(), ExchangeError> {
        let id = self.log.id();
        if has.of(&id) <= self.log.vector().of(&id) {
            return Ok(());
        }
        tracing::warn!(
            replica = id,
            "other replicas have newer operations of this replica than its own files, which are an \
            old copy: it continues under a new incarnation"
        );
        let (log, id) = (Arc::clone(&self.log), replica_id(&self.name, sys::random_u64()));
        sys::blocking(move || log.rename(&id)).await??;
        Ok(())
    }

    /// Fetches a copy of the state of `name`, whose log no longer has the missing operations. It
    /// replaces the local state if it includes all of that. Otherwise both are joined, if `too_far`
    /// says that the other replica cannot catch up either.
    async fn take_copy(&self, name: &NodeName, too_far: bool) -> Result<(), ExchangeError> {
        if !too_far && !self.reach().has(name).covers(&self.log.vector()) {
            return Ok(()); // send the missing operations first
        }
        tracing::warn!(peer = %name, "log too old for an exchange; fetching a complete copy");
        let (most, limit) = (self.limits.copy_size.to_usize(), self.limits.rpc_timeout.get() * 60);
        let bytes = self.request(name, COPY, Bytes::new(), most, limit).await?;
        let (log, checked) = (Arc::clone(&self.log), bytes.clone());
        let broken = |source| ExchangeError::Copy { name: name.clone(), source };
        sys::blocking(move || copy::check(&checked[..])).await?.map_err(broken)?;
        let take = move || if too_far { log.join(&bytes[..]) } else { log.install(&bytes[..]) };
        sys::blocking(take).await??;
        Ok(())
    }

    async fn request(
        &self,
        name: &NodeName,
        target: &'static str,
        body: Bytes,
        most: usize,
        limit: Duration,
    ) -> Result<Bytes, ExchangeError> {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = http::Uri::from_static(target);
        if let Some(bearer) = &self.bearer {
            request.headers_mut().insert(AUTHORIZATION, bearer.clone());
        }
        let answer: Response<Bytes> = self.peers.call(name, request, most, limit).await?;
        let status = answer.status();
        if status == StatusCode::OK {
            return Ok(answer.into_body());
        }
        let what = String::from_utf8_lossy(answer.body()).chars().take(200).collect();
        Err(ExchangeError::Status { name: name.clone(), status, what })
    }

    /// Waits until every other replica was contacted once or found unreachable. Only then can this
    /// replica rule out reused numbers as far as possible.
    pub(crate) async fn greeted(&self) {
        let asked = |reach: &Reach| reach.peers().all(|(_, peer)| peer.reachable.is_some());
        if !asked(&self.reach()) {
            self.wait(asked, self.limits.rpc_timeout.get()).await;
        }
    }

    /// Waits until this replica has everything that `count` replicas, including itself, had at
    /// `since`.
    pub(crate) async fn heard_since(&self, since: Instant, count: usize) -> bool {
        let received = |reach: &Reach| reach.heard_since(since) >= count;
        if received(&self.reach()) {
            return true;
        }
        self.hurry();
        self.wait(received, self.limits.quorum_timeout.get()).await
    }
}

/// Waits for new operations, and for more within the gathering time.
async fn wait_for_batch(news: &mut watch::Receiver<u64>) {
    if news.changed().await.is_ok() {
        tokio::time::sleep(GATHER).await;
    }
}

/// Whether the replica `id` belongs to `name`.
pub(crate) fn belongs(id: &str, name: &NodeName) -> bool {
    !id.is_empty() && name_of(id) == name.as_str()
}
