//! Queries edges for the active configuration of sites, and for the names of their origins.
//!
//! The control plane stores sites as opaque values, so the command has to query the edges.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use meridian_config::stored_site::upgrade_site;
use meridian_report::client::encode_query;
use meridian_report::client::error::ClientError;
use meridian_report::sites::SITE_PREFIX;
use serde_json::Value;

use crate::error::{CommandError, error_chain};
use crate::output::print_notice;
use crate::target::{EdgeAddress, Target};

/// The query string that returns a site with its stored secrets instead of placeholders. The result
/// is written to the control plane, and never printed.
pub(crate) const WITH_SECRETS: &str = "?secrets=stored";

const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The site `key` as the first responding edge uses it, and the name of that edge. `None` if no
/// edge has it, or the key is not a site's. `query` is appended to the path.
pub(crate) async fn fetch_edge_site(
    target: &Target,
    key: &str,
    query: &str,
) -> Result<Option<(String, Value)>, CommandError> {
    let Some(name) = key.strip_prefix(SITE_PREFIX) else { return Ok(None) };
    let path = format!("/v1/sites/{}{query}", encode_query(name));
    for edge in target.edges().await? {
        let client = target.edge_operator(&edge)?;
        match client.with_timeout(EDGE_TIMEOUT).get(&path).await {
            Ok(site) => return Ok(Some((edge.name.to_string(), upgrade_site(site)))),
            Err(error) if error.is_not_found() => {}
            Err(error) => print_notice(&format!("{}: {}", edge.name, error_chain(&error))),
        }
    }
    Ok(None)
}

/// The edges, or none if the token may not list them: a token that is limited to certain sites can
/// still write those.
pub(crate) async fn list_visible_edges(target: &Target) -> Result<Vec<EdgeAddress>, CommandError> {
    match target.edges().await {
        Err(CommandError::Client(ClientError::Rejected {
            status: StatusCode::FORBIDDEN, ..
        })) => {
            print_notice("not checking the edges: this token cannot list them");
            Ok(Vec::new())
        }
        edges => edges,
    }
}

/// Rejects a site that names an origin which no edge defines, as every edge would reject it too.
pub(crate) async fn check_origins(
    target: &Target,
    key: &str,
    site: &Value,
) -> Result<(), CommandError> {
    let mut unknown = named_origins(site);
    if !key.starts_with(SITE_PREFIX) || unknown.is_empty() {
        return Ok(());
    }
    let mut known = BTreeSet::new();
    for edge in list_visible_edges(target).await? {
        let client = target.edge_reader(&edge)?.with_timeout(EDGE_TIMEOUT);
        let Ok(status) = client.get::<Value>("/v1/status").await else { continue };
        known.extend(status_origins(&status));
        unknown.retain(|name| !known.contains(name));
        if unknown.is_empty() {
            return Ok(());
        }
    }
    if known.is_empty() {
        return Ok(()); // no edge responded: each will validate the site itself
    }
    let join = |names: BTreeSet<String>| names.into_iter().collect::<Vec<_>>().join(", ");
    let text = format!(
        "{key}: no edge has the origin {}; the origins are: {}",
        join(unknown),
        join(known)
    );
    Err(CommandError::Usage(text))
}

/// The names of the origins that a site expects the configuration files of edges to define.
fn named_origins(site: &Value) -> BTreeSet<String> {
    let list = |key| site.get(key).and_then(Value::as_array).into_iter().flatten();
    let all = list("origins").chain(list("backup_origins")).chain(site.get("origin"));
    let is_inline =
        |name: &Value| list("upstream").any(|upstream| upstream.get("name") == Some(name));
    let names = all.filter(|name| !is_inline(name)).filter_map(Value::as_str);
    names.filter(|name| !name.contains([':', '.'])).map(str::to_owned).collect()
}

/// The origins in the status of an edge, without shields.
fn status_origins(status: &Value) -> Vec<String> {
    let all = status.get("origins").and_then(Value::as_array).into_iter().flatten();
    let origins = all.filter(|origin| origin.get("shield") != Some(&Value::Bool(true)));
    origins
        .filter_map(|origin| {
            Some(origin.get("name")?.as_str().filter(|name| !name.contains('/'))?.to_owned())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{named_origins, status_origins};

    #[test]
    fn finds_the_names_of_origins() {
        let site = json!({"origins": ["a", "b"], "backup_origins": ["c"], "hosts": ["d"]});
        assert!(named_origins(&site).iter().eq(["a", "b", "c"]));
        assert!(named_origins(&json!("text")).is_empty());
        let shield = json!({"name": "fra-1", "shield": true});
        let status = json!({"origins": [{"name": "a", "shield": false}, shield]});
        assert_eq!(status_origins(&status), ["a"]);
    }
}
