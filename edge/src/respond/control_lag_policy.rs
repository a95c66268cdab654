//! Requests of routes that do not trust stored responses while purges may be missing
//! ([`crate::purge::control_lag`]): which fetches they may share, and what their responses say.
//!
//! `revalidate`: each request validates the stored response. It may share a running fetch that
//! started within the route's `max_control_lag`, since that can only miss purges that are newer
//! than its start. `fail_closed`: nothing stored is used, and nothing is shared.

use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Forward, Fwd};

use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::respond;
use crate::site::Site;
use crate::site::counters::Lagging;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::store::Stored;

/// The restrictions for one request of a route with `revalidate`.
#[derive(Debug, Default)]
pub(crate) struct ControlLagPolicy {
    /// The lag as text; `None`: no restrictions.
    words: Option<String>,
    /// The greatest age of a fetch that may be shared.
    share: Duration,
}

/// No restrictions.
pub(crate) static UNRESTRICTED: ControlLagPolicy =
    ControlLagPolicy { words: None, share: Duration::MAX };

impl ControlLagPolicy {
    pub(crate) fn of(
        core: &Core,
        site: &Site,
        client: &ClientRequest,
        forward: &Forward<Stored>,
        now: Instant,
    ) -> Self {
        if !doubts(site, client.matched, now) {
            return Self { words: None, share: Duration::MAX };
        }
        if forward.validate.is_some() || forward.stale.is_some() {
            core.lagging(site, Lagging::Revalidated);
        }
        Self { words: site.lag_in_words(now), share: site.max_control_lag(client.matched) }
    }

    /// Whether a fetch that started at `began` may be shared.
    pub(crate) fn allows(&self, began: Instant, now: Instant) -> bool {
        now.saturating_duration_since(began) <= self.share
    }

    /// For `Cache-Status`.
    pub(crate) fn detail(&self) -> Option<&str> {
        self.words.as_deref()
    }
}

/// Whether a route now validates stored responses before each use.
pub(crate) fn doubts(site: &Site, matched: Matched, now: Instant) -> bool {
    site.lost(matched, now) == Some(ControlLoss::Revalidate)
}

/// A request that bypasses the store.
#[derive(Debug)]
pub(crate) struct Closed {
    /// The lag as text; `None`: its route is not `fail_closed` now.
    words: Option<String>,
}

impl Closed {
    /// `why`: the reason for forwarding the request.
    pub(crate) fn of(core: &Core, site: &Site, client: &ClientRequest, why: Fwd) -> Self {
        let now = core.mono();
        let is_closed = why == Fwd::Bypass
            && site.lost(client.matched, now) == Some(ControlLoss::FailClosed)
            && !site.rules.bypasses(client.matched);
        if is_closed {
            core.lagging(site, Lagging::Bypassed);
        }
        Self { words: site.lag_in_words(now).filter(|_| is_closed) }
    }

    /// For `Cache-Status`.
    pub(crate) fn detail(&self) -> Option<&str> {
        self.words.as_deref()
    }

    /// The error if the origin does not answer either; `None`: the route is not `fail_closed` now.
    pub(crate) fn refused(
        &self,
        core: &Core,
        site: &Site,
        client: &ClientRequest,
        error: &FetchError,
        status: &CacheStatus<'_>,
    ) -> Option<Response<Body>> {
        self.words.as_ref()?;
        core.lagging(site, Lagging::Refused);
        let detail = "the control plane is unreachable, so cached responses must not be used, and \
                      the origin did not answer";
        let (edge, code) = (&core.edge.name, StatusCode::SERVICE_UNAVAILABLE);
        let (error, method) = (error.token(), &client.method);
        let mut response = respond::own_error(edge, error, method, code, "control_lost", detail);
        respond::add_cache_status(response.headers_mut(), status);
        Some(response)
    }
}
