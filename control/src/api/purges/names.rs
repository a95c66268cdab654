//! Refuses a purge with a host or a site name that the cluster does not have.
//!
//! # Invariants
//! - The files of edges may define sites too, so a name is unknown only if no edge that responds
//!   has it. If none responds, the purge is accepted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::site_purge::UnknownNames;
use meridian_control_wire::steering::QueryPolicies;
use meridian_edge_url::key_targets::KeyTargets;
use tokio::time::timeout;

use crate::api::auth::site_tokens::list_stored_sites;
use crate::api::query_policies::fetch_policies;
use crate::context::Context;

/// How long a purge waits for the sites of edges. Clients expect its response within a second.
const EDGES_TIMEOUT: Duration = Duration::from_millis(600);

pub(super) async fn check_names(context: &Context, purge: &PurgeSpec) -> Result<(), ApiError> {
    let refuse = |detail: String| ApiError::new(ErrorCode::InvalidValue, detail);
    let mut names = UnknownNames::new(purge).map_err(refuse)?;
    if names.is_empty() {
        return Ok(());
    }
    // A recent report spares a burst of purges the scan of all sites.
    if context.policies.is_recent()
        && let Some(reported) = context.policies.peek()
    {
        remove_known(&mut names, &reported.targets);
    } else {
        context.policies.wanted.notify_one();
    }
    if !names.is_empty() {
        let sites = list_stored_sites(context);
        remove_known(&mut names, &KeyTargets::new(QueryPolicies { sites }));
    }
    if names.is_empty() {
        return Ok(());
    }
    let mut has_response = false;
    drop(timeout(EDGES_TIMEOUT, query_edges(context, &mut names, &mut has_response)).await);
    if has_response { names.check().map_err(refuse) } else { Ok(()) }
}

/// Removes the names that any edge has. Cancel-safe.
async fn query_edges(context: &Context, names: &mut UnknownNames, has_response: &mut bool) {
    let edges = context.registry.table().edges(sys::now());
    if edges.is_empty() {
        return;
    }
    // One edge usually settles it. The others then send their sites only if they differ.
    if let Some(reported) = context.policies.read(EDGES_TIMEOUT / 3).await {
        remove_known(names, &reported.targets);
    }
    let pool = Pool::new(Retry::SafeMethods);
    let mut responses: FuturesUnordered<_> =
        edges.iter().map(|edge| fetch_policies(context, &pool, edge)).collect();
    while !names.is_empty()
        && let Some(response) = responses.next().await
    {
        let Ok(changed) = response else { continue };
        if let Some(reported) = changed.map(Arc::new).or_else(|| context.policies.peek()) {
            remove_known(names, &reported.targets);
            *has_response = true;
        }
    }
}

fn remove_known(names: &mut UnknownNames, sites: &KeyTargets) {
    names.remove_known(|name| sites.has_site(name), |host| sites.has_host(host));
}
