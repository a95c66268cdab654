//! `/v1/purges`: purges and their progress on each edge.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::{HeaderName, HeaderValue, Request, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::timestamp;
use meridian_config::units::{HumanDuration, NodeName};
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::response::{Answer, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::Grant;
use meridian_control_node::trace_context::TraceContext;
use meridian_control_wire::EdgeState;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::endpoint::Parameter;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::purge::{
    Delivery, DeliveryCount, DeliveryState, ListedPurge, PurgeEntry, PurgeHistory, PurgeOrder,
    PurgeReceipt, PurgeView,
};
use meridian_control_wire::wait::Wait;
use sha2::{Digest, Sha256};

use crate::api::caller::site_tokens::confine_purge;
use crate::api::conditions::repeat_key;
use crate::api::input::{body_of, only, parameter};
use crate::api::levels::{Level, denied, durable};
use crate::api::route::Call;
use crate::context::Context;
use crate::replication::command::{Accepted, PurgeRequest, RepeatKey};
use crate::replication::store::{Denied, Entry, LogPosition, What};

/// Purges per page of the history.
const PAGE: usize = 1_000;

/// Entries that a list of the newest purges reads: there may be long runs of other changes between them.
const MAX_READ: usize = 20_000;

/// Entries that it reads first.
const FIRST_STEP: usize = 64;

/// Default limit of the wait for edges.
const DEFAULT_WAIT: Duration = Duration::from_secs(2);

const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

pub(super) const ACK: Parameter =
    Parameter::query("ack", "Wait for edges: none, quorum, region:R or effective");
pub(super) const TIMEOUT: Parameter =
    Parameter::query("timeout", "Timeout of the wait for edges, such as 2s");

/// The parameters `?ack=` and `?timeout=`.
struct Acknowledgement {
    wait: Wait,
    timeout: Duration,
}

/// What a request says about the delivery of its purge.
pub(super) struct PurgeOptions {
    wait: Wait,
    timeout: Duration,
    trace: Option<TraceContext>,
    begun: Instant,
    level: Level,
}

impl PurgeOptions {
    pub(super) fn parse(call: &Call<'_>) -> Result<Self, Refusal> {
        let Call { context, request, .. } = call;
        let Acknowledgement { wait, timeout } = acknowledgement(context, request.uri().query())?;
        if let Wait::Region(region) = &wait
            && !context.ledger.register().members().iter().any(|(_, home)| home == region)
        {
            let detail = format!("ack=region:{region}: no edge of that region is registered");
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        }
        let trace = TraceContext::of(request.headers());
        Ok(Self { wait, timeout, trace, begun: call.begun, level: call.level })
    }
}

/// Additional time limit of a purge, since it waits for edges.
pub(super) fn wait_of(context: &Context, request: &Request<ClientBody>) -> Duration {
    let asked = acknowledgement(context, request.uri().query());
    asked.map_or(Duration::ZERO, |asked| match asked.wait {
        Wait::None => Duration::ZERO,
        Wait::Quorum | Wait::Region(_) | Wait::Effective => asked.timeout,
    })
}

fn acknowledgement(context: &Context, query: Option<&str>) -> Result<Acknowledgement, Refusal> {
    only(query, &["ack", "timeout"])?;
    let bad = |detail: String| Refusal::new(ErrorCode::BadRequest, detail);
    let wait = match parameter(query, "ack").transpose()? {
        None => Wait::None,
        Some(text) => text.parse().map_err(|rule| bad(format!("ack={text}: {rule}")))?,
    };
    let most = context.config.stream.max_wait;
    let timeout = match parameter(query, "timeout").transpose()? {
        None => DEFAULT_WAIT.min(most.get()),
        Some(text) => {
            let timeout: HumanDuration =
                text.parse().map_err(|rule| bad(format!("timeout={text}: {rule}")))?;
            if timeout > most {
                let rule = format!("must be at most stream.max_wait = {most}");
                return Err(bad(format!("timeout={text}: {rule}")));
            }
            timeout.get()
        }
    };
    Ok(Acknowledgement { wait, timeout })
}

/// `POST /v1/purges`: answered when the purge is durable, and when the edges in `?ack=` have
/// applied it or the wait takes too long. `edges` lists them.
pub(super) async fn purge(call: Call<'_>) -> Result<Answer, Refusal> {
    let grant = call.context.tokens.grant(call.request.headers(), Scope::Purge)?;
    let options = PurgeOptions::parse(&call)?;
    let Call { context, request, .. } = call;
    let key = repeat_key(request.headers())?;
    let order: PurgeOrder = body_of(context, request).await?;
    let key =
        key.map(|key| RepeatKey { key: scope_key(&grant, key), fingerprint: fingerprint(&order) });
    let order = confine_purge(context, &grant, order).await?;
    let receipt = submit(context, PurgeRequest { order, by: grant.name, key }, options).await?;
    let mut answer = json(StatusCode::ACCEPTED, &receipt);
    if receipt.replayed {
        answer.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(answer)
}

/// Logs a purge, and waits for the edges that `options` names.
pub(super) async fn submit(
    context: &Context,
    purge: PurgeRequest,
    options: PurgeOptions,
) -> Result<PurgeReceipt, Refusal> {
    let PurgeOptions { wait, timeout, trace, begun, level } = options;
    let (by, selectors, soft) = (purge.by.clone(), purge.order.selectors.len(), purge.order.soft);
    let numbering = context.store(DataClass::Purges).numbering();
    let Accepted { id, seq, replayed } =
        context.store(DataClass::Purges).purge(purge).await.map_err(denied)?;
    let mut place = LogPosition { numbering, seq };
    if replayed {
        context.metrics.replays.inc();
    } else {
        context.metrics.purges.inc();
        context.hub.progress().track(seq, begun, sys::now());
        context.hub.trace(trace, seq, begun);
    }
    tracing::info!(token = by, purge = id, selectors, soft, replayed, "purge accepted");
    durable(context, level, place).await?;
    let deadline = sys::now() + timeout;
    if wait != Wait::None {
        fetch_members(context).await?;
    }
    let members = || context.ledger.register().members();
    let edges = loop {
        let patience = deadline.saturating_duration_since(sys::now());
        context.hub.reached(&wait, place, members, patience).await;
        let edges = context.hub.delivery(place.seq, &members());
        // Numbers change their meaning with the numbering: then the edge may have acknowledged
        // another purge.
        let numbering = context.store(DataClass::Purges).numbering();
        if numbering == place.numbering {
            break edges;
        }
        let seq = context.store(DataClass::Purges).place_of(&id).await.map_err(denied)?;
        place = LogPosition {
            numbering,
            seq: seq.unwrap_or(context.store(DataClass::Purges).state().low_water),
        };
    };
    if edges.total == 0 {
        tracing::warn!(purge = id, "the purge reached no edge: none is registered");
    }
    Ok(PurgeReceipt { id, position: Position::of(place.seq), replayed, edges })
}

/// Fetches the registered edges of a majority. If registrations are not in `cp` mode, this replica
/// may have missed one from before the purge.
async fn fetch_members(context: &Context) -> Result<(), Refusal> {
    if context.config.consistency.is_ap_with_cp_purges(DataClass::Health) {
        context.store(DataClass::Health).catch_up().await.map_err(denied)?;
    }
    Ok(())
}

/// Gives each token for sites its own idempotency keys, so that two teams can both use `deploy-1`.
fn scope_key(grant: &Grant, key: [u8; 32]) -> [u8; 32] {
    match grant.sites {
        Some(_) => Sha256::new_with_prefix(key).chain_update(&grant.name).finalize().into(),
        None => key,
    }
}

/// A hash of the normalized order.
fn fingerprint(order: &PurgeOrder) -> [u8; 32] {
    Sha256::digest(serde_json::to_vec(order).unwrap_or_default()).into()
}

/// `GET /v1/purges/{id}`.
pub(super) async fn one(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let reader = context.tokens.find_site_token(request.headers());
    let none = || {
        let detail = format!("purge {id} is not in the history");
        Refusal::new(ErrorCode::NotFound, detail)
    };
    let seq = context.store(DataClass::Purges).place_of(id).await.map_err(denied)?;
    let seq = seq.and_then(|seq| seq.checked_sub(1)).ok_or_else(none)?;
    let entries = match context.store(DataClass::Purges).entries(seq, 1).await {
        Err(Denied::Compacted { .. }) => return Err(none()),
        entries => entries.map_err(denied)?,
    };
    let (seq, purge) = entries
        .into_iter()
        .find_map(|entry| Some((entry.seq, purge_of(entry)?)))
        .filter(|(_, purge)| purge.id == id)
        .ok_or_else(none)?;
    if let Some(grant) =
        reader.filter(|grant| context.config.require_read_token && grant.name != purge.by)
    {
        return Err(grant.deny("it can read only its own purges").into());
    }
    fetch_members(context).await?;
    let members = context.ledger.register().members();
    let edges = context.hub.delivery(seq, &members);
    let mut delivery = context.hub.progress().by_edge(seq, &members);
    let silent_edges = silent_edges(context);
    for one in delivery.iter_mut().filter(|one| one.state == DeliveryState::Pending) {
        if edges.lapsed.contains(&one.edge) {
            one.state = DeliveryState::Lapsed;
        } else if silent_edges.contains(&one.edge) {
            one.state = DeliveryState::Unreachable;
        }
    }
    let refused = context.ledger.refusals.lock().list(sys::now());
    Ok(json(StatusCode::OK, &PurgeView { purge, edges, delivery, refused }))
}

/// The registered edges without heartbeats.
fn silent_edges(context: &Context) -> BTreeSet<NodeName> {
    let edges = context.ledger.register().edges(sys::now());
    let silent_edges = edges.into_iter().filter(|edge| edge.state == EdgeState::Unhealthy);
    silent_edges.map(|edge| edge.name).collect()
}

/// The position in the parameter `name`.
fn position_in(query: Option<&str>, name: &str) -> Result<Option<u64>, Refusal> {
    let Some(text) = parameter(query, name).transpose()? else { return Ok(None) };
    let position: Option<Position> = text.parse().ok();
    let rule = || format!("{name} must be a position from this history");
    let seq = position.and_then(|position| position.seq());
    seq.map(Some).ok_or_else(|| Refusal::new(ErrorCode::BadRequest, rule()))
}

/// `GET /v1/purges?after=POSITION`, or `?before=POSITION&most=N`.
pub(super) async fn history(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let query = request.uri().query();
    let (after, before) = (position_in(query, "after")?, position_in(query, "before")?);
    let most = parameter(query, "most").transpose()?;
    if before.is_none() && most.is_none() {
        return oldest(context, after).await;
    }
    let bad = |rule: String| Refusal::new(ErrorCode::BadRequest, rule);
    if after.is_some() {
        return Err(bad(
            "after lists the oldest first: it cannot be combined with the parameters \
            before and most"
                .to_owned(),
        ));
    }
    let most = match most.as_deref().map(str::parse) {
        None => PAGE,
        Some(Ok(most)) if (1..=PAGE).contains(&most) => most,
        Some(_) => return Err(bad(format!("the parameter most must be 1 to {PAGE}"))),
    };
    newest(context, before, most).await
}

/// The newest purges before an entry, or of all, with the counts of edges.
async fn newest(context: &Context, before: Option<u64>, most: usize) -> Result<Answer, Refusal> {
    let store = context.store(DataClass::Purges);
    let state = store.state();
    let mut end = before.unwrap_or(u64::MAX).min(state.last.saturating_add(1)); // the first that is left out
    let (mut found, mut read, mut step) = (Vec::new(), 0, most.max(FIRST_STEP));
    while found.len() < most && end > state.low_water.saturating_add(1) && read < MAX_READ {
        let wanted = u64::try_from(step).unwrap_or(u64::MAX);
        let from = end.saturating_sub(wanted.saturating_add(1)).max(state.low_water);
        step = (step * 2).min(PAGE);
        let mut at = from;
        let mut window = Vec::new();
        while at.saturating_add(1) < end {
            let entries = store.entries(at, PAGE).await.map_err(denied)?;
            let Some(last) = entries.last() else { break };
            at = last.seq;
            read += entries.len();
            window.extend(entries.into_iter().filter(|entry| entry.seq < end).filter_map(purge_of));
        }
        found.extend(window.into_iter().rev());
        end = from.saturating_add(1);
    }
    let is_cut = found.len() > most;
    found.truncate(most);
    let more = is_cut || end > state.low_water.saturating_add(1);
    let next = match found.last() {
        Some(last) if is_cut || found.len() == most => Some(last.position.clone()),
        _ => Some(Position::of(end)), // it read as much as it may
    };
    let members = context.ledger.register().members();
    let listed = |purge: PurgeEntry| {
        let delivery = purge.position.seq().map(|seq| context.hub.delivery(seq, &members));
        let count = |Delivery { total, acked, .. }| DeliveryCount { total, acked };
        ListedPurge { purge, edges: delivery.map(count) }
    };
    let purges = found.into_iter().map(listed).collect();
    Ok(json(StatusCode::OK, &PurgeHistory { purges, next: next.filter(|_| more) }))
}

/// The purges after an entry, or after the beginning of the log.
async fn oldest(context: &Context, after: Option<u64>) -> Result<Answer, Refusal> {
    let after = after.unwrap_or_else(|| context.store(DataClass::Purges).state().low_water);
    let mut purges: Vec<PurgeEntry> = Vec::new();
    let mut at = after;
    while purges.len() <= PAGE {
        let entries = context.store(DataClass::Purges).entries(at, PAGE + 1).await.map_err(denied)?;
        let Some(last) = entries.last() else { break };
        at = last.seq;
        purges.extend(entries.into_iter().filter_map(purge_of));
    }
    let more = purges.len() > PAGE;
    purges.truncate(PAGE);
    let next = purges.last().map(|purge| purge.position.clone()).filter(|_| more);
    let purges = purges.into_iter().map(|purge| ListedPurge { purge, edges: None }).collect();
    Ok(json(StatusCode::OK, &PurgeHistory { purges, next }))
}

fn purge_of(entry: Entry) -> Option<PurgeEntry> {
    let What::Purge(operation) = entry.row.what else { return None };
    let at = timestamp::format_millis(Duration::from_millis(operation.at_ms));
    Some(PurgeEntry {
        id: operation.id,
        position: Position::of(entry.seq),
        selectors: operation.selectors,
        soft: operation.soft,
        site: operation.site,
        at,
        by: entry.row.by,
    })
}
