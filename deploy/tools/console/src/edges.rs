//! Views that combine all edges: their cache usage, the origins as they see them, and what they
//! do with a URL.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::edge_status::{EdgeStatus, OriginStatus};
use meridian_control_wire::explain::Explanation;
use meridian_report::client::error::ClientError;
use meridian_report::edges::{Edge, call_edges, split_responses};
use meridian_report::explain::wording::{
    describe_next, describe_purges, describe_selectors, describe_uncached,
};
use meridian_report::explain::{explain_url, find_entrances};
use meridian_report::watch::Topology;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::edge_traffic::{bad_query, parse_query};
use crate::nodes::{Nodes, to_problem};
use crate::site_host::complete_url;

/// Max edges that are queried for their view of the origins, or for an explanation.
const MAX_EDGES: usize = 12;

/// Timeout of the queries for origins, which run concurrently.
const TIMEOUT: Duration = Duration::from_millis(900);

/// The caches of the edges.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct StoresView {
    /// The memory that cached responses take, in bytes, by edge.
    stores: BTreeMap<String, u64>,
}

/// The origins as some edges see them.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct OriginsView {
    /// Those with an open breaker first.
    edges: Vec<EdgeOrigins>,
    /// Edges that are left out.
    more: usize,
}

/// The origins as one edge sees them.
#[derive(Debug, Serialize, JsonSchema)]
struct EdgeOrigins {
    edge: String,
    /// Counts grow since the edge has started.
    origins: Vec<OriginStatus>,
}

/// What one edge does with a URL.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct EdgeExplanation {
    edge: String,
    region: String,
    /// As from `meridian explain --json`; `null` after an error.
    explanation: Option<Value>,
    /// Its codes in the words of `meridian explain`; also `null` if its format is not known.
    words: Option<ExplanationWords>,
    error: Option<String>,
}

/// An explanation in words.
#[derive(Debug, Serialize, JsonSchema)]
struct ExplanationWords {
    /// What happens to the next request.
    next: String,
    /// Why the last response was not cached.
    not_stored: Option<String>,
    /// The purges that have affected the selected variant, or else the newest one.
    purges: Vec<String>,
    /// The selectors that would purge that variant.
    selectors: Option<String>,
}

impl ExplanationWords {
    fn new(explanation: &Explanation) -> Self {
        let stored = &explanation.stored;
        let variant = stored.iter().find(|variant| variant.selected).or(stored.last());
        Self {
            next: describe_next(explanation),
            not_stored: describe_uncached(explanation),
            purges: variant.map(describe_purges).unwrap_or_default(),
            selectors: variant.and_then(describe_selectors),
        }
    }
}

impl EdgeExplanation {
    fn new(edge: Edge, response: Result<Value, ClientError>) -> Self {
        let parsed = response.as_ref().ok().map(Explanation::deserialize);
        let words = parsed.and_then(Result::ok).as_ref().map(ExplanationWords::new);
        let (explanation, error) = match response {
            Ok(explanation) => (Some(explanation), None),
            // Only the whole message says where a token goes.
            Err(error) if error.status() == Some(StatusCode::UNAUTHORIZED) => {
                (None, Some(error.to_string()))
            }
            Err(error) => (None, Some(to_problem(error).detail)),
        };
        Self { edge: edge.name, region: edge.region, explanation, words, error }
    }
}

/// The cache usage of each edge, from its last heartbeat.
pub(crate) fn cache_usage(nodes: &Nodes) -> StoresView {
    let Topology { edges, .. } = nodes.topology();
    StoresView {
        stores: edges.iter().map(|(name, edge)| (name.clone(), edge.store_bytes)).collect(),
    }
}

/// Queries edges for their view of the origins. Edges that do not respond are omitted.
pub(crate) async fn fetch_origins(nodes: &Nodes) -> OriginsView {
    let Topology { cluster, edges, .. } = nodes.topology();
    let is_open = |name: &str| {
        let open = edges.get(name).and_then(|edge| edge.breakers_open);
        open.is_some_and(|open| open > 0)
    };
    let mut targets = cluster.connect_edges(Scope::Read, TIMEOUT);
    targets.sort_by_key(|edge| !is_open(&edge.name)); // open breakers first, otherwise in order
    let more = targets.len().saturating_sub(MAX_EDGES);
    targets.truncate(MAX_EDGES);
    let statuses = call_edges(&targets, |edge| edge.api.get::<EdgeStatus>("/v1/status")).await;
    let (statuses, _) = split_responses(statuses);
    let edges =
        statuses.into_iter().map(|(edge, status)| EdgeOrigins { edge, origins: status.origins });
    OriginsView { edges: edges.collect(), more }
}

/// Explains a URL at all edges of `region`, or else at the edge of each region that gets its requests.
pub(crate) async fn explain(nodes: &Nodes, query: &str) -> Result<Vec<EdgeExplanation>, Problem> {
    let parameters = parse_query(query, &["url", "region"])?;
    let url = parameters.get("url").ok_or_else(|| bad_query("url is missing".to_owned()))?;
    let url = &complete_url(nodes, url).await?;
    let all = nodes.connect_edges(Scope::Read);
    let mut wanted = all.clone();
    if let Some(region) = parameters.get("region") {
        wanted.retain(|edge| edge.region == *region);
    } else {
        let registry = Vec::from_iter(nodes.topology().edges.values().cloned());
        let entrances = find_entrances(&all, &registry, url).await;
        wanted.retain(|edge| entrances.contains(&edge.name));
    }
    if wanted.is_empty() {
        return Err(Problem::new(Code::NotFound, "there is no such edge"));
    }
    wanted.truncate(MAX_EDGES);
    let responses = explain_url(&wanted, &all, url, &[]).await.responses;
    let rows = wanted.into_iter().zip(responses);
    Ok(rows.map(|(edge, (_, response))| EdgeExplanation::new(edge, response)).collect())
}
