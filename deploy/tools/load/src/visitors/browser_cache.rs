//! The cache of one visitor's browser (RFC 9111, for a private cache).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, StatusCode};

use crate::crawl::References;

/// What a visitor needs to know of a response.
#[derive(Clone)]
pub(super) struct Content {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) references: Arc<References>,
}

/// A response in a browser's cache.
pub(super) struct CachedContent {
    pub(super) content: Content,
    /// The `Cookie` header of its request.
    pub(super) cookie: String,
    pub(super) received: SystemTime,
}

impl Content {
    /// Empty if the header is absent.
    pub(super) fn read_header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The value of a member of a list header, which is empty if it has none.
    pub(super) fn find_member(&self, header: &str, name: &str) -> Option<&str> {
        let lines = self.headers.get_all(header).into_iter().filter_map(|line| line.to_str().ok());
        let members = lines.flat_map(|line| line.split(',')).map(str::trim);
        let mut pairs = members.map(|member| member.split_once('=').unwrap_or((member, "")));
        pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    fn compute_ttl(&self, received: SystemTime) -> Option<Duration> {
        let read_date = |name| httpdate::parse_http_date(self.read_header(name)).ok();
        let date = read_date("date").unwrap_or(received);
        if ["no-cache", "no-store"]
            .iter()
            .any(|name| self.find_member("cache-control", name).is_some())
        {
            return None;
        }
        if let Some(seconds) = self.find_member("cache-control", "max-age") {
            return seconds.parse().ok().map(Duration::from_secs);
        }
        if self.headers.contains_key("expires") {
            return read_date("expires")?.duration_since(date).ok();
        }
        match self.status.as_u16() {
            301 | 308 => Some(Duration::MAX),
            200 => Some(date.duration_since(read_date("last-modified")?).ok()? / 10),
            _ => None,
        }
    }
}

impl CachedContent {
    /// Whether it may answer a request with this `Cookie` header without a request to the server.
    pub(super) fn is_fresh(&self, cookie: &str, now: SystemTime) -> bool {
        let content = &self.content;
        if self.cookie != cookie && content.find_member("vary", "cookie").is_some() {
            return false;
        }
        let age = Duration::from_secs(content.read_header("age").parse().unwrap_or(0));
        let age = age.saturating_add(now.duration_since(self.received).unwrap_or_default());
        content.compute_ttl(self.received).is_some_and(|ttl| age < ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Lines = &'static [(&'static str, &'static str)];

    #[test]
    fn freshness_follows_the_headers() {
        let received = httpdate::parse_http_date("Sat, 01 Jan 2000 01:00:00 GMT").unwrap();
        let rows: [(u16, Lines, bool); 11] = [
            (200, &[], false),
            (301, &[], true),
            (200, &[("cache-control", "private, Max-Age=61")], true),
            (200, &[("cache-control", "s-maxage=600")], false),
            (200, &[("cache-control", "max-age=61"), ("age", "1")], false),
            (200, &[("cache-control", "max-age=61"), ("cache-control", "no-cache")], false),
            (200, &[("cache-control", "max-age=61"), ("vary", "Accept, Cookie")], false),
            (200, &[("expires", "Sat, 01 Jan 2000 01:02:00 GMT")], true),
            (200, &[("last-modified", "Sat, 01 Jan 2000 00:00:00 GMT")], true),
            (200, &[("last-modified", "Sat, 01 Jan 2000 00:55:00 GMT")], false),
            (200, &[("last-modified", "Sat, 01 Jan 2000 00:00:00 GMT"), ("expires", "0")], false),
        ];
        for (status, lines, want) in rows {
            let headers =
                lines.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            let status = StatusCode::from_u16(status).unwrap();
            let content =
                Content { status, headers: headers.collect(), references: Arc::default() };
            let cached = CachedContent { content, cookie: String::new(), received };
            assert_eq!(
                cached.is_fresh("a=1", received + Duration::from_secs(60)),
                want,
                "{lines:?}"
            );
        }
    }
}
