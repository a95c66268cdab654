//! The on-disk form of a stored response's head: [`PersistedHead`]. It is a separate format,
//! because [`StoredHead`] may change with any release.
//!
//! # Invariants
//! - A restored head selects, ages and decides like the original.
//! - A head that [`crate::verdict`] keeps in memory is never persisted.
//!
//! Callers persist the headers as text, and pass the time since the response arrived. This struct
//! never changes: a new format needs a new struct, and the caller tracks which one it has.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use http::StatusCode;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::cache_meta::{Audience, CacheMeta, Delay, LastResort, Spread};
use crate::content_kind::ContentKind;
use crate::freshness::LifetimeSource;
use crate::header_edits::{AppliedEdits, BrowserLifetime};
use crate::language::LanguagePolicy;
use crate::stored::StoredHead;
use crate::time::{CompactDuration, HttpDate, Now};
use crate::validate::{EntityTag, Validators};
use crate::vary::Vary;

/// Lifetime sources by their persisted number. Only append to this list.
const SOURCES: [LifetimeSource; 10] = [
    LifetimeSource::Rule,
    LifetimeSource::Targeted,
    LifetimeSource::Surrogate,
    LifetimeSource::SMaxage,
    LifetimeSource::MaxAge,
    LifetimeSource::Expires,
    LifetimeSource::Heuristic,
    LifetimeSource::Negative,
    LifetimeSource::Default,
    LifetimeSource::Unspecified,
];

/// Header names and values.
type HeaderLines = Vec<(String, Vec<u8>)>;

/// The head of a stored response, without its headers. Durations are in nanoseconds, dates in Unix
/// seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistedHead {
    status: u16,
    /// Request and response headers that reproduce the original `Vary` selection.
    selecting: [HeaderLines; 2],
    /// Whether the tag is weak, and its text.
    etag: Option<(bool, Vec<u8>)>,
    last_modified: Option<u64>,
    date: Option<u64>,
    lifetime: u64,
    /// An index into [`SOURCES`].
    lifetime_from: u8,
    initial_age: u64,
    must_revalidate: bool,
    no_cache: bool,
    immutable: bool,
    stale_while_revalidate: u64,
    stale_if_error: u64,
    stale_if_disconnected: u64,
    amended: Option<PersistedEdits>,
}

/// The state of a head that its headers do not show, for disk records and for siblings. It is only
/// for copying: [`crate::audience`] and [`crate::fallback`] decide what it means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadFlags {
    pub audience: Audience,
    pub last_resort: LastResort,
    pub is_superseded: bool,
    pub has_user_headers: bool,
    pub is_stale_use_stated: bool,
}

impl HeadFlags {
    pub fn from_head(head: &CacheMeta) -> Self {
        let CacheMeta {
            audience,
            last_resort,
            is_superseded,
            has_user_headers,
            is_stale_use_stated,
            ..
        } = *head;
        Self { audience, last_resort, is_superseded, has_user_headers, is_stale_use_stated }
    }

    /// Sets them in `head`, whose audience can only narrow.
    pub fn restore(self, head: &mut CacheMeta) {
        head.limit_audience(self.audience);
        head.last_resort = self.last_resort;
        head.is_superseded = self.is_superseded;
        head.has_user_headers = self.has_user_headers;
        head.is_stale_use_stated = self.is_stale_use_stated;
    }
}

/// The header edits of site rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PersistedEdits {
    rules: Vec<String>,
    set: u64,
    original: Vec<(String, Vec<Vec<u8>>)>,
    browser: Option<(u64, String)>,
}

impl PersistedHead {
    /// Converts a head for persisting. `None` if the response must stay in memory.
    pub fn from_head<F>(head: &StoredHead<F>) -> Option<Self> {
        if !head.may_go_to_disk() {
            return None;
        }
        let (request, response) = head.vary.to_headers();
        let source = SOURCES.iter().position(|source| *source == head.lifetime_source)?;
        let Validators { etag, last_modified, date } = &head.validators;
        Some(Self {
            status: head.status.as_u16(),
            selecting: [to_lines(&request), to_lines(&response)],
            etag: etag.as_ref().map(|tag| (tag.weak, tag.opaque.to_vec())),
            last_modified: last_modified.map(to_unix_seconds),
            date: date.map(to_unix_seconds),
            lifetime: to_nanos(head.lifetime),
            lifetime_from: u8::try_from(source).ok()?,
            initial_age: to_nanos(head.initial_age),
            must_revalidate: head.must_revalidate,
            no_cache: head.no_cache,
            immutable: head.immutable,
            stale_while_revalidate: to_nanos(head.stale_while_revalidate),
            stale_if_error: to_nanos(head.stale_if_error),
            stale_if_disconnected: to_nanos(head.stale_if_disconnected),
            amended: head.edits.as_deref().map(PersistedEdits::from_applied),
        })
    }

    /// Restores the head with these `headers`, for a response that arrived `elapsed` before `now`.
    /// `None` if the data is invalid, or `find_audience` has none.
    pub fn restore<F>(
        &self,
        headers: F,
        language: LanguagePolicy,
        elapsed: Duration,
        now: Now,
        find_audience: impl FnOnce(&mut StoredHead<F>) -> Option<Audience>,
    ) -> Option<StoredHead<F>> {
        let [request, response] = &self.selecting;
        let edits = match &self.amended {
            Some(edits) => Some(Box::new(edits.restore()?)),
            None => None,
        };
        let (arrived, extra_age) = arrival_instant(now.mono, elapsed);
        let etag = self.etag.as_ref();
        let meta = CacheMeta {
            status: StatusCode::from_u16(self.status).ok()?,
            vary: Vary::from_headers(&parse_lines(request)?, &parse_lines(response)?, language)
                .ok()?,
            lifetime_source: *SOURCES.get(usize::from(self.lifetime_from))?,
            // Callers persist these next to this struct: see `HeadFlags`.
            audience: Audience::AfterRevalidation,
            kind: ContentKind::Other,
            has_user_headers: false,
            is_stale_use_stated: false,
            is_superseded: false,
            authorized: false,
            must_revalidate: self.must_revalidate,
            no_cache: self.no_cache,
            immutable: self.immutable,
            stale_while_revalidate: from_nanos(self.stale_while_revalidate),
            stale_if_error: from_nanos(self.stale_if_error),
            stale_if_disconnected: from_nanos(self.stale_if_disconnected),
            last_resort: LastResort::Never,
            edits,
            spread: Spread::Anywhere,
            is_hot_copy: false,
            delay: Delay::default(),
        };
        let mut head = StoredHead {
            headers,
            validators: Validators {
                etag: etag
                    .map(|(weak, text)| EntityTag { weak: *weak, opaque: text.as_slice().into() }),
                last_modified: self.last_modified.map(from_unix_seconds),
                date: self.date.map(from_unix_seconds),
            },
            lifetime: from_nanos(self.lifetime),
            initial_age: Duration::from_nanos(self.initial_age).saturating_add(extra_age).into(),
            arrived,
            meta: Arc::new(meta),
        };
        head.audience = find_audience(&mut head)?;
        Some(head)
    }
}

/// The arrival time on the monotonic clock. If that clock does not reach back so far, returns `now`
/// and `elapsed` as extra age.
fn arrival_instant(now: Instant, elapsed: Duration) -> (Instant, Duration) {
    match now.checked_sub(elapsed) {
        Some(arrived) => (arrived, Duration::ZERO),
        None => (now, elapsed),
    }
}

impl PersistedEdits {
    fn from_applied(amended: &AppliedEdits) -> Self {
        let AppliedEdits { rules, rule_set, original, browser } = amended;
        let bytes = |value: &HeaderValue| value.as_bytes().to_vec();
        let original = original.iter().map(|(name, values)| {
            (name.as_str().to_owned(), values.iter().map(bytes).collect::<Vec<_>>())
        });
        Self {
            rules: rules.iter().map(ToString::to_string).collect(),
            set: *rule_set,
            original: original.collect(),
            browser: browser.as_ref().map(|browser| (browser.seconds, browser.others.clone())),
        }
    }

    fn restore(&self) -> Option<AppliedEdits> {
        let header = |(name, values): &(String, Vec<Vec<u8>>)| {
            let values = values.iter().map(|value| HeaderValue::from_bytes(value).ok());
            Some((HeaderName::from_bytes(name.as_bytes()).ok()?, values.collect::<Option<_>>()?))
        };
        let browser = self.browser.clone();
        Some(AppliedEdits {
            rules: self.rules.iter().map(|name| name.as_str().into()).collect(),
            rule_set: self.set,
            original: self.original.iter().map(header).collect::<Option<_>>()?,
            browser: browser.map(|(seconds, others)| BrowserLifetime { seconds, others }),
        })
    }
}

fn to_lines(headers: &HeaderMap) -> HeaderLines {
    headers.iter().map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect()
}

fn parse_lines(lines: &HeaderLines) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        headers.try_append(name, HeaderValue::from_bytes(value).ok()?).ok()?;
    }
    Some(headers)
}

fn to_nanos(span: CompactDuration) -> u64 {
    u64::try_from(span.get().as_nanos()).unwrap_or(u64::MAX)
}

fn from_nanos(nanos: u64) -> CompactDuration {
    Duration::from_nanos(nanos).into()
}

fn to_unix_seconds(date: HttpDate) -> u64 {
    date.get().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn from_unix_seconds(seconds: u64) -> HttpDate {
    let since = Duration::from_secs(seconds);
    UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::fixtures::{at, headers, secs, store, store_for};
    use crate::header_edits::RuleEdits;
    use crate::policy::{Policy, RuleOverrides};

    /// The same head after `seconds` on the disk.
    fn after(head: &StoredHead, seconds: u64, policy: &Policy) -> StoredHead {
        let kept = PersistedHead::from_head(head).unwrap();
        let now = at(seconds);
        kept.restore(head.headers.clone(), policy.language, secs(seconds), now, |_| {
            Some(head.audience)
        })
        .unwrap()
    }

    #[test]
    fn heads_come_back_as_they_were() {
        let amendment = RuleEdits {
            rules: vec!["r".into()],
            rule_set: 7,
            changes: vec![(HeaderName::from_static("x-a"), None)],
            browser_lifetime: Some(secs(5)),
            lift_restrictions: false,
        };
        let responses = [
            "Cache-Control: max-age=60\nETag: W/\"a\"\nLast-Modified: @-500\nX-A: 1\nX-A: 2",
            "Cache-Control: s-maxage=60, stale-if-error=5, immutable\nAge: 7",
            "Cache-Control: no-cache\nETag: \"a\"",
            "Expires: @60",
            "Last-Modified: @-600",
        ];
        for (response, policy) in responses
            .into_iter()
            .flat_map(|response| [(response, Policy::cdn()), (response, Policy::rfc())])
        {
            let mut head = store(response, &policy).unwrap();
            // Not in `PersistedHead`.
            head.last_resort = LastResort::Never;
            head.kind = ContentKind::Other;
            head.is_stale_use_stated = false;
            for seconds in [0, 30, 100] {
                assert_eq!(format!("{:?}", after(&head, seconds, &policy)), format!("{head:?}"));
                head.apply_edits(&amendment);
            }
        }
    }

    #[test]
    fn what_may_concern_one_client_is_not_kept() {
        let kept = |request: &str, response: &str, policy: &Policy| {
            PersistedHead::from_head(&store_for(request, 200, response, policy).unwrap()).is_some()
        };
        let (plain, rfc) = ("Cache-Control: public, max-age=60", Policy::rfc());
        assert!(kept("Cookie: a=b", plain, &rfc), "the answer does not depend on it");
        assert!(!kept("Authorization: x", plain, &rfc));
        assert!(!kept("", &format!("{plain}\nSet-Cookie: a=b"), &rfc));
        assert!(!kept("Cookie: a=b", &format!("{plain}\nVary: Cookie"), &rfc));
        let overrides = RuleOverrides { memory_only: true, ..RuleOverrides::default() };
        assert!(!kept("", plain, &Policy { overrides, ..rfc }));
    }

    #[test]
    fn ages_go_on_beyond_the_start_of_the_clock() {
        let head = store("Cache-Control: max-age=60\nAge: 10", &Policy::cdn()).unwrap();
        let kept = PersistedHead::from_head(&head).unwrap();
        for ago in [secs(0), secs(20), secs(3_000_000_000)] {
            let back = kept
                .restore((), Policy::cdn().language, ago, at(5), |_| Some(Audience::Anyone))
                .unwrap();
            assert_eq!(back.current_age(at(5)), secs(10) + ago);
        }
    }

    proptest! {
        #[test]
        fn selections_come_back_as_they_were(
            vary in select(vec!["", "Foo", "Accept-Encoding", "Accept-Language, Foo", "Bar, Accept-Encoding"]),
            coding in select(vec!["", "gzip", "deflate", "br, gzip"]),
            language in select(vec!["", "de-CH", "en, fr"]),
            foo in prop::option::of("[ -~]{0,12}"),
            accepted in prop::option::of(select(vec![
                "", "gzip", "br;q=0.5, zstd", "identity;q=0, gzip", "deflate", "*;q=0",
            ])),
            languages in prop::option::of(select(vec![
                "", "de, en;q=0.8", "en;q=0.8, de;q=0.85, *;q=0", "fr, de", "x y, a", "EN-gb;q=1.000",
            ])),
            policy in select(vec![Policy::cdn(), Policy::rfc()]),
        ) {
            let mut request = HeaderMap::new();
            let all = [("foo", foo.as_deref()), ("accept-encoding", accepted), ("accept-language", languages)];
            for (name, value) in all {
                if let Some(value) = value {
                    request.insert(name, HeaderValue::from_str(value.trim()).unwrap());
                }
            }
            let mut response = headers(&format!("Vary: {vary}\nContent-Language: {language}"));
            if !coding.is_empty() {
                response.insert("content-encoding", HeaderValue::from_static(coding));
            }
            let before = Vary::from_headers(&request, &response, policy.language).unwrap();
            let (request_, response_) = before.to_headers();
            let after = Vary::from_headers(&request_, &response_, policy.language).unwrap();
            prop_assert_eq!(&after, &before);
            prop_assert!(after.matches(&request));
        }
    }
}
