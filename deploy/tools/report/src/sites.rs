//! The sites of a cluster, wherever they are defined.
//!
//! - [`home`] where a site may be changed · [`check`] whether the edges would accept a change ·
//!   [`loss`] whether it takes the site offline · [`confirm`] whether they have applied it
//! - [`remove`] removes a site · [`trial`] the trial of a new version · [`secrets`] hides its secrets

pub mod check;
pub mod confirm;
pub mod home;
pub mod loss;
pub mod remove;
pub mod secrets;
pub mod trial;

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::stored_site::upgrade_site;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::register::{Register, Registers};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::edges::{Edge, Unreachable, call_edges, split_responses};
use crate::sites::secrets::remove_secrets;

/// Prefix of the keys that hold sites.
pub const SITE_PREFIX: &str = "site/";

const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a site is defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// In the control plane.
    Control,
    /// In the control plane, with several values.
    Conflict,
    /// In the files of edges.
    File,
    /// Nowhere yet.
    New,
}

/// All sites by name, each with its settings, or `null` if those are not known. `readers` and
/// `operators` are the same edges. The settings of a site in a file take a request, so only
/// `max_fetches` of them are fetched, and none after a failure.
pub async fn list_sites(
    control: &Client,
    readers: &[Edge],
    operators: &[Edge],
    mut max_fetches: usize,
) -> Result<BTreeMap<String, (Source, Value)>, ClientError> {
    let mut sites = BTreeMap::new();
    let mut after = Some(SITE_PREFIX.to_owned());
    while let Some(key) = after.take().filter(|key| key.starts_with(SITE_PREFIX)) {
        let page: Registers =
            control.get(&format!("/v1/config?after={}", encode_query(&key))).await?;
        for register in page.registers {
            let (key, site) = match register {
                Register::Single(single) => (single.key, (Source::Control, single.value)),
                Register::Conflict(all) => (all.key, (Source::Conflict, Value::Null)),
            };
            sites.extend(key.strip_prefix(SITE_PREFIX).map(|name| (name.to_owned(), site)));
        }
        after = page.next;
    }
    for (name, edge) in locate_sites(readers, operators).await {
        if sites.contains_key(&name) {
            continue;
        }
        let mut site = None;
        if max_fetches > 0 {
            site = edge.api.get(&format!("/v1/sites/{name}")).await.ok().map(upgrade_site);
            max_fetches = if site.is_some() { max_fetches - 1 } else { 0 };
        }
        sites.insert(name, (Source::File, site.unwrap_or_default()));
    }
    Ok(sites)
}

/// For each site, the first of `operators` that runs it. `readers` are the same edges.
pub async fn locate_sites<'e>(
    readers: &[Edge],
    operators: &'e [Edge],
) -> BTreeMap<String, &'e Edge> {
    let statuses = call_edges(readers, |edge| edge.api.get::<EdgeStatus>("/v1/status")).await;
    let mut found = BTreeMap::new();
    for ((_, status), edge) in statuses.into_iter().zip(operators) {
        for site in status.into_iter().flat_map(|status| status.sites) {
            found.entry(site.name).or_insert(edge);
        }
    }
    found
}

/// What the edges have under the name of a site.
#[derive(Debug)]
pub struct EdgeSite {
    /// The name of the first edge that runs the site, and the site.
    pub found: Option<(String, Value)>,
    /// The edges that have not told whether they run it.
    pub unreachable: Vec<Unreachable>,
}

/// The site `name` as edges run it. `with_secrets` is for moving it to the control plane: that
/// result must not be shown.
pub async fn fetch_edge_site(edges: &[Edge], name: &str, with_secrets: bool) -> EdgeSite {
    let query = if with_secrets { "?secrets=stored" } else { "" };
    let target = &format!("/v1/sites/{}{query}", encode_query(name));
    let calls = call_edges(edges, |edge| async move {
        edge.api.clone().with_timeout(EDGE_TIMEOUT).get::<Value>(target).await
    });
    let mut responses = calls.await;
    responses.retain(|(_, response)| !response.as_ref().is_err_and(ClientError::is_not_found));
    let (sites, unreachable) = split_responses(responses);
    let found = sites.into_iter().next().map(|(edge, site)| (edge, upgrade_site(site)));
    EdgeSite { found, unreachable }
}

/// Why `edge` rejects the site `name`, if it does.
pub async fn find_rejection(edge: &Client, name: &str) -> Result<Option<String>, ClientError> {
    let mut problems = edge.get::<EdgeStatus>("/v1/status").await?.problems.into_iter();
    let found = problems.find(|problem| problem.code == "site_rejected" && problem.subject == name);
    Ok(found.map(|problem| problem.message))
}

/// Whether `edge` uses `site` as the site `name`, as far as that is visible without the secrets.
/// `null` is no site.
pub async fn is_in_use(edge: &Client, name: &str, site: &Value) -> Result<bool, ClientError> {
    match edge.get(&format!("/v1/sites/{name}")).await {
        Ok(actual) => Ok(is_same_site(&actual, site)),
        Err(error) if error.is_not_found() => Ok(site.is_null()),
        Err(error) => Err(error),
    }
}

/// Nodes show the same secret in different forms, and a stored site may have old key names.
pub fn is_same_site(one: &Value, other: &Value) -> bool {
    remove_secrets(upgrade_site(one.clone())) == remove_secrets(upgrade_site(other.clone()))
}
