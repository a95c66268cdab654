//! Builds the `Location` of a redirect.

use http::{HeaderValue, StatusCode};
use meridian_config::site_rule::When;
use meridian_config::site_rule::redirect::Redirect as Config;

use crate::target::{RequestUrl, Template};

/// The redirect of a rule.
#[derive(Debug)]
pub struct Redirect {
    /// The HTTP status code.
    pub status: StatusCode,
    to: Template,
}

impl Redirect {
    /// Compiles a validated config with its rule's conditions. `None` cancels the redirect of
    /// earlier rules.
    pub fn new(config: &Config, when: &When) -> Option<Self> {
        let status = StatusCode::from_u16(config.status).unwrap_or(StatusCode::FOUND);
        (!config.to.is_empty()).then(|| Self { status, to: Template::new(&config.to, when) })
    }

    /// The `Location` for a request. `None` if it equals the request's URL, so that a rule can
    /// redirect all other URLs to one.
    pub fn location(&self, url: &RequestUrl<'_>) -> Option<HeaderValue> {
        let location = self.to.expand(url);
        if is_same_url(&location, url) {
            None
        } else {
            HeaderValue::from_bytes(location.as_bytes()).ok()
        }
    }
}

/// Whether `location` is the requested URL.
pub(crate) fn is_same_url(location: &str, url: &RequestUrl<'_>) -> bool {
    let is_absolute = !location.starts_with('/');
    let target = match is_absolute.then(|| location.split_once("://")).flatten() {
        None => location,
        Some((scheme, rest)) => {
            let (host, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            let port = if scheme == "https" { ":443" } else { ":80" };
            let normalize =
                |host: &str| host.strip_suffix(port).unwrap_or(host).to_ascii_lowercase();
            if scheme != url.scheme || normalize(host) != normalize(url.host) {
                return false;
            }
            target
        }
    };
    let target = target.split('#').next().unwrap_or_default();
    let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
    let path = if path.is_empty() { "/" } else { path };
    path == url.path && query == url.query
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redirect(to: &str, path: &str) -> Redirect {
        let config = Config { to: to.to_owned(), status: 301 };
        Redirect::new(&config, &When { path: vec![path.parse().unwrap()], ..When::default() })
            .unwrap()
    }

    #[test]
    fn clients_are_sent_where_the_rule_says() {
        let rows = [
            // to, path pattern, target, where it leads
            ("/new", "/old", "/old", "/new"),
            ("/new/$1", "/old/*", "/old/a/b", "/new/a/b"),
            ("/$2/$1", "/*/*", "/a/b", "/b/a"),
            ("https://store.example/$1", "/shop/*", "/shop/x", "https://store.example/x"),
            ("https://www.$host$path", "*", "/a", "https://www.shop.example:81/a"),
            ("/new", "/old", "/old?a=1&b", "/new?a=1&b"), // the query stays
            ("/new?", "/old", "/old?a=1", "/new"),
            ("/new?x=1", "/old", "/old?a=1", "/new?x=1"),
            ("/new?x=1&$query", "/old", "/old?a=1", "/new?x=1&a=1"),
            ("/new#top", "/old", "/old?a=1", "/new?a=1#top"),
            ("/a$$b", "/old", "/old", "/a$b"),
            // What a client writes names no other host.
            ("/$1", "/old/*", "/old//evil.example/", "/evil.example/"),
            ("/$1", "/old/*", "/old/\\evil.example", "/evil.example"),
            ("$path/", "*", "//evil.example", "/evil.example/"),
        ];
        for (to, pattern, target, want) in rows {
            let (path, query) = match target.split_once('?') {
                Some((path, query)) => (path, Some(query)),
                None => (target, None),
            };
            let asked = RequestUrl { scheme: "http", host: "shop.example:81", path, query };
            let found = redirect(to, pattern).location(&asked).unwrap();
            assert_eq!(found.to_str().unwrap(), want, "{to} for {target}");
        }
    }

    #[test]
    fn a_url_in_the_query_causes_no_redirect_loop() {
        let query = Some("next=https://example.org/");
        let url = RequestUrl { scheme: "https", host: "example.com", path: "/login", query };
        assert_eq!(redirect("/login", "*").location(&url), None);
    }

    #[test]
    fn clients_that_are_there_stay() {
        let asked =
            RequestUrl { scheme: "https", host: "Www.Example", path: "/a", query: Some("b") };
        for (to, stays) in [
            ("https://www.example$path", true),
            ("https://www.example:443$path", true),
            ("http://www.example$path", false),
            ("https://example$path", false),
            ("/a", true),
            ("/a#top", true),
            ("/a?", false),
            ("/b", false),
        ] {
            assert_eq!(redirect(to, "*").location(&asked).is_none(), stays, "{to}");
        }
    }
}
