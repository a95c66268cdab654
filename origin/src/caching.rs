//! Response headers for caches and purges: `Cache-Control`, `Surrogate-Key`.
//!
//! They depend on the path, except for live playlists. A missing file gets [`NOT_FOUND_TTL`], so
//! that a long TTL for files does not apply to a 404.
//!
//! # Invariants
//! - Rules match the decoded path, so that no spelling avoids a tag and thereby a purge.

use http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue};
use meridian_config::origin::Rule;
use meridian_config::pattern::PathPattern;

use crate::error::RunError;
use crate::live::is_stream_file;

/// `Surrogate-Key`: tags of a response, separated by spaces.
pub(crate) const SURROGATE_KEY: HeaderName = HeaderName::from_static("surrogate-key");

/// The default `Cache-Control`.
pub(crate) const DEFAULT_CACHE_CONTROL: HeaderValue = HeaderValue::from_static("max-age=60");

/// Edges trust a TTL in this header also for requests with cookies, and do not pass it on. `public`
/// would also let other caches share the files behind an edge's password.
const SURROGATE_CONTROL: HeaderName = HeaderName::from_static("surrogate-control");

/// `Cache-Control` for versioned names, whose content never changes (RFC 8246).
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");

/// `CDN-Cache-Control` (RFC 9213).
const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// `Cache-Control` for the pages of a release: browsers revalidate each time, because purges do not
/// reach them.
const PAGE_CACHE_CONTROL: HeaderValue = HeaderValue::from_static("max-age=0");

/// `Cache-Control` for a 404: long enough to absorb many requests, short enough for new files to
/// appear soon.
const NOT_FOUND_TTL: HeaderValue = HeaderValue::from_static("max-age=5");

/// `Cache-Control` for live playlists and for segments that do not exist yet. A stale one would
/// stall the player.
const LIVE_TTL: HeaderValue = HeaderValue::from_static("max-age=1, must-revalidate");

/// `Surrogate-Control` has no `must-revalidate`, which allows all that `public` adds (RFC 9111 §3.5).
const SHARED_LIVE_TTL: HeaderValue = HeaderValue::from_static("public, max-age=1, must-revalidate");

/// The origin's rules for cache headers, in order.
#[derive(Debug)]
pub(crate) struct CacheHeaders {
    rules: Vec<HeaderRule>,
    default: HeaderValue,
}

#[derive(Debug)]
struct HeaderRule {
    path: PathPattern,
    cache_control: Option<HeaderValue>,
    surrogate_key: Option<HeaderValue>,
}

impl Default for CacheHeaders {
    fn default() -> Self {
        Self { rules: Vec::new(), default: DEFAULT_CACHE_CONTROL }
    }
}

impl CacheHeaders {
    /// `default` is the `Cache-Control` for paths without a rule.
    pub(crate) fn new(rules: &[Rule], default: HeaderValue) -> Result<Self, RunError> {
        let compile = |(index, rule): (usize, &Rule)| {
            let parse = |key: &'static str, text: &Option<String>| {
                let value = text.as_deref().map(HeaderValue::from_str).transpose();
                value.map_err(|source| RunError::Rule { index, key, source })
            };
            Ok(HeaderRule {
                path: rule.path.clone(),
                cache_control: parse("cache_control", &rule.cache_control)?,
                surrogate_key: parse("surrogate_key", &rule.surrogate_key)?,
            })
        };
        let rules = rules.iter().enumerate().map(compile).collect::<Result<_, RunError>>()?;
        Ok(Self { rules, default })
    }

    /// Adds the headers for the decoded `path`. The file may have its own `ttl` in seconds; rules
    /// override it.
    pub(crate) fn apply(&self, path: &str, ttl: Option<u32>, headers: &mut HeaderMap) {
        let matching = || self.rules.iter().filter(|rule| rule.path.matches(path));
        let rule = matching().find_map(|rule| rule.cache_control.as_ref());
        let cache_control = match (rule, ttl) {
            (None, Some(seconds)) => HeaderValue::try_from(format!("public, max-age={seconds}"))
                .expect("a number is visible ASCII"),
            (rule, _) => rule.unwrap_or(&self.default).clone(),
        };
        headers.insert(CACHE_CONTROL, cache_control);
        self.apply_tags(path, headers);
    }

    /// Adjusts the headers for a file of a release. Edges cache pages like any other response,
    /// because purges reach them. Rules apply to pages, but not to versioned names.
    pub(crate) fn apply_release(&self, path: &str, is_immutable: bool, headers: &mut HeaderMap) {
        if is_immutable {
            headers.insert(CACHE_CONTROL, IMMUTABLE);
        } else if !self.has_override(path) {
            headers.insert(CACHE_CONTROL, PAGE_CACHE_CONTROL);
            headers.insert(CDN_CACHE_CONTROL, self.default.clone());
        }
    }

    /// Adjusts the headers for a live playlist, unless a rule sets them.
    pub(crate) fn apply_live(&self, path: &str, headers: &mut HeaderMap) {
        if !self.has_override(path) {
            headers.insert(CACHE_CONTROL, LIVE_TTL);
        }
    }

    /// Adds the headers of a 404, with tags, so that it can be purged.
    pub(crate) fn apply_missing(&self, path: &str, headers: &mut HeaderMap) {
        headers.insert(CACHE_CONTROL, if is_stream_file(path) { LIVE_TTL } else { NOT_FOUND_TTL });
        self.apply_tags(path, headers);
    }

    fn has_override(&self, path: &str) -> bool {
        self.rules.iter().any(|rule| rule.cache_control.is_some() && rule.path.matches(path))
    }

    fn apply_tags(&self, path: &str, headers: &mut HeaderMap) {
        let matching = self.rules.iter().filter(|rule| rule.path.matches(path));
        if let Some(tags) = { matching }.find_map(|rule| rule.surrogate_key.as_ref()) {
            headers.insert(SURROGATE_KEY, tags.clone());
        }
    }
}

/// Declares that a file with a default TTL is the same for all clients, so that edges also cache it
/// for those with cookies.
pub(crate) fn declare_shared(headers: &mut HeaderMap) {
    let Some(ttl) = headers.get(CACHE_CONTROL) else { return };
    if *ttl == DEFAULT_CACHE_CONTROL {
        headers.insert(SURROGATE_CONTROL, DEFAULT_CACHE_CONTROL);
    } else if *ttl == LIVE_TTL {
        headers.insert(CACHE_CONTROL, SHARED_LIVE_TTL);
    }
}

/// Appends `tags` to `Surrogate-Key`.
pub(crate) fn add_tags(tags: &[String], headers: &mut HeaderMap) {
    let existing =
        headers.get(SURROGATE_KEY).and_then(|value| str::from_utf8(value.as_bytes()).ok());
    let all: Vec<&str> = existing.into_iter().chain(tags.iter().map(String::as_str)).collect();
    if let Ok(value) = HeaderValue::from_bytes(all.join(" ").as_bytes()) {
        headers.insert(SURROGATE_KEY, value);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http::header::{CACHE_CONTROL, HeaderValue};
    use meridian_config::origin::Rule;

    use super::{CDN_CACHE_CONTROL, CacheHeaders, SURROGATE_KEY, add_tags};
    use crate::error::RunError;

    fn rule(path: &str, cache_control: Option<&str>, surrogate_key: Option<&str>) -> Rule {
        Rule {
            path: path.parse().unwrap(),
            cache_control: cache_control.map(str::to_owned),
            surrogate_key: surrogate_key.map(str::to_owned),
        }
    }

    #[test]
    fn first_matching_rule_wins_for_each_field() {
        let rules = [
            rule("/img/*", None, Some("images")),
            rule("*.png", Some("max-age=5"), Some("png")),
            rule("/img/*", Some("max-age=7"), None),
        ];
        let caching = CacheHeaders::new(&rules, HeaderValue::from_static("max-age=60")).unwrap();
        let rows = [
            ("/img/a.png", None, "max-age=5", Some("images")),
            ("/img/a.gif", Some(9), "max-age=7", Some("images")),
            ("/a.png", None, "max-age=5", Some("png")),
            ("/", None, "max-age=60", None),
            ("/o/1", Some(9), "public, max-age=9", None),
        ];
        for (path, lifetime, cache_control, surrogate_key) in rows {
            let mut headers = HeaderMap::new();
            caching.apply(path, lifetime, &mut headers);
            assert_eq!(headers.get(CACHE_CONTROL).unwrap(), cache_control, "{path}");
            let tags = headers.get(SURROGATE_KEY).map(|value| value.to_str().unwrap());
            assert_eq!(tags, surrogate_key, "{path}");
        }
    }

    #[test]
    fn versioned_names_are_immutable_and_pages_are_kept_by_edges() {
        let rules = [rule("/told/*", Some("max-age=5"), Some("a b"))];
        let caching = CacheHeaders::new(&rules, HeaderValue::from_static("max-age=60")).unwrap();
        let year = "public, max-age=31536000, immutable";
        let rows = [
            ("/app.css", true, year, None),
            ("/told/app.css", true, year, None),
            ("/", false, "max-age=0", Some("max-age=60")),
            ("/told/", false, "max-age=5", None),
        ];
        for (path, is_immutable, browsers, edges) in rows {
            let mut headers = HeaderMap::new();
            caching.apply(path, None, &mut headers);
            caching.apply_release(path, is_immutable, &mut headers);
            assert_eq!(headers.get(CACHE_CONTROL).unwrap(), browsers, "{path}");
            let reported = headers.get(CDN_CACHE_CONTROL).map(|value| value.to_str().unwrap());
            assert_eq!(reported, edges, "{path}");
            add_tags(&["c".to_owned()], &mut headers);
            let tags = if path.starts_with("/told") { "a b c" } else { "c" };
            assert_eq!(headers.get(SURROGATE_KEY).unwrap(), tags, "{path}");
        }
    }

    #[test]
    fn names_rules_with_invalid_fields() {
        let rules = [rule("/a", Some("ok"), None), rule("/b", None, Some("a\nb"))];
        let refused = CacheHeaders::new(&rules, HeaderValue::from_static("no-store")).unwrap_err();
        assert!(matches!(refused, RunError::Rule { index: 1, key: "surrogate_key", .. }));
    }
}
