//! The sites of a cluster, wherever they are defined.
//!
//! - [`home`] where a site may be changed · [`loss`] whether a change takes it offline · [`trial`]
//!   the trial of a new version · [`secrets`] hides its secrets

pub mod home;
pub mod loss;
pub mod secrets;
pub mod trial;

use std::collections::BTreeMap;

use meridian_config::stored_site::upgrade_site;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::register::{Register, Registers};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::edges::{Edge, call_edges};
use crate::sites::secrets::remove_secrets;

/// Prefix of the keys that hold sites.
pub const SITE_PREFIX: &str = "site/";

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

/// Why `edge` rejects the site `name`, if it does.
pub async fn find_rejection(edge: &Client, name: &str) -> Result<Option<String>, ClientError> {
    let mut problems = edge.get::<EdgeStatus>("/v1/status").await?.problems.into_iter();
    let found = problems.find(|problem| problem.code == "site_rejected" && problem.subject == name);
    Ok(found.map(|problem| problem.message))
}

/// Whether `edge` uses `site` as the site `name`, as far as that is visible without the secrets.
pub async fn is_in_use(edge: &Client, name: &str, site: &Value) -> Result<bool, ClientError> {
    match edge.get(&format!("/v1/sites/{name}")).await {
        Ok(actual) => Ok(is_same_site(&actual, site)),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error),
    }
}

/// Nodes show the same secret in different forms, and those of 0.7.0 show old key names.
pub fn is_same_site(one: &Value, other: &Value) -> bool {
    remove_secrets(upgrade_site(one.clone())) == remove_secrets(upgrade_site(other.clone()))
}
