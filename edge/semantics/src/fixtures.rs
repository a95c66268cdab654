//! Fixtures for the tests of the rules: heads written as text, and times in seconds.

use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use http::header::{HeaderMap, HeaderName, HeaderValue};

use crate::exchange::{ExchangeTimes, ResponseView};
use crate::fallback::FallbackClient;
use crate::identity::{ClientIdentity, Credential, is_credential_header};
use crate::policy::Policy;
use crate::storable::NotStored;
use crate::stored::StoredHead;
use crate::time::Now;
use crate::update::Update;
use crate::verdict::{Request, Source, judge};

/// Second 0 of all tests, a Sunday: 14 Nov 2027 00:00:00 GMT.
pub(crate) const START: Duration = Duration::from_secs(1_826_150_400);

#[expect(clippy::disallowed_methods, reason = "an Instant has no other origin")]
static MONO: LazyLock<Instant> = LazyLock::new(Instant::now);

/// `seconds` after the start, on both clocks.
pub(crate) fn at(seconds: u64) -> Now {
    let since = Duration::from_secs(seconds);
    Now { wall: wall(0) + since, mono: *MONO + since }
}

/// `seconds` after the start, or before it.
pub(crate) fn wall(seconds: i64) -> SystemTime {
    let since = Duration::from_secs(seconds.unsigned_abs());
    if seconds < 0 { UNIX_EPOCH + START - since } else { UNIX_EPOCH + START + since }
}

/// An exchange that takes no time.
pub(crate) fn exchange_at(seconds: u64) -> ExchangeTimes {
    ExchangeTimes { sent: at(seconds), received: at(seconds), is_age_reliable: false }
}

/// Fields, one a line; a value `@N` is the date N seconds after the start.
pub(crate) fn headers(text: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').unwrap();
        let value = value.trim();
        let value = match value.strip_prefix('@') {
            Some(seconds) => httpdate::fmt_http_date(wall(seconds.parse().unwrap())),
            None => value.to_owned(),
        };
        let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
        headers.append(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    headers
}

/// Stores a 200 to a plain GET that arrives at second 0.
pub(crate) fn store(response: &str, policy: &Policy) -> Result<StoredHead, NotStored> {
    store_for("", 200, response, policy)
}

/// Stores a response to a GET with these fields.
pub(crate) fn store_for(
    request: &str,
    status: u16,
    response: &str,
    policy: &Policy,
) -> Result<StoredHead, NotStored> {
    let status = StatusCode::from_u16(status).unwrap();
    let response = ResponseView { status, headers: &headers(response) };
    build_head(&headers(request), Source::Get, &response, policy, &exchange_at(0))
}

/// Updates `old` with a 304 that arrives at `second`.
pub(crate) fn update(
    old: &StoredHead,
    request: &str,
    not_modified: &str,
    policy: &Policy,
    second: u64,
) -> Result<StoredHead, NotStored> {
    update_with(old, &headers(request), &headers(not_modified), policy, &exchange_at(second))
}

pub(crate) fn update_with(
    old: &StoredHead,
    request: &HeaderMap,
    not_modified: &HeaderMap,
    policy: &Policy,
    times: &ExchangeTimes,
) -> Result<StoredHead, NotStored> {
    let update = Update::merge(old, request, not_modified, policy.language);
    build_head(request, Source::Update(&update), &update.view(), policy, times)
}

/// The verdict by the rules of HTTP alone: the request counts as anonymous.
pub(crate) fn build_head(
    headers: &HeaderMap,
    source: Source<'_>,
    response: &ResponseView<'_>,
    policy: &Policy,
    times: &ExchangeTimes,
) -> Result<StoredHead, NotStored> {
    let identity = &ClientIdentity::default();
    let request =
        Request { headers, identity, keeps_codings: false, has_site_authorization: false };
    let draft = judge(&request, source, response, policy, times).new?;
    Ok(draft.finish(|| response.headers.clone()).into_head())
}

/// Seconds as a duration.
pub(crate) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// No credential is in the cache key.
pub(crate) fn identify(request: &HeaderMap) -> ClientIdentity {
    let mut identity = ClientIdentity::default();
    let names = request.keys().filter(|name| is_credential_header(name));
    identity.extend(names.cloned().map(Credential::Unkeyed));
    identity
}

/// A browser without credentials.
pub(crate) fn browser() -> FallbackClient {
    let request = &headers("Accept: text/html");
    FallbackClient::new(request, &identify(request), &Policy::cdn())
}
