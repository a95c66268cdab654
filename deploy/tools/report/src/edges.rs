//! Calls to the admin listeners of all edges at once, so that the delays of slow ones do not add up.

use std::collections::BTreeMap;
use std::fmt::Display;

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use crate::client::{Client, encode_query};

/// An edge to query.
#[derive(Debug, Clone)]
pub struct Edge<A = Client> {
    /// Its name, by which other edges refer to it as an owner or a shield.
    pub name: String,
    /// Its region.
    pub region: String,
    /// Its admin listener.
    pub api: A,
}

/// An edge that gave no usable answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "UnreachableEdge")]
pub struct Unreachable {
    /// Its name.
    pub edge: String,
    /// What went wrong.
    pub error: String,
}

/// The parameters of a query string, by name.
pub type Parameters<'n> = BTreeMap<&'n str, String>;

pub fn build_target(path: &str, parameters: &Parameters<'_>) -> String {
    let pairs = parameters.iter().map(|(name, value)| format!("{name}={}", encode_query(value)));
    let query = pairs.collect::<Vec<_>>().join("&");
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// The name of each edge with its result, in the order of `edges`.
pub async fn call_edges<'e, F: Future>(
    edges: &'e [Edge],
    call: impl Fn(&'e Edge) -> F,
) -> Vec<(String, F::Output)> {
    let calls = Vec::from_iter(edges.iter().map(call));
    let results = join_all(calls).await;
    edges.iter().map(|edge| edge.name.clone()).zip(results).collect()
}

/// Separates the edges that have answered from the others.
pub fn split_responses<T>(
    responses: Vec<(String, Result<T, impl Display>)>,
) -> (Vec<(String, T)>, Vec<Unreachable>) {
    let mut answers = Vec::new();
    let mut unreachable = Vec::new();
    for (edge, response) in responses {
        match response {
            Ok(answer) => answers.push((edge, answer)),
            Err(error) => unreachable.push(Unreachable { edge, error: error.to_string() }),
        }
    }
    (answers, unreachable)
}
