//! Merges a 304, a matching response to HEAD, or another part of a body into a cached head (§3.2).
//!
//! The result is only a candidate: [`crate::verdict::judge`] treats it like a full response.

use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, DATE, HeaderMap, VARY};

use crate::derived::add_vary;
use crate::exchange::{ExchangeTimes, ResponseView};
use crate::hop_by_hop::remove_hop_by_hop;
use crate::language::LanguagePolicy;
use crate::policy::Policy;
use crate::stored::{DraftHead, RequestInfo, StoredHead};
use crate::targeted::{CACHING_HEADERS, EffectiveDirectives};
use crate::vary::{Vary, VaryAny};

/// A cached head with the headers of a newer response.
#[derive(Debug)]
pub struct Update {
    status: StatusCode,
    headers: HeaderMap,
    pub(crate) vary: Result<Vary, VaryAny>,
    pub(crate) was_authorized: bool,
    pub(crate) was_last_resort: bool,
    pub(crate) was_for_anyone: bool,
    pub(crate) had_user_headers: bool,
    /// The newer response has no caching headers, so only the cached ones give it a TTL.
    pub(crate) inherits_ttl: bool,
}

impl Update {
    /// Merges the headers of `newer` into `old`, except those that describe the cached body. `old`
    /// must have the origin's own headers.
    pub fn merge(
        old: &StoredHead,
        request: &HeaderMap,
        newer: &HeaderMap,
        language: LanguagePolicy,
    ) -> Self {
        let mut changes = newer.clone();
        remove_hop_by_hop(&mut changes);
        for name in [CONTENT_LENGTH, CONTENT_ENCODING, CONTENT_RANGE] {
            changes.remove(name);
        }
        let mut vary = Ok(old.vary.clone());
        if changes.contains_key(VARY) {
            vary = merge_vary(old, request, &mut changes, language);
        }
        let inherits_ttl = !CACHING_HEADERS.iter().any(|name| changes.contains_key(name));

        let mut headers = old.original_headers();
        headers.remove(DATE); // without a new `Date`, the age is counted from arrival
        for name in changes.keys() {
            headers.remove(name);
        }
        for (name, value) in &changes {
            // Fails only if the map is full, which the size limit on response heads prevents.
            drop(headers.try_append(name, value.clone()));
        }
        Self {
            status: old.status,
            headers,
            vary,
            was_authorized: old.authorized,
            was_last_resort: old.may_be_last_resort(),
            was_for_anyone: old.stays_proven(),
            had_user_headers: old.has_user_headers,
            inherits_ttl,
        }
    }

    /// The merged response.
    pub fn view(&self) -> ResponseView<'_> {
        ResponseView { status: self.status, headers: &self.headers }
    }
}

/// Makes `Vary` in `changes` select by the cached headers too. The cached body was made for their
/// values, and a 304 often skips the code that names `Cookie`.
fn merge_vary(
    old: &StoredHead,
    request: &HeaderMap,
    changes: &mut HeaderMap,
    language: LanguagePolicy,
) -> Result<Vary, VaryAny> {
    let select = |changes: &HeaderMap| {
        Ok(Vary::from_headers(request, changes, language)?
            .with_content_coding(request, &old.headers))
    };
    let has = |vary: &Vary, name| vary.names().any(|own| own == name);
    let newer = select(changes)?;
    if newer.names().all(|name| has(&old.vary, name)) {
        // Keep the cached `Vary`, which may also list headers that the edge has added.
        changes.remove(VARY);
        return Ok(old.vary.clone());
    }
    for name in old.vary.names().filter(|name| !has(&newer, name)) {
        add_vary(changes, name.as_ref());
    }
    select(changes)
}

impl StoredHead {
    /// Builds the head for a single client when its [`Update`] may not be cached. The origin has
    /// confirmed the old body for that client.
    pub fn for_one_client(
        response: &ResponseView<'_>,
        policy: &Policy,
        times: &ExchangeTimes,
    ) -> Self {
        let effective = EffectiveDirectives::from_headers(response.headers, policy);
        let request = RequestInfo { vary: Vary::default(), authorized: false };
        let draft = DraftHead::from_response(response, &effective, request, policy, times);
        draft.finish(|| response.headers.clone())
    }
}
