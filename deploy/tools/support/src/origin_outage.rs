//! Finds out whether an origin is failing, before a step that could lose cached pages.

use meridian_control_wire::edge_status::EdgeStatus;

use crate::error::CommandError;
use crate::target::Target;
use crate::web_server::WebServer;

pub struct Outage {
    pub origin: String,
    /// Whether a shield has pages for all regions.
    pub has_shield: bool,
}

/// `None` if no origin is known to fail, or no edge has anything to lose.
pub async fn find_outage(target: &Target) -> Result<Option<Outage>, CommandError> {
    let mut has_responses = false;
    let mut upstreams = Vec::new();
    for edge in target.edges().await? {
        if let Ok(status) = target.edge_reader(&edge)?.get::<EdgeStatus>("/v1/status").await {
            has_responses |= status.store.urls > 0 || status.disk.is_some_and(|disk| disk.urls > 0);
            upstreams.extend(status.origins);
        }
    }
    if !has_responses {
        return Ok(None);
    }
    let has_shield = upstreams.iter().any(|upstream| upstream.shield);
    let mut origins = upstreams.into_iter().filter(|upstream| !upstream.shield);
    if let Some(origin) = origins.find(|origin| origin.failing_since.is_some()) {
        return Ok(Some(Outage { origin: origin.name, has_shield }));
    }
    // Probe the origins too: while all pages are fresh, no edge notices an outage.
    for origin in target.cluster.iter().flat_map(|cluster| &cluster.origins) {
        if let Ok(server) = WebServer::parse(&origin.url)
            && server.is_unreachable().await
        {
            return Ok(Some(Outage { origin: origin.name.to_string(), has_shield }));
        }
    }
    Ok(None)
}

/// Like [`find_outage`], but tries the origin of `up` again: an edge learns of a recovery only from
/// its next fetch.
pub async fn confirm_outage(target: &Target) -> Result<Option<Outage>, CommandError> {
    let Some(outage) = find_outage(target).await? else { return Ok(None) };
    let mut origins = target.cluster.iter().flat_map(|cluster| &cluster.origins);
    if let Some(origin) = origins.find(|origin| origin.name.as_str() == outage.origin)
        && let Ok(server) = WebServer::parse(&origin.url)
        && !server.is_failing().await
    {
        return Ok(None);
    }
    Ok(Some(outage))
}
