//! `/v1/edges` and `/v1/edge/{id}/...`: registration, heartbeats, pings, change streams and
//! explanations. `/v1/observations`: the edge states that this replica observes.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::hex;
use meridian_config::shared::Scope;
use meridian_config::units::{Address, NodeName};
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client::{ApiClient, CallError};
use meridian_control_node::query::find_params;
use meridian_control_node::response::{Answer, bytes_of, empty, json};
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_node::tokens::{Denied, Fingerprint, bearer};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::limits::LimitReport;
use meridian_control_wire::node_problem::summarize;
use meridian_control_wire::operation::{Ack, Pong};
use meridian_control_wire::problem::{ErrorCode, PROBLEM_JSON};
use meridian_control_wire::secret::Secret;
use meridian_control_wire::{Edges, Leaving, MAX_BEAT, Ping, Registered, Registration};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::api::admin::nodes::list_edges;
use crate::api::forward::FORWARDED;
use crate::api::input::{body_of, parameter, whole_body};
use crate::api::levels::denied;
use crate::api::route::Call;
use crate::api::status::problems;
use crate::context::Context;
use crate::disk_histories;
use crate::edges::registry::{DeadBeat, Sign};
use crate::replication::ap::store::{Reached, WriteLevel};
use crate::replication::store::{Barrier, ControlStore as _, LogPosition};
use crate::seeding;

/// `GET /v1/edges`.
pub(super) fn list(context: &Context) -> Answer {
    let now = sys::now();
    let edges = list_edges(context);
    let observers = context.ledger.register().observers(now);
    let is_empty = observers.is_some() && context.ledger.position() == 0;
    let recovering = is_empty || !context.store(DataClass::Health).has_recovered();
    let refused = context.ledger.refusals.lock().list(now);
    json(StatusCode::OK, &Edges { edges, observers, recovering, refused })
}

/// `GET /v1/observations`.
pub(super) fn observations(context: &Context) -> Answer {
    let observer = context.config.name.clone();
    let mut observations = context.ledger.register().observations(observer, sys::now());
    // The others would keep reporting the missing leader of its start until their next request.
    let own = problems::has_settled(context).then(|| problems::list_local(context).into_list());
    observations.problems = Some(summarize(&own.unwrap_or_default()));
    json(StatusCode::OK, &observations)
}

/// `POST /v1/edges`: 201 for a new name, 200 for a known one, whose old secret becomes invalid.
pub(super) async fn register(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let token = match context.tokens.authorize(request.headers(), Scope::Edge) {
        Ok(token) => token,
        Err(denied) => {
            if denied != Denied::NoToken
                && let Ok(Registration { name, .. }) = body_of(context, request).await
                && context.ledger.refusals.lock().record(name.clone(), sys::now())
            {
                tracing::warn!(edge = %name, %denied, "edge refused: it gets no purges");
            }
            return Err(denied.into());
        }
    };
    let mut registration: Registration = body_of(context, request).await?;
    let secret = new_secret()?;
    let disk = registration.disk.take();
    let known_disk = disk_histories::known(context, registration.name.as_str()).await;
    let (id, region) = (registration.name.clone(), registration.region.clone());
    let url = registration.url.clone();
    let fingerprint = Fingerprint::of(secret.expose());
    let enrolled = context.ledger.enrol(context.store(DataClass::Health), registration, fingerprint);
    let known = enrolled.await.map_err(denied)?;
    let history = match (known_disk, disk) {
        (Some(known), Some(now)) => Some(known.joined(now)),
        (Some(known), None) => Some(known.unused()),
        (None, now) => now,
    };
    disk_histories::remember(context, id.as_str(), history).await;
    spread(context, &id).await;
    context.hub.forget(id.as_str(), ByeReason::Replaced); // it tells anew what it has applied
    context.ledger.refusals.lock().forget(&id);
    context.metrics.registrations.inc();
    tracing::info!(token, edge = %id, %region, %url, known, "edge registered");
    let status = if known { StatusCode::OK } else { StatusCode::CREATED };
    let known_disk = known_disk.filter(|_| disk.is_some());
    Ok(json(status, &Registered { id, secret, beat_ms: beat_ms(context), disk: known_disk }))
}

/// Waits until a majority knows `edge`, if one is reachable. Needed if purges are in `cp` mode but
/// registrations are not: the replica that accepts a purge asks a majority for the registered
/// edges.
async fn spread(context: &Context, edge: &NodeName) {
    let beside = context.config.consistency.is_ap_with_cp_purges(DataClass::Health);
    let Some(store) = context.exchanged(DataClass::Health).filter(|_| beside) else { return };
    let place = LogPosition { numbering: store.numbering(), seq: store.state().last };
    let Reached { wanted, reached, .. } = store.durable(place, WriteLevel::Quorum).await;
    if reached < wanted {
        tracing::warn!(%edge, reached, wanted, "too few replicas have recorded an edge: purges do not wait for it yet");
    }
}

/// Four heartbeats per `heartbeat_timeout`: three may get lost before an edge counts as unhealthy.
fn beat_ms(context: &Context) -> u64 {
    millis(context.config.health.heartbeat_timeout.get() / 4).clamp(1, millis(MAX_BEAT))
}

fn new_secret() -> Result<Secret, Refusal> {
    let text = hex::encode(&sys::random_key());
    Secret::new(text).map_err(|rule| Refusal::new(ErrorCode::Internal, rule))
}

/// `POST /v1/edge/{id}/beat`: recorded at once, in the memory of the replica that receives it.
pub(super) async fn beat(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let secret = bearer(request.headers())?.to_owned();
    let ping: Ping = body_of(context, request).await?;
    record_sign(context, id, &secret, Sign::Beat, ping)?;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Records a heartbeat or ping, and counts it. `false`: a late copy.
fn record_sign(
    context: &Context,
    id: &str,
    secret: &str,
    sign: Sign,
    ping: Ping,
) -> Result<bool, Refusal> {
    let recorded = context.ledger.register().record(id, secret, sign, ping, sys::now());
    let is_new = recorded.map_err(rejection)?;
    let counter = if is_new { &context.metrics.beats } else { &context.metrics.late_beats };
    counter.inc();
    Ok(is_new)
}

/// `POST /v1/edge/{id}/ping`.
pub(super) async fn ping(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let (secret, store) = (bearer(request.headers())?.to_owned(), context.store(DataClass::Purges));
    authentic(context, id, request.headers()).await?; // it may have just registered at another replica
    let is_passed_on = request.headers().contains_key(FORWARDED);
    let sign = if is_passed_on { Sign::PassedOn } else { Sign::Ping };
    let ping: Ping = body_of(context, request).await?;
    // Read after the ping arrived: covers everything acknowledged to clients before.
    let barrier = store.barrier(store.default_read()).await.map_err(denied)?;
    let Barrier { seq: barrier, staleness, .. } = barrier;
    let stale_ms =
        staleness.map_or(u64::MAX, |span| millis(span).saturating_add(u64::from(!span.is_zero())));
    let (cursor, asks, named) = (ping.cursor.clone(), ping.fail_closed, ping.lease_by);
    let is_new = record_sign(context, id, &secret, sign, ping)?;
    let mut lease = None;
    if let (true, Ok(edge)) = (is_new, id.parse()) {
        if let Some(cursor) = cursor {
            // A cursor of another history is ignored here; the change stream handles it.
            context.hub.acked(&edge, &cursor).await.map_err(denied)?;
        }
        lease = context.hub.grant(&edge, asks, named);
    }
    let seeds = id.parse().is_ok_and(|edge| seeding::has_work(context, &edge));
    let cursor = store.cursor(barrier);
    Ok(json(StatusCode::OK, &Pong { cursor, lease, stale_ms, seeds }))
}

/// `POST /v1/edge/{id}/limits`: in the memory of the replica that receives it.
pub(super) async fn limits(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let edge = known(context, id, request.headers())?;
    let report: LimitReport = body_of(context, request).await?;
    let region = {
        let register = context.ledger.register();
        let member = register.member(id).ok_or_else(|| rejection(DeadBeat::UnknownEdge))?;
        member.registration.region.clone()
    };
    let news = context.limit_board().exchange(&region, &edge, report, sys::now());
    Ok(json(StatusCode::OK, &news))
}

/// Why an edge is rejected.
fn rejection(dead: DeadBeat) -> Refusal {
    match dead {
        DeadBeat::UnknownEdge => {
            let detail = "no edge with this name is registered: register again";
            Refusal::new(ErrorCode::UnknownEdge, detail)
        }
        DeadBeat::WrongSecret => {
            let detail = "the secret does not belong to the latest registration of this name";
            Refusal::new(ErrorCode::Forbidden, detail)
        }
    }
}

/// Authenticates the edge `id` by its secret. A replica that is behind asks the others before it
/// rejects an edge: the edge would register again and drop its store.
pub(super) async fn authentic(
    context: &Context,
    id: &str,
    headers: &HeaderMap,
) -> Result<NodeName, Refusal> {
    if let Ok(edge) = known(context, id, headers) {
        return Ok(edge);
    }
    context.store(DataClass::Health).catch_up().await.map_err(denied)?;
    known(context, id, headers)
}

fn known(context: &Context, id: &str, headers: &HeaderMap) -> Result<NodeName, Refusal> {
    let secret = bearer(headers)?;
    let register = context.ledger.register();
    let member = register.member(id).ok_or_else(|| rejection(DeadBeat::UnknownEdge))?;
    if member.secret.fits(secret) {
        Ok(member.registration.name.clone())
    } else {
        Err(rejection(DeadBeat::WrongSecret))
    }
}

/// `GET /v1/edge/{id}/stream`: an endless stream of frames from `Last-Event-ID` on.
pub(super) async fn stream(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let edge = authentic(context, id, request.headers()).await?;
    let cursor = match request.headers().get("last-event-id") {
        None => None,
        Some(value) => {
            let cursor = value.to_str().ok().and_then(|text| text.parse::<Cursor>().ok());
            Some(cursor.ok_or_else(|| bad_cursor("Last-Event-ID is not a valid cursor"))?)
        }
    };
    let start = context.hub.start(cursor).await.map_err(denied)?;
    let mut answer = Response::new(context.hub.open(edge, start));
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(answer)
}

/// `POST /v1/edge/{id}/ack`.
pub(super) async fn ack(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let edge = authentic(context, id, request.headers()).await?;
    let ack: Ack = body_of(context, request).await?;
    if !context.hub.acked(&edge, &ack.cursor).await.map_err(denied)? {
        return Err(bad_cursor("the cursor belongs to another history: nothing is acknowledged"));
    }
    if let Some(store) = context.exchanged(DataClass::Purges) {
        store.exchange.hurry(); // a client of another replica may wait for it
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

fn bad_cursor(detail: &str) -> Refusal {
    Refusal::new(ErrorCode::BadRequest, detail)
}

/// `DELETE /v1/edges/{id}`, by an operator, or by the edge itself when it stops. A running edge
/// would register again with its next ping, so stop it first.
pub(super) async fn remove(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let (head, body) = request.into_parts();
    let headers = &head.headers;
    let token = match context.tokens.authorize(headers, Scope::Operate) {
        Ok(token) => token,
        Err(denied) => {
            authentic(context, id, headers).await.map_err(|_neither| denied)?.to_string()
        }
    };
    let name: NodeName = id.parse().map_err(|_rule: String| unknown(id))?;
    // Earlier versions send no body, and operators need none.
    let leaving = serde_json::from_slice(&whole_body(context, body).await?);
    let Leaving { disk } = leaving.unwrap_or_default();
    let known_disk = disk_histories::known(context, id).await;
    let history = known_disk.zip(disk).map(|(known, last)| known.joined(last)).or(known_disk);
    disk_histories::remember(context, id, history.or(disk)).await;
    let struck = context
        .ledger
        .strike(context.store(DataClass::Health), name)
        .await
        .map_err(denied)?
        .ok_or_else(|| unknown(id))?;
    context.hub.forget(struck.name.as_str(), ByeReason::Unregistered);
    tracing::info!(token, edge = %struck.name, region = %struck.region, "edge removed");
    Ok(empty(StatusCode::NO_CONTENT))
}

fn unknown(id: &str) -> Refusal {
    Refusal::new(ErrorCode::NotFound, format!("edge {id} is not registered"))
}

/// `GET /v1/edges/{id}/explain?url=U[&header=N:V...]`: the explanation of that edge for `U`.
///
/// Uses the address of the edge in `[peers]`, or else the one from its registration.
pub(super) async fn explain(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let query = request.uri().query();
    let url = parameter(query, "url").ok_or_else(|| {
        Refusal::new(ErrorCode::BadRequest, "the parameter url is missing: ?url=U")
    })??;
    let registration = {
        let register = context.ledger.register();
        register.member(id).ok_or_else(|| unknown(id))?.registration.clone()
    };
    let address = match context.config.peers.get(id) {
        Some(address) => address.clone(),
        None => registered_address(&registration)?,
    };
    let mut target = format!("/v1/explain?url={}", utf8_percent_encode(&url, NON_ALPHANUMERIC));
    // Header fields of the explained request, passed on unparsed: the edge reads them.
    for header in find_params(query.unwrap_or_default(), "header") {
        target.push('&');
        target.push_str(header.raw);
    }
    let limits = &context.config.limits;
    // Less than the limit of the call, so that the client gets this reason.
    let patience = limits.call_timeout.get().mul_f64(0.8);
    let request = Request::get(target).body(Bytes::new()).map_err(|error| {
        Refusal::new(ErrorCode::BadRequest, format!("invalid request for an edge: {error}"))
    })?;
    let client = ApiClient::with_identity(address.as_str(), &context.identity, NodeRole::Edge);
    match client.call(request, limits.body_size.to_usize(), sys::now() + patience).await {
        Ok(answer) => passed_on(id, answer),
        Err(CallError::Overdue { .. }) => {
            let detail = format!("edge {id} did not answer within {patience:?}");
            Err(Refusal::new(ErrorCode::UpstreamTimeout, detail))
        }
        Err(error) => {
            tracing::warn!(edge = id, %error, "cannot get an explanation from an edge");
            let code = match error {
                CallError::TooLarge { .. } => ErrorCode::UpstreamBadAnswer,
                _ => ErrorCode::UpstreamUnreachable,
            };
            Err(Refusal::new(code, format!("no usable answer from the admin address of edge {id}")))
        }
    }
}

fn registered_address(registration: &Registration) -> Result<Address, Refusal> {
    let admin = &registration.admin;
    let with_port = if admin.port().is_some() {
        admin.authority().to_owned()
    } else {
        format!("{}:80", admin.authority())
    };
    with_port.parse().ok().filter(|_| !admin.is_https()).ok_or_else(|| {
        let detail = format!("{admin}: the admin listener of an edge must use http");
        Refusal::new(ErrorCode::NotOffered, detail)
    })
}

/// The answer of an edge. Only JSON is forwarded.
fn passed_on(id: &str, answer: Response<Bytes>) -> Result<Answer, Refusal> {
    let kind = answer.headers().get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type = kind.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    let kind = if media_type.eq_ignore_ascii_case(b"application/json") {
        HeaderValue::from_static("application/json")
    } else if media_type.eq_ignore_ascii_case(PROBLEM_JSON.as_bytes()) {
        HeaderValue::from_static(PROBLEM_JSON)
    } else {
        let detail = format!("edge {id} answered {} without JSON", answer.status());
        return Err(Refusal::new(ErrorCode::UpstreamBadAnswer, detail));
    };
    Ok(bytes_of(answer.status(), kind, answer.into_body()))
}
