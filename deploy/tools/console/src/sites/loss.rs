//! Asks for a confirmation before a whole site is purged while its origins are down. Edges decide
//! that, as for commands. The page repeats a confirmed request with the header `Meridian-Force`.

use http::Method;
use http::request::Parts;
use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::register::NewValue;
use meridian_control_wire::site_change::LossQuery;
use meridian_report::sites::loss::find_loss;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::nodes::Nodes;
use crate::sites::stored::read_control;

pub(crate) fn is_forced(head: &Parts) -> bool {
    head.headers.get("meridian-force").is_some_and(|value| value == "true")
}

pub(crate) async fn check_purge(nodes: &Nodes, spec: &PurgeSpec) -> Result<(), Problem> {
    let Some(query) = LossQuery::for_purge(spec) else { return Ok(()) };
    check_edges(nodes, &query).await
}

/// Checks a write of `value` as the site `name`. With `purge`, a purge of the site follows.
pub(super) async fn check_change(
    nodes: &Nodes,
    name: &str,
    value: Option<&Value>,
    purge: bool,
) -> Result<(), Problem> {
    check_edges(nodes, &LossQuery::for_change(name, value, purge)).await
}

/// Checks a request for the node proxy; `rest` is the node name followed by a path. The node itself
/// rejects a body that is not valid.
pub(crate) async fn check_proxied(
    nodes: &Nodes,
    rest: &str,
    head: &Parts,
    body: &[u8],
) -> Result<(), Problem> {
    if is_forced(head) || !matches!(head.method, Method::POST | Method::PUT) {
        return Ok(());
    }
    let path = rest.replace("%2F", "/");
    match Vec::from_iter(path.split('/').skip(1)).as_slice() {
        ["v1", "purges"] => match parse_body(body) {
            Some(spec) => check_purge(nodes, &spec).await,
            None => Ok(()),
        },
        ["v1", "config", "site", name] | ["v1", "conflicts", "site", name, "resolve"] => {
            let Some(NewValue { value }) = parse_body(body) else { return Ok(()) };
            check_change(nodes, name, Some(&value), false).await
        }
        ["v1", "sites", name, "rollout", "abort"] => {
            let stored: Option<Value> =
                read_control(nodes, &format!("/v1/config/site/{name}")).await?;
            check_change(nodes, name, stored.unwrap_or_default().get("value"), false).await
        }
        _ => Ok(()),
    }
}

fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    serde_json::from_slice(body).ok()
}

async fn check_edges(nodes: &Nodes, query: &LossQuery) -> Result<(), Problem> {
    match find_loss(&nodes.connect_edges(Scope::Operate), query).await {
        Some(loss) => Err(Problem::new(Code::Unconfirmed, loss)),
        None => Ok(()),
    }
}
