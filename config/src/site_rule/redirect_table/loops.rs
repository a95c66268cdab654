//! Finds duplicates and loops, by following redirects as an edge and a browser would.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};

use crate::site_rule::redirect_table::entry::{Entry, strip_port};

/// Max length of a redirect chain before it is reported as a loop. Browsers have the same limit.
const MAX_HOPS: usize = 20;

/// Max sets of hosts for which a possible loop is reported.
const MAX_POSSIBLE_LOOPS: usize = 16;

/// A loop that exists if the table also applies to all `hosts`.
#[derive(Debug)]
pub(super) struct PossibleLoop {
    pub(super) line: usize,
    /// Each with its port, unless that is the default one.
    pub(super) hosts: BTreeSet<String>,
}

impl PossibleLoop {
    pub(super) fn format_hosts(&self) -> String {
        Vec::from_iter(self.hosts.iter().map(String::as_str)).join(" and ")
    }
}

/// A URL without its fragment. An empty scheme or host stands for that of the client's request.
#[derive(Debug, Clone, Copy)]
struct Url<'e> {
    scheme: &'e str,
    host: &'e str,
    path: &'e str,
    query: Option<&'e str>,
}

impl<'e> Url<'e> {
    fn parse(text: &'e str) -> Self {
        let text = text.split('#').next().unwrap_or_default();
        let (text, query) = text.split_once('?').map_or((text, None), |(a, b)| (a, Some(b)));
        if text.starts_with('/') {
            return Self { scheme: "", host: "", path: text, query };
        }
        let absolute = text.split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        let (scheme, text) = absolute.unwrap_or(("", text));
        let (host, path) = text.split_at(text.find('/').unwrap_or_default());
        let default_port = if scheme == "https" { ":443" } else { ":80" };
        Self { scheme, host: host.strip_suffix(default_port).unwrap_or(host), path, query }
    }
}

/// The index of the entry for each host, normalized path and query.
struct Sources<'e> {
    entries: &'e [Entry],
    indexes: HashMap<(&'e str, Cow<'e, str>, &'e str), usize>,
}

/// Rejects duplicates and certain loops. `lines` has the line of each entry.
pub(super) fn check_entries(
    entries: &[Entry],
    lines: &[usize],
) -> Result<Vec<PossibleLoop>, String> {
    let line = |index: usize| lines.get(index).copied().unwrap_or_default();
    let mut sources = Sources { entries, indexes: HashMap::with_capacity(entries.len()) };
    let mut hosts = HashSet::from([""]);
    for (index, entry) in entries.iter().enumerate() {
        let Url { host, path, query, .. } = Url::parse(&entry.from);
        if !host.is_empty() {
            hosts.insert(host);
        }
        let key = (host, normalize_path(path), query.unwrap_or_default());
        let differs = |other: &Entry| other.to != entry.to || other.status != entry.status;
        if let Some(first) = sources.indexes.insert(key, index)
            && entries.get(first).is_some_and(differs)
        {
            return Err(format!(
                "line {} has the same source as line {}",
                line(index),
                line(first)
            ));
        }
    }
    let mut possible = Vec::<PossibleLoop>::new();
    for (index, entry) in entries.iter().enumerate() {
        let Some(chain) = sources.find_loop(Url::parse(&entry.from)) else { continue };
        if chain.iter().all(|url| hosts.contains(url.host)) {
            return Err(format!("line {} leads to a redirect loop", line(index)));
        }
        let visited = chain.iter().filter(|url| !url.host.is_empty());
        let hosts = visited.map(|url| url.host.to_owned()).collect();
        if possible.len() < MAX_POSSIBLE_LOOPS && possible.iter().all(|known| known.hosts != hosts)
        {
            possible.push(PossibleLoop { line: line(index), hosts });
        }
    }
    Ok(possible)
}

impl<'e> Sources<'e> {
    /// The URLs that a client requests from `start` on, if they do not end.
    fn find_loop(&self, start: Url<'e>) -> Option<Vec<Url<'e>>> {
        let mut chain = vec![start];
        let mut url = start;
        while chain.len() <= MAX_HOPS {
            let next = self.find_target(url)?;
            // An edge does not redirect a client that is already at the target.
            let is_same = next.scheme == url.scheme
                && next.host == url.host
                && next.path == normalize_path(url.path)
                && next.query == url.query;
            if is_same {
                return (chain.len() == 1).then_some(chain);
            }
            chain.push(next);
            url = next;
        }
        Some(chain)
    }

    /// The target of the most specific entry for `url`.
    fn find_target(&self, url: Url<'e>) -> Option<Url<'e>> {
        let host = strip_port(url.host);
        let path = normalize_path(url.path);
        let query = url.query.unwrap_or_default();
        let mut candidates = vec![(host, query), ("", query), (host, ""), ("", "")];
        candidates.dedup();
        let (matched, index) = candidates.into_iter().find_map(|(host, query)| {
            Some((query, *self.indexes.get(&(host, path.clone(), query))?))
        })?;
        let target = Url::parse(&self.entries.get(index)?.to);
        let query = target.query.or(url.query.filter(|_| matched.is_empty()));
        let base = if target.scheme.is_empty() { url } else { target };
        Some(Url { path: target.path, query, ..base })
    }
}

/// Normalizes percent-encodings and dot segments as edges do (RFC 3986 §6.2.2).
fn normalize_path(path: &str) -> Cow<'_, str> {
    if !path.contains('%') && !path.contains("/.") {
        return path.into();
    }
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or(("", part));
        match u8::from_str_radix(digits, 16) {
            Ok(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                decoded.push(byte.into());
            }
            Ok(byte) => decoded += &format!("%{byte:02X}"),
            Err(_) => decoded += &format!("%{digits}"),
        }
        decoded += rest;
    }
    let mut segments = Vec::new();
    for segment in decoded.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments.extend((decoded.ends_with("/.") || decoded.ends_with("/..")).then_some(""));
    format!("/{}", segments.join("/")).into()
}
