//! Follows the control plane: polls one replica for the edges, and the next one if it fails or is
//! isolated from the others.
//!
//! One request to `GET /v1/edges` is enough: each edge includes the state of its region, and a
//! single answer is consistent. Any replica answers with its own state, so a failover of clients
//! does not depend on a leader or an election.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{AUTHORIZATION, ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use meridian_config::control::Front;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::client::pool::Pool;
use meridian_control_node::client::request::CONSISTENCY;
use meridian_control_node::client::{ApiClient, CallError};
use meridian_control_node::sys;
use meridian_control_node::tokens::{bearer_of, secret_in};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::Edges;
use meridian_control_wire::front_tls::{FrontTls, LocalHosts};
use meridian_control_wire::observation::Observers;
use tokio_util::sync::CancellationToken;

use crate::door::Door;
use crate::error::NodeError;

/// The local state of a replica is enough: a quorum read might wait for an election.
const LEVEL: HeaderValue = HeaderValue::from_static("local");

/// The largest answer about certificates: some thousand sites.
const CERTIFICATES: usize = 64 << 20;
/// How often the control plane is asked for which hosts this node makes certificates.
const HOSTS: Duration = Duration::from_secs(1);
/// What the log shows of an answer that cannot be used, in characters.
const SHOWN: usize = 500;

/// Why a poll failed.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("{address}: {source}")]
    Call { address: Address, source: CallError },
    #[error("{address} answered {status}")]
    Status { address: Address, status: StatusCode },
    #[error("{address} did not return a list of edges: {source}")]
    Nonsense { address: Address, source: serde_json::Error },
}

/// Minimum time limit for an answer, which is otherwise two poll intervals. It is longer after a
/// round without any answer, since all replicas may be slow.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);

/// The same until the first answer: a new process has no connection yet, and no edges to go on with.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// A longer timeout is halved after this many answers in a row. Each timeout costs a new TLS
/// handshake, which makes a busy machine slower still.
const ANSWERS_TO_SPEED_UP: u32 = 50;

/// The timeout doubles at most this often.
const MAX_DOUBLINGS: u32 = 5;

/// Polls until `stop`. Cancel-safe.
pub(crate) async fn follow(door: Arc<Door>, stop: CancellationToken) {
    let mut follower = Follower::default();
    let forever = async {
        let mut replicas = Vec::new();
        loop {
            if *door.replicas.borrow() != replicas {
                replicas.clone_from(&door.replicas.borrow());
                follower.pool.clear(); // it may lead to a removed replica
            }
            follower.poll(&door, &replicas).await;
            door.identity.look();
            tokio::time::sleep(sys::jittered(door.config.poll.get())).await;
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// Whether this answer is good enough to skip the other replicas.
fn is_certain(edges: &Edges) -> bool {
    !edges.recovering && edges.observers.is_none_or(Observers::are_enough)
}

/// The next replica, and the open connection to it.
#[derive(Default)]
struct Follower {
    at: usize,
    pool: Pool,
    /// Consecutive rounds without an answer: only the first and the recovery are logged.
    failed: u32,
    /// How often the timeout is doubled.
    doublings: u32,
    /// Answers since that changed.
    answers: u32,
    /// The tag of what the control plane told last about certificates.
    told: Option<HeaderValue>,
    /// How new that was.
    newest: (u64, u64),
    /// Whether it was logged that it tells nothing.
    has_warned: bool,
    /// When it was asked last for which hosts this node makes certificates.
    asked_for_hosts: Option<Instant>,
}

impl Follower {
    /// One round: asks each replica at most once, until one answers that is connected to enough
    /// others. If there is none, uses the answer of an isolated replica.
    async fn poll(&mut self, door: &Arc<Door>, replicas: &[(NodeName, Address)]) {
        let (mut last, mut cut_off) = (None, None);
        for _ in replicas {
            let Some((name, address)) = replicas.get(self.at % replicas.len()) else {
                break;
            };
            match self.ask(door, address).await {
                Ok(edges) if is_certain(&edges) => {
                    self.reached(door, name, edges);
                    self.ask_for_certificates(door, address).await;
                    self.ask_for_local_hosts(door, address).await;
                    return;
                }
                Ok(edges) => cut_off = Some((name, edges)),
                Err(error) => {
                    tracing::debug!(replica = %name, %error, "poll failed");
                    last = Some(error);
                }
            }
            self.at = self.at.wrapping_add(1);
            self.pool.clear();
        }
        if let Some((name, edges)) = cut_off {
            self.reached(door, name, edges);
            return;
        }
        door.metrics.poll_failures.inc();
        if let Some(error) = last.filter(|_| self.failed == 0) {
            tracing::warn!(%error, "no replica answers; continuing with the last known edges");
        }
        self.failed = self.failed.saturating_add(1);
        (self.doublings, self.answers) = ((self.doublings + 1).min(MAX_DOUBLINGS), 0);
    }

    fn reached(&mut self, door: &Door, name: &NodeName, edges: Edges) {
        door.metrics.polls.inc();
        if std::mem::take(&mut self.failed) > 0 {
            tracing::info!(replica = %name, "control plane reachable again");
        }
        self.answers += 1;
        if self.answers >= ANSWERS_TO_SPEED_UP {
            (self.doublings, self.answers) = (self.doublings.saturating_sub(1), 0);
        }
        door.learn(edges);
    }

    async fn ask(&self, door: &Door, address: &Address) -> Result<Edges, PollError> {
        let is_first = door.view.load().received.is_none();
        let min = if is_first { FIRST_TIMEOUT } else { MIN_TIMEOUT };
        let patience = door.config.poll.get().saturating_mul(2).max(min);
        let patience = patience.saturating_mul(2_u32.saturating_pow(self.doublings));
        let limit = patience.min(door.config.limits.call_timeout.get());
        let most = door.config.limits.body_size.to_usize();
        let mut request = read_request(door, "/v1/edges");
        request.headers_mut().insert(CONSISTENCY, LEVEL);
        let answer = self
            .get(door, address, request, most, limit)
            .await
            .map_err(|source| PollError::Call { address: address.clone(), source })?;
        if answer.status() != StatusCode::OK {
            let status = answer.status();
            return Err(PollError::Status { address: address.clone(), status });
        }
        serde_json::from_slice(answer.body())
            .map_err(|source| PollError::Nonsense { address: address.clone(), source })
    }

    async fn get(
        &self,
        door: &Door,
        address: &Address,
        request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let client = ApiClient::with_identity(address.as_str(), &door.identity, NodeRole::Control);
        self.pool.call(address.as_str(), &client, request, max_size, sys::now() + timeout).await
    }

    /// Takes over certificates and answers for CAs that have changed. The last ones stay if there is no answer.
    async fn ask_for_certificates(&mut self, door: &Arc<Door>, address: &Address) {
        let Some(ordered) = &door.ordered else { return };
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/v1/tls");
        request.headers_mut().insert(AUTHORIZATION, ordered.proof_of_seal());
        if let Some(told) = &self.told {
            request.headers_mut().insert(IF_NONE_MATCH, told.clone());
        }
        let timeout = door.config.limits.call_timeout.get();
        let answer = match self.get(door, address, request, CERTIFICATES, timeout).await {
            Ok(answer) if answer.status() == StatusCode::NOT_MODIFIED => return,
            Ok(answer) => answer,
            Err(error) => return tracing::debug!(%error, "cannot request certificates"),
        };
        let FrontTls { position, sealed } = match serde_json::from_slice(answer.body()) {
            Ok(told) if answer.status() == StatusCode::OK => told,
            _ => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    let said = String::from_utf8_lossy(answer.body());
                    let said: String = said.chars().take(SHOWN).collect();
                    tracing::warn!(%address, %said, "the control plane refuses to send certificates to this node");
                }
                return;
            }
        };
        self.has_warned = false;
        if position < self.newest {
            return tracing::debug!(%address, "this replica has only older certificates");
        }
        self.newest = position;
        ordered.learn(sealed);
        if door.tls.is_some() {
            let door = Arc::clone(door);
            let show = move || {
                if let (Some(ordered), Some((tls, _))) = (&door.ordered, &door.tls) {
                    ordered.show(&tls.shown);
                }
            };
            if let Err(error) = sys::blocking(show).await {
                tracing::error!(%error, "cannot install new certificates");
            }
        }
        self.told = answer.headers().get(ETAG).cloned();
    }

    /// Has the local authority make certificates for sites that want theirs from there. The last ones stay if there is
    /// no answer.
    async fn ask_for_local_hosts(&mut self, door: &Door, address: &Address) {
        let config = door.config.tls.as_ref();
        let has_authority = config.is_some_and(|tls| tls.local_authority.is_some());
        let Some((tls, _)) = door.tls.as_ref().filter(|_| has_authority) else { return };
        let now = sys::now();
        if self.asked_for_hosts.is_some_and(|at| now.saturating_duration_since(at) < HOSTS) {
            return;
        }
        self.asked_for_hosts = Some(now);
        let request = read_request(door, "/v1/tls/hosts");
        let limits = &door.config.limits;
        let max_size = limits.body_size.to_usize();
        let answer = self.get(door, address, request, max_size, limits.call_timeout.get()).await;
        let answer = answer.ok().filter(|answer| answer.status() == StatusCode::OK);
        match answer.map(|answer| serde_json::from_slice::<LocalHosts>(answer.body())) {
            Some(Ok(told)) => tls.shown.make_for(told.hosts.into_iter().collect()),
            _ => tracing::debug!(%address, "cannot request the hosts with local certificates"),
        }
    }
}

/// A GET with the token of `token_file`, if there is one.
fn read_request(door: &Door, path: &'static str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static(path);
    request
        .headers_mut()
        .extend(door.read_token.lock().clone().map(|token| (AUTHORIZATION, token)));
    request
}

/// The `Authorization` for replicas that require a read token. Blocks.
pub(crate) fn read_token(config: &Front) -> Result<Option<HeaderValue>, NodeError> {
    let Some(file) = &config.token_file else { return Ok(None) };
    let broken = |why| NodeError::Secret { key: "token_file", file: file.clone(), why };
    Ok(bearer_of(&secret_in(file).map_err(broken)?))
}
