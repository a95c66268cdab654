//! Policy for routes that do not trust stored responses while purges may be missing
//! (`meridian_edge_cache::purge::control_lag`): which fetches their requests may share, and what
//! their responses report.
//!
//! `revalidate`: each request validates the stored response. It may share a running fetch that
//! started within the route's `max_control_lag`, since that can only miss purges that are newer
//! than its start. `fail_closed`: nothing stored is used, and nothing is shared. With `serve_stale`,
//! a response from before a restart or restore is treated as with `revalidate`, until it is confirmed.

use std::time::{Duration, Instant};

use http::{Response, StatusCode};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_site::rules::RuleSet;

use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::respond;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::counters::LagAction;

/// The restrictions for one request of a route with `revalidate`.
#[derive(Debug)]
pub(crate) struct ControlLagPolicy {
    /// The lag as text; `None`: no restrictions.
    lag: Option<String>,
    /// The max age of a fetch that may be shared.
    max_shared_age: Duration,
}

impl ControlLagPolicy {
    pub(crate) const UNRESTRICTED: Self = Self { lag: None, max_shared_age: Duration::MAX };

    pub(crate) fn for_request(
        core: &Core,
        site: &Site,
        client: &ClientRequest,
        forward: &Forward<CacheObject>,
        now: Instant,
    ) -> Self {
        let stored = forward.validate.as_ref().or(forward.stale.as_ref());
        let unconfirmed = stored.and_then(|stored| site.describe_unconfirmed(stored, now));
        if unconfirmed.is_none() && !must_revalidate(site, client.plan.rules(), now) {
            return Self::UNRESTRICTED;
        }
        if stored.is_some() {
            core.count_lag_action(site, LagAction::Revalidated);
        }
        let lag = unconfirmed.or_else(|| site.describe_lag(now));
        Self { lag, max_shared_age: site.max_control_lag(client.plan.rules()) }
    }

    /// Whether a fetch that started at `started_at` may be shared.
    pub(crate) fn allows(&self, started_at: Instant, now: Instant) -> bool {
        now.saturating_duration_since(started_at) <= self.max_shared_age
    }

    /// The `detail` for `Cache-Status`.
    pub(crate) fn detail(&self) -> Option<&str> {
        self.lag.as_deref()
    }
}

/// Whether a route now validates stored responses before each use.
pub(crate) fn must_revalidate(site: &Site, matched: RuleSet, now: Instant) -> bool {
    site.control_loss(matched, now) == Some(ControlLoss::Revalidate)
}

/// A request that bypasses the cache because its route is `fail_closed`.
#[derive(Debug)]
pub(crate) struct FailClosed {
    /// The lag as text; `None`: the route is not currently failing closed.
    lag: Option<String>,
}

impl FailClosed {
    /// `reason`: the reason for forwarding the request.
    pub(crate) fn for_request(
        core: &Core,
        site: &Site,
        client: &ClientRequest,
        reason: Fwd,
    ) -> Self {
        let now = core.mono();
        let is_closed = reason == Fwd::Bypass
            && site.control_loss(client.plan.rules(), now) == Some(ControlLoss::FailClosed)
            && !site.rules.bypasses(client.plan.rules());
        if !is_closed {
            return Self { lag: None };
        }
        core.count_lag_action(site, LagAction::Bypassed);
        Self { lag: site.describe_lag(now) }
    }

    /// The `detail` for `Cache-Status`.
    pub(crate) fn detail(&self) -> Option<&str> {
        self.lag.as_deref()
    }

    /// The error if the origin fails, too; `None`: the route is not `fail_closed` now.
    pub(crate) fn build_error(
        &self,
        core: &Core,
        site: &Site,
        client: &ClientRequest,
        error: &FetchError,
        status: &CacheStatus<'_>,
    ) -> Option<Response<Body>> {
        self.lag.as_ref()?;
        core.count_lag_action(site, LagAction::Rejected);
        let detail = "the control plane is unreachable, so cached responses must not be used, and \
                      the origin did not answer";
        let edge = &core.edge.name;
        let code = StatusCode::SERVICE_UNAVAILABLE;
        let error = error.token();
        let method = &client.method;
        let mut response = respond::proxy_error(edge, error, method, code, "control_lost", detail);
        respond::add_cache_status(response.headers_mut(), status);
        Some(response)
    }
}
