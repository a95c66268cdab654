//! `/v1/edges` and `/v1/edge/{id}/...`: registration, heartbeats, pings, peers, change streams
//! and explanations. `/v1/observations`: the edge states that this replica observes.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use meridian_config::control::consistency::{DataClass, Engine};
use meridian_config::edge::shield::check_peer_url;
use meridian_config::hex;
use meridian_config::shared::Scope;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::client::{ApiClient, CallError};
use meridian_control_node::query::find_params;
use meridian_control_node::response::{ApiResponse, empty, from_bytes, json};
use meridian_control_node::sys::{self, millis};
use meridian_control_node::tokens::{Denied, Fingerprint, parse_bearer};
use meridian_control_replication::ap::store::{WriteAcks, WriteLevel};
use meridian_control_replication::store::{Barrier, ControlStore as _, LogPosition, ReadLevel};
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::limits::LimitReport;
use meridian_control_wire::node_problem::summarize;
use meridian_control_wire::operation::{Ack, Pong};
use meridian_control_wire::problem::{ErrorCode, PROBLEM_JSON};
use meridian_control_wire::secret::Secret;
use meridian_control_wire::{
    EdgeView, Edges, FailClosed, LeaveRequest, MAX_HEARTBEAT_INTERVAL, Ping, Registration,
    RegistrationResponse, TOO_OLD,
};
use meridian_edge_http::client_body::ClientBody;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};

use crate::api::admin::nodes::{is_withdrawn, list_edges};
use crate::api::consistency::store_error;
use crate::api::forward::FORWARDED;
use crate::api::input::{query_param, read_body, read_json};
use crate::api::route::Call;
use crate::api::status::problems;
use crate::context::Context;
use crate::edges::edge_table::{EdgeAuthError, EdgeSignal};
use crate::{disk_histories, seeding};

/// How late a heartbeat may be, if that leaves an interval of more than a quarter of the timeout.
const HEARTBEAT_MARGIN: Duration = Duration::from_secs(2);

/// How long a registration waits for the purges of other replicas: well within the edge's timeout.
const PURGE_SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// `GET /v1/edges`.
pub(super) fn get_edges(context: &Context, request: &Request<ClientBody>) -> ApiResponse {
    let now = sys::now();
    let edges = list_edges(context);
    let observers = context.registry.table().observers(now);
    let is_empty = observers.is_some() && context.registry.position() == 0;
    let recovering = is_empty || !context.store(DataClass::Health).has_recovered();
    let refused = context.registry.rejections.lock().list(now);
    let listed = Edges { edges, observers, recovering, refused };
    let wanted = query_param(request.uri().query(), "etag");
    if !wanted.is_some_and(|kind| kind.is_ok_and(|kind| kind == "steering")) {
        return json(StatusCode::OK, &listed);
    }
    context.front_contacts.lock().record(request.headers(), now);
    let etag = compute_steering_etag(&listed);
    let mut response = if request.headers().get(IF_NONE_MATCH) == Some(&etag) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        json(StatusCode::OK, &listed)
    };
    response.headers_mut().insert(ETAG, etag);
    response
}

/// An ETag for what front doors steer by, except the load. It is the same at all replicas.
fn compute_steering_etag(listed: &Edges) -> HeaderValue {
    let mut digest = Sha256::new();
    digest.update(serde_json::json!([listed.observers, listed.recovering]).to_string());
    for edge in &listed.edges {
        let EdgeView { name, region, city, location, url, https, state, intent, .. } = edge;
        let is_known = edge.heard_ms_ago.is_some();
        let fields = (name, region, city, location, url, https, state, intent, is_known);
        digest.update(serde_json::json!(fields).to_string());
    }
    let digits = hex::encode(digest.finalize().iter().take(16));
    HeaderValue::try_from(format!("W/\"{digits}\"")).expect("digits are valid in a header")
}

/// `GET /v1/observations`.
pub(super) fn get_observations(context: &Context) -> ApiResponse {
    let observer = context.config.name.clone();
    let mut observations = context.registry.table().observations(observer, sys::now());
    // Report no problems during startup, or the other replicas would show a missing leader until
    // their next poll.
    let local =
        problems::is_past_startup(context).then(|| problems::list_local(context).into_list());
    observations.problems = summarize(&local.unwrap_or_default());
    json(StatusCode::OK, &observations)
}

/// `POST /v1/edges`: 201 for a new name, 200 for a known one, whose old secret becomes invalid.
pub(super) async fn register_edge(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let token = match context.tokens.authorize(request.headers(), Scope::Edge) {
        Ok(token) => token,
        Err(denied) => {
            if denied != Denied::NoToken
                && let Ok(Registration { name, .. }) = read_json(context, request).await
                && context.registry.rejections.lock().record(name.clone(), sys::now())
            {
                tracing::warn!(edge = %name, %denied, "edge refused: it gets no purges");
            }
            return Err(denied.into());
        }
    };
    let mut registration: Registration = read_json(context, request).await?;
    check_listing(
        registration.peer_url.as_ref(),
        registration.region_cache || registration.shield,
    )?;
    let secret = new_secret()?;
    let disk = registration.disk.take();
    let stored_disk = disk_histories::load_merged(context, registration.name.as_str()).await;
    let id = registration.name.clone();
    let region = registration.region.clone();
    let url = registration.url.clone();
    let fingerprint = Fingerprint::from_secret(secret.expose());
    let registering =
        context.registry.register_edge(context.store(DataClass::Health), registration, fingerprint);
    let known = registering.await.map_err(store_error)?;
    let history = match (stored_disk, disk) {
        (Some(known), Some(current)) => Some(known.merge(current)),
        (Some(known), None) => Some(known.mark_unused()),
        (None, current) => current,
    };
    disk_histories::save(context, id.as_str(), history).await;
    wait_for_quorum(context, &id).await;
    if let Some(store) = context.ap_store(DataClass::Purges).filter(|_| disk.is_some()) {
        // The edge revalidates what is on its disk until a ping covers the time of its absence.
        let syncing = store.exchange.sync_with_all(sys::now());
        context.peers.links.start_deadline(PURGE_SYNC_TIMEOUT).run(syncing).await;
    }
    context.broadcaster.remove_edge(id.as_str(), ByeReason::Replaced); // the edge will report its position again
    context.registry.rejections.lock().forget(&id);
    context.metrics.registrations.inc();
    tracing::info!(token, edge = %id, %region, %url, known, "edge registered");
    let status = if known { StatusCode::OK } else { StatusCode::CREATED };
    let stored_disk = stored_disk.filter(|_| disk.is_some());
    Ok(json(
        status,
        &RegistrationResponse { id, secret, beat_ms: heartbeat_ms(context), disk: stored_disk },
    ))
}

/// Rejects a `peer_url` that other edges cannot use, or would not use.
fn check_listing(peer_url: Option<&BaseUrl>, has_role: bool) -> Result<(), ApiError> {
    let checked = match (peer_url, has_role) {
        (Some(url), true) => check_peer_url(url.as_str()),
        (Some(_), false) => Err("needs region_cache or shield"),
        (None, true) => Err("is required for region_cache and shield"),
        (None, false) => Ok(()),
    };
    checked.map_err(|rule| ApiError::new(ErrorCode::InvalidValue, format!("peer_url {rule}")))
}

/// Waits until a majority has stored the registration of `edge`, if one is reachable. Needed if
/// purges are in `cp` mode but registrations are not: the replica that accepts a purge queries a
/// majority for the registered edges.
async fn wait_for_quorum(context: &Context, edge: &NodeName) {
    let is_mixed = context.config.consistency.is_ap_with_cp_purges(DataClass::Health);
    let Some(store) = context.ap_store(DataClass::Health).filter(|_| is_mixed) else { return };
    let position = LogPosition { numbering: store.numbering(), seq: store.state().last };
    let WriteAcks { required, acked, .. } =
        store.wait_for_replication(position, WriteLevel::Quorum).await;
    if acked < required {
        tracing::warn!(%edge, reached = acked, wanted = required, "too few replicas have recorded an edge: purges do not wait for it yet");
    }
}

/// The longest heartbeat interval: a quarter of a short `heartbeat_timeout`, and half of a long one.
fn heartbeat_ms(context: &Context) -> u64 {
    let timeout = context.config.health.heartbeat_timeout.get();
    let interval = timeout.saturating_sub(HEARTBEAT_MARGIN).clamp(timeout / 4, timeout / 2);
    millis(interval).clamp(1, millis(MAX_HEARTBEAT_INTERVAL))
}

fn new_secret() -> Result<Secret, ApiError> {
    let text = hex::encode(&sys::random_key());
    Secret::new(text).map_err(|rule| ApiError::new(ErrorCode::Internal, rule))
}

/// `POST /v1/edge/{id}/beat`: recorded immediately, in the memory of the replica that receives it.
pub(super) async fn handle_heartbeat(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let secret = parse_bearer(request.headers())?.to_owned();
    let ping = read_ping(context, request).await?;
    record_signal(context, id, &secret, EdgeSignal::Heartbeat, ping)?;
    let store = context.ap_store(DataClass::Purges);
    let Some(store) = store.filter(|store| store.exchange.has_unreachable_peer()) else {
        return Ok(empty(StatusCode::NO_CONTENT));
    };
    // The edge may follow that peer, which does not know what it lacks.
    let pong = Pong {
        cursor: store.cursor(store.state().last),
        lease: None,
        stale_ms: u64::MAX,
        seeds: false,
        counted: false,
        leader: None,
        peers: None,
        probe_origin: None,
        withdrawn: false,
    };
    Ok(json(StatusCode::OK, &pong))
}

/// Reads a heartbeat or ping. An edge that is too old omits some of its fields.
async fn read_ping(context: &Context, request: Request<ClientBody>) -> Result<Ping, ApiError> {
    let (head, body) = request.into_parts();
    let body = read_body(context, &head.uri, body).await?;
    serde_json::from_slice(&body).map_err(|error| {
        let detail = format!("invalid body: {error}. Perhaps {TOO_OLD}");
        ApiError::new(ErrorCode::BadRequest, detail)
    })
}

/// Records a heartbeat or ping, and counts it. Returns `false` for a late duplicate.
fn record_signal(
    context: &Context,
    id: &str,
    secret: &str,
    signal: EdgeSignal,
    ping: Ping,
) -> Result<bool, ApiError> {
    let recorded = context.registry.table().record_signal(id, secret, signal, ping, sys::now());
    let is_new = recorded.map_err(edge_auth_error)?;
    let counter =
        if is_new { &context.metrics.heartbeats } else { &context.metrics.late_heartbeats };
    counter.inc();
    Ok(is_new)
}

/// `POST /v1/edge/{id}/ping`.
pub(super) async fn handle_ping(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let secret = parse_bearer(request.headers())?.to_owned();
    let store = context.store(DataClass::Purges);
    authenticate(context, id, request.headers()).await?; // the edge may have just registered at another replica
    let is_forwarded = request.headers().contains_key(FORWARDED);
    let signal = if is_forwarded { EdgeSignal::ForwardedPing } else { EdgeSignal::Ping };
    let ping = read_ping(context, request).await?;
    // The barrier is taken after the ping arrived, so it covers every change acknowledged to
    // clients before then.
    let level = choose_ping_level(context, ping.fail_closed);
    let barrier = store.barrier(level).await.map_err(store_error)?;
    let Barrier { seq: barrier, staleness, .. } = barrier;
    // Add 1 ms to a nonzero bound, so that truncation never understates it.
    let stale_ms = staleness
        .map_or(u64::MAX, |bound| millis(bound).saturating_add(u64::from(!bound.is_zero())));
    let cursor = ping.cursor.clone();
    let fail_closed = ping.fail_closed;
    let lease_by = ping.lease_by;
    let is_new = record_signal(context, id, &secret, signal, ping)?;
    let mut lease = None;
    if let (true, Ok(edge)) = (is_new, id.parse()) {
        if let Some(cursor) = cursor {
            // A cursor of another history is ignored here; the change stream handles it.
            context.broadcaster.record_ack(&edge, &cursor).await.map_err(store_error)?;
        }
        lease = context.broadcaster.grant_lease(&edge, fail_closed, lease_by);
    }
    let seeds = id.parse().is_ok_and(|edge| seeding::has_work(context, &edge));
    let cursor = store.cursor(barrier);
    let leader = is_forwarded.then(|| context.config.name.clone());
    let counted = is_new && !is_forwarded;
    let directory = context.registry.load_directory(context.store(DataClass::Config));
    let peers = context
        .registry
        .table()
        .member(id)
        .and_then(|member| directory.compute_version(&member.registration));
    let probe_origin = context.registry.table().find_suspect_origin();
    let withdrawn = is_withdrawn(context, id).await;
    let pong =
        Pong { cursor, lease, stale_ms, seeds, counted, leader, peers, probe_origin, withdrawn };
    Ok(json(StatusCode::OK, &pong))
}

/// `GET /v1/edge/{id}/peers`. It is served by the replica that serves pings, so that its `ETag`
/// matches theirs even if the replicas disagree on the health of an edge.
pub(super) async fn get_peers(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    authenticate(context, id, request.headers()).await?;
    let edge = context.registry.table().member(id).map(|member| member.registration.clone());
    let edge = edge.ok_or_else(|| edge_auth_error(EdgeAuthError::UnknownEdge))?;
    let directory = context.registry.load_directory(context.store(DataClass::Config));
    let version = directory.compute_version(&edge).unwrap_or_default();
    let etag =
        HeaderValue::try_from(format!("\"{version}\"")).expect("digits are valid in a header");
    let mut response = if request.headers().get(IF_NONE_MATCH) == Some(&etag) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        json(StatusCode::OK, &directory.list_peers(&edge))
    };
    response.headers_mut().insert(ETAG, etag);
    Ok(response)
}

/// A Raft leader answers pings from its lease, without a round trip to the other replicas. Like the
/// edge's bound on its lag, that assumes clocks with a small drift. `fail_closed` routes get the
/// confirmation of a majority.
fn choose_ping_level(context: &Context, fail_closed: FailClosed) -> ReadLevel {
    let is_raft = context.raft.is_some() && context.config.consistency.purges == Engine::Cp;
    if is_raft && fail_closed == FailClosed::None {
        return ReadLevel::Lease;
    }
    context.store(DataClass::Purges).default_read_level()
}

/// `POST /v1/edge/{id}/limits`: exchanges rate limit counters, in the memory of the replica that
/// receives them.
pub(super) async fn exchange_limits(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let edge = authenticate_locally(context, id, request.headers())?;
    let report: LimitReport = read_json(context, request).await?;
    let region = {
        let table = context.registry.table();
        let member = table.member(id).ok_or_else(|| edge_auth_error(EdgeAuthError::UnknownEdge))?;
        member.registration.region.clone()
    };
    let updates = context.limit_relay().exchange(&region, &edge, report, sys::now());
    Ok(json(StatusCode::OK, &updates))
}

/// The API error for an unknown edge or a wrong secret.
fn edge_auth_error(error: EdgeAuthError) -> ApiError {
    match error {
        EdgeAuthError::UnknownEdge => {
            let detail = "no edge with this name is registered: register again";
            ApiError::new(ErrorCode::UnknownEdge, detail)
        }
        EdgeAuthError::WrongSecret => {
            let detail = "the secret does not belong to the latest registration of this name";
            ApiError::new(ErrorCode::Forbidden, detail)
        }
    }
}

/// Authenticates the edge `id` by its secret. A lagging replica catches up before it rejects an
/// edge, since the edge would register again and drop its cache.
pub(super) async fn authenticate(
    context: &Context,
    id: &str,
    headers: &HeaderMap,
) -> Result<NodeName, ApiError> {
    if let Ok(edge) = authenticate_locally(context, id, headers) {
        return Ok(edge);
    }
    context.store(DataClass::Health).catch_up().await.map_err(store_error)?;
    authenticate_locally(context, id, headers)
}

fn authenticate_locally(
    context: &Context,
    id: &str,
    headers: &HeaderMap,
) -> Result<NodeName, ApiError> {
    let secret = parse_bearer(headers)?;
    let table = context.registry.table();
    let member = table.member(id).ok_or_else(|| edge_auth_error(EdgeAuthError::UnknownEdge))?;
    if member.secret.matches_secret(secret) {
        Ok(member.registration.name.clone())
    } else {
        Err(edge_auth_error(EdgeAuthError::WrongSecret))
    }
}

/// `GET /v1/edge/{id}/stream`: an endless stream of frames from `Last-Event-ID` on.
pub(super) async fn open_stream(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let edge = authenticate(context, id, request.headers()).await?;
    let cursor = match request.headers().get("last-event-id") {
        None => None,
        Some(value) => {
            let cursor = value.to_str().ok().and_then(|text| text.parse::<Cursor>().ok());
            Some(cursor.ok_or_else(|| bad_cursor_error("Last-Event-ID is not a valid cursor"))?)
        }
    };
    let start = context.broadcaster.resolve_start(cursor).await.map_err(store_error)?;
    let mut response = Response::new(context.broadcaster.open_stream(edge, start));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// `POST /v1/edge/{id}/ack`.
pub(super) async fn handle_ack(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let edge = authenticate(context, id, request.headers()).await?;
    let ack: Ack = read_json(context, request).await?;
    if !context.broadcaster.record_ack(&edge, &ack.cursor).await.map_err(store_error)? {
        return Err(bad_cursor_error(
            "the cursor belongs to another history: nothing is acknowledged",
        ));
    }
    if let Some(store) = context.ap_store(DataClass::Purges) {
        store.exchange.sync_now(); // a client of another replica may be waiting for this ack
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

fn bad_cursor_error(detail: &str) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, detail)
}

/// `DELETE /v1/edges/{id}`, by an operator, or by the edge itself when it stops. A running edge
/// would register again with its next ping, so operators must stop it first.
pub(super) async fn remove_edge(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let (head, body) = request.into_parts();
    let headers = &head.headers;
    let token = match context.tokens.authorize(headers, Scope::Operate) {
        Ok(token) => token,
        Err(denied) => {
            authenticate(context, id, headers).await.map_err(|_neither| denied)?.to_string()
        }
    };
    let name: NodeName = id.parse().map_err(|_rule: String| unknown_edge_error(id))?;
    // Operators send no body.
    let leaving = serde_json::from_slice(&read_body(context, &head.uri, body).await?);
    let LeaveRequest { disk } = leaving.unwrap_or_default();
    let stored_disk = disk_histories::load_merged(context, id).await;
    let history = stored_disk.zip(disk).map(|(stored, last)| stored.merge(last)).or(stored_disk);
    disk_histories::save(context, id, history.or(disk)).await;
    let removed = context
        .registry
        .remove_edge(context.store(DataClass::Health), name)
        .await
        .map_err(store_error)?
        .ok_or_else(|| unknown_edge_error(id))?;
    context.broadcaster.remove_edge(removed.name.as_str(), ByeReason::Unregistered);
    tracing::info!(token, edge = %removed.name, region = %removed.region, "edge removed");
    Ok(empty(StatusCode::NO_CONTENT))
}

fn unknown_edge_error(id: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("edge {id} is not registered"))
}

/// `GET /v1/edges/{id}/explain?url=U[&header=N:V...]`: relays that edge's explanation of how it
/// handles `U`.
///
/// Uses the address of the edge in `[peers]`, or else the one from its registration.
pub(super) async fn explain_url(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let query = request.uri().query();
    let url = query_param(query, "url").ok_or_else(|| {
        ApiError::new(ErrorCode::BadRequest, "the parameter url is missing: ?url=U")
    })??;
    let registration = {
        let table = context.registry.table();
        table.member(id).ok_or_else(|| unknown_edge_error(id))?.registration.clone()
    };
    let address = match context.config.peers.get(id) {
        Some(address) => address.clone(),
        None => registered_address(&registration)?,
    };
    let mut target = format!("/v1/explain?url={}", utf8_percent_encode(&url, NON_ALPHANUMERIC));
    // The headers of the explained request are forwarded unparsed: the edge parses them.
    for header in find_params(query.unwrap_or_default(), "header") {
        target.push('&');
        target.push_str(header.raw);
    }
    let limits = &context.config.limits;
    // Shorter than the call timeout, so that the client gets this more specific error.
    let timeout = limits.call_timeout.get().mul_f64(0.8);
    let request = Request::get(target).body(Bytes::new()).map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("invalid request for an edge: {error}"))
    })?;
    let client = ApiClient::with_identity(address.as_str(), &context.identity, NodeRole::Edge);
    match client.call(request, limits.body_size.to_usize(), sys::now() + timeout).await {
        Ok(response) => relay_response(id, response),
        Err(CallError::TimedOut { .. }) => {
            let detail = format!("edge {id} did not answer within {timeout:?}");
            Err(ApiError::new(ErrorCode::UpstreamTimeout, detail))
        }
        Err(error) => {
            tracing::warn!(edge = id, %error, "cannot get an explanation from an edge");
            let code = match error {
                CallError::TooLarge { .. } => ErrorCode::UpstreamBadAnswer,
                _ => ErrorCode::UpstreamUnreachable,
            };
            Err(ApiError::new(
                code,
                format!("no usable answer from the admin address of edge {id}"),
            ))
        }
    }
}

fn registered_address(registration: &Registration) -> Result<Address, ApiError> {
    let admin = &registration.admin;
    let with_port = if admin.port().is_some() {
        admin.authority().to_owned()
    } else {
        format!("{}:80", admin.authority())
    };
    with_port.parse().ok().filter(|_| !admin.is_https()).ok_or_else(|| {
        let detail = format!("{admin}: the admin listener of an edge must use http");
        ApiError::new(ErrorCode::NotOffered, detail)
    })
}

/// Relays the response of an edge. Only JSON is accepted.
fn relay_response(id: &str, response: Response<Bytes>) -> Result<ApiResponse, ApiError> {
    let content_type =
        response.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type =
        content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    let content_type = if media_type.eq_ignore_ascii_case(b"application/json") {
        HeaderValue::from_static("application/json")
    } else if media_type.eq_ignore_ascii_case(PROBLEM_JSON.as_bytes()) {
        HeaderValue::from_static(PROBLEM_JSON)
    } else {
        let detail = format!("edge {id} answered {} without JSON", response.status());
        return Err(ApiError::new(ErrorCode::UpstreamBadAnswer, detail));
    };
    Ok(from_bytes(response.status(), content_type, response.into_body()))
}
