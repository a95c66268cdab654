//! The head of a stored response, with its caching metadata computed once on arrival. No body.
//!
//! # Invariants
//! - Every lifetime and limit here is final: nothing is parsed again on the hit path.
//! - Age is measured on the monotonic clock from `arrived`; it never decreases while the head is
//!   stored.
//! - Where stale use is forbidden, all three `stale_*` limits are zero.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use http::header::{AGE, DATE, HeaderMap, SET_COOKIE};

use crate::age;
use crate::cache_control::CacheControl;
use crate::cache_meta::{Audience, CacheMeta, Delay, LastResort, Spread};
use crate::content_kind::ContentKind;
use crate::date;
use crate::exchange::{ExchangeTimes, RequestView, ResponseView};
use crate::freshness::{self, LifetimeSource};
use crate::header_edits::RuleEdits;
use crate::hop_by_hop::{is_hop_by_hop, remove_hop_by_hop};
use crate::list;
use crate::lookup::has_header;
use crate::policy::Policy;
use crate::stale_limits::StaleLimits;
use crate::storable::NotStored;
use crate::targeted::EffectiveDirectives;
use crate::time::{CompactDuration, Now};
use crate::validate::{self, Precondition, Validators};
use crate::vary::Vary;

/// The head of a stored response, with everything derived from it. It dereferences to its
/// [`CacheMeta`], which is copied on write.
#[derive(Clone, Debug)]
pub struct StoredHead<F = HeaderMap> {
    /// The headers to send: without hop-by-hop headers, `Age`, and headers that `no-cache` or
    /// `private` names; always with a `Date`.
    pub headers: F,
    /// The validators, and the time the response was generated (`date_value`).
    pub validators: Validators,
    /// The freshness lifetime.
    pub lifetime: CompactDuration,
    /// The age on arrival (`corrected_initial_age`).
    pub initial_age: CompactDuration,
    /// The arrival time, on the monotonic clock.
    pub arrived: Instant,
    /// Metadata that may be shared with other responses.
    pub meta: Arc<CacheMeta>,
}

/// A head under construction. Its headers are `None` if they will be stored exactly as received.
pub(crate) type DraftHead = StoredHead<Option<HeaderMap>>;

impl<F> Deref for StoredHead<F> {
    type Target = CacheMeta;

    fn deref(&self) -> &CacheMeta {
        &self.meta
    }
}

impl<F> DerefMut for StoredHead<F> {
    fn deref_mut(&mut self) -> &mut CacheMeta {
        Arc::make_mut(&mut self.meta)
    }
}

impl<F> AsRef<Self> for StoredHead<F> {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<F> StoredHead<F> {
    /// `current_age` (§4.2.3).
    pub fn current_age(&self, now: Now) -> Duration {
        let resident = now.mono.saturating_duration_since(self.arrived);
        self.initial_age.get().saturating_add(resident)
    }

    /// The lifetime minus the age, for `Cache-Status`: rounded away from zero to whole seconds, so
    /// that it is positive only for fresh responses.
    pub fn ttl(&self, now: Now) -> i64 {
        self.ttl_at(self.current_age(now))
    }

    /// Like [`Self::ttl`], at a known age.
    pub fn ttl_at(&self, age: Duration) -> i64 {
        let lifetime = self.lifetime.get();
        match lifetime.checked_sub(age) {
            Some(left) => ceil_seconds(left),
            None => -ceil_seconds(age.saturating_sub(lifetime)),
        }
    }

    /// The `ttl` of `Cache-Status`. A response with `no-cache` is never fresh, whatever its lifetime.
    pub fn report_ttl(&self, age: Duration) -> i64 {
        let ttl = self.ttl_at(age);
        if self.no_cache { ttl.min(0) } else { ttl }
    }

    /// Evaluates the request's conditions against this response (§4.3.2).
    pub fn precondition(&self, request: &RequestView<'_>) -> Precondition {
        if !self.status.is_success() {
            return Precondition::Proceed; // RFC 9110 §13.2.1
        }
        validate::precondition_at_cache(request.method, request.headers, &self.validators)
    }

    /// Clones the head, with its headers converted by `convert`.
    pub fn clone_with_headers<G>(&self, convert: impl FnOnce(&F) -> G) -> StoredHead<G> {
        StoredHead {
            headers: convert(&self.headers),
            validators: self.validators.clone(),
            lifetime: self.lifetime,
            initial_age: self.initial_age,
            arrived: self.arrived,
            meta: Arc::clone(&self.meta),
        }
    }

    /// Like [`Self::clone_with_headers`], without a copy.
    pub fn map_headers<G>(self, convert: impl FnOnce(F) -> G) -> StoredHead<G> {
        let Self { headers, validators, lifetime, initial_age, arrived, meta } = self;
        StoredHead { headers: convert(headers), validators, lifetime, initial_age, arrived, meta }
    }

    /// Keeps a static asset with a guessed TTL from clients whose `Origin` could change its headers.
    pub(crate) fn select_guess_by_origin(&mut self, request: &HeaderMap, response: &HeaderMap) {
        if self.kind.is_static_asset()
            && !self.lifetime_source.is_explicit()
            && self.lifetime_source != LifetimeSource::Unspecified
        {
            self.vary.add_origin(request, response);
        }
    }

    /// Ends the lifetime now. Stale use stays allowed.
    pub fn end_lifetime(&mut self, now: Now) {
        self.lifetime = self.lifetime.min(self.current_age(now).into());
    }

    /// Leaves the response only for failures, because the origin has sent a newer one.
    pub fn supersede(&mut self, now: Now) {
        self.end_lifetime(now);
        self.stale_while_revalidate = CompactDuration::default();
        self.is_superseded = true;
    }

    /// Forbids every use without validation, also as a last-resort copy.
    pub fn withhold(&mut self) {
        self.require_validation();
        self.last_resort = LastResort::Never;
    }

    /// Requires validation before every use.
    pub fn require_validation(&mut self) {
        self.no_cache = true;
        if self.last_resort == LastResort::IfRuleAsks {
            self.last_resort = LastResort::Never;
        }
        self.stale_while_revalidate = CompactDuration::default();
        self.stale_if_error = CompactDuration::default();
        self.stale_if_disconnected = CompactDuration::default();
    }
}

impl DraftHead {
    /// Converts it to a `StoredHead`. `received` supplies the original headers if they were left
    /// unchanged.
    pub(crate) fn finish(self, received: impl FnOnce() -> HeaderMap) -> StoredHead {
        self.map_headers(|changed| changed.unwrap_or_else(received))
    }

    /// Computes lifetime, age and limits of a response that may be stored.
    pub(crate) fn from_response(
        response: &ResponseView<'_>,
        effective: &EffectiveDirectives,
        request: RequestInfo,
        policy: &Policy,
        times: &ExchangeTimes,
    ) -> Self {
        let directives = &effective.directives;
        let received = times.received.wall;
        let date = age::date_value(response.headers, received);
        let lifetime = freshness::compute_lifetime(response, effective, policy, date, received);
        let initial_age = age::initial_age(response.headers, date, times);
        let extra_lifetime = match lifetime.source {
            LifetimeSource::Rule if lifetime.length.is_zero() => Duration::ZERO, // see `has_ttl`
            LifetimeSource::Rule => initial_age, // a rule's lifetime starts at arrival, whatever the age by then
            LifetimeSource::Targeted
            | LifetimeSource::Surrogate
            | LifetimeSource::SMaxage
            | LifetimeSource::MaxAge
            | LifetimeSource::Expires
            | LifetimeSource::Heuristic
            | LifetimeSource::Negative
            | LifetimeSource::Default
            | LifetimeSource::Unspecified => Duration::ZERO,
        };
        let stale = StaleLimits::new(response, lifetime, directives, policy);
        let changed = headers_to_store(response.headers, directives, date);
        let headers = changed.as_ref().unwrap_or(response.headers);
        let is_personal =
            request.authorized || request.vary.has_credential() || has_header(headers, &SET_COOKIE);
        let spread = if is_personal {
            Spread::ThisEdge
        } else if policy.overrides.memory_only {
            Spread::MemoryOnly
        } else {
            Spread::Anywhere
        };
        let meta = CacheMeta {
            status: response.status,
            kind: ContentKind::from_headers(response.headers),
            vary: request.vary,
            lifetime_source: lifetime.source,
            audience: Audience::AfterRevalidation, // until the verdict
            has_user_headers: false,
            is_superseded: false,
            authorized: request.authorized,
            must_revalidate: requires_revalidation(directives),
            no_cache: directives.no_cache.is_unqualified(),
            immutable: directives.immutable,
            stale_while_revalidate: stale.while_revalidate.into(),
            stale_if_error: stale.if_error.into(),
            is_stale_use_stated: stale.is_stated,
            stale_if_disconnected: stale.if_disconnected.into(),
            last_resort: LastResort::Never,
            edits: None,
            spread,
            is_hot_copy: false,
            delay: Delay::new(times.received.mono.saturating_duration_since(times.sent.mono)),
        };
        Self {
            validators: Validators::with_date(headers, Some(date)),
            headers: changed,
            lifetime: lifetime.length.saturating_add(extra_lifetime).into(),
            initial_age: initial_age.into(),
            arrived: times.received.mono,
            meta: Arc::new(meta),
        }
    }

    /// Checks that some later request could reuse the response.
    pub(crate) fn check_reusable(
        &self,
        directives: &CacheControl,
        policy: &Policy,
    ) -> Result<(), NotStored> {
        if policy.guess_only_assets && self.is_error() && !self.has_ttl() {
            return Err(NotStored::Status);
        }
        let cacheable = freshness::is_heuristically_cacheable(self.status);
        let has_reason =
            self.lifetime_source.is_explicit() || self.lifetime_source == LifetimeSource::Negative;
        if !has_reason && !cacheable && !directives.public {
            return Err(NotStored::Status); // §3, last item
        }
        if !self.validators.is_empty() {
            return Ok(());
        }
        // Blame the missing TTL only without `no-cache`, with which a TTL would not help.
        if self.lifetime_source == LifetimeSource::Unspecified && !self.no_cache {
            return Err(NotStored::NoLifetime);
        }
        let longest_stale =
            self.stale_while_revalidate.max(self.stale_if_error).max(self.stale_if_disconnected);
        let usable =
            !self.no_cache && self.lifetime.max(longest_stale) > CompactDuration::default();
        if usable { Ok(()) } else { Err(NotStored::NoValidator) }
    }
}

/// The headers of a head, to be changed. Its metadata cannot be.
#[derive(Debug)]
pub struct HeadMut<'a> {
    pub meta: &'a CacheMeta,
    pub headers: &'a mut HeaderMap,
}

impl StoredHead {
    pub fn edit(&mut self) -> HeadMut<'_> {
        HeadMut { meta: &self.meta, headers: &mut self.headers }
    }

    /// Applies the changes of site rules.
    pub fn apply_edits(&mut self, edits: &RuleEdits) {
        self.undo_edits();
        let applied = edits.apply(&mut self.headers, self.initial_age.get());
        self.edits = Some(Box::new(applied));
    }

    /// Undoes the changes of site rules.
    pub fn undo_edits(&mut self) {
        if self.edits.is_none() {
            return; // avoids copying the shared metadata
        }
        if let Some(applied) = self.edits.take() {
            applied.undo(&mut self.headers);
        }
    }

    /// The headers without the edits of site rules.
    pub fn original_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        if let Some(applied) = &self.edits {
            applied.undo(&mut headers);
        }
        headers
    }
}

/// The request properties that a stored response needs.
pub(crate) struct RequestInfo {
    pub(crate) vary: Vary,
    pub(crate) authorized: bool,
}

/// Whether the directives prohibit stale use in a shared cache (§4.2.4, §5.2.2.10).
pub(crate) fn requires_revalidation(directives: &CacheControl) -> bool {
    directives.must_revalidate || directives.proxy_revalidate || directives.s_maxage.is_some()
}

/// The headers to store (§3.1). `None` if they equal `response`.
fn headers_to_store(
    response: &HeaderMap,
    directives: &CacheControl,
    date: SystemTime,
) -> Option<HeaderMap> {
    let has_date = |headers: &HeaderMap| {
        list::single_value(headers, &DATE)
            .is_some_and(|line| date::is_formatted(line.as_bytes(), date))
    };
    let mut excluded =
        directives.no_cache.headers().iter().chain(directives.private.headers()).peekable();
    if excluded.peek().is_none()
        && !response.keys().any(|name| *name == AGE || is_hop_by_hop(name))
        && has_date(response)
    {
        return None;
    }
    let mut headers = response.clone();
    remove_hop_by_hop(&mut headers);
    headers.remove(AGE);
    for name in excluded {
        headers.remove(name);
    }
    // RFC 9110 §6.6.1: a cache adds the time of arrival to a response without a readable Date.
    if !has_date(&headers) {
        headers.insert(DATE, date::format(date));
    }
    Some(headers)
}

fn ceil_seconds(duration: Duration) -> i64 {
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    i64::try_from(seconds).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use crate::fixtures::{at, headers, secs, store, store_for, update, wall};

    fn stored(response: &str) -> StoredHead {
        store(response, &Policy::cdn()).unwrap()
    }

    #[test]
    fn hop_by_hop_fields_are_not_stored() {
        let head = stored(
            "Date: @-5\nAge: 7\nCache-Control: max-age=60, no-cache=\"X-Once\", private=\"X-Mine\"
             Connection: close, X-Hop\nX-Hop: 1\nKeep-Alive: 5\nTransfer-Encoding: chunked
             Proxy-Authenticate: x\nX-Once: 1\nX-Mine: 2\nSet-Cookie2: x\nContent-Length: 3",
        );
        let want = headers(
            "Date: @-5\nCache-Control: max-age=60, no-cache=\"X-Once\", private=\"X-Mine\"
             Set-Cookie2: x\nContent-Length: 3",
        );
        assert_eq!(head.headers, want);
        assert_eq!(stored("Cache-Control: max-age=60").headers[DATE], headers("Date: @0")[DATE]);
        let doubtful = stored("Cache-Control: max-age=60\nDate: x\nDate: y");
        assert_eq!(doubtful.headers.get_all(DATE).iter().count(), 1);
        assert_eq!(doubtful.validators.date, Some(wall(0).into()));
    }

    #[test]
    fn clock_steps_do_not_change_the_age() {
        let head = stored("Cache-Control: max-age=60\nAge: 10");
        assert_eq!(head.current_age(at(0)), secs(10));
        assert_eq!(head.current_age(at(25)), secs(35));
        let stepped = Now { wall: wall(-100_000), ..at(25) };
        assert_eq!(head.current_age(stepped), secs(35));
    }

    #[test]
    fn ttl_is_positive_only_while_fresh() {
        assert_eq!(
            stored("Cache-Control: no-cache, max-age=60\nETag: \"a\"").report_ttl(Duration::ZERO),
            0
        );
        let head = stored("Cache-Control: max-age=60");
        let after = |millis| {
            let Now { wall, mono } = at(0);
            let since = Duration::from_millis(millis);
            head.ttl(Now { wall: wall + since, mono: mono + since })
        };
        let rows =
            [(0, 60), (1, 60), (1000, 59), (59_999, 1), (60_000, 0), (60_001, -1), (72_000, -12)];
        for (millis, want) in rows {
            assert_eq!(after(millis), want, "after {millis} ms");
        }
    }

    #[test]
    fn stale_limits_follow_directives_and_policy() {
        let hour = 3_600;
        let (day, week) = (24 * hour, 7 * 24 * hour);
        let rows = [
            // Cache-Control; while revalidating, on error, disconnected: in `cdn`, in `rfc`
            ("max-age=1", [0, day, day], [0, 0, week]),
            ("max-age=1, stale-while-revalidate=5", [5, day, day], [5, 0, week]),
            ("max-age=1, stale-if-error=5", [0, 5, 5], [0, 5, 5]),
            ("max-age=1, stale-if-error=0", [0, 0, 0], [0, 0, 0]),
            ("max-age=1, stale-if-error=x", [0, 0, 0], [0, 0, 0]),
            ("max-age=1, stale-if-error=9999999", [0, week, week], [0, week, week]), // stale_max
            ("max-age=1, stale-while-revalidate=9999999", [week, day, day], [week, 0, week]),
            ("max-age=1, must-revalidate, stale-if-error=5", [0, 0, 0], [0, 0, 0]), // §4.2.4
            ("max-age=1, proxy-revalidate, stale-while-revalidate=5", [0, 0, 0], [0, 0, 0]),
            ("no-cache, max-age=1, stale-if-error=5", [0, 0, 0], [0, 0, 0]),
            ("no-cache=\"x\", max-age=1, stale-if-error=5", [0, 5, 5], [0, 5, 5]),
            ("s-maxage=1", [0, 0, 0], [0, 0, 0]), // §5.2.2.10
            ("s-maxage=1, stale-while-revalidate=5", [5, 0, 0], [0, 0, 0]),
            ("s-maxage=1, stale-if-error=5", [0, 5, 5], [0, 0, 0]),
            ("s-maxage=1, must-revalidate, stale-if-error=5", [0, 0, 0], [0, 0, 0]),
        ];
        for (cache_control, cdn, rfc) in rows {
            let response = format!("Cache-Control: {cache_control}\nETag: \"a\"");
            for (policy, want) in [(Policy::cdn(), cdn), (Policy::rfc(), rfc)] {
                let head = store(&response, &policy).unwrap();
                let got =
                    [head.stale_while_revalidate, head.stale_if_error, head.stale_if_disconnected];
                assert_eq!(got.map(|limit| limit.get().as_secs()), want, "{cache_control:?}");
            }
        }
    }

    #[test]
    fn a_304_updates_fields_lifetime_and_age() {
        let first = stored(
            "Cache-Control: max-age=1\nETag: \"a\"\nDate: @0\nX-Kept: 1\nX-Two: 1\nX-Two: 2
             Content-Length: 3\nContent-Encoding: gzip\nContent-Type: text/html\nVary: Foo
             X-Hop: kept\nAge: 500",
        );
        let not_modified =
            "Cache-Control: max-age=60\nETag: \"a\"\nDate: @98\nX-Two: 3\nX-Two: 4\nX-New: 5
             Content-Length: 0\nContent-Encoding: br\nContent-Type: text/plain\nVary: foo
             Connection: X-Hop\nX-Hop: gone\nAge: 4";
        let head = update(&first, "", not_modified, &Policy::cdn(), 100).unwrap();
        let want = headers(
            "Cache-Control: max-age=60\nETag: \"a\"\nDate: @98\nX-Kept: 1\nX-Two: 3\nX-Two: 4
             X-New: 5\nContent-Length: 3\nContent-Encoding: gzip\nContent-Type: text/plain
             Vary: Foo\nX-Hop: kept",
        );
        assert_eq!(head.headers, want);
        assert_eq!(head.vary, first.vary);
        assert_eq!(head.lifetime, secs(60));
        assert_eq!(head.initial_age, secs(4));
        assert_eq!(head.current_age(at(110)), secs(14));
        let rfc = update(&first, "", "Set-Cookie: a=1", &Policy::rfc(), 100).unwrap();
        assert!(rfc.headers.contains_key(SET_COOKIE));
    }

    #[test]
    fn a_304_without_date_restarts_the_age() {
        let first = stored("Cache-Control: max-age=10\nETag: \"a\"\nDate: @-9\nAge: 9");
        let head = update(&first, "", "", &Policy::cdn(), 100).unwrap();
        assert_eq!(head.initial_age, secs(0));
        assert_eq!(head.validators.date, Some(wall(100).into()));
        assert_eq!(head.ttl(at(100)), 10);
    }

    #[test]
    fn a_304_that_forbids_storing_is_not_stored() {
        let rows = [
            ("", "Cache-Control: no-store, max-age=60", NotStored::NoStore),
            ("", "Cache-Control: private, max-age=60", NotStored::Private),
            ("", "Set-Cookie: a=1", NotStored::SetCookie),
            ("", "Vary: *", NotStored::VaryAny),
            ("Authorization: x", "Cache-Control: max-age=60", NotStored::Authorization),
        ];
        for (request, not_modified, why) in rows {
            let stored = "Cache-Control: public, max-age=60\nETag: \"a\"";
            let first = store_for(request, 200, stored, &Policy::cdn()).unwrap();
            let updated = update(&first, "", not_modified, &Policy::cdn(), 1);
            assert_eq!(updated.map(drop), Err(why), "{not_modified}");
        }
    }

    #[test]
    fn a_304_can_change_the_selecting_fields() {
        let stored = "Cache-Control: max-age=60\nETag: \"a\"\nVary: Foo";
        let first = store_for("Foo: 1", 200, stored, &Policy::cdn()).unwrap();
        let rows = [
            // Vary of the 304, next request, selected
            ("", "Foo: 1", true),
            ("Vary: foo", "Foo: 1", true),
            ("Vary: Bar", "Foo: 1", false),
            ("Vary: Bar", "Foo: 9\nBar: 2", false),
            ("Vary: Bar", "Foo: 1\nBar: 2", true),
            ("Vary: ,", "Foo: 9", false),
            ("Vary: Foo, Bar", "Foo: 1\nBar: 3", false),
            ("Vary: Foo\nVary: Bar", "Foo: 1\nBar: 2", true),
        ];
        for (not_modified, next, selected) in rows {
            let head = update(&first, "Foo: 1\nBar: 2", not_modified, &Policy::cdn(), 1).unwrap();
            assert_eq!(head.vary.matches(&headers(next)), selected, "{not_modified:?} {next:?}");
        }
    }

    #[test]
    fn only_successes_answer_conditions() {
        let request = headers("If-None-Match: \"a\"");
        let view = RequestView { method: &Method::GET, headers: &request };
        let response = "Cache-Control: max-age=60\nETag: \"a\"";
        for (status, want) in [(200, Precondition::NotModified), (404, Precondition::Proceed)] {
            let head = store_for("", status, response, &Policy::cdn()).unwrap();
            assert_eq!(head.precondition(&view), want, "{status}"); // RFC 9110 §13.2.1
        }
    }
}
