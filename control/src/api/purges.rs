//! `/v1/purges`: purges and their progress on each edge. `edge/cache/src/purge.rs` has the whole
//! path of a purge.

mod names;
pub(crate) mod repeat;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue, Request, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::timestamp;
use meridian_config::units::{HumanDuration, NodeName};
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::Grant;
use meridian_control_node::trace_context::TraceContext;
use meridian_control_replication::command::{AcceptedPurge, IdempotencyKey, PurgeRequest};
use meridian_control_replication::store::{Entry, EntryChange, LogPosition, OperationError};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::EdgeState;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::endpoint::Parameter;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::purge::format_selectors;
use meridian_control_wire::purge::{
    Delivery, DeliveryCount, DeliveryState, ListedPurge, PurgeEntry, PurgeHistory, PurgeReceipt,
    PurgeSpec, PurgeView,
};
use meridian_control_wire::wait::PurgeWait;
use meridian_edge_http::client_body::ClientBody;
use sha2::{Digest, Sha256};

use crate::api::auth::site_tokens::confine_purge;
use crate::api::conditions::idempotency_key;
use crate::api::consistency::{Level, store_error, wait_durable};
use crate::api::input::{check_params, query_param, read_json};
use crate::api::purges::names::check_names;
use crate::api::route::Call;
use crate::context::Context;

/// Purges per page of the history.
const PAGE_SIZE: usize = 1_000;

/// Max log entries scanned to list the newest purges: there may be long runs of other changes
/// between them.
const MAX_SCANNED: usize = 20_000;

/// Number of log entries in the first window of the scan for the newest purges.
const FIRST_WINDOW: usize = 64;

/// Default timeout of the wait for edges.
const DEFAULT_WAIT: Duration = Duration::from_secs(2);

/// How long an AP purge waits for a majority to confirm the list of edges. Clients expect its
/// response within a second, also without one.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(800);

const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

pub(super) const ACK: Parameter =
    Parameter::query("ack", "Wait for edges: none, quorum, region:R or effective");
pub(super) const TIMEOUT: Parameter =
    Parameter::query("timeout", "Timeout of the wait for edges, such as 2s");

/// The parameters `?ack=` and `?timeout=`.
struct AckParams {
    wait: PurgeWait,
    timeout: Duration,
}

/// The delivery options of a purge request.
pub(super) struct PurgeOptions {
    wait: PurgeWait,
    timeout: Duration,
    trace: Option<TraceContext>,
    started_at: Instant,
    level: Level,
}

impl PurgeOptions {
    pub(super) fn parse(call: &Call<'_>) -> Result<Self, ApiError> {
        let Call { context, request, .. } = call;
        let AckParams { wait, timeout } = parse_ack_params(context, request.uri().query())?;
        if let PurgeWait::Region(region) = &wait
            && !context
                .registry
                .table()
                .members()
                .iter()
                .any(|(_, edge_region)| edge_region == region)
        {
            let detail = format!("ack=region:{region}: no edge of that region is registered");
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
        let trace = TraceContext::from_headers(request.headers());
        Ok(Self { wait, timeout, trace, started_at: call.started_at, level: call.level })
    }
}

/// Extra time that a purge request may take, since it waits for edges.
pub(super) fn ack_timeout(context: &Context, request: &Request<ClientBody>) -> Duration {
    let params = parse_ack_params(context, request.uri().query());
    params.map_or(Duration::ZERO, |params| match params.wait {
        PurgeWait::None => Duration::ZERO,
        PurgeWait::Quorum | PurgeWait::Region(_) | PurgeWait::Effective => params.timeout,
    })
}

fn parse_ack_params(context: &Context, query: Option<&str>) -> Result<AckParams, ApiError> {
    check_params(query, &["ack", "timeout"])?;
    let bad = |detail: String| ApiError::new(ErrorCode::BadRequest, detail);
    let wait = match query_param(query, "ack").transpose()? {
        None => PurgeWait::None,
        Some(text) => text.parse().map_err(|rule| bad(format!("ack={text}: {rule}")))?,
    };
    let max = context.config.stream.max_wait;
    let timeout = match query_param(query, "timeout").transpose()? {
        None => DEFAULT_WAIT.min(max.get()),
        Some(text) => {
            let timeout: HumanDuration =
                text.parse().map_err(|rule| bad(format!("timeout={text}: {rule}")))?;
            if timeout > max {
                let rule = format!("must be at most stream.max_wait = {max}");
                return Err(bad(format!("timeout={text}: {rule}")));
            }
            timeout.get()
        }
    };
    Ok(AckParams { wait, timeout })
}

/// `POST /v1/purges`: responds when the purge is durable, and when the edges in `?ack=` have
/// applied it or the wait times out. `edges` lists them.
pub(super) async fn create_purge(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let grant = call.context.tokens.grant(call.request.headers(), Scope::Purge)?;
    let options = PurgeOptions::parse(&call)?;
    let Call { context, request, .. } = call;
    let key = idempotency_key(request.headers())?;
    let params: PurgeSpec = read_json(context, request).await?;
    let key = key.map(|key| IdempotencyKey {
        key: scope_key(&grant, key),
        fingerprint: hash_purge(&params),
    });
    // A site's token may purge only that site. The fingerprint above is of the request as sent.
    let mut orders = confine_purge(context, &grant, params).await?;
    for order in &orders {
        check_names(context, order).await?;
    }
    let last =
        orders.pop().ok_or_else(|| ApiError::new(ErrorCode::Internal, "no site to purge"))?;
    // Edges apply the log in order, so the wait for the last purge covers the others.
    for order in orders {
        let site = order.site.as_deref().unwrap_or_default();
        let key = key.map(|key| IdempotencyKey { key: derive_key(key.key, site), ..key });
        let purge = PurgeRequest { order, by: grant.name.clone(), key };
        submit_purge(context, purge, PurgeOptions { wait: PurgeWait::None, ..options }).await?;
    }
    let receipt =
        submit_purge(context, PurgeRequest { order: last, by: grant.name, key }, options).await?;
    let mut response = json(StatusCode::ACCEPTED, &receipt);
    if receipt.replayed {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Appends a purge to the log, and waits for the edges that `options` selects.
pub(super) async fn submit_purge(
    context: &Context,
    purge: PurgeRequest,
    options: PurgeOptions,
) -> Result<PurgeReceipt, ApiError> {
    let PurgeOptions { wait, timeout, trace, started_at, level } = options;
    let by = purge.by.clone();
    let selectors = format_selectors(&purge.order.selectors);
    let soft = purge.order.soft;
    let store = context.store(DataClass::Purges);
    let numbering = store.numbering();
    let AcceptedPurge { id, seq, replayed } = store.purge(purge).await.map_err(store_error)?;
    let mut position = LogPosition { numbering, seq };
    // A retry with the same idempotency key adds no entry, but waits for the edges like the first.
    if replayed {
        context.metrics.replays.inc();
    } else {
        context.metrics.purges.inc();
        context.broadcaster.progress().track(seq, started_at, sys::now());
        context.broadcaster.trace_delivery(trace, seq, started_at);
    }
    tracing::info!(token = by, purge = id, %selectors, soft, replayed, "purge accepted");
    wait_durable(context, level, position).await?;
    let deadline = sys::now() + timeout;
    // An edge that has just registered at another replica must be waited for, too.
    let partial = wait != PurgeWait::None && !fetch_members(context, seq).await;
    let members = || context.registry.table().members();
    let edges = loop {
        let remaining = deadline.saturating_duration_since(sys::now());
        context.broadcaster.wait_for_delivery(&wait, position, members, remaining).await;
        let edges = context.broadcaster.delivery(position.seq, &members());
        // If the log was renumbered, the edge may have acknowledged a different purge under this
        // number.
        let numbering = store.numbering();
        if numbering == position.numbering {
            break Delivery { partial, ..edges };
        }
        let seq = store.purge_position(&id).await.map_err(store_error)?;
        // A purge that is no longer in the log lies at or before its start.
        position = LogPosition { numbering, seq: seq.unwrap_or(store.state().low_water) };
    };
    if edges.total == 0 {
        tracing::warn!(purge = id, "the purge reached no edge: none is registered");
    }
    Ok(PurgeReceipt { id, position: Position::from_seq(position.seq), replayed, edges })
}

/// Fetches the edges that were registered when the purge at `seq` was accepted. Returns `false` if
/// some may be missing, because other replicas are unreachable.
async fn fetch_members(context: &Context, seq: u64) -> bool {
    let since = context.broadcaster.progress().logged_at(seq).unwrap_or_else(sys::now);
    let classes = context.config.consistency;
    let catch_up = || context.store(DataClass::Health).catch_up();
    let Some(store) = context.ap_store(DataClass::Health) else {
        // If both are in one log, the purge follows the registrations.
        let deadline = context.peers.links.start_deadline(MEMBERS_TIMEOUT);
        return classes.purges == classes.health
            || matches!(deadline.run(catch_up()).await, Some(Ok(())));
    };
    if classes.is_ap_with_cp_purges(DataClass::Health) && catch_up().await.is_err() {
        return false;
    }
    // A majority is not enough: an AP replica registers edges on its own.
    store.exchange.sync_with_all(since).await
}

/// Gives each site-scoped token its own idempotency keys, so that two teams can both use
/// `deploy-1`.
fn scope_key(grant: &Grant, key: [u8; 32]) -> [u8; 32] {
    match grant.sites {
        Some(_) => derive_key(key, &grant.name),
        None => key,
    }
}

fn derive_key(key: [u8; 32], name: &str) -> [u8; 32] {
    Sha256::new_with_prefix(key).chain_update(name).finalize().into()
}

/// A hash of the normalized request.
fn hash_purge(params: &PurgeSpec) -> [u8; 32] {
    Sha256::digest(serde_json::to_vec(params).unwrap_or_default()).into()
}

/// `GET /v1/purges/{id}`.
pub(super) async fn get_purge(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let reader = context.tokens.find_site_token(request.headers());
    let not_found = || {
        let detail = format!("purge {id} is not in the history");
        ApiError::new(ErrorCode::NotFound, detail)
    };
    let seq = context.store(DataClass::Purges).purge_position(id).await.map_err(store_error)?;
    let seq = seq.and_then(|seq| seq.checked_sub(1)).ok_or_else(not_found)?;
    let entries = match context.store(DataClass::Purges).entries(seq, 1).await {
        Err(OperationError::Compacted { .. }) => return Err(not_found()),
        entries => entries.map_err(store_error)?,
    };
    let (seq, purge) = entries
        .into_iter()
        .find_map(|entry| Some((entry.seq, to_purge_entry(entry)?)))
        .filter(|(_, purge)| purge.id == id)
        .ok_or_else(not_found)?;
    if let Some(grant) = reader.filter(|grant| grant.name != purge.by) {
        return Err(grant.deny("it can read only its own purges").into());
    }
    let partial = !fetch_members(context, seq).await;
    let members = context.registry.table().members();
    let edges = Delivery { partial, ..context.broadcaster.delivery(seq, &members) };
    let mut delivery = context.broadcaster.progress().by_edge(seq, &members);
    let unhealthy = unhealthy_edges(context);
    for status in delivery.iter_mut().filter(|status| status.state == DeliveryState::Pending) {
        if edges.lapsed.contains(&status.edge) {
            status.state = DeliveryState::Lapsed;
        } else if unhealthy.contains(&status.edge) {
            status.state = DeliveryState::Unreachable;
        }
    }
    let refused = context.registry.rejections.lock().list(sys::now());
    Ok(json(StatusCode::OK, &PurgeView { purge, edges, delivery, refused }))
}

/// The registered edges that are marked unhealthy, except those that only lack an origin.
fn unhealthy_edges(context: &Context) -> BTreeSet<NodeName> {
    let edges = context.registry.table().edges(sys::now());
    let unhealthy = edges
        .into_iter()
        .filter(|edge| edge.state == EdgeState::Unhealthy && edge.unreachable_origin.is_none());
    unhealthy.map(|edge| edge.name).collect()
}

/// Parses the log position in the query parameter `name`.
fn parse_position(query: Option<&str>, name: &str) -> Result<Option<u64>, ApiError> {
    let Some(text) = query_param(query, name).transpose()? else { return Ok(None) };
    let position: Option<Position> = text.parse().ok();
    let rule = || format!("{name} must be a position from this history");
    let seq = position.and_then(|position| position.seq());
    seq.map(Some).ok_or_else(|| ApiError::new(ErrorCode::BadRequest, rule()))
}

/// `GET /v1/purges?after=POSITION`, or `?before=POSITION&most=N`.
pub(super) async fn list_purges(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let query = request.uri().query();
    let after = parse_position(query, "after")?;
    let before = parse_position(query, "before")?;
    let max = query_param(query, "most").transpose()?;
    if before.is_none() && max.is_none() {
        return list_oldest(context, after).await;
    }
    let bad = |rule: String| ApiError::new(ErrorCode::BadRequest, rule);
    if after.is_some() {
        return Err(bad(
            "after lists the oldest first: it cannot be combined with the parameters \
            before and most"
                .to_owned(),
        ));
    }
    let max = match max.as_deref().map(str::parse) {
        None => PAGE_SIZE,
        Some(Ok(max)) if (1..=PAGE_SIZE).contains(&max) => max,
        Some(_) => return Err(bad(format!("the parameter most must be 1 to {PAGE_SIZE}"))),
    };
    list_newest(context, before, max).await
}

/// Lists up to `max` purges with their delivery counts, newest first, optionally only those before
/// the entry `before`.
async fn list_newest(
    context: &Context,
    before: Option<u64>,
    max: usize,
) -> Result<ApiResponse, ApiError> {
    let store = context.store(DataClass::Purges);
    let state = store.state();
    let mut end = before.unwrap_or(u64::MAX).min(state.last.saturating_add(1)); // exclusive
    let mut collected = Vec::new();
    let mut scanned = 0;
    let mut step = max.max(FIRST_WINDOW);
    // The log can only be read forwards, so step backwards in growing windows.
    while collected.len() < max && end > state.low_water.saturating_add(1) && scanned < MAX_SCANNED
    {
        let span = u64::try_from(step).unwrap_or(u64::MAX);
        let from = end.saturating_sub(span.saturating_add(1)).max(state.low_water);
        step = (step * 2).min(PAGE_SIZE);
        let mut seq = from;
        let mut window = Vec::new();
        while seq.saturating_add(1) < end {
            let entries = store.entries(seq, PAGE_SIZE).await.map_err(store_error)?;
            let Some(last) = entries.last() else { break };
            seq = last.seq;
            scanned += entries.len();
            window.extend(
                entries.into_iter().filter(|entry| entry.seq < end).filter_map(to_history_entry),
            );
        }
        collected.extend(window.into_iter().rev());
        end = from.saturating_add(1);
    }
    let is_truncated = collected.len() > max;
    collected.truncate(max);
    let has_more = is_truncated || end > state.low_water.saturating_add(1);
    let next = match collected.last() {
        Some(last) if is_truncated || collected.len() == max => Some(last.position.clone()),
        _ => Some(Position::from_seq(end)), // the scan limit was reached
    };
    let members = context.registry.table().members();
    let listed = |purge: PurgeEntry| {
        let delivery = purge.position.seq().map(|seq| context.broadcaster.delivery(seq, &members));
        let count = |Delivery { total, acked, .. }| DeliveryCount { total, acked };
        ListedPurge { purge, edges: delivery.map(count) }
    };
    let purges = collected.into_iter().map(listed).collect();
    Ok(json(StatusCode::OK, &PurgeHistory { purges, next: next.filter(|_| has_more) }))
}

/// Lists the purges after the entry `after`, or from the beginning of the log, oldest first.
async fn list_oldest(context: &Context, after: Option<u64>) -> Result<ApiResponse, ApiError> {
    let after = after.unwrap_or_else(|| context.store(DataClass::Purges).state().low_water);
    let mut purges: Vec<PurgeEntry> = Vec::new();
    let mut seq = after;
    while purges.len() <= PAGE_SIZE {
        let entries = context
            .store(DataClass::Purges)
            .entries(seq, PAGE_SIZE + 1)
            .await
            .map_err(store_error)?;
        let Some(last) = entries.last() else { break };
        seq = last.seq;
        purges.extend(entries.into_iter().filter_map(to_history_entry));
    }
    let has_more = purges.len() > PAGE_SIZE;
    purges.truncate(PAGE_SIZE);
    let next = purges.last().map(|purge| purge.position.clone()).filter(|_| has_more);
    let purges = purges.into_iter().map(|purge| ListedPurge { purge, edges: None }).collect();
    Ok(json(StatusCode::OK, &PurgeHistory { purges, next }))
}

/// The history lists a purge once, however many replicas have accepted it.
fn to_history_entry(entry: Entry) -> Option<PurgeEntry> {
    if matches!(entry.row.what, EntryChange::RepeatedPurge(_)) {
        return None;
    }
    to_purge_entry(entry)
}

fn to_purge_entry(entry: Entry) -> Option<PurgeEntry> {
    let (EntryChange::Purge(operation) | EntryChange::RepeatedPurge(operation)) = entry.row.what
    else {
        return None;
    };
    let at = timestamp::format_millis(Duration::from_millis(operation.at_ms));
    Some(PurgeEntry {
        id: operation.id,
        position: Position::from_seq(entry.seq),
        selectors: operation.selectors,
        soft: operation.soft,
        except_immutable: operation.except_immutable,
        site: operation.site,
        at,
        by: entry.row.by,
    })
}
