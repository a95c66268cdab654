//! Polls one control replica for the edges, and moves to the next one if it fails or is isolated
//! from the others.
//!
//! One request to `GET /v1/edges` is enough: each edge includes the state of its region, and a
//! single response is consistent. Any replica responds with its own state, so a failover of clients
//! does not depend on a leader or an election.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{AUTHORIZATION, ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use meridian_config::control::Front;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::client::pool::Pool;
use meridian_control_client::client::request::CONSISTENCY;
use meridian_control_client::client::{ApiClient, CallError};
use meridian_control_node::error::NodeError;
use meridian_control_node::sys::{self, handover};
use meridian_control_node::tokens::{format_bearer, read_secret};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::Edges;
use meridian_control_wire::front_report::FRONT_REPORT;
use meridian_control_wire::front_tls::{FrontTls, LocalHosts};
use meridian_control_wire::observation::Observers;
use meridian_control_wire::steering::MAX_POLICIES_SIZE;
use meridian_edge_url::key_targets::KeyTargets;
use tokio_util::sync::CancellationToken;

use crate::saved_state::{load_state, save_edges, save_local_hosts};
use crate::state::FrontState;

/// The local state of a replica is enough: a quorum read might wait for an election.
const READ_LEVEL: HeaderValue = HeaderValue::from_static("local");

/// Max size of the response with the certificates: enough for a few thousand sites.
const MAX_TLS_RESPONSE: usize = 64 << 20;
/// Interval between polls for the hosts whose certificates the local CA issues.
const HOSTS_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between polls for the query policies of sites.
const POLICIES_INTERVAL: Duration = Duration::from_secs(1);
/// Max characters of an unusable response in the log.
const MAX_LOGGED_CHARS: usize = 500;

/// Why a poll failed.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("{address}: {source}")]
    Call { address: Address, source: CallError },
    #[error("{address} answered {status}")]
    Status { address: Address, status: StatusCode },
    #[error("{address} did not return a list of edges: {source}")]
    InvalidJson { address: Address, source: serde_json::Error },
}

/// Min timeout of a poll, which is otherwise two poll intervals. The timeout doubles after a round
/// without any response, since all replicas may be slow.
const MIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Min timeout until the first response: a new process has no connection yet, and perhaps no edges
/// to fall back on.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// A raised timeout is halved after this many consecutive responses. Each timeout costs a new TLS
/// handshake, which makes a busy machine slower still.
const SUCCESSES_TO_HALVE: u32 = 50;

/// Max number of times that the timeout is doubled.
const MAX_DOUBLINGS: u32 = 5;

/// Polls until `drained`. Cancel-safe.
pub(crate) async fn poll_control_plane(
    front: Arc<FrontState>,
    stop: CancellationToken,
    drained: CancellationToken,
) {
    let mut poller = Poller { stop, ..Poller::default() };
    let forever = async {
        // In an upgrade the old process continues instead: the new configuration may be at fault.
        if !handover::has_predecessor() {
            load_state(&front).await;
        }
        let mut replicas = Vec::new();
        loop {
            if *front.replicas.borrow() != replicas {
                replicas.clone_from(&front.replicas.borrow());
                poller.pool.clear(); // it may hold a connection to a removed replica
            }
            poller.poll(&front, &replicas).await;
            front.identity.refresh();
            tokio::time::sleep(sys::align_period(front.config.poll.get())).await;
        }
    };
    drained.run_until_cancelled(forever).await;
}

/// Whether this response is reliable enough to skip the other replicas.
fn is_authoritative(edges: &Edges) -> bool {
    !edges.recovering && edges.observers.is_none_or(Observers::is_majority)
}

/// The polling state: the next replica, and the open connection to it.
#[derive(Default)]
struct Poller {
    /// Ends the polls for certificates: the next process may own their directory.
    stop: CancellationToken,
    index: usize,
    pool: Pool,
    /// Consecutive rounds without a response. Only the first failure and the recovery are logged.
    failures: u32,
    /// How many times the timeout has been doubled.
    doublings: u32,
    /// Successful polls since the timeout last changed.
    successes: u32,
    /// The last list of edges and its `ETag`, so that an unchanged one is not sent again.
    last_edges: Option<(HeaderValue, Edges)>,
    /// The `ETag` of the edges in the `state` directory.
    saved_etag: Option<HeaderValue>,
    /// The `ETag` of the last response with certificates.
    tls_etag: Option<HeaderValue>,
    /// The log position (incarnation, sequence number) of the last response with certificates.
    tls_position: (u64, u64),
    /// Whether the control plane's rejection of the certificate request has been logged.
    has_warned: bool,
    /// When the hosts for the local CA were last polled.
    hosts_polled_at: Option<Instant>,
    /// Those in the `state` directory.
    saved_hosts: Option<LocalHosts>,
    /// When the query policies were last polled.
    policies_polled_at: Option<Instant>,
    /// The `ETag` of the query policies in use.
    policies_etag: Option<HeaderValue>,
}

impl Poller {
    /// Runs one round: polls each replica at most once, until one responds that is connected to
    /// enough others. If there is none, uses the response of an isolated replica.
    async fn poll(&mut self, front: &Arc<FrontState>, replicas: &[(NodeName, Address)]) {
        let mut last_error = None;
        let mut isolated = None;
        for _ in replicas {
            let Some((name, address)) = replicas.get(self.index % replicas.len()) else {
                break;
            };
            match self.fetch_edges(front, address).await {
                Ok(edges) if is_authoritative(&edges) => {
                    self.on_success(front, name, edges);
                    if !self.stop.is_cancelled() {
                        self.save_changed_edges(front).await;
                        self.sync_certificates(front, address).await;
                        self.sync_local_hosts(front, address).await;
                    }
                    self.sync_query_policies(front, address).await;
                    return;
                }
                Ok(edges) => isolated = Some((name, edges)),
                Err(error) => {
                    tracing::debug!(replica = %name, %error, "poll failed");
                    last_error = Some(error);
                }
            }
            self.index = self.index.wrapping_add(1);
            self.pool.clear();
        }
        if let Some((name, edges)) = isolated {
            self.on_success(front, name, edges);
            return;
        }
        front.metrics.poll_failures.inc();
        if let Some(error) = last_error.filter(|_| self.failures == 0) {
            tracing::warn!(%error, "no replica answers; continuing with the last known edges");
        }
        self.failures = self.failures.saturating_add(1);
        (self.doublings, self.successes) = ((self.doublings + 1).min(MAX_DOUBLINGS), 0);
    }

    async fn save_changed_edges(&mut self, front: &FrontState) {
        let etag = self.last_edges.as_ref().map(|(etag, _)| etag);
        if etag != self.saved_etag.as_ref() && !handover::is_preparing() {
            self.saved_etag = etag.cloned();
            save_edges(front).await;
        }
    }

    fn on_success(&mut self, front: &FrontState, name: &NodeName, edges: Edges) {
        front.metrics.polls.inc();
        if std::mem::take(&mut self.failures) > 0 {
            tracing::info!(replica = %name, "control plane reachable again");
        }
        self.successes += 1;
        if self.successes >= SUCCESSES_TO_HALVE {
            (self.doublings, self.successes) = (self.doublings.saturating_sub(1), 0);
        }
        front.update_edges(edges);
    }

    async fn fetch_edges(
        &mut self,
        front: &FrontState,
        address: &Address,
    ) -> Result<Edges, PollError> {
        let is_first = front.view.load().updated_at.is_none();
        let min = if is_first { FIRST_TIMEOUT } else { MIN_TIMEOUT };
        let timeout = front.config.poll.get().saturating_mul(2).max(min);
        let timeout = timeout.saturating_mul(2_u32.saturating_pow(self.doublings));
        let limit = timeout.min(front.config.limits.call_timeout.get());
        let max_size = front.config.limits.body_size.to_usize();
        let mut request = build_get(front, "/v1/edges?etag=steering");
        // The ETag does not cover the load of the edges.
        if let Some((etag, _)) = &self.last_edges
            && front.steering.load().full_at.is_none()
        {
            request.headers_mut().insert(IF_NONE_MATCH, etag.clone());
        }
        request.headers_mut().insert(CONSISTENCY, READ_LEVEL);
        let report = serde_json::to_vec(&front.build_report()).unwrap_or_default();
        if let Ok(report) = HeaderValue::try_from(report) {
            request.headers_mut().insert(FRONT_REPORT, report);
        }
        let response = self
            .send_request(front, address, request, max_size, limit)
            .await
            .map_err(|source| PollError::Call { address: address.clone(), source })?;
        if let (StatusCode::NOT_MODIFIED, Some((_, edges))) = (response.status(), &self.last_edges)
        {
            return Ok(edges.clone());
        }
        if response.status() != StatusCode::OK {
            let status = response.status();
            return Err(PollError::Status { address: address.clone(), status });
        }
        let edges: Edges = serde_json::from_slice(response.body())
            .map_err(|source| PollError::InvalidJson { address: address.clone(), source })?;
        self.last_edges = response.headers().get(ETAG).map(|etag| (etag.clone(), edges.clone()));
        Ok(edges)
    }

    async fn send_request(
        &self,
        front: &FrontState,
        address: &Address,
        request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let client = ApiClient::with_identity(address.as_str(), &front.identity, NodeRole::Control);
        self.pool.call(address.as_str(), &client, request, max_size, sys::now() + timeout).await
    }

    /// Fetches and installs changed certificates and ACME challenges. On failure, the previous ones
    /// stay in use.
    async fn sync_certificates(&mut self, front: &Arc<FrontState>, address: &Address) {
        let Some(acme) = &front.acme else { return };
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/v1/tls");
        request.headers_mut().insert(AUTHORIZATION, acme.authorization());
        if let Some(value) = &self.tls_etag {
            request.headers_mut().insert(IF_NONE_MATCH, value.clone());
        }
        let timeout = front.config.limits.call_timeout.get();
        let response =
            match self.send_request(front, address, request, MAX_TLS_RESPONSE, timeout).await {
                Ok(response) => response,
                Err(error) => return tracing::debug!(%error, "cannot request certificates"),
            };
        acme.set_refused(response.status() == StatusCode::FORBIDDEN);
        if response.status() == StatusCode::NOT_MODIFIED {
            return;
        }
        let FrontTls { position, sealed } = match serde_json::from_slice(response.body()) {
            Ok(value) if response.status() == StatusCode::OK => value,
            _ => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    let body = String::from_utf8_lossy(response.body());
                    let body: String = body.chars().take(MAX_LOGGED_CHARS).collect();
                    tracing::warn!(%address, said = %body, "the control plane refuses to send certificates to this node");
                }
                return;
            }
        };
        self.has_warned = false;
        // A lagging replica must not roll certificates back.
        if position < self.tls_position {
            return tracing::debug!(%address, "this replica has only older certificates");
        }
        self.tls_position = position;
        acme.replace_values(sealed);
        if front.tls.is_some() {
            let front = Arc::clone(front);
            let install = move || {
                if let (Some(acme), Some((tls, _))) = (&front.acme, &front.tls) {
                    acme.install(&tls.certs);
                }
            };
            if let Err(error) = sys::blocking(install).await {
                tracing::error!(%error, "cannot install new certificates");
            }
        }
        self.tls_etag = response.headers().get(ETAG).cloned();
    }

    /// Fetches the hosts whose certificates the local CA issues. On failure, the previous list
    /// stays in use.
    async fn sync_local_hosts(&mut self, front: &FrontState, address: &Address) {
        let config = front.config.tls.as_ref();
        let has_ca = config.is_some_and(|tls| tls.local_authority.is_some());
        let Some((tls, _)) = front.tls.as_ref().filter(|_| has_ca) else { return };
        let now = sys::now();
        if self
            .hosts_polled_at
            .is_some_and(|last| now.saturating_duration_since(last) < HOSTS_INTERVAL)
        {
            return;
        }
        self.hosts_polled_at = Some(now);
        let request = build_get(front, "/v1/tls/hosts");
        let limits = &front.config.limits;
        let max_size = limits.body_size.to_usize();
        let response =
            self.send_request(front, address, request, max_size, limits.call_timeout.get()).await;
        let response = response.ok().filter(|response| response.status() == StatusCode::OK);
        let local = response.map(|response| serde_json::from_slice::<LocalHosts>(response.body()));
        let Some(Ok(local)) = local else {
            return tracing::debug!(%address, "cannot request the hosts with local certificates");
        };
        let is_saved = self.saved_hosts.as_ref() == Some(&local);
        if !is_saved && !handover::is_preparing() {
            save_local_hosts(front, &local).await;
            self.saved_hosts = Some(local.clone());
        }
        tls.certs.set_local_hosts(local.hosts.into_iter().collect());
    }

    /// Fetches the query policies of sites. On failure the previous ones stay in use, and without
    /// any, the whole query is hashed.
    async fn sync_query_policies(&mut self, front: &FrontState, address: &Address) {
        let now = sys::now();
        let is_recent = |last| now.saturating_duration_since(last) < POLICIES_INTERVAL;
        if self.policies_polled_at.is_some_and(is_recent) || !has_choice(front) {
            return;
        }
        self.policies_polled_at = Some(now);
        let mut request = build_get(front, "/v1/query-policies");
        request.headers_mut().extend(self.policies_etag.clone().map(|etag| (IF_NONE_MATCH, etag)));
        let timeout = front.config.limits.call_timeout.get();
        let response =
            match self.send_request(front, address, request, MAX_POLICIES_SIZE, timeout).await {
                Ok(response) if response.status() == StatusCode::OK => response,
                Ok(_) => return, // unchanged, or an error
                Err(error) => return tracing::debug!(%error, "cannot request query policies"),
            };
        let Some(etag) = response.headers().get(ETAG).cloned() else {
            return; // the replica has not received any yet
        };
        let compile = move || serde_json::from_slice(response.body()).map(KeyTargets::new);
        match sys::blocking(compile).await {
            Ok(Ok(targets)) => front.key_targets.store(Arc::new(targets)),
            Ok(Err(error)) => tracing::warn!(%address, %error, "cannot read query policies"),
            Err(error) => tracing::error!(%error, "cannot compile query policies"),
        }
        self.policies_etag = Some(etag);
    }
}

/// Whether a region has several edges. Otherwise the URL does not matter.
fn has_choice(front: &FrontState) -> bool {
    let view = front.view.load();
    let mut regions = BTreeSet::new();
    view.edges.iter().any(|edge| !regions.insert(&edge.region))
}

/// A GET with the token of `token_file`, if there is one.
fn build_get(front: &FrontState, path: &'static str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static(path);
    request
        .headers_mut()
        .extend(front.read_token.lock().clone().map(|token| (AUTHORIZATION, token)));
    request
}

/// Reads the `Authorization` header for replicas that require a read token. Blocks.
pub(crate) fn read_token(config: &Front) -> Result<Option<HeaderValue>, NodeError> {
    let Some(file) = &config.token_file else { return Ok(None) };
    let to_error = |why| NodeError::Secret { key: "token_file", file: file.clone(), why };
    Ok(format_bearer(&read_secret(file).map_err(to_error)?))
}
