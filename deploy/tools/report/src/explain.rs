//! What edges have cached for a URL, and how they will handle the next request.
//!
//! The responses stay JSON, with fields that this version does not know. Only the prediction for an
//! outage is replaced, to include other edges. [`wording`] has the words for their codes.

pub mod wording;

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::EdgeView;
use meridian_control_wire::outage::Verdict;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::encode_query;
use crate::client::error::ClientError;
use crate::edges::{Edge, call_edges};
use crate::outage::steering::{Steering, group_edges, select_edge};
use crate::outage::tiers::combine_verdicts;

/// The explanations of one URL.
#[derive(Debug)]
pub struct Explanations {
    /// By edge, in the order in which they were given.
    pub responses: Vec<(String, Result<Value, ClientError>)>,
    /// Edges that may have a copy for an outage, but could not be queried.
    pub unchecked: BTreeSet<String>,
}

/// The edge of each region to which a front door sends the requests for `url`.
pub async fn find_entrances(edges: &[Edge], registry: &[EdgeView], url: &str) -> BTreeSet<String> {
    let unusable = registry.iter().filter(|view| !view.is_usable() && view.heard_ms_ago.is_some());
    let unusable = unusable.map(|view| view.name.as_str()).collect();
    let steering = Steering::fetch(edges, None, registry, unusable).await;
    let regions = group_edges(edges, &steering);
    regions.values().map(|names| select_edge(names, url, &steering).to_owned()).collect()
}

/// Queries the edges `wanted`, and those of `all` that have their copies for an outage, such as a
/// shield in another region. Each of `headers` is `Name: value`.
pub async fn explain_url(
    wanted: &[Edge],
    all: &[Edge],
    url: &str,
    headers: &[String],
) -> Explanations {
    let mut target = format!("/v1/explain?url={}", encode_query(url));
    target.extend(headers.iter().map(|header| format!("&header={}", encode_query(header))));
    let mut responses = call_edges(wanted, |edge| edge.api.get::<Value>(&target)).await;
    let mut verdicts = BTreeMap::new();
    for (edge, response) in &responses {
        verdicts.insert(edge.clone(), response.as_ref().ok().and_then(read_verdict));
    }
    let mut unchecked = BTreeSet::new();
    for (_, response) in &mut responses {
        let Ok(response) = response else { continue };
        let Some(own) = read_verdict(response) else { continue };
        let (combined, unknown) = add_other_copies(&own, &mut verdicts, all, &target).await;
        if !combined.survives {
            unchecked.extend(unknown);
            if let Some(flag) = response.pointer_mut("/next/stale_may_stand_in") {
                *flag = false.into();
            }
        }
        if let Some(field) = response.get_mut("outage") {
            *field = json!(combined);
        }
    }
    Explanations { responses, unchecked }
}

fn read_verdict(response: &Value) -> Option<Verdict> {
    Verdict::deserialize(response.get("outage")?).ok()
}

/// Completes `own`, and queries the edges that `verdicts` lacks. Also returns the edges whose
/// verdicts would count, but are not known.
async fn add_other_copies(
    own: &Verdict,
    verdicts: &mut BTreeMap<String, Option<Verdict>>,
    edges: &[Edge],
    target: &str,
) -> (Verdict, Vec<String>) {
    loop {
        let mut unknown = Vec::new();
        let combined = combine_verdicts(own, &mut |name| {
            let verdict = verdicts.get(name).cloned().flatten();
            unknown.extend(verdict.is_none().then(|| name.to_owned()));
            verdict
        });
        let Some(name) = unknown.iter().find(|name| !verdicts.contains_key(*name)).cloned() else {
            return (combined, unknown);
        };
        let edge = edges.iter().find(|edge| edge.name == name);
        let response = match edge {
            Some(edge) => edge.api.get::<Value>(target).await.ok(),
            None => None,
        };
        verdicts.insert(name, response.as_ref().and_then(read_verdict));
    }
}
