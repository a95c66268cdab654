//! The requests behind a row of the top list that are more than a plain GET for its path: those with
//! a query or cookies, and those without a cached result. An outage report judges each.
//!
//! # Invariants
//! - Queries stay in the edge's memory, like cache keys. Reports get only their parameter names.

use std::collections::HashMap;

use http::{HeaderMap, StatusCode, header};
use meridian_control_wire::traffic::{Cause, TopList, TopRow};

use crate::traffic::negotiation::parse_negotiation;
use crate::traffic::queries::Queries;
use crate::traffic::top_lists::TopLists;

/// Rows for each row of a top list, since a path can have many queries.
const ROWS_PER_PATH: u32 = 4;
/// Max bytes of a row. A longer request counts as unrecorded.
const MAX_ROW: usize = 2_048;

/// How a request was handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Handling {
    /// Its method is not cached.
    Method,
    /// The same, but the edge has answered it itself, like a purge or a preflight request.
    Local,
    Bypass,
    NotStored,
    /// It was the first with its query, for a path that was cached.
    NewQuery,
    /// It was a hit, perhaps on a variant for its own cookies. Their names are not recorded.
    HitWithCookies,
    Cached,
}

impl Handling {
    const ALL: [Self; 7] = [
        Self::Method,
        Self::Local,
        Self::Bypass,
        Self::NotStored,
        Self::NewQuery,
        Self::HitWithCookies,
        Self::Cached,
    ];

    /// For a GET or HEAD.
    pub(crate) fn classify_read(cause: Option<Cause>, method: &[u8], has_cookies: bool) -> Self {
        match cause {
            Some(Cause::Method) if method != b"HEAD" => Self::Method, // a function's fetch
            Some(Cause::Rule) => Self::Bypass,
            Some(Cause::NotStored) => Self::NotStored,
            Some(Cause::Query) => Self::NewQuery,
            None if has_cookies => Self::HitWithCookies,
            _ => Self::Cached,
        }
    }

    const fn code(self) -> &'static str {
        match self {
            Self::Method => "m",
            Self::Local => "l",
            Self::Bypass => "b",
            Self::NotStored => "n",
            Self::NewQuery => "q",
            Self::HitWithCookies => "h",
            Self::Cached => "c",
        }
    }
}

/// A request to record.
pub(crate) struct TargetSample<'a> {
    pub(crate) site: &'a str,
    pub(crate) host: &'a [u8],
    /// The host with its port.
    pub(crate) authority: &'a [u8],
    pub(crate) path: &'a [u8],
    pub(crate) query: &'a [u8],
    /// The names of its cookies, each followed by `;`.
    pub(crate) cookies: &'a [u8],
    /// The text of its `Negotiation`.
    pub(crate) negotiation: &'a [u8],
    pub(crate) handling: Handling,
}

/// Equal requests for one path.
#[derive(Debug, Clone)]
pub struct Target {
    pub requests: u64,
    pub handling: Handling,
    pub authority: String,
    pub cookies: Vec<String>,
    pub query: String,
    /// The negotiation headers that the response varied by. An empty value means that it was absent.
    pub negotiation: HeaderMap,
}

/// The recorded requests for one path.
#[derive(Debug, Clone, Default)]
pub struct PathTargets {
    pub targets: Vec<Target>,
    /// Requests that did not fit into the table.
    pub unrecorded: u64,
}

#[derive(Debug)]
pub struct Targets {
    by_path: TopLists,
    by_target: TopLists,
    pub queries: Queries,
}

impl Targets {
    pub(crate) fn new(paths: u32) -> Self {
        let rows = paths.saturating_mul(ROWS_PER_PATH);
        let mut by_target = TopLists::new(rows);
        by_target.max_name = MAX_ROW;
        Self { by_path: TopLists::new(paths), by_target, queries: Queries::new(rows) }
    }

    pub(crate) fn add(&self, sample: &TargetSample<'_>, requests: u64) {
        let TargetSample { site, host, authority, path, query, cookies, negotiation, handling } =
            *sample;
        let is_plain = query.is_empty() && cookies.is_empty() && negotiation.is_empty();
        if is_plain && handling == Handling::Cached {
            return;
        }
        let amounts = [(TopList::Requests, requests)];
        let code = handling.code().as_bytes();
        let name = [
            host,
            path,
            b" ",
            code,
            b" ",
            authority,
            b" ",
            cookies,
            b" ",
            query,
            b" ",
            negotiation,
        ];
        if site.len() + name.iter().map(|part| part.len()).sum::<usize>() < MAX_ROW {
            self.by_target.add(site, name, &amounts);
        }
        self.by_path.add(site, [host, path], &amounts);
    }

    /// The requests of one site or of all, by the name that their path has in the top list.
    pub fn read(&self, site: Option<&str>) -> HashMap<String, PathTargets> {
        // In the opposite order of `add`, so that a concurrent request does not seem unrecorded.
        let to_path = |(name, unrecorded)| (name, PathTargets { targets: Vec::new(), unrecorded });
        let mut paths: HashMap<_, _> = read_rows(&self.by_path, site).map(to_path).collect();
        for (row, requests) in read_rows(&self.by_target, site) {
            let Some((name, target)) = parse_row(&row, requests) else { continue };
            let path = paths.entry(name.to_owned()).or_default();
            path.unrecorded = path.unrecorded.saturating_sub(requests);
            path.targets.push(target);
        }
        paths
    }
}

/// Each row with the requests that it certainly had.
fn read_rows(lists: &TopLists, site: Option<&str>) -> impl Iterator<Item = (String, u64)> + use<> {
    let rows = lists.read(site, usize::MAX).remove(&TopList::Requests).unwrap_or_default();
    rows.into_iter().map(|TopRow { name, value, error }| (name, value - error))
}

fn parse_row(row: &str, requests: u64) -> Option<(&str, Target)> {
    let mut fields = row.splitn(6, ' ');
    let name = fields.next()?;
    let code = fields.next()?;
    let handling = Handling::ALL.into_iter().find(|handling| handling.code() == code)?;
    let authority = fields.next()?.to_owned();
    let cookies = fields.next()?.split_terminator(';').map(str::to_owned).collect();
    let query = fields.next()?.to_owned();
    let negotiation = parse_negotiation(fields.next()?);
    Some((name, Target { requests, handling, authority, cookies, query, negotiation }))
}

/// Whether a response is an HTML page; `None` if it does not show what its URL normally has.
pub fn is_html_page(status: StatusCode, headers: &HeaderMap) -> Option<bool> {
    is_html_type(status, headers.get(header::CONTENT_TYPE).map(|value| value.as_bytes()))
}

pub(crate) fn is_html_type(status: StatusCode, content_type: Option<&[u8]>) -> Option<bool> {
    let is_type = |name: &str| {
        let start = content_type.and_then(|value| value.get(..name.len()));
        start.is_some_and(|start| start.eq_ignore_ascii_case(name.as_bytes()))
    };
    match status.as_u16() {
        200 => content_type.map(|_| is_type("text/html") || is_type("application/xhtml+xml")),
        304 | 429 | 500.. => None,
        _ => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_do_not_fit_count_as_unrecorded() {
        let targets = Targets::new(8);
        let queries = (0..1_000).map(|index| format!("n={index}"));
        for query in queries.chain(["a".repeat(MAX_ROW), String::new()]) {
            let sample = TargetSample {
                site: "s",
                host: b"h",
                authority: b"h:8080",
                path: b"/a",
                query: query.as_bytes(),
                cookies: b"",
                negotiation: b"",
                handling: Handling::Cached,
            };
            targets.add(&sample, 1);
        }
        let path = &targets.read(Some("s"))["h/a"];
        assert_eq!((path.targets.len(), path.unrecorded), (32, 1_001 - 32));
    }
}
