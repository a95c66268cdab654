//! The requests that all edges have answered since the last poll.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_control_wire::traffic::{TailLine, TailPage};
use schemars::JsonSchema;
use serde::Serialize;

use crate::edges::{Edge, Parameters, Unreachable, build_target, call_edges, split_responses};

/// Well below the five seconds after which an edge stops recording, so that a hung edge does not
/// delay the next poll of the others for too long.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of one poll.
#[derive(Debug, Default)]
pub struct Poll {
    /// Oldest first.
    pub lines: Vec<EdgeLine>,
    /// How many matching lines each edge has dropped, if any.
    pub lost: BTreeMap<String, u64>,
    pub unreachable: Vec<Unreachable>,
}

/// One request, with the edge that answered it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct EdgeLine {
    pub edge: String,
    #[serde(flatten)]
    pub line: TailLine,
}

/// Fetches the lines since `positions`, and advances those. An edge without a position starts now.
/// One that fails keeps its position, so that a single timeout loses no lines.
pub async fn poll_tail(
    edges: &[Edge],
    filters: &Parameters<'_>,
    positions: &mut BTreeMap<String, u64>,
) -> Poll {
    let responses = call_edges(edges, |edge| {
        let mut parameters = filters.clone();
        parameters.extend(positions.get(&edge.name).map(|position| ("from", position.to_string())));
        let target = build_target("/v1/traffic/tail", &parameters);
        let client = edge.api.clone().with_timeout(POLL_TIMEOUT);
        async move { client.get::<TailPage>(&target).await }
    });
    let (pages, unreachable) = split_responses(responses.await);
    let mut poll = Poll { unreachable, ..Poll::default() };
    for (edge, TailPage { lines, next, lost }) in pages {
        poll.lines.extend(lines.into_iter().map(|line| EdgeLine { edge: edge.clone(), line }));
        poll.lost.extend((lost > 0).then(|| (edge.clone(), lost)));
        positions.insert(edge, next);
    }
    poll.lines.sort_by_key(|entry| entry.line.at_ms);
    poll
}
