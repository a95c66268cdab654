//! What the edges know of sites: the configuration in force, and the names of origins.
//!
//! The control plane stores sites without understanding them, so the command asks the edges.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, query_value};
use crate::error::{CommandError, chain};
use crate::output::notice;
use crate::target::{EdgeAddress, Target};

/// Prefix of the keys that hold sites.
pub(crate) const KEY: &str = "site/";

/// The query for a site without placeholders, which is written to the control plane and never shown.
pub(crate) const WITH_SECRETS: &str = "?secrets=stored";

/// Time limit for the answer of an edge.
const ASK: Duration = Duration::from_secs(2);

/// The site that `key` names as the first edge with an answer uses it, and that edge. `None`: no
/// edge has it, or the key is not that of a site. `query` is appended to the path.
pub(crate) async fn in_force(
    target: &Target,
    key: &str,
    query: &str,
) -> Result<Option<(String, Value)>, CommandError> {
    let Some(name) = key.strip_prefix(KEY) else { return Ok(None) };
    let path = format!("/v1/sites/{}{query}", query_value(name));
    for edge in target.edges().await? {
        let client = Client::of_edge(&edge.admin, None)?.when_challenged(target.edge_token());
        match client.within(ASK).get(&path).await {
            Ok(site) => return Ok(Some((edge.name.to_string(), site))),
            Err(error) if error.is_missing() => {}
            Err(error) => notice(&format!("{}: {}", edge.name, chain(&error))),
        }
    }
    Ok(None)
}

/// The edges, or none if the token may not list them. A token for sites can still write its sites.
pub(crate) async fn list_visible_edges(target: &Target) -> Result<Vec<EdgeAddress>, CommandError> {
    match target.edges().await {
        Err(CommandError::Client(ClientError::Refused {
            status: StatusCode::FORBIDDEN, ..
        })) => {
            notice("not checking the edges: this token cannot list them");
            Ok(Vec::new())
        }
        edges => edges,
    }
}

/// Refuses a site with an origin that no edge has: all edges would reject it.
pub(crate) async fn check_origins(
    target: &Target,
    key: &str,
    site: &Value,
) -> Result<(), CommandError> {
    let mut unknown = named_origins(site);
    if !key.starts_with(KEY) || unknown.is_empty() {
        return Ok(());
    }
    let mut known = BTreeSet::new();
    for edge in list_visible_edges(target).await? {
        let client = target.edge_reader(&edge)?.within(ASK);
        let Ok(status) = client.get::<Value>("/v1/status").await else { continue };
        known.extend(origins_in(&status));
        unknown.retain(|name| !known.contains(name));
        if unknown.is_empty() {
            return Ok(());
        }
    }
    if known.is_empty() {
        return Ok(()); // no edge answers: each will judge the site itself
    }
    let listed = |names: BTreeSet<String>| names.into_iter().collect::<Vec<_>>().join(", ");
    let text = format!(
        "{key}: no edge has the origin {}; the origins are: {}",
        listed(unknown),
        listed(known)
    );
    Err(CommandError::Usage(text))
}

/// The origins that a site expects in the files of edges.
fn named_origins(site: &Value) -> BTreeSet<String> {
    let list = |key| site.get(key).and_then(Value::as_array).into_iter().flatten();
    let all = list("origins").chain(list("backup_origins")).chain(site.get("origin"));
    let is_own = |name: &Value| list("upstream").any(|upstream| upstream.get("name") == Some(name));
    let names = all.filter(|name| !is_own(name)).filter_map(Value::as_str);
    names.filter(|name| !name.contains([':', '.'])).map(str::to_owned).collect()
}

/// The origins in the status of an edge, without shields.
fn origins_in(status: &Value) -> Vec<String> {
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

    use super::{named_origins, origins_in};

    #[test]
    fn finds_the_names_of_origins() {
        let site = json!({"origins": ["a", "b"], "backup_origins": ["c"], "hosts": ["d"]});
        assert!(named_origins(&site).iter().eq(["a", "b", "c"]));
        assert!(named_origins(&json!("text")).is_empty());
        let shield = json!({"name": "fra-1", "shield": true});
        let status = json!({"origins": [{"name": "a", "shield": false}, shield]});
        assert_eq!(origins_in(&status), ["a"]);
    }
}
