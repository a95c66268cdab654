//! What of a stored response's head outlives a restart: [`KeptHead`], a format of its own, because
//! [`StoredHead`] may change with any release.
//!
//! # Invariants
//! - A head that comes back selects, ages and decides like the one that was kept.
//! - A head that [`crate::verdict`] has marked as `memory_only` is never kept.
//!
//! Absent on purpose: header fields, which callers keep as text; clocks: callers say how long ago a
//! response arrived. This struct never changes: another format needs another struct, and the caller
//! says which of them it has.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use http::StatusCode;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::amend::{Amended, BrowserLifetime};
use crate::freshness::LifetimeSource;
use crate::language::Reading;
use crate::stored::StoredHead;
use crate::terms::Terms;
use crate::time::{HttpDate, Now, Span};
use crate::validate::{EntityTag, Validators};
use crate::vary::Vary;

/// Sources of lifetimes by their number. Add at the end, and remove none.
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
    LifetimeSource::Unsaid,
];

/// Fields, each with its value.
type Lines = Vec<(String, Vec<u8>)>;

/// The head of a stored response, without its fields. Times are in nanoseconds, dates in seconds since
/// 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptHead {
    status: u16,
    /// Fields of a request and of its response that select as the original ones did.
    selecting: [Lines; 2],
    /// Whether it is weak, and its text.
    etag: Option<(bool, Vec<u8>)>,
    last_modified: Option<u64>,
    date: Option<u64>,
    lifetime: u64,
    /// Its place in [`SOURCES`].
    lifetime_from: u8,
    initial_age: u64,
    must_revalidate: bool,
    no_cache: bool,
    immutable: bool,
    stale_while_revalidate: u64,
    stale_if_error: u64,
    stale_if_disconnected: u64,
    amended: Option<KeptAmendment>,
}

/// What site rules have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeptAmendment {
    rules: Vec<String>,
    set: u64,
    original: Vec<(String, Vec<Vec<u8>>)>,
    browser: Option<(u64, String)>,
}

impl KeptHead {
    /// `None`: the response must stay in memory.
    pub fn of<F>(head: &StoredHead<F>) -> Option<Self> {
        if head.memory_only {
            return None;
        }
        let (request, response) = head.vary.exchange();
        let source = SOURCES.iter().position(|source| *source == head.lifetime_from)?;
        let Validators { etag, last_modified, date } = &head.validators;
        Some(Self {
            status: head.status.as_u16(),
            selecting: [lines(&request), lines(&response)],
            etag: etag.as_ref().map(|tag| (tag.weak, tag.opaque.to_vec())),
            last_modified: last_modified.map(seconds),
            date: date.map(seconds),
            lifetime: nanos(head.lifetime),
            lifetime_from: u8::try_from(source).ok()?,
            initial_age: nanos(head.initial_age),
            must_revalidate: head.must_revalidate,
            no_cache: head.no_cache,
            immutable: head.immutable,
            stale_while_revalidate: nanos(head.stale_while_revalidate),
            stale_if_error: nanos(head.stale_if_error),
            stale_if_disconnected: nanos(head.stale_if_disconnected),
            amended: head.amended.as_deref().map(KeptAmendment::of),
        })
    }

    /// The head with these `headers`, of a response that arrived this long `ago`. `None` if it is of no
    /// use.
    pub fn head<F>(
        &self,
        headers: F,
        reading: Reading,
        ago: Duration,
        now: Now,
    ) -> Option<StoredHead<F>> {
        let [request, response] = &self.selecting;
        let amended = match &self.amended {
            Some(amended) => Some(Box::new(amended.amended()?)),
            None => None,
        };
        let (arrived, before) = arrival(now.mono, ago);
        let etag = self.etag.as_ref();
        let terms = Terms {
            status: StatusCode::from_u16(self.status).ok()?,
            vary: Vary::of(&fields(request)?, &fields(response)?, reading).ok()?,
            lifetime_from: *SOURCES.get(usize::from(self.lifetime_from))?,
            authorized: false,
            must_revalidate: self.must_revalidate,
            no_cache: self.no_cache,
            immutable: self.immutable,
            stale_while_revalidate: span(self.stale_while_revalidate),
            stale_if_error: span(self.stale_if_error),
            stale_if_disconnected: span(self.stale_if_disconnected),
            last_resort: Span::default(), // callers keep it next to this struct
            amended,
            memory_only: false,
        };
        Some(StoredHead {
            headers,
            validators: Validators {
                etag: etag
                    .map(|(weak, text)| EntityTag { weak: *weak, opaque: text.as_slice().into() }),
                last_modified: self.last_modified.map(date),
                date: self.date.map(date),
            },
            lifetime: span(self.lifetime),
            initial_age: Duration::from_nanos(self.initial_age).saturating_add(before).into(),
            arrived,
            terms: Arc::new(terms),
        })
    }
}

/// When a response arrived, and the rest of its time for which this clock has no name.
fn arrival(now: Instant, ago: Duration) -> (Instant, Duration) {
    match now.checked_sub(ago) {
        Some(arrived) => (arrived, Duration::ZERO),
        None => (now, ago),
    }
}

impl KeptAmendment {
    fn of(amended: &Amended) -> Self {
        let Amended { rules, set, original, browser } = amended;
        let bytes = |value: &HeaderValue| value.as_bytes().to_vec();
        let original = original.iter().map(|(name, values)| {
            (name.as_str().to_owned(), values.iter().map(bytes).collect::<Vec<_>>())
        });
        Self {
            rules: rules.iter().map(ToString::to_string).collect(),
            set: *set,
            original: original.collect(),
            browser: browser.as_ref().map(|browser| (browser.seconds, browser.others.clone())),
        }
    }

    fn amended(&self) -> Option<Amended> {
        let field = |(name, values): &(String, Vec<Vec<u8>>)| {
            let values = values.iter().map(|value| HeaderValue::from_bytes(value).ok());
            Some((HeaderName::from_bytes(name.as_bytes()).ok()?, values.collect::<Option<_>>()?))
        };
        let browser = self.browser.clone();
        Some(Amended {
            rules: self.rules.iter().map(|name| name.as_str().into()).collect(),
            set: self.set,
            original: self.original.iter().map(field).collect::<Option<_>>()?,
            browser: browser.map(|(seconds, others)| BrowserLifetime { seconds, others }),
        })
    }
}

fn lines(fields: &HeaderMap) -> Lines {
    fields.iter().map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect()
}

fn fields(lines: &Lines) -> Option<HeaderMap> {
    let mut fields = HeaderMap::new();
    for (name, value) in lines {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        fields.try_append(name, HeaderValue::from_bytes(value).ok()?).ok()?;
    }
    Some(fields)
}

fn nanos(span: Span) -> u64 {
    u64::try_from(span.get().as_nanos()).unwrap_or(u64::MAX)
}

fn span(nanos: u64) -> Span {
    Duration::from_nanos(nanos).into()
}

fn seconds(date: HttpDate) -> u64 {
    date.get().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn date(seconds: u64) -> HttpDate {
    let since = Duration::from_secs(seconds);
    UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::amend::Amendment;
    use crate::fixtures::{at, headers, secs, store, store_for};
    use crate::policy::{Policy, Ruled};

    /// The same head after `seconds` on the disk.
    fn after(head: &StoredHead, seconds: u64, policy: &Policy) -> StoredHead {
        let kept = KeptHead::of(head).unwrap();
        let now = at(seconds);
        kept.head(head.headers.clone(), policy.language, secs(seconds), now).unwrap()
    }

    #[test]
    fn heads_come_back_as_they_were() {
        let amendment = Amendment {
            rules: vec!["r".into()],
            set: 7,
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
            for seconds in [0, 30, 100] {
                assert_eq!(format!("{:?}", after(&head, seconds, &policy)), format!("{head:?}"));
                head.amend(&amendment);
            }
        }
    }

    #[test]
    fn what_may_concern_one_client_is_not_kept() {
        let kept = |request: &str, response: &str, policy: &Policy| {
            KeptHead::of(&store_for(request, 200, response, policy).unwrap()).is_some()
        };
        let (plain, rfc) = ("Cache-Control: public, max-age=60", Policy::rfc());
        assert!(kept("Cookie: a=b", plain, &rfc), "the answer does not depend on it");
        assert!(!kept("Authorization: x", plain, &rfc));
        assert!(!kept("", &format!("{plain}\nSet-Cookie: a=b"), &rfc));
        assert!(!kept("Cookie: a=b", &format!("{plain}\nVary: Cookie"), &rfc));
        let ruled = Ruled { memory_only: true, ..Ruled::default() };
        assert!(!kept("", plain, &Policy { ruled, ..rfc }));
    }

    #[test]
    fn ages_go_on_beyond_the_start_of_the_clock() {
        let head = store("Cache-Control: max-age=60\nAge: 10", &Policy::cdn()).unwrap();
        let kept = KeptHead::of(&head).unwrap();
        for ago in [secs(0), secs(20), secs(3_000_000_000)] {
            let back = kept.head((), Policy::cdn().language, ago, at(5)).unwrap();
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
            let before = Vary::of(&request, &response, policy.language).unwrap();
            let (request_, response_) = before.exchange();
            let after = Vary::of(&request_, &response_, policy.language).unwrap();
            prop_assert_eq!(&after, &before);
            prop_assert!(after.matches(&request));
        }
    }
}
