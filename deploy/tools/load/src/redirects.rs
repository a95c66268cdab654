//! Which redirects the clients follow, and how a chain of them is counted.
//!
//! # Invariants
//! - Each request of a chain is counted, because the cache and the origin see each.
//! - All responses of an endless chain are errors: none of them gives a client anything.

use http::StatusCode;
use url::Url;

use crate::crawl::resolve_url;

/// Browsers give up after this many in a row.
pub(crate) const MAX_REDIRECTS: usize = 20;

/// What became of a redirect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// It has this `Location`, and was not followed.
    To(Box<str>),
    Followed,
    Endless,
}

impl Redirect {
    /// `None` unless the response is a redirect.
    pub(crate) fn from_response<'a>(
        status: StatusCode,
        find_location: impl FnOnce() -> Option<&'a str>,
    ) -> Option<Self> {
        if !status.is_redirection() || status == StatusCode::NOT_MODIFIED {
            return None;
        }
        Some(Self::To(find_location()?.into()))
    }
}

/// The path that a redirect from `path` leads to. `None` if it leaves the site, or only changes to
/// HTTPS: a run has one scheme, so that would look like a loop.
pub(crate) fn resolve_redirect(site: &Url, path: &str, location: &str) -> Option<String> {
    let next = resolve_url(site, path, location)?;
    let is_https = location.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
    if is_https && site.scheme() == "http" && next == path {
        return None;
    }
    Some(next)
}

#[cfg(test)]
mod tests {
    use super::resolve_redirect;

    #[test]
    fn follows_only_redirects_that_a_run_can_request() {
        let rows = [
            ("http://a.example/", "b?c", Some("/b?c")),
            ("http://a.example/", "/a", Some("/a")),
            ("http://a.example/", "https://a.example/b", Some("/b")),
            ("http://a.example/", "HTTPS://a.example/a", None),
            ("https://a.example/", "https://a.example/a", Some("/a")),
            ("http://a.example/", "//b.example/b", None),
        ];
        for (site, location, want) in rows {
            let next = resolve_redirect(&site.parse().unwrap(), "/a", location);
            assert_eq!(next.as_deref(), want, "{site} {location}");
        }
    }
}
