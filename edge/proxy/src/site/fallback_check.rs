//! Calls [`meridian_edge_semantics::fallback`] with the edge's state: purges, withdrawals, control lag
//! and the current rules. A cached response replaces a failure only as a [`Fallback`].

use std::time::Duration;

use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, COOKIE};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::header_lines::unpack_head;
use meridian_edge_cache::store::{CacheObject, Store};
use meridian_edge_semantics::coding::can_decode;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::fallback::{
    FallbackCause, FallbackClient, FallbackConditions, FallbackPermit, StaleLimit,
    compute_stale_limit, list_permits, permit_fallback,
};
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::rules::RuleSet;

use crate::site::Site;

/// A cached response that may be served in place of a failure.
#[derive(Debug)]
pub struct Fallback {
    stored: CacheObject,
    permit: FallbackPermit,
}

impl Fallback {
    /// `None`: `stored` must not replace this failure now.
    pub fn check(
        site: &Site,
        matched: RuleSet,
        store: &Store,
        stored: &CacheObject,
        failure: FallbackCause,
        client: FallbackClient,
        now: Now,
    ) -> Option<Self> {
        let case = FallbackCase { site, matched, store, stored, failure, client, now };
        let permit = case.with_conditions(|conditions| {
            permit_fallback(stored.head(), failure, conditions, &site.policy, now)
        })??;
        Some(Self { stored: stored.clone(), permit })
    }

    pub(crate) fn stored(&self) -> &CacheObject {
        &self.stored
    }

    pub fn is_last_resort(&self) -> bool {
        self.permit == FallbackPermit::LastResort
    }
}

/// A cached response, a failure and a client.
#[derive(Clone, Copy)]
pub struct FallbackCase<'a> {
    pub site: &'a Site,
    pub matched: RuleSet,
    pub store: &'a Store,
    pub stored: &'a CacheObject,
    pub failure: FallbackCause,
    pub client: FallbackClient,
    pub now: Now,
}

impl FallbackCase<'_> {
    /// For how much longer [`Fallback::check`] would grant `permit`.
    pub fn find_time_left(self, permit: FallbackPermit) -> Duration {
        let Self { site, stored, failure, now, .. } = self;
        let longest = self.with_conditions(|conditions| {
            let permits = list_permits(stored.head(), failure, conditions, &site.policy, now);
            permits.filter(|(granted, _)| *granted == permit).map(|(_, time_left)| time_left).max()
        });
        longest.flatten().unwrap_or_default()
    }

    /// `None`: the edge's state rules the response out.
    fn with_conditions<T>(self, decide: impl FnOnce(FallbackConditions<'_>) -> T) -> Option<T> {
        let Self { site, matched, store, stored, failure, client, now } = self;
        let loss = site
            .control_loss(matched, now.mono)
            .or_else(|| site.find_unconfirmed_loss(matched, stored));
        if stored.is_withdrawn()
            || loss == Some(ControlLoss::FailClosed)
            // A slow origin has not failed, and may be about to replace a purged response.
            || failure.is_transient() && site.is_unconfirmed(stored)
            || store.purge_state(stored.key(), stored) == PurgeState::Purged
            || store.tombstones.has_notice(stored.key(), stored.head())
        {
            return None;
        }
        Some(decide(FallbackConditions {
            may_miss_purges: loss == Some(ControlLoss::Revalidate),
            client,
            stale_limit: &|| find_current_stale_limit(site, matched, stored, failure),
            last_resort: &|| find_last_resort_limit(site, matched, stored),
        }))
    }
}

/// Selects the variant that may replace a failure. A client without its own can use that for
/// another `Accept-Encoding`, if it can decode it.
pub fn select_fallback(
    store: &Store,
    key: &str,
    variants: &[CacheObject],
    headers: &HeaderMap,
    now: Now,
) -> Lookup<CacheObject> {
    let own = store.select(key, variants, headers, now);
    if !matches!(own, Lookup::VaryMiss) {
        return own;
    }
    let mut other = headers.clone();
    for variant in variants.iter().rev() {
        let (mut selecting, _) = variant.head().vary.to_headers();
        let Some(codings) = selecting.remove(ACCEPT_ENCODING) else { continue };
        other.insert(ACCEPT_ENCODING, codings);
        if let Lookup::Found(stored) = store.select(key, variants, &other, now)
            && stored.body().is_complete()
            && can_decode(headers, &unpack_head(stored.head()).original_headers())
        {
            return Lookup::Found(stored);
        }
    }
    own
}

/// The headers that select the anonymous copy for a client with `headers`.
pub fn remove_cookies(headers: &HeaderMap) -> HeaderMap {
    let mut anonymous = headers.clone();
    anonymous.remove(COOKIE);
    anonymous
}

/// How long `stored` may serve as a last-resort copy. Uses the current rules, so that an operator
/// can start, extend or end that period during an outage.
fn find_last_resort_limit(site: &Site, matched: RuleSet, stored: &CacheObject) -> Duration {
    if stored.head().is_outage_copy() {
        let (policy, _) = apply_current_rules(site, matched, stored);
        let is_off =
            policy.overrides.bypass || policy.overrides.last_resort == Some(Duration::ZERO);
        return if is_off { Duration::ZERO } else { stored.head().last_resort_limit() };
    }
    if !follows_last_resort_rules(site, stored) || !site.rules.has_last_resort(matched) {
        return Duration::ZERO;
    }
    let (policy, _) = apply_current_rules(site, matched, stored);
    policy.overrides.last_resort.unwrap_or_default()
}

/// Whether a `last_resort` rule applies to `stored`, even one that is added later.
pub fn follows_last_resort_rules(site: &Site, stored: &CacheObject) -> bool {
    let head = stored.head();
    let is_copy =
        head.has_last_resort() || head.may_be_last_resort() && site.rules.may_raise_limits();
    is_copy && stored.body().is_complete() && !stored.is_withdrawn()
}

/// The stale limit that the current rules give `stored`. It applies if it exceeds the stored one.
pub fn find_current_stale_limit(
    site: &Site,
    matched: RuleSet,
    stored: &CacheObject,
    cause: FallbackCause,
) -> StaleLimit {
    if !site.rules.may_raise_limits() {
        return StaleLimit::default();
    }
    let (policy, headers) = apply_current_rules(site, matched, stored);
    compute_stale_limit(stored.head(), &headers, cause, &policy)
}

/// The policy for `stored` if it arrived now, and the origin's headers.
fn apply_current_rules(site: &Site, matched: RuleSet, stored: &CacheObject) -> (Policy, HeaderMap) {
    let head = stored.head();
    let mut headers = unpack_head(head).original_headers();
    headers.extend(stored.surrogate());
    (site.rules.response_effects(matched, &site.policy, head.status, &headers).policy, headers)
}
