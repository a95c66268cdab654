//! `/v1/seeds`: URLs that edges fetch before clients request them, with their progress;
//! `/v1/edge/{id}/seeds`: the tasks of an edge.

use http::{HeaderName, HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::hex;
use meridian_config::shared::Scope;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, json};
use meridian_control_node::sys;
use meridian_control_wire::endpoint::Parameter;
use meridian_control_wire::problem::{Broken, ErrorCode};
use meridian_control_wire::seed::{
    Moment, SeedOrder, SeedReport, SeedState, SeedUrl, SeedView, SeedWork, Seeds,
};

use crate::api::conditions::repeat_key;
use crate::api::edges::authentic;
use crate::api::input::{body_of, parameter};
use crate::api::levels::denied;
use crate::api::route::Call;
use crate::context::Context;
use crate::replication::command::{Condition, Refused, Revision};
use crate::replication::store::Denied;
use crate::seeding::{self, PREFIX, Record};

/// The size of a seed that takes several orders.
pub(super) const TOTAL: Parameter = Parameter::query(
    "total",
    "Total bytes of a seed that is split into several requests: it is refused if they do not fit",
);

/// Marks the answer to a repeated request.
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// `POST /v1/seeds`: answered when the seed is durable. Rejected if it cannot fit into the stores.
pub(super) async fn seed(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Publish)?;
    if context.exchanged(DataClass::Config).is_some() {
        let detail = "seeds need consistency.config = \"cp\": other modes are not supported yet";
        return Err(Refusal::new(ErrorCode::NotOffered, detail));
    }
    let key = repeat_key(request.headers())?;
    let total = parameter(request.uri().query(), TOTAL.name).transpose()?;
    let total = total
        .map(|bytes| bytes.parse())
        .transpose()
        .map_err(|error| Refusal::new(ErrorCode::BadRequest, format!("{}: {error}", TOTAL.name)))?;
    let order: SeedOrder = body_of(context, request).await?;
    let id = id_of(&key.unwrap_or_else(sys::random_key));
    if let Some(known) = found(context, &id).await? {
        return repeated(context, &id, &known, &order);
    }
    check(context, &order, total.unwrap_or(0))?;
    let (urls, at) = (order.urls.len(), Moment::at(sys::wall()));
    let record = Record::Running { order: order.clone(), by: by.clone(), at };
    let change = seeding::change(&id, &record, Condition::Absent, &by);
    match context.store(DataClass::Config).change(change).await {
        Ok(_) => {}
        Err(Denied::Refused(Refused::Conflict { .. })) => {
            let known = found(context, &id).await?.ok_or_else(|| denied(Denied::Unknown))?;
            return repeated(context, &id, &known, &order);
        }
        Err(error) => return Err(denied(error)),
    }
    tracing::info!(token = by, seed = id, urls, "seed accepted");
    seeding::take_up(context);
    let view = context.desk().view(&id).ok_or_else(|| denied(Denied::Unknown))?;
    Ok(json(StatusCode::ACCEPTED, &view))
}

/// The first half of the key's hash, which cannot be guessed.
fn id_of(key: &[u8; 32]) -> String {
    hex::encode(key.iter().take(16))
}

async fn found(context: &Context, id: &str) -> Result<Option<std::sync::Arc<Revision>>, Refusal> {
    context.store(DataClass::Config).register(&format!("{PREFIX}{id}")).await.map_err(denied)
}

/// The answer to a repeated request with the same key.
fn repeated(
    context: &Context,
    id: &str,
    known: &Revision,
    order: &SeedOrder,
) -> Result<Answer, Refusal> {
    let record = Record::of(known).ok_or_else(|| denied(Denied::Unreadable))?;
    if record.fingerprint() != seeding::fingerprint(order) {
        return Err(denied(Denied::Refused(Refused::Mismatch)));
    }
    seeding::take_up(context);
    let view = SeedView { replayed: true, ..view_of(context, id, record) };
    let mut answer = json(StatusCode::ACCEPTED, &view);
    answer.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(answer)
}

fn view_of(context: &Context, id: &str, record: Record) -> SeedView {
    match record {
        Record::Ended { view, .. } => view,
        Record::Running { order, by, at } => {
            let known = context.desk().view(id);
            known.unwrap_or_else(|| SeedView {
                id: id.to_owned(),
                state: SeedState::Running,
                by,
                at,
                urls: u64::try_from(order.urls.len()).unwrap_or(u64::MAX),
                regions: order.regions,
                pin_until: order.pin_until,
                replayed: false,
                edges: Vec::new(),
                failures: Vec::new(),
                differing: Vec::new(),
            })
        }
    }
}

/// Rejects invalid seeds, and those that need more than the stores have. `total` is the size of all
/// orders of this seed.
fn check(context: &Context, order: &SeedOrder, total: u64) -> Result<(), Refusal> {
    let bad = |detail: String| Err(Refusal::new(ErrorCode::BadRequest, detail));
    let (urls, most) = (order.urls.len(), context.config.seeds.max_urls.get());
    if urls == 0 || u32::try_from(urls).is_ok_and(|urls| urls > most) {
        return bad(format!("{urls} urls: must be 1 to seeds.max_urls = {most}"));
    }
    if let Some(until) = order.pin_until
        && until.after(sys::wall()).is_zero()
    {
        return bad(format!("pin_until = {until}: must be in the future"));
    }
    let edges = context.ledger.register().edges(sys::now());
    let homes: Vec<_> = edges.iter().map(|edge| &edge.region).collect();
    if let Some(region) = order.regions.iter().find(|region| !homes.contains(region)) {
        return bad(format!("regions: no edge of {region} is registered"));
    }
    if edges.is_empty() {
        return bad("no edge is registered".to_owned());
    }
    let needed = order.urls.iter().map(SeedUrl::room).fold(0, u64::saturating_add).max(total);
    let register = context.ledger.register();
    let concerned = |edge: &&meridian_control_wire::EdgeView| {
        order.regions.is_empty() || order.regions.contains(&edge.region)
    };
    let names =
        edges.iter().filter(concerned).filter_map(|edge| register.member(edge.name.as_str()));
    let violations: Vec<Broken> = names
        .filter_map(|member| {
            let room = member.room(order.pin_until.is_some()).filter(|room| *room < needed)?;
            let what = if order.pin_until.is_some() { "pin" } else { "store" };
            let rule = format!("can {what} {room} bytes, but the seed needs {needed}");
            let key = member.registration.name.to_string();
            Some(Broken { key, value: None, rule })
        })
        .collect();
    if violations.is_empty() {
        return Ok(());
    }
    let detail = "the seed does not fit into the caches of all edges, so it was not started";
    Err(Refusal::new(ErrorCode::InvalidValue, detail).because(violations))
}

/// `GET /v1/seeds/{id}`.
pub(super) async fn one(context: &Context, id: &str) -> Result<Answer, Refusal> {
    let known = found(context, id).await?.ok_or_else(|| none(id))?;
    let record = Record::of(&known).ok_or_else(|| denied(Denied::Unreadable))?;
    seeding::take_up(context);
    Ok(json(StatusCode::OK, &view_of(context, id, record)))
}

fn none(id: &str) -> Refusal {
    Refusal::new(ErrorCode::NotFound, format!("unknown seed {id}"))
}

/// `GET /v1/seeds`.
pub(super) fn list(context: &Context) -> Answer {
    seeding::take_up(context);
    let mut registers = context.store(DataClass::Config).registers(PREFIX);
    registers.sort_by_key(|(_, revision)| std::cmp::Reverse(revision.seq));
    let view = |(key, revision): (String, std::sync::Arc<Revision>)| {
        let id = key.strip_prefix(PREFIX).unwrap_or(&key);
        let view = view_of(context, id, Record::of(&revision)?);
        Some(SeedView { failures: Vec::new(), differing: Vec::new(), ..view })
    };
    let seeds = registers.into_iter().filter_map(view).collect();
    let max_urls = usize::try_from(context.config.seeds.max_urls.get()).ok();
    let max_size = Some(context.config.limits.body_size.to_usize());
    json(StatusCode::OK, &Seeds { seeds, max_urls, max_size })
}

/// `DELETE /v1/seeds/{id}`: edges finish their current tasks, and get no more.
pub(super) async fn cancel(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Publish)?;
    let cancelled = seeding::cancel(context, id).await.map_err(denied)?;
    let Some(view) = cancelled else {
        return one(context, id).await; // it has already ended
    };
    tracing::info!(token, seed = id, "seed cancelled");
    Ok(json(StatusCode::OK, &view))
}

/// `POST /v1/edge/{id}/seeds`.
pub(super) async fn work(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: id, request, .. } = call;
    let edge = authentic(context, id, request.headers()).await?;
    let report: SeedReport = body_of(context, request).await?;
    let (tries, now) = (context.config.seeds.tries.get(), sys::now());
    let tasks = context.desk().exchange(&edge, &report.results, tries, now, sys::wall());
    Ok(json(StatusCode::OK, &SeedWork { tasks }))
}
