//! Whether the edges would accept a version of a site, and what it would drop from their caches.
//! Only they know: a site refers to their origins, secrets and code, and its hosts must be free.

use std::collections::BTreeSet;
use std::time::Duration;

use http::StatusCode;
use meridian_control_tls::redacted_sites::is_redacted;
use meridian_control_wire::site_change::{DroppedPaths, SitePreview};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::edges::{Edge, Unreachable, call_edges};
use crate::sites::EDGE_TIMEOUT;
use crate::sites::secrets::Secrets;
use crate::text::format_list;

/// Time for the edges to apply an earlier change, such as the removal of a site with the same host.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What follows a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckPurpose {
    /// Nothing is written, so a rejection is reported at once.
    DryRun,
    Write,
    /// A write that only needs one edge to accept it.
    ForcedWrite,
}

/// Why a site must not be written.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("no edge has the origin {}; use a URL, or one of: {}", format_list(.unknown), format_list(.known))]
    UnknownOrigin {
        /// In quotes.
        unknown: Vec<String>,
        known: BTreeSet<String>,
    },
    #[error("{} would reject it: {reason}", format_list(.edges))]
    Rejected {
        edges: Vec<String>,
        /// That of the first edge, with one violation in each line.
        reason: String,
        is_accepted_elsewhere: bool,
    },
}

/// The previews of all edges.
#[derive(Debug, Default, Serialize)]
pub struct Preview {
    pub site: String,
    pub changed: BTreeSet<String>,
    pub dropped: BTreeSet<DroppedPaths>,
    /// The edges that have reported these.
    pub edges: Vec<String>,
    /// All other edges.
    pub unknown: Vec<Unreachable>,
}

enum EdgeVerdict {
    Accepted(SitePreview),
    Rejected(String),
    Unknown(String),
}

/// Checks `value` as the site `name` at every edge that responds. `readers` and `operators` are the
/// same edges.
///
/// # Errors
/// If an edge would reject it.
pub async fn check_site(
    readers: &[Edge],
    operators: &[Edge],
    name: &str,
    value: &Value,
    purpose: CheckPurpose,
) -> Result<Preview, Refusal> {
    check_origins(readers, value).await?;
    let deadline = Instant::now() + REJECTION_TIMEOUT;
    loop {
        let result = fetch_preview(operators, name, value, purpose).await;
        if result.is_ok() || purpose == CheckPurpose::DryRun || Instant::now() >= deadline {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_preview(
    edges: &[Edge],
    name: &str,
    value: &Value,
    purpose: CheckPurpose,
) -> Result<Preview, Refusal> {
    let target = format!("/v1/sites/{}/preview", encode_query(name));
    let mut all = Preview { site: name.to_owned(), ..Preview::default() };
    let mut rejecting = Vec::new();
    let mut first_reason = None;
    for (edge, verdict) in call_edges(edges, |edge| judge_site(&edge.api, &target, value)).await {
        match verdict {
            EdgeVerdict::Accepted(SitePreview { changed, dropped }) => {
                all.changed.extend(changed);
                all.dropped.extend(dropped);
                all.edges.push(edge);
            }
            EdgeVerdict::Rejected(error) => {
                rejecting.push(edge.clone());
                first_reason.get_or_insert_with(|| error.clone());
                all.unknown.push(Unreachable { edge, error });
            }
            EdgeVerdict::Unknown(error) => all.unknown.push(Unreachable { edge, error }),
        }
    }
    let is_accepted_elsewhere = !all.edges.is_empty();
    match first_reason {
        Some(_) if is_accepted_elsewhere && purpose == CheckPurpose::ForcedWrite => Ok(all),
        Some(reason) => Err(Refusal::Rejected { edges: rejecting, reason, is_accepted_elsewhere }),
        None => Ok(all),
    }
}

async fn judge_site(edge: &Client, target: &str, value: &Value) -> EdgeVerdict {
    let verdict = request_preview(edge, target, value).await;
    if !matches!(verdict, EdgeVerdict::Rejected(_)) || !is_redacted(value) {
        return verdict;
    }
    // An edge resolves only the placeholders of the version that it runs. Replicas know the others.
    let mut masked = value.clone();
    Secrets::extract_encrypted(&mut masked);
    match request_preview(edge, target, &masked).await {
        EdgeVerdict::Accepted(_) => EdgeVerdict::Unknown("it lacks the stored secrets".to_owned()),
        verdict => verdict,
    }
}

async fn request_preview(edge: &Client, target: &str, value: &Value) -> EdgeVerdict {
    match edge.post(target, value).await {
        Ok(preview) => EdgeVerdict::Accepted(preview),
        Err(ClientError::Rejected { status: StatusCode::UNPROCESSABLE_ENTITY, detail, .. }) => {
            EdgeVerdict::Rejected(detail)
        }
        Err(error) => EdgeVerdict::Unknown(error.to_string()),
    }
}

/// Refuses a site that names an origin which no edge defines. Unlike a preview, this needs only a
/// token for reads.
async fn check_origins(edges: &[Edge], site: &Value) -> Result<(), Refusal> {
    let mut unknown = list_named_origins(site);
    let mut known = BTreeSet::new();
    for edge in edges {
        if unknown.is_empty() {
            break;
        }
        let client = edge.api.clone().with_timeout(EDGE_TIMEOUT);
        let Ok(status) = client.get::<Value>("/v1/status").await else { continue };
        known.extend(list_edge_origins(&status));
        unknown.retain(|name| !known.contains(name));
    }
    if unknown.is_empty() || known.is_empty() {
        return Ok(());
    }
    let unknown = unknown.iter().map(|name| format!("{name:?}")).collect();
    Err(Refusal::UnknownOrigin { unknown, known })
}

/// The names of the origins that a site expects the configuration files of edges to define.
fn list_named_origins(site: &Value) -> BTreeSet<String> {
    let list = |key| site.get(key).and_then(Value::as_array).into_iter().flatten();
    let all = list("origins").chain(list("backup_origins")).chain(site.get("origin"));
    let is_inline =
        |name: &Value| list("upstream").any(|upstream| upstream.get("name") == Some(name));
    let names = all.filter(|name| !is_inline(name)).filter_map(Value::as_str);
    names.filter(|name| !name.contains([':', '.'])).map(str::to_owned).collect()
}

/// The origins in the status of an edge, without shields.
fn list_edge_origins(status: &Value) -> Vec<String> {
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

    use super::{list_edge_origins, list_named_origins};

    #[test]
    fn finds_the_names_of_origins() {
        let site = json!({"origins": ["a", "b"], "backup_origins": ["c"], "hosts": ["d"]});
        assert!(list_named_origins(&site).iter().eq(["a", "b", "c"]));
        assert!(list_named_origins(&json!("text")).is_empty());
        let shield = json!({"name": "fra-1", "shield": true});
        let status = json!({"origins": [{"name": "a", "shield": false}, shield]});
        assert_eq!(list_edge_origins(&status), ["a"]);
    }
}
