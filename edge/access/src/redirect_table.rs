//! A table of exact redirects. A lookup costs the same for any size.

use std::collections::HashMap;

use foldhash::fast::FixedState;
use http::{HeaderValue, StatusCode};
use meridian_config::site_rule::redirect_table::RedirectTable as Config;

use crate::redirect::is_same_url;
use crate::target::{RequestUrl, join_query, split_query};

/// The redirects of a rule, by their path.
#[derive(Debug)]
pub struct RedirectTable(HashMap<Box<str>, HashMap<Source, Target, FixedState>, FixedState>);

/// The host and the query that a redirect requires. Each may be empty, and then matches any.
type Source = (Box<str>, Box<str>);

#[derive(Debug)]
struct Target {
    to: Box<str>,
    status: StatusCode,
}

impl RedirectTable {
    /// Compiles the table. `normalize` normalizes a path as in cache keys.
    pub fn new(config: &Config, normalize: impl Fn(&str) -> String) -> Self {
        let mut table = Self(HashMap::default());
        for entry in config.list_entries() {
            let (host, target) = entry.from.split_at(entry.from.find('/').unwrap_or_default());
            let (path, query) = split_query(target);
            let status = StatusCode::from_u16(entry.status).unwrap_or(StatusCode::FOUND);
            let source = (host.into(), query.unwrap_or_default().into());
            let sources = table.0.entry(normalize(path).into()).or_default();
            sources.insert(source, Target { to: entry.to.into(), status });
        }
        table
    }

    /// Whether any row has this path.
    pub fn has_path(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// The status and `Location` for a request, from the most specific row. The request's query is
    /// appended, unless the row has one. An empty query in the target only drops it.
    pub fn find_redirect(&self, url: &RequestUrl<'_>) -> Option<(StatusCode, HeaderValue)> {
        let sources = self.0.get(url.path)?;
        let host = url.host.rsplit_once(':').filter(|_| !url.host.ends_with(']'));
        let host =
            host.map_or(url.host, |(name, _)| name).trim_end_matches('.').to_ascii_lowercase();
        let query = url.query.unwrap_or_default();
        let candidates = [(&*host, query), ("", query), (&*host, ""), ("", "")];
        let (matched_query, Target { to, status }) = candidates
            .into_iter()
            .find_map(|(host, query)| Some((query, sources.get(&(host.into(), query.into()))?)))?;
        let (to, fragment) = to.split_at(to.find('#').unwrap_or(to.len()));
        let query = url.query.filter(|_| matched_query.is_empty() && !to.contains('?'));
        let to = to.strip_suffix('?').filter(|path| !path.contains('?')).unwrap_or(to);
        let location = join_query(to, query) + fragment;
        let value = HeaderValue::from_bytes(location.as_bytes())
            .ok()
            .filter(|_| !is_same_url(&location, url));
        Some((*status, value?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_row_applies() {
        let text =
            "/a,/any#top\n/a?id=1,/one,301\nhttp://b.example/a,/of-b?\n/c,https://c.example/c";
        let table = RedirectTable::new(&text.parse().unwrap(), str::to_owned);
        let rows = [
            ("a.example", "/a?x=1", Some("302 /any?x=1#top")),
            ("b.example", "/a?id=1", Some("301 /one")),
            ("B.example:8080", "/a?x=1", Some("302 /of-b")),
            ("a.example", "/a/", None),
            ("c.example", "/c", None),
        ];
        for (host, target, want) in rows {
            let (path, query) = split_query(target);
            let found = table.find_redirect(&RequestUrl { scheme: "https", host, path, query });
            let found =
                found.map(|(status, to)| format!("{} {}", status.as_u16(), to.to_str().unwrap()));
            assert_eq!(found.as_deref(), want, "{host}{target}");
        }
    }
}
