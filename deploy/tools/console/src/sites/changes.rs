//! Saves, rolls out, rolls back and removes a site, with the functions that `meridian site` uses.
//!
//! # Invariants
//! - Nothing is written that an edge says it would reject.
//! - A save and a rollback respond once the edges have applied or rejected them.

use std::time::Duration;

use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::site_history::{RollbackReceipt, RollbackRequest, SiteHistory};
use meridian_report::sites::Source;
use meridian_report::sites::check::CheckPurpose;
use meridian_report::sites::confirm::{Confirmation, Confirmed};
use meridian_report::sites::home::SiteHome;
use meridian_report::sites::remove::{self, Removal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::edge_traffic::parse_query;
use crate::nodes::{Nodes, to_problem};
use crate::sites::draft::Draft;
use crate::sites::edge_queries::check_at_edges;
use crate::sites::stored::{StoredSite, read_control};
use crate::sites::{SiteEdit, accept_edit, loss};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a staged rollout.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutStart {
    edit: SiteEdit,
    /// The regions in order. The others follow last.
    stages: Vec<String>,
    /// The min duration of a stage, such as `2m`.
    hold: String,
}

/// The site is written, or its rollout has started.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteSaved {
    /// The version for a further edit. The end of a rollout changes it.
    version: String,
    /// Why its comments were not saved.
    comments_error: Option<String>,
    /// Null for a rollout.
    applied: Option<SiteApplied>,
}

/// What the edges have done with a change that the control plane has stored.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteApplied {
    /// The edges that have applied it.
    edges: Vec<String>,
    /// The edges that cannot be queried.
    unknown: Vec<String>,
    /// Which edge rejects it, or is late.
    failure: Option<String>,
}

/// The control plane no longer has the site.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteRemoved {
    /// Edges have the site in their files too, and use that version now.
    is_in_file: bool,
    applied: SiteApplied,
}

impl From<Confirmed> for SiteApplied {
    fn from(Confirmed { edges, skipped, failure }: Confirmed) -> Self {
        let unknown = skipped.into_iter().map(|(edge, _)| edge).collect();
        Self { edges, unknown, failure: failure.map(|failure| failure.to_string()) }
    }
}

async fn begin_confirmation(nodes: &Nodes, name: &SiteName) -> Confirmation {
    Confirmation::begin(&nodes.connect_edges(Scope::Operate), name.as_str()).await
}

/// Refuses to write `value` in the wrong place, or if an edge would reject it. Returns the site of
/// `up`, if this is its first change.
async fn check_write(
    nodes: &Nodes,
    stored: &StoredSite,
    value: &Value,
) -> Result<Option<Value>, Problem> {
    let initial = match stored.home.clone() {
        SiteHome::Control { initial } => initial,
        SiteHome::File { refusal } => return Err(Problem::new(Code::Conflict, refusal)),
    };
    let name = &stored.name;
    check_at_edges(nodes, name, value, CheckPurpose::Write).await.map_err(|refusal| {
        Problem::new(Code::BadRequest, format!("site {name} is not saved: {refusal}"))
    })?;
    Ok(initial)
}

/// Checks a write, which must not lose the site in an outage either. Stores the site of `up` before
/// its first change, so that this can be rolled back. Returns whether it did.
async fn prepare_write(
    nodes: &Nodes,
    stored: &mut StoredSite,
    draft: &Draft,
    is_forced: bool,
) -> Result<bool, Problem> {
    let initial = check_write(nodes, stored, &draft.value).await?;
    if !is_forced {
        loss::check_change(nodes, stored.name.as_str(), Some(&draft.value), false).await?;
    }
    let Some(initial) = initial else { return Ok(false) };
    stored.write_site(nodes, &initial).await?;
    Ok(true)
}

pub(crate) async fn save_edit(
    nodes: &Nodes,
    name: SiteName,
    edit: SiteEdit,
    is_forced: bool,
) -> Result<SiteSaved, Problem> {
    let (mut stored, draft) = accept_edit(nodes, name.clone(), edit).await?;
    // Together, so that a hung edge costs one wait.
    let (confirmation, prepared) = tokio::join!(
        begin_confirmation(nodes, &name),
        prepare_write(nodes, &mut stored, &draft, is_forced)
    );
    prepared?;
    stored.write_site(nodes, &draft.value).await?;
    let saved = save_comments(nodes, stored, &draft).await;
    let applied = confirmation.wait(&draft.value, CONFIRM_TIMEOUT).await.into();
    Ok(SiteSaved { applied: Some(applied), ..saved })
}

pub(crate) async fn start_rollout(
    nodes: &Nodes,
    name: SiteName,
    start: RolloutStart,
    is_forced: bool,
) -> Result<SiteSaved, Problem> {
    // Read before the version is checked, so that `from` covers every later change.
    let history = read_history(nodes, &name).await?;
    let mut from = history.and_then(|all| Some(all.revisions.first()?.revision)).unwrap_or(0);
    let target = format!("/v1/sites/{name}/rollout");
    let (mut stored, draft) = accept_edit(nodes, name, start.edit).await?;
    if prepare_write(nodes, &mut stored, &draft, is_forced).await? {
        from += 1;
    }
    let body =
        json!({"value": draft.value, "stages": start.stages, "hold": start.hold, "from": from});
    nodes.connect_control()?.post::<Value>(&target, &body).await.map_err(to_problem)?;
    Ok(save_comments(nodes, stored, &draft).await)
}

async fn save_comments(nodes: &Nodes, mut stored: StoredSite, draft: &Draft) -> SiteSaved {
    let result = stored.write_comments(nodes, draft).await;
    SiteSaved {
        version: stored.compute_version(),
        comments_error: result.err().map(|problem| problem.detail),
        applied: None,
    }
}

async fn read_history(nodes: &Nodes, name: &SiteName) -> Result<Option<SiteHistory>, Problem> {
    read_control(nodes, &format!("/v1/sites/{name}/history")).await
}

pub(crate) async fn roll_back(
    nodes: &Nodes,
    name: SiteName,
    request: RollbackRequest,
    is_forced: bool,
) -> Result<SiteApplied, Problem> {
    let stored = StoredSite::read(nodes, name.clone()).await?;
    let revisions = read_history(nodes, &name).await?.map(|all| all.revisions).unwrap_or_default();
    let restored = revisions.into_iter().find(|entry| entry.revision == request.to);
    // Without a value, the replica explains why it cannot be restored.
    if let Some(value) = restored.and_then(|entry| entry.value) {
        check_write(nodes, &stored, &value).await?;
        if !is_forced {
            loss::check_change(nodes, name.as_str(), Some(&value), !request.keep_cached).await?;
        }
    }
    let confirmation = begin_confirmation(nodes, &name).await;
    let target = format!("/v1/sites/{name}/rollback");
    let RollbackReceipt { value, .. } =
        nodes.connect_control()?.post(&target, &request).await.map_err(to_problem)?;
    Ok(confirmation.wait(&value, CONFIRM_TIMEOUT).await.into())
}

/// Removes the site if it has the `version` in `query`.
pub(crate) async fn remove_site(
    nodes: &Nodes,
    name: SiteName,
    query: &str,
    is_forced: bool,
) -> Result<SiteRemoved, Problem> {
    let version = parse_query(query, &["version"])?.remove("version").unwrap_or_default();
    let stored = StoredSite::read(nodes, name.clone()).await?;
    if stored.source != Source::Control {
        return Err(Problem::new(Code::NotFound, format!("the control plane has no site {name}")));
    }
    let etag = stored.require_version(&version)?.site_etag;
    if !is_forced {
        loss::check_change(nodes, name.as_str(), None, false).await?;
    }
    let control = nodes.connect_control()?;
    let edges = nodes.connect_edges(Scope::Operate);
    let removal = remove::remove_site(&control, &edges, name.as_str(), etag.as_deref()).await;
    let Removal { is_in_file, confirmed } = removal.map_err(to_problem)?;
    Ok(SiteRemoved { is_in_file, applied: confirmed.into() })
}
