//! `/v1/sites/...`: lists, checks, tries and saves sites as text. The page gets history and
//! rollouts through `nodes`.
//!
//! - `stored` reads and writes registers · `edge_queries` queries edges · `draft` converts between
//!   a site and its text, with `comments` and `layout` · `loss` guards purges in an
//!   outage
//!
//! # Invariants
//! - An edit names the version that it started from, and is written only if that is still the
//!   current one.
//! - A site that lives in a file is never written.
//! - No response has a stored secret, and no text makes the console read a file or an environment
//!   variable.

mod comments;
mod draft;
pub(crate) mod edge_queries;
mod layout;
pub(crate) mod loss;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use meridian_config::host_pattern::HostPattern;
use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_control_wire::site_purge::pick_host;
use meridian_control_wire::trial::TrialRequest;
use meridian_report::sites::home::SiteHome;
use meridian_report::sites::{Source, trial};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::nodes::{Nodes, to_problem};
use crate::sites::draft::{Draft, Finding, OriginalSite};
use crate::sites::edge_queries::{EdgeSiteState, Trial};
use crate::sites::stored::{StoredSite, read_control};

/// A site as a site file.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteText {
    source: Source,
    /// Send it back with an edit.
    version: String,
    /// With markers in place of secrets.
    text: String,
    /// Why it cannot be saved here: it lives in a file.
    refusal: Option<String>,
}

/// An edited site file.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SiteEdit {
    /// The version that was edited. If the site has another one now, the status is 409.
    version: String,
    /// The whole file.
    text: String,
}

/// Starts a trial at all edges.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrialStart {
    edit: SiteEdit,
    /// Chosen by the caller.
    id: String,
    /// How long to run.
    seconds: u64,
}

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

/// The result of a check.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct SiteCheck {
    /// They prevent a save.
    errors: Vec<Finding>,
    /// They do not.
    warnings: Vec<Finding>,
    /// The hunks of a unified diff; empty with errors.
    diff: String,
}

/// The site is written, or its rollout has started.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteSaved {
    /// The version for a further edit. The end of a rollout changes it.
    version: String,
    /// Why its comments were not saved.
    comments_error: Option<String>,
}

/// Where a site is in use.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SiteState {
    /// The current version.
    version: String,
    /// By name.
    edges: BTreeMap<String, EdgeSiteState>,
    /// The running or last rollout, as in the control API.
    rollout: Option<Value>,
    /// A purge of this host purges the site.
    purge_host: String,
}

/// Validates a site name, which becomes part of request paths at nodes.
pub(crate) fn parse_name(name: &str) -> Result<SiteName, Problem> {
    name.parse()
        .map_err(|rule| Problem::new(Code::BadRequest, format!("the name of a site {rule}")))
}

/// Runs `work` on the parsed form of `stored`. Parsing compiles regular expressions, so it runs on
/// the blocking pool instead of the console's only thread.
async fn with_original<T: Send + 'static>(
    stored: &StoredSite,
    work: impl FnOnce(OriginalSite) -> T + Send + 'static,
) -> Result<T, Problem> {
    let StoredSite { name, site, comments, .. } = stored.clone();
    let comments = comments.find_comments(&site);
    let result = sys::blocking(move || OriginalSite::new(&name, site, &comments).map(work)).await;
    result
        .map_err(|error| error.to_string())
        .flatten()
        .map_err(|message| Problem::new(Code::Internal, message))
}

pub(crate) async fn read_text(nodes: &Nodes, name: SiteName) -> Result<SiteText, Problem> {
    let stored = StoredSite::read(nodes, name).await?;
    let text = with_original(&stored, |original| original.text).await?;
    let version = stored.compute_version();
    let refusal = match stored.home {
        SiteHome::Control { .. } => None,
        SiteHome::File { refusal } => Some(refusal),
    };
    Ok(SiteText { source: stored.source, version, text, refusal })
}

pub(crate) async fn read_state(nodes: &Nodes, name: SiteName) -> Result<SiteState, Problem> {
    let rollout = read_control(nodes, &format!("/v1/sites/{name}/rollout")).await?;
    let stored = StoredSite::read(nodes, name).await?;
    let site = with_original(&stored, |original| original.masked).await?;
    let hosts = site.get("hosts").and_then(|hosts| Vec::<HostPattern>::deserialize(hosts).ok());
    Ok(SiteState {
        version: stored.compute_version(),
        edges: edge_queries::compare_site(nodes, &stored.name, &site).await,
        rollout,
        purge_host: pick_host(&hosts.unwrap_or_default()),
    })
}

pub(crate) async fn check_edit(
    nodes: &Nodes,
    name: SiteName,
    edit: SiteEdit,
) -> Result<SiteCheck, Problem> {
    let stored = StoredSite::read(nodes, name).await?.require_version(&edit.version)?;
    Ok(match with_original(&stored, move |original| original.parse_edit(&edit.text)).await? {
        Ok(Draft { warnings, diff, .. }) => SiteCheck { warnings, diff, errors: Vec::new() },
        Err(errors) => SiteCheck { errors, ..SiteCheck::default() },
    })
}

async fn accept_edit(
    nodes: &Nodes,
    name: SiteName,
    edit: SiteEdit,
) -> Result<(StoredSite, Draft), Problem> {
    let stored = StoredSite::read(nodes, name).await?.require_version(&edit.version)?;
    let draft = with_original(&stored, move |original| original.parse_edit(&edit.text)).await?;
    let draft = draft.map_err(|errors| {
        let messages: Vec<_> = errors.into_iter().map(|error| error.message).collect();
        Problem::new(Code::BadRequest, messages.join("\n"))
    })?;
    Ok((stored, draft))
}

/// Refuses a write in the wrong place, or one that loses the site in an outage. Stores the site of
/// `up` before its first change, so that this can be rolled back. Returns whether it did.
async fn prepare_write(
    nodes: &Nodes,
    stored: &mut StoredSite,
    draft: &Draft,
    is_forced: bool,
) -> Result<bool, Problem> {
    let initial = match stored.home.clone() {
        SiteHome::Control { initial } => initial,
        SiteHome::File { refusal } => return Err(Problem::new(Code::Conflict, refusal)),
    };
    if !is_forced {
        loss::check_change(nodes, stored.name.as_str(), Some(&draft.value), false).await?;
    }
    let Some(initial) = initial else { return Ok(false) };
    stored.write_site(nodes, &initial).await?;
    Ok(true)
}

/// The number of the newest revision; 0 without a history.
async fn read_revision(nodes: &Nodes, name: &SiteName) -> Result<u64, Problem> {
    let history = read_control::<Value>(nodes, &format!("/v1/sites/{name}/history")).await?;
    Ok(history.and_then(|history| history.pointer("/revisions/0/revision")?.as_u64()).unwrap_or(0))
}

pub(crate) async fn save_edit(
    nodes: &Nodes,
    name: SiteName,
    edit: SiteEdit,
    is_forced: bool,
) -> Result<SiteSaved, Problem> {
    let (mut stored, draft) = accept_edit(nodes, name, edit).await?;
    prepare_write(nodes, &mut stored, &draft, is_forced).await?;
    stored.write_site(nodes, &draft.value).await?;
    Ok(save_comments(nodes, stored, &draft).await)
}

pub(crate) async fn start_rollout(
    nodes: &Nodes,
    name: SiteName,
    start: RolloutStart,
    is_forced: bool,
) -> Result<SiteSaved, Problem> {
    // Read before the version is checked, so that `from` covers every later change.
    let mut from = read_revision(nodes, &name).await?;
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
    }
}

/// Starts a trial of an edit at all edges. Trials check no credentials, so the edges get dummies in
/// place of the stored secrets.
pub(crate) async fn start_trial(
    nodes: &Nodes,
    name: SiteName,
    start: TrialStart,
) -> Result<Trial, Problem> {
    let (stored, draft) = accept_edit(nodes, name, start.edit).await?;
    let body = TrialRequest { id: start.id, site: draft.masked, seconds: start.seconds };
    let edges = nodes.connect_edges(Scope::Operate);
    Ok(edge_queries::collect_reports(trial::start_trial(&edges, stored.name.as_str(), &body).await))
}
