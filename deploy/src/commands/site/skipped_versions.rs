//! Purges a site for the edges that skip versions of it.
//!
//! An edge purges a site that is removed or loses a host. One that was stopped may receive only the
//! last version, but it receives every purge.

use std::time::Duration;

use meridian_config::edge::Site;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_history::SiteHistory;
use meridian_control_wire::site_purge::{pick_host, read_hosts};
use meridian_control_wire::wait::PurgeWait;
use serde_json::Value;

use crate::commands::config::site::fetch_edge_site;
use crate::commands::purge::{random_key, send_purge};
use crate::commands::site::site_file::format_key;
use crate::error::error_chain;
use crate::output::print_notice;
use crate::target::Target;

/// Short, because running edges do not need this purge.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `site` lacks a host that it had `before`, or returns after a removal. Running edges then
/// have none of its responses. Call it before writing `site`.
pub(super) async fn needs_purge(target: &Target, site: &Site, before: Option<&Value>) -> bool {
    if let Some(before) = before {
        return read_hosts(before).iter().any(|host| !site.hosts.contains(host));
    }
    let path = format!("/v1/sites/{}/history", site.name);
    let Ok(history) = target.control.get::<SiteHistory>(&path).await else { return false };
    // A site of this name in the files of edges has responses that must stay.
    history.revisions.first().is_some_and(|last| last.value.is_none())
        && matches!(fetch_edge_site(target, &format_key(&site.name), "").await, Ok(None))
}

/// Only warns if it fails: changing a site needs neither the scope `purge` nor, with AP, a majority.
pub(super) async fn purge_site(target: &Target, site: &Site) {
    let host = pick_host(&site.hosts);
    let request = PurgeSpec::new(vec![Selector::Host(host.clone())], false);
    let sent = send_purge(target, &request, random_key(), &PurgeWait::Effective, TIMEOUT).await;
    if let Err(error) = sent {
        print_notice(&format!(
            "warning: a stopped edge may keep old pages until `meridian purge --host {host}`: {}",
            error_chain(&error)
        ));
    }
}
