//! Outage copies: what `meridian seed --for-outage` keeps of a response to the *stranger*, a request
//! of the edge without credentials or a client's address. That response was made for no client, so
//! it becomes a [last-resort copy](crate::last_resort) whatever its headers say.
//!
//! A copy is a variant of its URL that no request selects. So it is purged, withdrawn, written to
//! disk and moved like the others, and only the search for a fallback finds it.
//!
//! # Invariants
//! - No header of a copy sets or contains the stranger's cookie.

use std::time::Duration;

use http::header::{ETAG, LAST_MODIFIED, LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderName, StatusCode};
use memchr::memmem;
use percent_encoding::percent_decode;

use crate::cache_meta::{CacheMeta, LastResort};
use crate::exchange::{ExchangeTimes, ResponseView};
use crate::freshness::LifetimeSource;
use crate::identity::ClientIdentity;
use crate::last_resort::is_redirect;
use crate::policy::Policy;
use crate::storable::{NotStored, is_private};
use crate::stored::{DraftHead, RequestInfo};
use crate::targeted::EffectiveDirectives;
use crate::time::CompactDuration;
use crate::vary::Vary;

/// A copy changes no state of its client, and is never revalidated.
const REMOVED_HEADERS: [HeaderName; 4] =
    [SET_COOKIE, HeaderName::from_static("clear-site-data"), ETAG, LAST_MODIFIED];

impl CacheMeta {
    #[inline]
    pub fn is_outage_copy(&self) -> bool {
        self.vary.is_for_outage_copy()
    }
}

/// The head of a copy that may be served for `limit`.
pub(crate) fn build_head(
    identity: &ClientIdentity,
    response: &ResponseView<'_>,
    effective: &EffectiveDirectives,
    limit: Duration,
    policy: &Policy,
    times: &ExchangeTimes,
) -> Result<DraftHead, NotStored> {
    if policy.overrides.bypass || policy.overrides.last_resort.is_some_and(|rule| rule.is_zero()) {
        return Err(NotStored::Rule);
    }
    if let Some(reason) = identity.find_rejection() {
        return Err(reason);
    }
    if identity.is_in_url() {
        return Err(NotStored::IdentityHeader);
    }
    if response.status != StatusCode::OK && !is_redirect(response.status) {
        return Err(NotStored::Status);
    }
    let headers = select_headers(response.headers);
    if is_redirect(response.status) && !headers.contains_key(LOCATION) {
        return Err(NotStored::SetCookie);
    }
    let view = ResponseView { status: response.status, headers: &headers };
    let info = RequestInfo { vary: Vary::for_outage_copy(), authorized: false };
    let mut head = DraftHead::from_response(&view, effective, info, policy, times);
    head.headers.get_or_insert(headers);
    head.lifetime = CompactDuration::default();
    head.lifetime_source = LifetimeSource::Unspecified;
    head.initial_age = CompactDuration::default();
    head.require_validation();
    head.last_resort = LastResort::new(true, limit);
    head.has_user_headers = is_private(&effective.directives, response.status);
    Ok(head)
}

fn select_headers(received: &HeaderMap) -> HeaderMap {
    let sessions = list_sessions(received);
    let kept = received.iter().filter(|(name, value)| {
        let has_session =
            |session: &Session| memmem::find(value.as_bytes(), session.id()).is_some();
        !REMOVED_HEADERS.contains(name) && !sessions.iter().any(has_session)
    });
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The decoded value of a cookie that may identify a session.
struct Session {
    value: Vec<u8>,
    /// Its longest run of letters and digits, which looks the same in every encoding.
    start: usize,
    length: usize,
}

impl Session {
    /// `None` for a setting, such as a language or the name of a theme.
    fn from_header(line: &[u8]) -> Option<Self> {
        let pair = line.split(|byte| *byte == b';').next()?;
        let encoded = pair.splitn(2, |byte| *byte == b'=').last()?.trim_ascii();
        let mut value: Vec<u8> = percent_decode(encoded).collect();
        value.retain(|byte| *byte != b'"');
        let id = value.split(|byte| !byte.is_ascii_alphanumeric()).max_by_key(|run| run.len())?;
        let is_random = id.len() >= 16 || id.len() >= 8 && id.iter().any(u8::is_ascii_digit);
        let (start, length) = (memmem::find(&value, id)?, id.len());
        is_random.then_some(Self { value, start, length })
    }

    fn id(&self) -> &[u8] {
        self.value.get(self.start..self.start + self.length).unwrap_or_default()
    }

    /// Whether the value is a string of its own in `body`, where its id is at `position`.
    fn is_whole_string(&self, body: &[u8], position: usize) -> bool {
        let before = body.get(..position).unwrap_or_default();
        let prefix = self.value.get(..self.start).unwrap_or_default();
        matches!(before.strip_suffix(prefix), Some([.., b'"' | b'\'']))
    }
}

fn list_sessions(headers: &HeaderMap) -> Vec<Session> {
    let lines = headers.get_all(SET_COOKIE).iter();
    lines.filter_map(|line| Session::from_header(line.as_bytes())).collect()
}

/// Whether a link in the decoded `body` may have the value of a cookie that `headers` set, as in
/// `?sid=`. All who follow it would share one session. The token of a form is no link.
pub fn has_session_link(headers: &HeaderMap, body: &[u8]) -> bool {
    list_sessions(headers).iter().any(|session| {
        memmem::find_iter(body, session.id()).any(|found| !session.is_whole_string(body, found))
    })
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http::header::SET_COOKIE;

    use super::{has_session_link, select_headers};

    fn set_cookie(line: &str) -> HeaderMap {
        HeaderMap::from_iter([(SET_COOKIE, line.parse().unwrap())])
    }

    #[test]
    fn a_session_in_a_link_is_found_in_any_encoding() {
        for (cookie, body) in [
            ("sid=4f1c9a7e22b0; Path=/", "<a href=\"/a?sid=4f1c9a7e22b0\">"),
            ("JSESSIONID=4F1C9A7E22B0.node1", "<a href='/a;jsessionid=4F1C9A7E22B0.node1'>"),
            ("id=s%3A4f1c9a7e22b0.x", "<form action=\"/a?id=s%3A4f1c9a7e22b0.x\">"),
            ("id=\"abcdefghijklmnopqrstuvwx\"", "<a href=/(S(abcdefghijklmnopqrstuvwx))/a>"),
            ("t=4f1c9a7e22b0", "<input value=\"4f1c9a7e22b0\"><a href=\"/a?t=4f1c9a7e22b0\">"),
        ] {
            assert!(has_session_link(&set_cookie(cookie), body.as_bytes()), "{body}");
        }
    }

    #[test]
    fn form_tokens_and_settings_are_no_session_links() {
        for (cookie, body) in [
            ("form_token=4f1c9a7e22b0", "<input name=\"token\" value=\"4f1c9a7e22b0\">"),
            ("XSRF=ab-4f1c9a7e22b0%3D", "<script>token = 'ab-4f1c9a7e22b0='</script>"),
            ("theme=bootstrap-dark", "<link href=\"/css/bootstrap-dark.css\">"),
            ("old=deleted; Max-Age=0", "<a href=\"/log?type=deleted\">"),
            ("empty=", "<a href=\"/\">"),
        ] {
            assert!(!has_session_link(&set_cookie(cookie), body.as_bytes()), "{body}");
        }
    }

    #[test]
    fn no_header_keeps_the_session() {
        let mut headers = set_cookie("sid=4f1c9a7e22b0");
        headers.insert("x-session", "4f1c9a7e22b0".parse().unwrap());
        headers.insert("clear-site-data", "\"cookies\"".parse().unwrap());
        headers.insert("content-type", "text/html".parse().unwrap());

        assert_eq!(Vec::from_iter(select_headers(&headers).keys()), ["content-type"]);
    }
}
