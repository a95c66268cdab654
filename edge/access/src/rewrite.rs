//! Rewrites the path of a request for the cache key and the origin.

use meridian_config::site_rule::When;

use crate::target::{PrefixMap, RequestUrl, Template, join_query, split_query};

/// The rewrite of a rule.
#[derive(Debug)]
pub struct Rewrite(Template);

impl Rewrite {
    /// Compiles a validated config with its rule's conditions. `None` cancels the rewrite of
    /// earlier rules.
    pub fn new(config: &str, when: &When) -> Option<Self> {
        (!config.is_empty()).then(|| Self(Template::new(config, when)))
    }

    /// The rewritten path and query.
    pub fn target(&self, url: &RequestUrl<'_>) -> String {
        self.0.expand(url)
    }

    /// The start of every rewritten path.
    pub fn find_start(&self) -> &str {
        self.0.find_start()
    }

    /// Whether the rewritten path depends on the query.
    pub fn has_query_in_path(&self) -> bool {
        self.0.has_query_in_path()
    }

    /// The prefixes that it replaces, for the patterns to which it does nothing else.
    pub fn list_prefixes(&self) -> Vec<PrefixMap> {
        self.0.list_prefixes()
    }

    /// Client request targets that may be rewritten to `target`, a link in the response to `url`;
    /// best guess first. Other rules may apply to them, so the caller must check each.
    pub fn guess_sources(&self, url: &RequestUrl<'_>, target: &str) -> Vec<String> {
        let rewritten = self.target(url);
        let (new_path, _) = split_query(&rewritten);
        let (path, query) = split_query(target);
        // `/docs` and `/docs/*` are often two rules, and origins redirect from one to the other.
        let sibling = if path.strip_suffix('/') == Some(new_path) {
            Some(join_query(&format!("{}/", url.path), query))
        } else if new_path.strip_suffix('/') == Some(path) {
            url.path.strip_suffix('/').map(|path| join_query(path, query))
        } else {
            None
        };
        let sources = sibling.into_iter().chain(self.0.invert(url, target));
        sources.filter(|source| source.starts_with('/')).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_the_client_target_of_a_link() {
        let rows = [
            // pattern, rewrite, the client's path, link, first guess
            ("/a/*", "/b/$1", "/a/x", "/b/y/z?q", Some("/a/y/z?q")),
            ("/a/*", "/b/$1", "/a/x", "/c/y", None),
            ("/api/*", "/$1", "/api/x", "/login", Some("/api/login")),
            ("/api/*", "/$1", "/api/x", "/api/login", None),
            ("/api/*", "/$1", "/api/x", "/api", None),
            ("/api/*", "/$1", "/api/api", "/api/", Some("/api/api/")),
            ("/*", "/site/$1", "/x", "/site/y", Some("/y")),
            ("/*", "/$1.html", "/x", "/y.html", Some("/y")),
            ("/*/*", "/$2/$1", "/a/b", "/c/d", Some("/d/c")),
            ("/*/p/*", "/p/$2", "/de/p/x", "/p/y", Some("/de/p/y")),
            ("*.html", "/$host$path", "/x.html", "/h/y.html", Some("/y.html")),
            ("/app/*", "/index.html", "/app/x", "/index.html?q", Some("/app/x?q")),
            ("/docs", "/manual", "/docs", "/manual/", Some("/docs/")),
            ("/docs/", "/manual/", "/docs/", "/manual?q", Some("/docs?q")),
            ("/p/*", "/i.php?p=$1&$query", "/p/x", "/i.php?p=y&q=1", Some("/p/y?q=1")),
            ("/p/*", "/i.php?p=$1&$query", "/p/x", "/i.php?p=y", Some("/p/y")),
            ("*", "/v2$path", "/x", "/v20", None),
        ];
        for (pattern, to, path, link, want) in rows {
            let rewrite =
                Rewrite::new(to, &When { path: vec![pattern.parse().unwrap()], ..When::default() })
                    .unwrap();
            let asked = RequestUrl { scheme: "http", host: "h", path, query: None };
            let sources = rewrite.guess_sources(&asked, link);
            assert_eq!(sources.first().map(String::as_str), want, "{pattern} to {to}: {link}");
        }
    }
}
