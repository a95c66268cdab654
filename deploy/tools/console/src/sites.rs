//! `/v1/sites/...`: reads and checks sites as text. The page gets their history and ends rollouts
//! through `nodes`.
//!
//! - `changes` saves and removes them · `trials` tries them · `loss` guards purges in an outage
//! - `stored` reads and writes registers · `edge_queries` queries edges · `draft` converts between
//!   a site and its text, with `comments` and `layout`
//!
//! # Invariants
//! - An edit names the version that it started from, and is written only if that is still the
//!   current one.
//! - A site that lives in a file is never written.
//! - No response has a stored secret, and no text makes the console read a file or an environment
//!   variable.

pub(crate) mod changes;
mod comments;
mod draft;
mod edge_queries;
mod layout;
pub(crate) mod loss;
pub(crate) mod stored;
#[cfg(test)]
mod tests;
pub(crate) mod trials;

use std::collections::BTreeMap;

use meridian_config::host_pattern::HostPattern;
use meridian_config::units::SiteName;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_control_wire::site_purge::pick_host;
use meridian_control_wire::trial::TrialRequest;
use meridian_report::sites::Source;
use meridian_report::sites::check::CheckPurpose;
use meridian_report::sites::home::SiteHome;
use meridian_report::text::format_list;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::nodes::Nodes;
use crate::sites::draft::{Draft, Finding, OriginalSite, locate_refusal};
use crate::sites::edge_queries::{EdgeSiteState, check_at_edges};
use crate::sites::stored::{StoredSite, read_control};
use crate::sites::trials::{Trial, Trials};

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
    let text = edit.text.clone();
    let draft = with_original(&stored, move |original| original.parse_edit(&text)).await?;
    let Draft { value, mut warnings, diff, .. } = match draft {
        Ok(draft) => draft,
        Err(errors) => return Ok(SiteCheck { errors, ..SiteCheck::default() }),
    };
    match check_at_edges(nodes, &stored.name, &value, CheckPurpose::DryRun).await {
        Ok(preview) => {
            if let Some(first) = preview.unknown.first() {
                let edges = format_list(preview.unknown.iter().map(|one| &one.edge));
                let message = format!("not checked at {edges}: {}", first.error);
                warnings.push(Finding { line: None, message });
            }
            Ok(SiteCheck { warnings, diff, errors: Vec::new() })
        }
        Err(refusal) => {
            let errors = locate_refusal(&refusal.to_string(), &edit.text);
            Ok(SiteCheck { errors, ..SiteCheck::default() })
        }
    }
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

/// Starts a trial of an edit at all edges. Trials check no credentials, so the edges get dummies in
/// place of the stored secrets.
pub(crate) async fn start_trial(
    nodes: &Nodes,
    trials: &Trials,
    name: SiteName,
    start: TrialStart,
) -> Result<Trial, Problem> {
    let (stored, draft) = accept_edit(nodes, name, start.edit).await?;
    let body = TrialRequest { id: start.id, site: draft.masked, seconds: start.seconds };
    Ok(trials.start(nodes, stored.name, body).await)
}
