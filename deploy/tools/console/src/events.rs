//! `GET /v1/events` and `/v1/purges`: purges with their sites, site changes and rollouts.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use meridian_control_node::problem::Problem;
use meridian_control_node::sys;
use meridian_control_wire::purge::{ListedPurge, PurgeEntry, PurgeHistory};
use meridian_control_wire::register::Registers;
use meridian_control_wire::rollout::Rollout;
use meridian_control_wire::seed::Timestamp;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::site_history::{SiteHistory, SiteRevision};
use meridian_control_wire::site_purge::find_host;
use meridian_report::memo::Memo;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::edge_traffic::{parse_query, parse_range};
use crate::nodes::{Nodes, to_problem};
use crate::sites::parse_name;
use crate::sites::stored::{SiteList, list_sites};

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_EVENTS: usize = 200;
const MAX_PURGES: usize = 50;
/// Without a site, the changes of this many sites are listed: those that were changed last.
const MAX_SITES: usize = 10;

/// What has happened in a range.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct EventList {
    /// The newest 200, oldest first. Changes to an edge's own file are missing. Without `site`,
    /// they cover the ten sites that changed last.
    events: Vec<ChartEvent>,
    /// Why events may be missing.
    error: Option<String>,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
struct ChartEvent {
    /// In seconds since 1970.
    at: u64,
    /// `purge`, `site` or `rollout`.
    kind: &'static str,
    /// Empty for all sites; `null` if they are not known.
    sites: Option<BTreeSet<String>>,
    text: String,
    /// The name of the token.
    by: Option<String>,
}

/// The last 50 purges.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct PurgesWithSites {
    /// The newest first.
    purges: Vec<PurgeWithSites>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct PurgeWithSites {
    #[serde(flatten)]
    listed: ListedPurge,
    /// The sites that have its hosts now. Empty for all sites; `null` if they are not known.
    sites: Option<BTreeSet<String>>,
}

#[derive(Debug)]
pub(crate) struct EventSource {
    events: Memo<EventList>,
    sites: Memo<Option<SiteList>>,
}

impl EventSource {
    pub(crate) fn new() -> Self {
        Self {
            events: Memo::new(Duration::from_secs(3)),
            sites: Memo::new(Duration::from_secs(10)),
        }
    }

    pub(crate) async fn fetch_purges(&self, nodes: &Nodes) -> Result<PurgesWithSites, Problem> {
        Ok(PurgesWithSites { purges: self.read_purges(nodes, MAX_PURGES).await? })
    }

    async fn read_purges(&self, nodes: &Nodes, max: usize) -> Result<Vec<PurgeWithSites>, Problem> {
        // A local read, which works without a quorum.
        let target = format!("/v1/purges?most={max}");
        let control = nodes.connect_control()?.with_timeout(TIMEOUT);
        let PurgeHistory { purges, .. } = control.get_local(&target).await.map_err(to_problem)?;
        let has_hosts =
            purges.iter().flat_map(|it| &it.purge.selectors).any(|it| find_host(it).is_some());
        let sites = if has_hosts {
            self.sites.get("", async { timeout(TIMEOUT, list_sites(nodes)).await.ok()?.ok() }).await
        } else {
            Arc::new(None)
        };
        let add_sites = |listed: ListedPurge| PurgeWithSites {
            sites: find_sites(&listed.purge, Option::as_ref(&sites)),
            listed,
        };
        Ok(purges.into_iter().map(add_sites).collect())
    }

    pub(crate) async fn fetch_events(
        &self,
        nodes: &Nodes,
        query: &str,
    ) -> Result<EventList, Problem> {
        let parameters = parse_query(query, &["range", "site"])?;
        let start = parse_range(parameters.get("range"))?.find_start(sys::wall().as_secs());
        let site = parameters.get("site").map(|site| parse_name(site)).transpose()?;
        let site = site.as_ref().map(|site| site.as_str());
        let key = format!("{site:?}");
        let all = self.events.get(&key, self.read_events(nodes, site)).await;
        let events = all.events.iter().filter(|event| event.at >= start).cloned().collect();
        Ok(EventList { events, error: all.error.clone() })
    }

    async fn read_events(&self, nodes: &Nodes, site: Option<&str>) -> EventList {
        let mut events = Vec::new();
        let purges = self.read_purges(nodes, MAX_EVENTS).await;
        let mut result =
            purges.map(|purges| events.extend(purges.iter().rev().map(describe_purge)));
        if result.is_ok() {
            result = add_site_events(nodes, site, &mut events).await;
        }
        events.retain(|event| {
            let named = event.sites.as_ref().filter(|sites| !sites.is_empty());
            named.zip(site).is_none_or(|(sites, site)| sites.contains(site))
        });
        events.sort_by_key(|event| event.at);
        events.drain(..events.len().saturating_sub(MAX_EVENTS));
        EventList {
            events,
            error: result
                .err()
                .map(|error| format!("cannot read the control plane: {}", error.detail)),
        }
    }
}

/// Reads with the token. `None` if there is no such resource, or the replica does not offer it.
async fn read_optional<T: DeserializeOwned>(
    nodes: &Nodes,
    target: &str,
) -> Result<Option<T>, Problem> {
    match nodes.connect_control()?.with_timeout(TIMEOUT).get(target).await {
        Err(error)
            if matches!(
                error.status(),
                Some(StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED)
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some).map_err(to_problem),
    }
}

fn find_sites(purge: &PurgeEntry, sites: Option<&SiteList>) -> Option<BTreeSet<String>> {
    if let Some(site) = &purge.site {
        return Some([site.clone()].into());
    }
    let hosts: Option<BTreeSet<String>> = purge.selectors.iter().map(find_host).collect();
    hosts.unwrap_or_default().iter().map(|host| sites?.find_by_host(host)).collect()
}

fn parse_time(text: &str) -> u64 {
    text.parse::<Timestamp>().map_or(0, |time| time.ms / 1_000)
}

fn describe_purge(PurgeWithSites { listed, sites }: &PurgeWithSites) -> ChartEvent {
    let PurgeEntry { selectors, soft, except_immutable, at, by, .. } = &listed.purge;
    let first = match selectors.first() {
        None | Some(Selector::All) => "everything".to_owned(),
        Some(Selector::Host(text) | Selector::Url(text)) => text.clone(),
        Some(Selector::Tag(tag)) => format!("tag {tag}"),
        Some(Selector::Prefix { host, path }) => {
            format!("{}{path}*", host.as_deref().unwrap_or_default())
        }
    };
    let more = if selectors.len() > 1 {
        format!(" and {} more", selectors.len() - 1)
    } else {
        String::new()
    };
    let exception = if *except_immutable { " except immutable files" } else { "" };
    let text = format!("Purged {first}{more}{exception}{}", if *soft { " (soft)" } else { "" });
    ChartEvent {
        at: parse_time(at),
        kind: "purge",
        sites: sites.clone(),
        text,
        by: Some(by.clone()),
    }
}

async fn list_changed_sites(nodes: &Nodes) -> Result<Vec<String>, Problem> {
    let mut sites = Vec::new();
    let mut after = Some("site/".to_owned());
    while let Some(key) = after.take().filter(|key| key.starts_with("site/")) {
        let page = read_optional(nodes, &format!("/v1/config?only=keys&after={key}")).await?;
        let Registers { keys, next, .. } = page.unwrap_or_default();
        sites.extend(keys.into_iter().flatten().filter_map(|entry| {
            Some((Reverse(entry.position), entry.key.strip_prefix("site/")?.to_owned()))
        }));
        after = next;
    }
    sites.sort_unstable();
    Ok(sites.into_iter().take(MAX_SITES).map(|(_, site)| site).collect())
}

async fn add_site_events(
    nodes: &Nodes,
    site: Option<&str>,
    events: &mut Vec<ChartEvent>,
) -> Result<(), Problem> {
    let sites = match site {
        Some(site) => vec![site.to_owned()],
        None => list_changed_sites(nodes).await?,
    };
    for site in sites {
        let mut add = |at: &str, kind, text, by| {
            events.push(ChartEvent {
                at: parse_time(at),
                kind,
                sites: Some([site.clone()].into()),
                text,
                by,
            });
        };
        let history: Option<SiteHistory> =
            read_optional(nodes, &format!("/v1/sites/{site}/history")).await?;
        for SiteRevision { revision, at, by, restores, value } in
            history.into_iter().flat_map(|it| it.revisions)
        {
            let change = match (restores, value) {
                (Some(restored), _) => format!("rolled back to revision {restored}"),
                (None, Some(_)) => format!("changed (revision {revision})"),
                (None, None) => "removed".to_owned(),
            };
            add(&at.unwrap_or_default(), "site", format!("Site {site} {change}"), by);
        }
        let rollout = read_optional(nodes, &format!("/v1/sites/{site}/rollout")).await?;
        if let Some(Rollout { started_at, by, .. }) = rollout {
            add(&started_at, "rollout", format!("Rollout of {site} started"), Some(by));
        }
    }
    Ok(())
}
