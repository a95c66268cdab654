//! `/v1/sites/{name}/...`: the history of a site, diffs and rollbacks.
//!
//! # Invariants
//! - A rollback is a write like any other: edges decide what it purges.
//! - A purge on request follows the write, and is never soft: cached responses keep the TTL of the
//!   rule that stored them, and a stale one could be served on errors.

use std::collections::HashMap;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::diff::format_diff;
use meridian_config::edge::Site;
use meridian_config::edge::site_json::{format_site_file, without_defaults};
use meridian_config::shared::Scope;
use meridian_config::site_secrets::replace_secrets;
use meridian_config::units::SiteName;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::tokens::Grant;
use meridian_control_replication::command::{
    CommandRejection, Condition, PurgeRequest, RegisterChange,
};
use meridian_control_replication::store::OperationError;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::endpoint::{Access, Endpoint, Parameter};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::register::{NewValue, SingleValue};
use meridian_control_wire::rollout::RolloutState;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_history::{
    RollbackReceipt, RollbackRequest, SiteDiff, SiteHistory, SiteRevision,
};
use meridian_control_wire::site_purge::pick_host;
use serde_json::{Value, json};

use crate::api::auth::site_tokens::check_write;
use crate::api::config::change_register;
use crate::api::config::site_recorder::SiteRecorder;
use crate::api::consistency::store_error;
use crate::api::input::{check_params, query_param, read_json};
use crate::api::purges::{self, PurgeOptions};
use crate::api::registers::rollouts::driver::RolloutDriver;
use crate::api::route::{Call, Levels, Route, RouteData, ServedBy};
use crate::api::site_secrets::{SecretsMode, client_value, parse_site};
use crate::api::validation::check_code_exists;
use crate::context::Context;
use crate::reencryption::SITE;
use crate::site_history::History;
use crate::site_history::revisions::{Record, Revisions};

pub(super) const CONFIG: &[Access] = &[Access::Token(Scope::Config)];

pub(in crate::api) const HISTORY: Route = Route {
    endpoint: Endpoint::get("/v1/sites/{name}/history", "Lists the revisions of a site")
        .access(CONFIG)
        .returns::<SiteHistory>(),
    resource: "site_history",
    data: RouteData::Config,
    served_by: ServedBy::Any,
    levels: Levels::None,
    handler: |call| Box::pin(list_revisions(call)),
};

pub(in crate::api) const DIFF: Route = Route {
    endpoint: Endpoint::get("/v1/sites/{name}/diff", "Compares two revisions of a site")
        .access(CONFIG)
        .parameters(&[
            Parameter::query("from", "The old revision; default: the one before `to`"),
            Parameter::query("to", "The new revision; default: the newest"),
        ])
        .returns::<SiteDiff>(),
    resource: "site_diff",
    handler: |call| Box::pin(compare_revisions(call)),
    ..HISTORY
};

pub(in crate::api) const ROLLBACK: Route = Route {
    endpoint: Endpoint::change(
        "POST",
        "/v1/sites/{name}/rollback",
        CONFIG,
        "Restores a revision of a site",
    )
    .parameters(&[purges::ACK, purges::TIMEOUT])
    .takes::<RollbackRequest>()
    .returns::<RollbackReceipt>(),
    resource: "site_rollback",
    data: RouteData::ConfigAndPurges,
    served_by: ServedBy::Leader,
    levels: Levels::None,
    handler: |call| Box::pin(roll_back(call)),
};

pub(super) fn authorize(call: &Call<'_>) -> Result<Grant, ApiError> {
    let grant = call.context.tokens.grant(call.request.headers(), Scope::Config)?;
    grant.check_site(Some(call.name))?;
    Ok(grant)
}

async fn read_revisions(context: &Context, site: &str) -> Result<Revisions, ApiError> {
    let revisions = SiteRecorder::open(context, site).await?.history.revisions;
    if revisions.records.is_empty() {
        let detail = format!(
            "the control plane has no site {site}; sites in the files of edges have no history"
        );
        return Err(ApiError::new(ErrorCode::NotFound, detail));
    }
    Ok(revisions)
}

fn find_record(revisions: &Revisions, number: u64) -> Result<&Record, ApiError> {
    revisions.records.iter().find(|record| record.revision == number).ok_or_else(|| {
        let detail = format!("revision {number} is not in the history (journal.site_revisions)");
        ApiError::new(ErrorCode::NotFound, detail)
    })
}

async fn list_revisions(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    authorize(&call)?;
    let Call { context, name, .. } = call;
    let all = read_revisions(context, name).await?;
    let key = format!("{SITE}{name}");
    // A running rollout is the last change, although it has no revision yet.
    let is_staged = RolloutDriver::read_running(context, name).await?.is_some();
    let previous = if is_staged { Some(all.newest) } else { all.find_previous() };
    let revisions = all.records.into_iter().rev().map(|record| {
        let value = record
            .parse_value()
            .map(|value| client_value(context, &key, value, SecretsMode::Redacted));
        let Record { revision, at, by, restores, .. } = record;
        SiteRevision { revision, at, by, restores, value }
    });
    Ok(json(StatusCode::OK, &SiteHistory { revisions: revisions.collect(), previous }))
}

fn parse_revision(query: Option<&str>, name: &str) -> Result<Option<u64>, ApiError> {
    let number = query_param(query, name).transpose()?.map(|text| text.parse()).transpose();
    number.map_err(|error| {
        ApiError::new(ErrorCode::BadRequest, format!("{name} must be a revision: {error}"))
    })
}

async fn compare_revisions(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    authorize(&call)?;
    let Call { context, name, request, .. } = call;
    let all = read_revisions(context, name).await?;
    let query = request.uri().query();
    check_params(query, &["from", "to"])?;
    let to = parse_revision(query, "to")?.unwrap_or(all.newest);
    let from = parse_revision(query, "from")?.unwrap_or(to.saturating_sub(1));
    let read = |number| match number {
        0 => Ok(None),
        _ => find_record(&all, number).map(Record::parse_value),
    };
    let diff = diff_sites(context, name, read(from)?, read(to)?).await?;
    Ok(json(StatusCode::OK, &SiteDiff { from, to, diff }))
}

/// The diff between two stored values of the site `name`.
pub(super) async fn diff_sites(
    context: &Context,
    name: &str,
    old: Option<Value>,
    new: Option<Value>,
) -> Result<String, ApiError> {
    let mut secrets = HashMap::new();
    let old = format_revision(context, name, old, &mut secrets).await?;
    let new = format_revision(context, name, new, &mut secrets).await?;
    Ok(format_diff(&old, &new))
}

/// Formats a revision as a site file. Each secret is replaced by its number in `secrets`, so a diff
/// shows only whether it has changed.
async fn format_revision(
    context: &Context,
    name: &str,
    value: Option<Value>,
    secrets: &mut HashMap<String, usize>,
) -> Result<String, ApiError> {
    let Some(value) = value else { return Ok(String::new()) };
    let mut site =
        parse_site(context, name, &value).await.map_or(value, |site| without_defaults(&site));
    let Ok(()) = replace_secrets::<!>(&mut site, &mut |path, text| {
        let next = secrets.len() + 1;
        Ok(Some(format!("(secret {})", secrets.entry(format!("{path} {text}")).or_insert(next))))
    });
    format_site_file(&site)
        .map_err(|error| ApiError::new(ErrorCode::InvalidValue, error.to_string()))
}

async fn roll_back(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let grant = authorize(&call)?;
    let options = PurgeOptions::parse(&call)?;
    let Call { context, name, request, .. } = call;
    let params: RollbackRequest = read_json(context, request).await?;
    if context.config.consistency.is_ap_with_cp_purges(DataClass::Config) {
        // The leader for purges may not have the revision that the client read at another replica.
        context.store(DataClass::Config).catch_up().await.map_err(store_error)?;
    }
    let (site, revision) = restore_revision(context, name, &grant, &params).await?;
    let mut purge = None;
    if !params.keep_cached {
        let selectors = vec![Selector::Host(pick_host(&site.hosts))];
        let spec = PurgeSpec { site: Some(name.to_owned()), ..PurgeSpec::new(selectors, false) };
        let request = PurgeRequest { order: spec, by: grant.name, key: None };
        purge = Some(purges::submit_purge(context, request, options).await.map_err(|error| {
            let detail = format!(
                "the site is rolled back, but its purge failed ({:?}): repeat the request",
                error.code()
            );
            ApiError::new(ErrorCode::OutcomeUnknown, detail)
        })?);
    }
    let value = client_value(
        context,
        &format!("{SITE}{name}"),
        without_defaults(&site),
        SecretsMode::Redacted,
    );
    Ok(json(StatusCode::OK, &RollbackReceipt { revision, value, purge }))
}

/// Writes an old revision again. Returns the site and its new revision.
async fn restore_revision(
    context: &Context,
    name: &str,
    grant: &Grant,
    params: &RollbackRequest,
) -> Result<(Site, u64), ApiError> {
    let key = format!("{SITE}{name}");
    let store = context.store(DataClass::Config);
    let to = params.to;
    let mut recorder = SiteRecorder::open(context, name).await?;
    if let Some(mut rollout) = RolloutDriver::read_running(context, name).await? {
        rollout.reconcile(&mut recorder).await?;
    }
    let current = store.register(&key).await.map_err(store_error)?;
    let siblings = context.ap_store(DataClass::Config).and_then(|store| store.log.register(&key));
    if siblings.is_some_and(|register| register.is_in_conflict()) {
        let detail = format!("{key} has conflicting values: use `meridian config resolve` first");
        return Err(ApiError::new(ErrorCode::RevConflict, detail));
    }
    let revisions = &recorder.history.revisions;
    let current_value = current.as_ref().and_then(|revision| revision.value.as_ref());
    let newest = revisions.newest;
    // If the request is a retry, its first attempt may have evicted the target revision from the
    // history.
    let repeated = revisions.records.last().filter(|last| last.restores == Some(to));
    let value = repeated.map_or_else(|| find_record(revisions, to), Ok)?.parse_value().ok_or_else(
        || {
            let detail = format!("revision {to} removed the site: use `meridian site remove`");
            ApiError::new(ErrorCode::BadRequest, detail)
        },
    )?;
    let site = parse_site(context, name, &value).await?;
    if recorder.is_same(current_value, Some(&value)) {
        if let Some(mut rollout) = RolloutDriver::read_running(context, name).await? {
            rollout
                .end(RolloutState::Aborted, format!("{} rolled the site back", grant.name))
                .await?;
        }
        return Ok((site, newest));
    } else if params.from.is_some_and(|from| from != newest) {
        let detail = format!("the site was changed meanwhile, and has revision {newest}");
        return Err(ApiError::new(ErrorCode::RevConflict, detail));
    }
    check_write(context, grant, &key, &value).await?;
    check_code_exists(context, &site).await?;
    let condition =
        current.map_or(Condition::Absent, |revision| Condition::Revisions(vec![revision.seq]));
    let stored = Some(client_value(context, &key, value.clone(), SecretsMode::Stored));
    let change = RegisterChange { key, value: stored, condition, by: grant.name.clone() };
    change_register(context, change).await?;
    tracing::info!(token = grant.name, site = name, to, "site rolled back");
    Ok((site, recorder.finish(Some(&value), &grant.name, Some(to)).await))
}

/// `PUT /v1/config/site_history/{site}`: imports a history from a backup. Never replaces an
/// existing history.
pub(in crate::api) async fn import_history(
    call: Call<'_>,
    site: &str,
) -> Result<ApiResponse, ApiError> {
    let Call { context, name: key, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Config)?;
    let NewValue { value } = read_json(context, request).await?;
    let revisions = Revisions::merge([&value]);
    if revisions.is_empty() || site.parse::<SiteName>().is_err() {
        let detail = format!("{key} must be the history of a site, from `meridian backup`");
        return Err(ApiError::new(ErrorCode::InvalidValue, detail));
    }
    let mut history = History::open(context, site).await.map_err(store_error)?;
    if history.revisions.newest > 0 {
        return Err(store_error(OperationError::Rejected(CommandRejection::There)));
    }
    history.revisions = revisions;
    history.save().await.map_err(store_error)?;
    tracing::info!(token = by, site, "site history restored");
    let position = Position::from_seq(context.store(DataClass::Config).state().last);
    Ok(json(
        StatusCode::OK,
        &SingleValue { key: key.to_owned(), value: json!(history.revisions), position },
    ))
}
