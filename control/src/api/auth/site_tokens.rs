//! Authorization of site-scoped tokens (those with `sites`) at a replica.
//!
//! # Invariants
//! - Such a token is rejected at every route that needs a token, unless [`check_route`] lists the
//!   route.
//! - It cannot move traffic: it neither adds nor removes a site, and changes only the keys that
//!   [`meridian_config::edge::site_token`] allows.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use http::HeaderMap;
use meridian_config::control::consistency::DataClass;
use meridian_config::edge::site_token::find_forbidden_change;
use meridian_config::host_pattern::{HostPattern, list_parents};
use meridian_config::loopback::is_address;
use meridian_control_node::tokens::{Denied, Grant};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::site_change::HOME_PREFIX;
use meridian_control_wire::site_purge::{AllowedSite, DEFAULT_HOST, restrict_purge};
use meridian_control_wire::steering::SiteQuery;
use serde::Deserialize;
use serde_json::Value;

use crate::api::consistency::store_error;
use crate::api::route::Route;
use crate::api::site_secrets::{parse_site, read_stored};
use crate::context::Context;
use crate::reencryption::SITE;

/// Rejects a site-scoped token, unless the route and its path parameter `name` are within its
/// sites.
pub(in crate::api) fn check_route(
    context: &Context,
    route: &Route,
    name: &str,
    headers: &HeaderMap,
) -> Result<(), Denied> {
    let endpoint = &route.endpoint;
    let is_public = if endpoint.is_plain_read() {
        super::is_open(context, endpoint)
    } else {
        endpoint.method == "GET" && endpoint.access.is_empty()
    };
    let Some(grant) = context.tokens.find_site_token(headers).filter(|_| !is_public) else {
        return Ok(());
    };
    match (endpoint.method, endpoint.path) {
        // These handlers restrict the purge or the response themselves.
        ("POST", "/v1/purges") | ("GET", "/v1/purges/{id}" | "/v1/config") => Ok(()),
        // Commands refuse to change a site that lives in a file.
        ("GET", "/v1/config/{key}") if name.starts_with(HOME_PREFIX) => {
            grant.check_site(name.strip_prefix(HOME_PREFIX))
        }
        ("GET" | "PUT", "/v1/config/{key}") | ("POST", "/v1/conflicts/{key}/resolve") => {
            grant.check_site(name.strip_prefix(SITE))
        }
        ("GET", "/v1/sites/{name}/history" | "/v1/sites/{name}/diff")
        | ("GET" | "POST", "/v1/sites/{name}/rollout")
        | ("POST", "/v1/sites/{name}/rollout/promote" | "/v1/sites/{name}/rollout/abort")
        | ("POST", "/v1/sites/{name}/rollback") => grant.check_site(Some(name)),
        _ => grant.check_site(None),
    }
}

/// Checks that `grant` may write `value` to the register `key`.
pub(in crate::api) async fn check_write(
    context: &Context,
    grant: &Grant,
    key: &str,
    value: &Value,
) -> Result<(), ApiError> {
    let name = key.strip_prefix(SITE);
    grant.check_site(name)?;
    let (Some(name), Some(_)) = (name, &grant.sites) else { return Ok(()) };
    let new = parse_site(context, name, value).await?;
    let stored = read_stored(context, key).await?;
    if stored.is_empty() {
        return Err(grant.deny("it cannot add a site to the control plane").into());
    }
    for old in &stored {
        if let Some(setting) = find_forbidden_change(&parse_site(context, name, old).await?, &new) {
            return Err(grant.deny(&format!("it cannot change {setting}")).into());
        }
    }
    Ok(())
}

/// The settings of a stored site that decide which requests are routed to it.
#[derive(Deserialize)]
struct Routing {
    hosts: Option<Vec<HostPattern>>,
    default: Option<bool>,
}

impl Routing {
    fn parse(site: Option<&Value>) -> Option<Self> {
        Self::deserialize(site?).ok()
    }

    fn hosts(&self) -> &[HostPattern] {
        self.hosts.as_deref().unwrap_or_default()
    }
}

/// Limits a purge to the sites of `grant`: one purge for each of them that it applies to.
pub(in crate::api) async fn confine_purge(
    context: &Context,
    grant: &Grant,
    purge: PurgeSpec,
) -> Result<Vec<PurgeSpec>, ApiError> {
    let Some(names) = &grant.sites else { return Ok(vec![purge]) };
    let mut sites = Vec::new();
    for name in names.iter() {
        let stored = context.store(DataClass::Config).register(&format!("{SITE}{name}")).await;
        match stored.map_err(store_error)?.and_then(|site| Routing::parse(site.value.as_ref())) {
            Some(routing) => sites.push((name.as_str(), routing)),
            // The site may be defined in the config files of edges. Its hosts are then unknown
            // here, and a purge of `all` would miss its pages.
            None => {
                return Err(grant.deny(&format!("the control plane has no site {name}")).into());
            }
        }
    }
    let own: Vec<_> =
        sites.iter().map(|(name, site)| AllowedSite { name, hosts: site.hosts() }).collect();
    let default = sites.iter().find(|(_, site)| site.default == Some(true)).map(|(name, _)| *name);
    // Lazy, since it reads all sites. An exact match with one of the token's hosts does not need
    // it.
    let all_hosts = LazyCell::new(|| list_all_hosts(context));
    let find_owner = |host: &str| {
        let wildcards = list_parents(host).map(|parent| format!("*{parent}"));
        // The most specific matching pattern decides which site owns the host.
        for pattern in std::iter::once(host.to_owned()).chain(wildcards) {
            let has_pattern =
                |site: &&AllowedSite<'_>| site.hosts.iter().any(|own| own.as_str() == pattern);
            if let Some(site) = own.iter().find(has_pattern) {
                return Some(site.name);
            } else if all_hosts.contains(&pattern) {
                return None;
            }
        }
        // Any other host may belong to a site in the config file of an edge.
        default.filter(|_| matches!(host, "" | DEFAULT_HOST) || is_address(host))
    };
    Ok(restrict_purge(purge, &own, find_owner).map_err(|reason| grant.deny(&reason))?)
}

fn list_all_hosts(context: &Context) -> BTreeSet<String> {
    list_stored_sites(context).into_iter().flat_map(|site| site.hosts).collect()
}

/// The sites of the control plane, with only their names and routing.
pub(in crate::api) fn list_stored_sites(context: &Context) -> Vec<SiteQuery> {
    let sites = context.list_config(SITE).into_iter().filter_map(|(key, site)| {
        let routing = Routing::parse(site.value.as_ref())?;
        Some(SiteQuery {
            name: key.strip_prefix(SITE)?.to_owned(),
            hosts: routing.hosts().iter().map(ToString::to_string).collect(),
            default: routing.default == Some(true),
            ..SiteQuery::default()
        })
    });
    sites.collect()
}
