//! Judges a response: whether it may be cached, and what it means for older responses of its URL.
//!
//! Only [`judge`] creates a [`Storable`], and the cache accepts nothing else.

mod accepted;
mod effect;
#[cfg(test)]
mod tests;

use std::time::Duration;

use http::HeaderMap;
use http::header::{AUTHORIZATION, SET_COOKIE, VARY};

use crate::audience::has_public_ttl;
use crate::cache_control::CacheControl;
use crate::cache_meta::{Audience, CacheMeta, LastResort, Spread};
use crate::coding::has_keyed_codings;
use crate::exchange::{ExchangeTimes, ResponseView};
use crate::freshness::LifetimeSource;
use crate::identity::ClientIdentity;
use crate::last_resort;
use crate::lookup::{has_header, list_lines};
use crate::outage_copy;
use crate::policy::Policy;
use crate::storable::{self, NotStored};
use crate::stored::{DraftHead, RequestInfo};
use crate::targeted::{DirectiveSource, EffectiveDirectives};
use crate::update::Update;
use crate::vary::Vary;

pub use self::accepted::{Draft, StaleUse, Storable};
pub use self::effect::{CacheEffect, UrlFinding};

/// Request headers that the edge writes itself, so a client's values cannot select a response that varies by them.
const WRITTEN_BY_EDGE: [&str; 11] = [
    "cdn-loop",
    "forwarded",
    "host",
    "te",
    "traceparent",
    "tracestate",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The request that a response belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The request headers, after the site's rules were applied.
    pub headers: &'a HeaderMap,
    /// The client's credentials.
    pub identity: &'a ClientIdentity,
    /// The origin got the client's own `Accept-Encoding`, not the normalised one.
    pub keeps_codings: bool,
    /// The `Authorization` header was set by the site's function, so §3.5 does not apply.
    pub has_site_authorization: bool,
}

/// Where a response comes from.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A GET for the cache, or an upload. Pass a partial body as a 200 with the headers of the
    /// complete response.
    Get,
    /// Like `Get`, for a guest's response whose body a user got too.
    Proven,
    /// A 304, a matching response to HEAD or a further part, merged into a cached head.
    Update(&'a Update),
    /// A POST whose response is valid for a GET (RFC 9110 §9.3.3).
    Post,
    /// A GET or HEAD that was forwarded unchanged for one client. It creates no entry.
    Pass,
    /// `cache.put()` of a function.
    CacheApi,
    /// The edge's own fetch of an error page, which is used whatever its TTL.
    ErrorPage,
    /// The stranger's GET for an [outage copy](crate::outage_copy), which is kept for this time.
    OutageCopy(Duration),
}

/// The result of [`judge`].
#[derive(Debug)]
pub struct Verdict {
    /// The head to cache and to share with waiting requests, or why the response is for its own client only.
    pub new: Result<Draft, NotStored>,
    /// A last-resort copy: a response that no request could reuse may still be cached for an
    /// outage.
    pub last_resort: Option<Box<Storable>>,
    /// The effect on the responses that are already cached.
    pub old: UrlFinding,
    /// The headers that `private="..."` and `no-cache="..."` name. Only the client of the request gets them.
    pub personal_headers: Option<Box<HeaderMap>>,
}

impl Verdict {
    /// Applies the decision of an earlier cache that the response is for one client.
    pub fn restrict_to_client(&mut self) {
        self.last_resort = None;
        if self.new.is_ok() {
            self.new = Err(NotStored::NotShared);
        }
    }

    /// The response, if it would reach other clients only in an outage: without the origin's check.
    pub fn find_unchecked_copy(&self) -> Option<&CacheMeta> {
        let head = match &self.new {
            Ok(head) => &head.meta,
            Err(_) => &self.last_resort.as_ref()?.meta,
        };
        head.needs_own_fetch().then_some(head)
    }

    /// Keeps such a response from becoming a copy, because the origin may have sent it only to this
    /// client's address.
    pub fn forbid_copy(&mut self) {
        self.last_resort = None;
        match &mut self.new {
            Ok(head) if !head.covers_outages() => head.forbid_last_resort(),
            Ok(_) | Err(_) => self.new = Err(NotStored::Restricted),
        }
    }

    /// Applies that an earlier cache shares the response because of a rule's TTL. It may have been
    /// made for a login, which only a stated TTL allows here too.
    pub fn require_stated_ttl(&mut self) {
        if !self.new.as_ref().is_ok_and(|head| head.has_stated_ttl()) {
            self.restrict_to_client();
        }
    }
}

/// Decides whether a response may be cached. `policy` includes the overrides of the site's rules.
pub fn judge(
    request: &Request<'_>,
    source: Source<'_>,
    response: &ResponseView<'_>,
    policy: &Policy,
    times: &ExchangeTimes,
) -> Verdict {
    let effective = EffectiveDirectives::from_headers(response.headers, policy);
    let mut last_resort = None;
    let new = if let Source::OutageCopy(limit) = source {
        outage_copy::build_head(request.identity, response, &effective, limit, policy, times)
            .map(Storable)
    } else {
        Candidate { request, source, response, effective: &effective, policy, times }
            .accept_head(&mut last_resort)
    };
    Verdict {
        old: UrlFinding::classify(response, &effective.directives, new.is_ok(), times),
        new,
        last_resort,
        personal_headers: collect_personal_headers(response.headers, &effective.directives),
    }
}

struct Candidate<'a> {
    request: &'a Request<'a>,
    source: Source<'a>,
    response: &'a ResponseView<'a>,
    effective: &'a EffectiveDirectives,
    policy: &'a Policy,
    times: &'a ExchangeTimes,
}

impl Candidate<'_> {
    /// Sets `last_resort` if the response is rejected, but may be kept for an outage.
    fn accept_head(&self, last_resort: &mut Option<Box<Storable>>) -> Result<Draft, NotStored> {
        let Self { source, response, effective, policy, .. } = *self;
        let mut head = self.build_head()?;
        let Err(why) = head.check_reusable(&effective.directives, policy) else {
            return self.check_sharing(head);
        };
        if !matches!(why, NotStored::NoLifetime | NotStored::NoValidator) {
            return Err(why);
        }
        head.require_validation();
        if matches!(source, Source::ErrorPage) {
            return self.check_sharing(head);
        }
        if matches!(source, Source::Get | Source::Proven) && policy.overrides.last_resort.is_some()
        {
            let copy = self.check_sharing(head).ok().filter(|copy| copy.has_last_resort());
            *last_resort = copy.map(|copy| Box::new(copy.finish(|| response.headers.clone())));
        }
        Err(why)
    }

    /// Applies the rules of HTTP (§3).
    fn build_head(&self) -> Result<DraftHead, NotStored> {
        let Self { request, response, effective, policy, times, .. } = *self;
        let update = match self.source {
            Source::Pass | Source::OutageCopy(_) => return Err(NotStored::Method),
            Source::Update(update) => Some(update),
            Source::Get | Source::Proven | Source::Post | Source::CacheApi | Source::ErrorPage => {
                None
            }
        };
        // Skip this check for an update, which keeps the encoding of the cached body.
        if request.keeps_codings
            && update.is_none()
            && !has_keyed_codings(request.headers, response.headers)
        {
            return Err(NotStored::Coding);
        }
        let authorized = update.is_some_and(|update| update.was_authorized)
            || has_header(request.headers, &AUTHORIZATION) && !request.has_site_authorization;
        storable::check_storable(
            request.headers,
            authorized,
            response,
            &effective.directives,
            policy,
        )?;
        let vary = match update {
            Some(update) => update.vary.clone(),
            None => Vary::from_headers(request.headers, response.headers, policy.language),
        };
        let vary = vary.ok().filter(|vary| !vary.is_for_outage_copy()).ok_or(NotStored::VaryAny)?;
        let info = RequestInfo { vary, authorized };
        let mut head = DraftHead::from_response(response, effective, info, policy, times);
        head.has_user_headers =
            update.is_some_and(|update| update.had_user_headers && update.inherits_ttl);
        head.select_guess_by_origin(request.headers, response.headers);
        Ok(head)
    }

    /// Applies checks beyond HTTP, because applications send personal pages without any caching
    /// header.
    fn check_sharing(&self, mut head: DraftHead) -> Result<Draft, NotStored> {
        let Self { request, source, response, times, .. } = *self;
        let is_proven = matches!(source, Source::Proven)
            || matches!(source, Source::Update(update) if update.was_for_anyone);
        head.audience = match request.identity.find_rejection() {
            None => Audience::for_anonymous(&head, is_proven),
            Some(reason) if !self.has_consent(&head) => return Err(reason),
            // One client's error says nothing about the page of a user with other credentials.
            Some(_) if head.is_error() && !head.vary.covers(request.identity) => {
                Audience::Anonymous
            }
            Some(_) => Audience::Anyone,
        };
        if request.identity.is_in_url() && !head.has_stated_ttl() {
            return Err(NotStored::IdentityHeader);
        }
        let is_fresh = || !head.no_cache && head.ttl(times.received) > 0;
        let is_useful = match source {
            Source::Post => head.lifetime_source.is_explicit() && is_fresh(),
            Source::CacheApi => is_fresh(), // it cannot be revalidated
            Source::Get
            | Source::Proven
            | Source::Update(_)
            | Source::Pass
            | Source::ErrorPage
            | Source::OutageCopy(_) => true,
        };
        if !is_useful {
            return Err(NotStored::NoLifetime);
        }
        if !head.vary.is_empty() && varies_by_edge(response.headers) {
            return Err(NotStored::VaryByEdge);
        }
        // Do not cache a script's response in place of a navigation's. An error page is fetched for
        // the edge, and an update has the body of a navigation, so both pass.
        if matches!(source, Source::Get | Source::Proven) && head.is_passed_by(request.headers) {
            return Err(NotStored::Script);
        }
        self.allow_last_resort(&mut head);
        if !request.identity.may_go_to_disk() {
            head.spread = Spread::ThisEdge;
        }
        Ok(Storable(head))
    }

    /// Whether the site and the origin allow caching the response to this client's credentials.
    fn has_consent(&self, head: &DraftHead) -> bool {
        let identity = self.request.identity;
        let setting = self.policy.store_with_identity;
        if setting == Some(false) || !head.has_stated_ttl() {
            return false;
        }
        // Allow a variant that no other client gets, and a function's entry, whose TTL is meant for
        // this cache.
        if head.vary.covers(identity) || matches!(self.source, Source::CacheApi) {
            return true;
        }
        if setting.is_none() {
            return false;
        }
        if head.lifetime_source == LifetimeSource::Rule {
            return true;
        }
        // A 304 has the caching headers that a 200 would have (RFC 9110 §15.4.5). The cached ones
        // were for another client.
        if matches!(self.source, Source::Update(update) if update.inherits_ttl) {
            return false;
        }
        has_public_ttl(head, &self.effective.directives) || !identity.has_login()
    }

    /// Marks a public response, and makes it a last-resort copy if a rule enables `last_resort`.
    fn allow_last_resort(&self, head: &mut DraftHead) {
        let Self { request: Request { identity, .. }, response, effective, policy, .. } = *self;
        let limit = policy.overrides.last_resort;
        // `Cache-Control` applies here even if a rule or `CDN-Cache-Control` overrides it for caching.
        let is_overridden =
            effective.source != DirectiveSource::CacheControl || policy.overrides.lift_restrictions;
        let original = is_overridden.then(|| CacheControl::from_headers(response.headers));
        let directives = original.as_ref().unwrap_or(&effective.directives);
        if limit.is_some_and(|limit| limit.is_zero())
            || matches!(self.source, Source::ErrorPage | Source::CacheApi)
            || !last_resort::is_last_resort_status(response.status, head.has_ttl())
            || directives.no_store
            || directives.private.is_unqualified()
            || has_header(response.headers, &SET_COOKIE)
            || head.authorized
            || identity.has_auth_user()
        {
            return;
        }
        let is_public = identity.is_anonymous()
            || directives.public
            || directives.s_maxage.is_some()
            || matches!(self.source, Source::Update(update) if update.was_last_resort);
        if is_public {
            head.last_resort = LastResort::new(true, limit.unwrap_or_default());
        }
    }
}

/// Whether `Vary` names a request header that the edge writes itself.
pub fn varies_by_edge(response: &HeaderMap) -> bool {
    let lines = list_lines(response, &VARY).filter_map(|line| line.to_str().ok());
    let mut names = lines.flat_map(|line| line.split(','));
    names.any(|name| WRITTEN_BY_EDGE.iter().any(|header| header.eq_ignore_ascii_case(name.trim())))
}

fn collect_personal_headers(
    response: &HeaderMap,
    directives: &CacheControl,
) -> Option<Box<HeaderMap>> {
    let named = [directives.no_cache.headers(), directives.private.headers()];
    if named.iter().all(|names| names.is_empty()) {
        return None;
    }
    let personal =
        response.iter().filter(|(name, _)| named.iter().any(|names| names.contains(name)));
    Some(Box::new(personal.map(|(name, value)| (name.clone(), value.clone())).collect()))
}
