//! Applies the current rules to a response that was cached before disk records had version 5.

use http::HeaderMap;

use crate::audience::has_public_ttl;
use crate::cache_meta::{Audience, Delay};
use crate::content_kind::ContentKind;
use crate::exchange::ResponseView;
use crate::freshness::{Lifetime, compute_lifetime};
use crate::policy::Policy;
use crate::stale_limits::{StaleLimits, may_stand_in};
use crate::stored::StoredHead;
use crate::targeted::EffectiveDirectives;

/// Restricts `head`, whose origin sent `headers`. `None`: it must not be used at all.
pub fn migrate_head<F>(
    head: &mut StoredHead<F>,
    headers: &HeaderMap,
    policy: &Policy,
) -> Option<()> {
    let response = &ResponseView { status: head.status, headers };
    let effective = EffectiveDirectives::from_headers(headers, policy);
    let mut lifetime = Lifetime { length: head.lifetime.get(), source: head.lifetime_source };
    if !lifetime.source.is_explicit() {
        let date = head.validators.date?.get();
        let current = compute_lifetime(response, &effective, policy, date, date);
        if current.length < lifetime.length {
            lifetime = current;
        }
    }
    head.lifetime = lifetime.length.into();
    head.lifetime_source = lifetime.source;
    head.delay = Delay::new(head.initial_age.get());
    head.kind = ContentKind::from_headers(headers);
    let audience = Audience::for_anonymous(head, false);
    head.limit_audience(audience);
    head.select_guess_by_origin(&HeaderMap::new(), headers);

    let limits = StaleLimits::new(response, lifetime, &effective.directives, policy);
    head.is_stale_use_stated = limits.is_stated;
    if head.needs_own_fetch() && !may_stand_in(response, lifetime.source) {
        head.stale_if_error = head.stale_if_error.min(limits.if_error.into());
        head.stale_if_disconnected = head.stale_if_disconnected.min(limits.if_disconnected.into());
    }
    if policy.guess_only_assets && head.is_error() && !head.has_ttl() {
        return None;
    }
    if may_be_for_user(head, headers, policy) { head.require_guest() } else { Some(()) }
}

/// Whether the earlier rules may have cached `head` for a user, while `policy` would not.
fn may_be_for_user<F>(head: &StoredHead<F>, headers: &HeaderMap, policy: &Policy) -> bool {
    policy.store_with_identity.is_none()
        && has_public_ttl(head, &EffectiveDirectives::from_headers(headers, policy).directives)
}

impl<F> StoredHead<F> {
    /// Keeps the response from all clients until the origin confirms it to a guest. `None`: it has
    /// no `ETag`, and a date could be that of a guest's placeholder too.
    pub(crate) fn require_guest(&mut self) -> Option<()> {
        self.validators.etag.as_ref()?;
        self.withhold();
        self.audience = Audience::AfterRevalidation;
        Some(())
    }
}
