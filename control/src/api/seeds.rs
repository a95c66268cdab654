//! `/v1/seeds`: URLs that edges fetch before clients request them, with their progress;
//! `/v1/edge/{id}/seeds`: the tasks of an edge.

use http::{HeaderName, HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::hex;
use meridian_config::shared::Scope;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_replication::command::{CommandRejection, Condition, Revision};
use meridian_control_replication::store::OperationError;
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::seed_schedule::MAX_ATTEMPTS;
use meridian_control_wire::problem::{ErrorCode, RuleViolation};
use meridian_control_wire::seed::{
    SeedOrder, SeedReport, SeedState, SeedView, SeedWork, Seeds, TOTAL, Timestamp,
};

use crate::api::conditions::idempotency_key;
use crate::api::consistency::store_error;
use crate::api::edges::authenticate;
use crate::api::input::{query_param, read_json};
use crate::api::route::Call;
use crate::context::Context;
use crate::seeding::{self, PREFIX, SeedRecord};

/// Marks the response to a repeated request.
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");

/// `POST /v1/seeds`: responds when the seed is durable. Rejects a seed that cannot fit into the
/// caches.
pub(super) async fn create_seed(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Publish)?;
    if context.ap_store(DataClass::Config).is_some() {
        let detail = "seeds need consistency.config = \"cp\": other modes are not supported yet";
        return Err(ApiError::new(ErrorCode::NotOffered, detail));
    }
    let key = idempotency_key(request.headers())?;
    let total = query_param(request.uri().query(), TOTAL.name).transpose()?;
    let total = total.map(|bytes| bytes.parse()).transpose().map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("{}: {error}", TOTAL.name))
    })?;
    let order: SeedOrder = read_json(context, request).await?;
    let id = id_from_key(&key.unwrap_or_else(sys::random_key));
    if let Some(existing) = find_seed(context, &id).await? {
        return replay_response(context, &id, &existing, &order);
    }
    check_seed(context, &order, total.unwrap_or(0))?;
    let urls = order.urls.len();
    let at = Timestamp::from_unix(sys::wall());
    let record = SeedRecord::Running { order: order.clone(), by: by.clone(), at };
    let change = seeding::build_change(&id, &record, Condition::Absent, &by);
    match context.store(DataClass::Config).change_register(change).await {
        Ok(_) => {}
        Err(OperationError::Rejected(CommandRejection::Conflict { .. })) => {
            // A concurrent request with the same idempotency key created the seed first.
            let existing = find_seed(context, &id)
                .await?
                .ok_or_else(|| store_error(OperationError::Unknown))?;
            return replay_response(context, &id, &existing, &order);
        }
        Err(error) => return Err(store_error(error)),
    }
    tracing::info!(token = by, seed = id, urls, "seed accepted");
    seeding::sync_scheduler(context);
    let view = context.scheduler().view(&id).ok_or_else(|| store_error(OperationError::Unknown))?;
    Ok(json(StatusCode::ACCEPTED, &view))
}

/// Derives a seed ID from the first half of a hashed idempotency key or a random key. The ID cannot
/// be guessed.
fn id_from_key(key: &[u8; 32]) -> String {
    hex::encode(key.iter().take(16))
}

async fn find_seed(
    context: &Context,
    id: &str,
) -> Result<Option<std::sync::Arc<Revision>>, ApiError> {
    context.store(DataClass::Config).register(&format!("{PREFIX}{id}")).await.map_err(store_error)
}

/// The response to a repeated request with the same idempotency key.
fn replay_response(
    context: &Context,
    id: &str,
    existing: &Revision,
    order: &SeedOrder,
) -> Result<ApiResponse, ApiError> {
    let record = SeedRecord::from_revision(existing)
        .ok_or_else(|| store_error(OperationError::Unreadable))?;
    if record.fingerprint() != seeding::fingerprint(order) {
        return Err(store_error(OperationError::Rejected(CommandRejection::Mismatch)));
    }
    seeding::sync_scheduler(context);
    let view = SeedView { replayed: true, ..build_view(context, id, record) };
    let mut response = json(StatusCode::ACCEPTED, &view);
    response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    Ok(response)
}

fn build_view(context: &Context, id: &str, record: SeedRecord) -> SeedView {
    match record {
        SeedRecord::Ended { view, .. } => view,
        SeedRecord::Running { order, by, at } => {
            let existing = context.scheduler().view(id);
            existing.unwrap_or_else(|| SeedView {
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

/// Rejects seeds that are invalid or exceed the cache capacity of an edge. `total` is the size of
/// all requests of this seed.
fn check_seed(context: &Context, order: &SeedOrder, total: u64) -> Result<(), ApiError> {
    let bad = |detail: String| Err(ApiError::new(ErrorCode::BadRequest, detail));
    let max_urls = usize::try_from(context.config.seeds.max_urls.get()).unwrap_or(usize::MAX);
    order.check(max_urls, sys::wall()).or_else(bad)?;
    let edges = context.registry.table().edges(sys::now());
    let regions: Vec<_> = edges.iter().map(|edge| &edge.region).collect();
    if let Some(region) = order.regions.iter().find(|region| !regions.contains(region)) {
        return bad(format!("regions: no edge of {region} is registered"));
    }
    if edges.is_empty() {
        return bad("no edge is registered".to_owned());
    }
    let needed = order.min_memory().max(total);
    let table = context.registry.table();
    let is_targeted = |edge: &&meridian_control_wire::EdgeView| {
        order.regions.is_empty() || order.regions.contains(&edge.region)
    };
    let members =
        edges.iter().filter(is_targeted).filter_map(|edge| table.member(edge.name.as_str()));
    let violations: Vec<RuleViolation> = members
        .filter_map(|member| {
            let rule = order.explain_excess(needed, member.capacity(order.pin_until.is_some())?)?;
            let key = member.registration.name.to_string();
            Some(RuleViolation { key, value: None, rule })
        })
        .collect();
    if violations.is_empty() {
        return Ok(());
    }
    let detail = "the seed does not fit into the caches of all edges, so it was not started";
    Err(ApiError::new(ErrorCode::InvalidValue, detail).with_violations(violations))
}

/// `GET /v1/seeds/{id}`.
pub(super) async fn get_seed(context: &Context, id: &str) -> Result<ApiResponse, ApiError> {
    let existing = find_seed(context, id).await?.ok_or_else(|| unknown_seed_error(id))?;
    seeding::sync_scheduler(context);
    // Clients poll this, and the record of a running seed has all its URLs.
    if let Some(view) = context.scheduler().view(id) {
        return Ok(json(StatusCode::OK, &view));
    }
    let record = SeedRecord::from_revision(&existing)
        .ok_or_else(|| store_error(OperationError::Unreadable))?;
    Ok(json(StatusCode::OK, &build_view(context, id, record)))
}

fn unknown_seed_error(id: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("unknown seed {id}"))
}

/// `GET /v1/seeds`.
pub(super) fn list_seeds(context: &Context) -> ApiResponse {
    seeding::sync_scheduler(context);
    let mut registers = context.store(DataClass::Config).registers(PREFIX);
    registers.sort_by_key(|(_, revision)| std::cmp::Reverse(revision.seq));
    let view = |(key, revision): (String, std::sync::Arc<Revision>)| {
        let id = key.strip_prefix(PREFIX).unwrap_or(&key);
        let view = build_view(context, id, SeedRecord::from_revision(&revision)?);
        Some(SeedView { failures: Vec::new(), differing: Vec::new(), ..view })
    };
    let seeds = registers.into_iter().filter_map(view).collect();
    let max_urls = usize::try_from(context.config.seeds.max_urls.get()).ok();
    let max_size = Some(context.config.limits.body_size.to_usize());
    let repeat_after = context.config.journal.repeat_after;
    let repeat_after_ms = repeat_after.and_then(|delay| delay.get().as_millis().try_into().ok());
    json(StatusCode::OK, &Seeds { seeds, max_urls, max_size, repeat_after_ms })
}

/// `DELETE /v1/seeds/{id}`: edges finish their current tasks, and get no more.
pub(super) async fn cancel_seed(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Publish)?;
    let cancelled = seeding::cancel(context, id).await.map_err(store_error)?;
    let Some(view) = cancelled else {
        return get_seed(context, id).await; // the seed has already ended, or does not exist
    };
    tracing::info!(token, seed = id, "seed cancelled");
    Ok(json(StatusCode::OK, &view))
}

/// `POST /v1/edge/{id}/seeds`.
pub(super) async fn exchange_tasks(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: id, request, .. } = call;
    let edge = authenticate(context, id, request.headers()).await?;
    let report: SeedReport = read_json(context, request).await?;
    let now = sys::now();
    let tasks =
        context.scheduler().exchange_tasks(&edge, &report.results, MAX_ATTEMPTS, now, sys::wall());
    Ok(json(StatusCode::OK, &SeedWork { tasks }))
}
