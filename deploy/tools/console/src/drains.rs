//! Asks for a confirmation before a drain that leaves no edge for clients.

use http::Method;
use http::request::Parts;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::{EdgeView, Edges, Intent, IntentRequest};

use crate::nodes::{Nodes, to_problem};
use crate::sites::loss::is_forced;

/// Checks a request for the node proxy; `rest` is the node name followed by a path.
pub(crate) async fn check_drain(
    nodes: &Nodes,
    rest: &str,
    head: &Parts,
    body: &[u8],
) -> Result<(), Problem> {
    let segments = Vec::from_iter(rest.split('/'));
    let &[_, "v1", kind @ ("regions" | "edges"), name, "intent"] = segments.as_slice() else {
        return Ok(());
    };
    let request = serde_json::from_slice::<IntentRequest>(body);
    let is_drain = request.is_ok_and(|request| request.state == Intent::Drained);
    if head.method != Method::PUT || !is_drain || is_forced(head) {
        return Ok(());
    }
    // The console's own list is up to a second old, and would miss the drain before this one.
    let control = nodes.connect_control()?;
    let Edges { edges, .. } = control.get_edge_state("/v1/edges").await.map_err(to_problem)?;
    let is_target = |edge: &EdgeView| match kind {
        "regions" => edge.region.as_str() == name,
        _ => edge.name.as_str() == name,
    };
    let has_other = edges.iter().any(|edge| edge.is_usable() && !is_target(edge));
    if has_other || !edges.iter().any(is_target) {
        return Ok(());
    }
    Err(Problem::new(Code::Unconfirmed, format!("no edge is left for clients without {name}")))
}
