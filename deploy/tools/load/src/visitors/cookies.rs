//! The cookies of one visitor (RFC 6265 §5). There is one site, so `Domain` and `Secure` are ignored.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use http::HeaderMap;
use http::header::COOKIE;

/// As in Chromium.
const MAX_COOKIES: usize = 180;
const MAX_COOKIE_SIZE: usize = 4_096;

/// Cookies by their path and name.
#[derive(Default)]
pub(super) struct CookieJar(BTreeMap<(String, String), Cookie>);

struct Cookie {
    value: String,
    expires: Option<SystemTime>,
}

impl CookieJar {
    /// Starts with the cookies of a request, for the whole site.
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let mut jar = Self::default();
        for line in headers.get_all(COOKIE) {
            for cookie in String::from_utf8_lossy(line.as_bytes()).split(';') {
                jar.store_cookie("/", cookie, SystemTime::now());
            }
        }
        jar
    }

    /// Applies a `Set-Cookie` header of the response for `target`.
    pub(super) fn store_cookie(&mut self, target: &str, header: &str, now: SystemTime) {
        let mut pairs = header.split(';').map(|part| part.split_once('='));
        let Some(Some((name, value))) = pairs.next() else { return };
        let folder = strip_query(target).rsplit_once('/').map_or("", |(folder, _)| folder);
        let mut path = if folder.is_empty() { "/" } else { folder };
        let mut max_age = None;
        let mut expires = None;
        for (attribute, value) in pairs.flatten() {
            let value = value.trim();
            match attribute.trim().to_ascii_lowercase().as_str() {
                "path" if value.starts_with('/') => path = value,
                "max-age" => max_age = value.parse::<i64>().ok(),
                // PHP writes `01-Jan-1970`.
                "expires" => expires = httpdate::parse_http_date(&value.replace('-', " ")).ok(),
                _ => {}
            }
        }
        if let Some(seconds) = max_age {
            expires = now.checked_add(Duration::from_secs(seconds.try_into().unwrap_or(0)));
        }
        let key = (path.to_owned(), name.trim().to_owned());
        self.0.remove(&key);
        if self.0.len() < MAX_COOKIES && header.len() <= MAX_COOKIE_SIZE {
            self.0.insert(key, Cookie { value: value.trim().to_owned(), expires });
        }
    }

    /// The `Cookie` header of a request for `target`, which may be empty.
    pub(super) fn format_header(&self, target: &str, now: SystemTime) -> String {
        let mut pairs = Vec::new();
        for ((path, name), cookie) in &self.0 {
            let rest = strip_query(target).strip_prefix(path.as_str());
            let is_inside = rest.is_some_and(|rest| {
                rest.is_empty() || rest.starts_with('/') || path.ends_with('/')
            });
            if is_inside && cookie.expires.is_none_or(|end| now < end) {
                pairs.push(format!("{name}={}", cookie.value));
            }
        }
        pairs.join("; ")
    }
}

pub(super) fn strip_query(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_cookies_within_their_path_and_time() {
        let now = SystemTime::now();
        let mut jar = CookieJar::default();
        for header in [
            "all=1; Path=/",
            "folder=2; HttpOnly",
            "short=3; path=/; Max-Age=10; Expires=Thu, 01 Jan 1970 00:00:01 GMT",
            "gone=4; Path=/",
            "gone=deleted; expires=Thu, 01-Jan-1970 00:00:01 GMT; path=/",
            "negative=5; Path=/; Max-Age=-1",
        ] {
            jar.store_cookie("/shop/cart?next=/a/b", header, now);
        }
        assert_eq!(jar.format_header("/shop?a", now), "all=1; short=3; folder=2");
        assert_eq!(jar.format_header("/shopping", now + Duration::from_secs(10)), "all=1");
    }
}
