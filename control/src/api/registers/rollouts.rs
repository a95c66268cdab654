//! `/v1/sites/{name}/rollout`: starts, shows, promotes and aborts a staged rollout. [`driver`] does the rest.

pub(crate) mod driver;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::edge::Site;
use meridian_config::timestamp;
use meridian_config::tls::CertificateSource;
use meridian_config::units::{HumanDuration, Region};
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::rollout::{
    AbortRequest, MAX_ROLLOUTS, PromoteRequest, REST_STAGE, ROLLOUT_PREFIX, Rollout, RolloutCounts,
    RolloutRegion, RolloutRequest, RolloutState, RolloutStatus, StoredRollout,
};

use crate::api::auth::site_tokens::check_write;
use crate::api::config::site_recorder::SiteRecorder;
use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::registers::rollouts::driver::{RolloutDriver, list_running};
use crate::api::registers::sites::{CONFIG, authorize, diff_sites};
use crate::api::route::{Call, Levels, Route, RouteData, ServedBy};
use crate::api::site_secrets::{ValidatedValue, parse_site};
use crate::api::validation::check_code_exists;
use crate::context::Context;
use crate::reencryption::SITE;
use crate::rollout_plan::{Decision, find_report};

pub(in crate::api) const STATUS: Route = Route {
    endpoint: Endpoint::get(
        "/v1/sites/{name}/rollout",
        "Shows the running or last rollout of a site",
    )
    .access(CONFIG)
    .returns::<RolloutStatus>(),
    resource: "site_rollout",
    data: RouteData::Config,
    served_by: ServedBy::Leader,
    levels: Levels::None,
    handler: |call| Box::pin(show_rollout(call)),
};

pub(in crate::api) const START: Route = Route {
    endpoint: Endpoint::change(
        "POST",
        "/v1/sites/{name}/rollout",
        CONFIG,
        "Changes a site region by region",
    )
    .takes::<RolloutRequest>()
    .returns::<RolloutStatus>(),
    handler: |call| Box::pin(start_rollout(call)),
    ..STATUS
};

pub(in crate::api) const PROMOTE: Route = Route {
    endpoint: Endpoint::change(
        "POST",
        "/v1/sites/{name}/rollout/promote",
        CONFIG,
        "Passes the current stage without its checks",
    )
    .takes::<PromoteRequest>()
    .returns::<RolloutStatus>(),
    resource: "rollout_promote",
    handler: |call| Box::pin(promote_rollout(call)),
    ..STATUS
};

pub(in crate::api) const ABORT: Route = Route {
    endpoint: Endpoint::change(
        "POST",
        "/v1/sites/{name}/rollout/abort",
        CONFIG,
        "Ends a rollout, and purges the paths that it has changed in its regions",
    )
    .takes::<AbortRequest>()
    .returns::<RolloutStatus>(),
    resource: "rollout_abort",
    handler: |call| Box::pin(abort_rollout(call)),
    ..STATUS
};

/// Rejects direct access to the register of a rollout: it contains secrets, and edges apply it.
pub(super) fn reject_rollout_key(key: &str) -> Result<(), ApiError> {
    let Some(site) = key.strip_prefix(ROLLOUT_PREFIX) else { return Ok(()) };
    Err(ApiError::new(
        ErrorCode::Forbidden,
        format!("{key} is reserved: use /v1/sites/{site}/rollout"),
    ))
}

async fn start_rollout(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let grant = authorize(&call)?;
    let Call { context, name, request, .. } = call;
    check_engine(context)?;
    let params = read_json::<RolloutRequest>(context, request).await?;
    let key = format!("{SITE}{name}");
    let mut recorder = SiteRecorder::open(context, name).await?;
    let rollout = plan_rollout(context, &params, &grant.name)?;
    let ValidatedValue { value } = ValidatedValue::new(context, &key, params.value, false).await?;
    check_write(context, &grant, &key, &value).await?;
    let mut last = RolloutDriver::read(context, name).await?;
    if let Some(last) = &mut last {
        last.reconcile(&mut recorder).await?;
    }
    let newest = recorder.history.revisions.newest;
    if last.as_ref().is_some_and(RolloutDriver::is_running) {
        let detail = format!(
            "site {name} has a running rollout: wait for it, or use `meridian site abort {name}`"
        );
        return Err(ApiError::new(ErrorCode::RevConflict, detail));
    } else if params.from.is_some_and(|from| from != newest) {
        let detail = format!("the site was changed meanwhile, and has revision {newest}");
        return Err(ApiError::new(ErrorCode::RevConflict, detail));
    } else if list_running(context).len() >= MAX_ROLLOUTS {
        let detail = format!("at most {MAX_ROLLOUTS} rollouts can run at once");
        return Err(ApiError::new(ErrorCode::BadRequest, detail));
    }
    let current = context.store(DataClass::Config).register(&key).await.map_err(store_error)?;
    let old = match current.as_ref().and_then(|site| site.value.as_ref()) {
        Some(old) => Some(parse_site(context, name, old).await?),
        None => None,
    };
    let new = parse_site(context, name, &value).await?;
    check_stageable(old.as_ref(), &new)?;
    check_code_exists(context, &new).await?;
    let base = current.map(|site| site.seq);
    let stored = StoredRollout {
        rollout,
        value: Some(value),
        base,
        uses_shields: false,
        is_finishing: false,
    };
    let mut driver =
        RolloutDriver { context, site: name, stored, seq: last.and_then(|last| last.seq) };
    if old == Some(new) {
        driver.end(RolloutState::Done, "the site is unchanged".to_owned()).await?;
    } else {
        driver.save().await?;
    }
    format_status(driver).await
}

fn check_engine(context: &Context) -> Result<(), ApiError> {
    if context.ap_store(DataClass::Config).is_some() {
        return Err(ApiError::new(
            ErrorCode::NotOffered,
            "staged rollouts need consistency.config = \"cp\"",
        ));
    }
    Ok(())
}

/// Checks the settings of `params`, and applies their defaults.
fn plan_rollout(context: &Context, params: &RolloutRequest, by: &str) -> Result<Rollout, ApiError> {
    let reject = |detail: String| Err(ApiError::new(ErrorCode::BadRequest, detail));
    let tolerate = params.tolerate.unwrap_or(0.02);
    if !(0.0..=1.0).contains(&tolerate) {
        return reject(format!("tolerate = {tolerate}: must be from 0 to 1"));
    } else if params.stages.is_empty() {
        return reject(format!("stages: must name a region, or {REST_STAGE}"));
    }
    let members = context.registry.table().members();
    let mut remaining: BTreeSet<Region> = members.into_iter().map(|(_, region)| region).collect();
    let region_list = Vec::from_iter(remaining.iter().map(Region::as_str)).join(", ");
    let mut stages = params.stages.clone();
    stages.pop_if(|last| last.as_str() == REST_STAGE);
    if let Some(stage) = stages.iter().find(|stage| !remaining.remove(*stage)) {
        return reject(format!(
            "stages: {stage} is repeated or has no edge; use {region_list}, and {REST_STAGE} at the end"
        ));
    }
    stages.extend(
        REST_STAGE
            .parse::<Region>()
            .ok()
            .filter(|_| !remaining.is_empty() || region_list.is_empty()),
    );
    Ok(Rollout {
        id: context.store(DataClass::Config).state().last.saturating_add(1),
        state: RolloutState::Running,
        by: by.to_owned(),
        started_at: timestamp::format_millis(sys::wall()),
        stages,
        stage: 0,
        hold: params.hold.unwrap_or(HumanDuration::secs(120)),
        tolerate,
        min_requests: params.min_requests.map_or(200, NonZeroU64::get),
        reason: String::new(),
    })
}

/// Rejects changes that cannot be staged: certificates, front doors and purges by host support only
/// one version of a site.
fn check_stageable(old: Option<&Site>, new: &Site) -> Result<(), ApiError> {
    let settings = [
        (
            "hosts",
            old.is_none_or(|old| {
                BTreeSet::from_iter(&old.hosts) == BTreeSet::from_iter(&new.hosts)
            }),
        ),
        ("default", old.is_none_or(|old| old.default == new.default)),
        (
            "certificate",
            old.map_or(new.certificate != CertificateSource::Acme, |old| {
                old.certificate == new.certificate
            }),
        ),
        ("challenge", old.is_none_or(|old| old.challenge == new.challenge)),
    ];
    let Some((key, _)) = settings.into_iter().find(|(_, is_same)| !is_same) else { return Ok(()) };
    let detail = format!("{key} cannot differ between regions: change it without stages first");
    Err(ApiError::new(ErrorCode::InvalidValue, detail))
}

/// Locks `site`, and reads its rollout, which must be `id` if that is given.
async fn open_rollout<'c>(
    context: &'c Context,
    site: &'c str,
    id: Option<u64>,
) -> Result<(RolloutDriver<'c>, SiteRecorder<'c>), ApiError> {
    let mut recorder = SiteRecorder::open(context, site).await?;
    let missing = || ApiError::new(ErrorCode::NotFound, format!("site {site} has no rollout"));
    let mut driver = RolloutDriver::read(context, site).await?.ok_or_else(missing)?;
    if id.is_some_and(|id| id != driver.stored.rollout.id) {
        return Err(ApiError::new(
            ErrorCode::RevConflict,
            format!("site {site} has another rollout by now"),
        ));
    }
    driver.reconcile(&mut recorder).await?;
    Ok((driver, recorder))
}

async fn show_rollout(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    authorize(&call)?;
    let (driver, _recorder) = open_rollout(call.context, call.name, None).await?;
    format_status(driver).await
}

async fn promote_rollout(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let grant = authorize(&call)?;
    let Call { context, name, request, .. } = call;
    let params: PromoteRequest = read_json(context, request).await?;
    let (mut driver, mut recorder) = open_rollout(context, name, params.id).await?;
    let Rollout { stage, reason, .. } = &driver.stored.rollout;
    let Some(value) = &driver.stored.value else {
        return Err(ApiError::new(
            ErrorCode::RevConflict,
            format!("the rollout has ended: {reason}"),
        ));
    };
    if params.stage.is_some_and(|expected| expected != *stage) {
        return Err(ApiError::new(
            ErrorCode::RevConflict,
            "the rollout is in another stage by now",
        ));
    }
    check_write(context, &grant, &format!("{SITE}{name}"), value).await?;
    driver.advance(&mut recorder, params.all).await?;
    tracing::info!(token = grant.name, site = name, "rollout promoted");
    format_status(driver).await
}

async fn abort_rollout(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let grant = authorize(&call)?;
    let Call { context, name, request, .. } = call;
    let params: AbortRequest = read_json(context, request).await?;
    let (mut driver, _recorder) = open_rollout(context, name, params.id).await?;
    if driver.is_running() {
        driver.end(RolloutState::Aborted, format!("requested by {}", grant.name)).await?;
    } else if driver.stored.rollout.state == RolloutState::Done {
        let detail = format!("the rollout is done: use `meridian site rollback {name}`");
        return Err(ApiError::new(ErrorCode::RevConflict, detail));
    }
    format_status(driver).await
}

async fn format_status(driver: RolloutDriver<'_>) -> Result<ApiResponse, ApiError> {
    let RolloutDriver { context, site, .. } = driver;
    let mut rollout = driver.stored.rollout.clone();
    let mut diff = String::new();
    let mut regions = BTreeMap::new();
    if driver.is_running() {
        let old = driver.read_site().await?.and_then(|old| old.value.clone());
        diff = diff_sites(context, site, old, driver.stored.value.clone()).await?;
        rollout.reason = match driver.decide() {
            Decision::Wait(reason) | Decision::RollBack(reason) => reason,
            Decision::Advance => "the stage has passed".to_owned(),
        };
        for edge in context.registry.table().list_rollout_edges(site, sys::now()) {
            let row = regions
                .entry((rollout.find_stage(&edge.region), edge.region.clone()))
                .or_insert(RolloutRegion {
                    region: edge.region.clone(),
                    staged: rollout.has_reached(&edge.region),
                    before: RolloutCounts::default(),
                    now: RolloutCounts::default(),
                });
            if let Some(report) = find_report(&rollout, &edge) {
                (row.before, row.now) = (row.before.plus(report.before), row.now.plus(report.now));
            }
        }
    }
    let regions = regions.into_values().collect();
    Ok(json(StatusCode::OK, &RolloutStatus { site: site.to_owned(), rollout, diff, regions }))
}
