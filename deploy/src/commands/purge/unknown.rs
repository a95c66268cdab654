//! Finds the names in a purge that no site has. A mistyped name purges nothing, which must not look
//! like a success.

use std::collections::BTreeSet;

use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_purge::find_host;
use serde_json::Value;

use crate::client::error::ClientError;
use crate::client::{Client, encode_query};
use crate::target::Target;

/// The error for a `site` or a host that the cluster does not have. `arguments` has the possible
/// readings of each argument.
pub(super) async fn describe_unknown_name(
    target: &Target,
    site: Option<&str>,
    arguments: &[Vec<Selector>],
) -> Option<String> {
    if let Some(site) = site
        && is_unknown_site(target, site).await
    {
        return Some(format!("nothing was purged: the cluster has no site {site}"));
    }
    // An argument with several readings is also a path, which always has a site.
    let certain = arguments.iter().filter(|readings| readings.len() == 1).flatten();
    let hosts: BTreeSet<_> = certain.filter_map(find_host).collect();
    for host in hosts.iter().filter(|host| !host.is_empty()) {
        if is_unknown_host(target, host).await {
            return Some(format!("not purged: no site has the host {host}"));
        }
    }
    None
}

/// Whether the control plane and all edges, whose files may define sites too, deny having `site`.
async fn is_unknown_site(target: &Target, site: &str) -> bool {
    let is_absent = async |client: &Client, path: &str| {
        client.get::<Value>(&format!("{path}{site}")).await.is_err_and(|error| error.is_not_found())
    };
    if !is_absent(&target.control, "/v1/config/site/").await {
        return false;
    }
    let Ok(edges) = target.edges().await else { return false };
    for edge in &edges {
        let Ok(client) = target.edge_operator(edge) else { return false };
        if !is_absent(&client, "/v1/sites/").await {
            return false;
        }
    }
    true
}

/// Whether there are edges, and all of them deny having a site for `host`.
async fn is_unknown_host(target: &Target, host: &str) -> bool {
    let path = format!("/v1/explain?url={}", encode_query(&format!("http://{host}/")));
    let Ok(edges) = target.edges().await else { return false };
    for edge in &edges {
        let Ok(client) = target.edge_reader(edge) else { return false };
        match client.get::<Value>(&path).await {
            Err(ClientError::Rejected { code: Some(code), .. }) if code == "misdirected" => {}
            _ => return false,
        }
    }
    !edges.is_empty()
}
