//! Counts requests and body bytes by path and by client.
//!
//! The client is the last member of `CDN-Loop` (RFC 8586): the edge that sent the request.
//!
//! # Invariants
//! - A request is counted before it is served or a fault applies; its bytes are counted as they are
//!   sent.
//! - Totals stay exact if there are more paths or edges than can be counted separately.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::HeaderMap;
use meridian_edge_semantics::cdn_loop::find_last_node;
use parking_lot::Mutex;
use serde::Serialize;

/// The name for clients without `CDN-Loop`.
const DIRECT: &str = "direct";
/// The name for edges beyond the limit.
const OTHER: &str = "other";
/// Max length of a pseudonym: same as for a node's name.
const MAX_PSEUDONYM: usize = 63;

/// The counters of one edge for one path.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    requests: AtomicU64,
    body_bytes: AtomicU64,
    /// The edge's totals over all paths.
    total: Option<Arc<Counters>>,
}

impl Counters {
    fn record_request(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        if let Some(total) = &self.total {
            total.record_request();
        }
    }

    pub(crate) fn record_bytes(&self, bytes: u64) {
        self.body_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(total) = &self.total {
            total.record_bytes(bytes);
        }
    }
}

/// Index of an edge in [`Table::edges`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct EdgeIndex(u32);

#[derive(Debug, Default)]
struct Table {
    indices: HashMap<Box<str>, EdgeIndex>,
    edges: Vec<(Box<str>, Arc<Counters>)>,
    /// Counters by path and query. Sorted, so that all queries of a path are adjacent.
    paths: BTreeMap<Box<str>, Vec<(EdgeIndex, Arc<Counters>)>>,
    /// The path limit was reached, so some paths appear only in the totals.
    overflowed: bool,
}

/// All counts of an origin.
#[derive(Debug)]
pub(crate) struct RequestCounts {
    table: Mutex<Table>,
    max_paths: usize,
    max_edges: usize,
}

/// The response to `GET /v1/requests`.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Report {
    path: Option<String>,
    requests: u64,
    body_bytes: u64,
    by: BTreeMap<String, EdgeCounts>,
}

/// One edge's part of a [`Report`].
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct EdgeCounts {
    requests: u64,
    body_bytes: u64,
}

/// The path was not counted, possibly because of the limit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotCounted {
    pub(crate) limit: usize,
}

impl RequestCounts {
    pub(crate) fn new(max_paths: usize, max_edges: usize) -> Self {
        Self { table: Mutex::default(), max_paths, max_edges }
    }

    /// Counts a request for `target`, a path with its query, and returns the counter for its bytes.
    pub(crate) fn record_request(&self, target: &str, headers: &HeaderMap) -> Arc<Counters> {
        let by = last_pseudonym(headers).unwrap_or(DIRECT);
        let mut table = self.table.lock();
        let (edge, total) = table.edge_entry(by, self.max_edges);
        let counters = table.path_entry(target, self.max_paths).map(|by_edge| {
            let existing = by_edge.iter().find(|(index, _)| *index == edge);
            if let Some((_, counters)) = existing {
                return Arc::clone(counters);
            }
            let counters =
                Arc::new(Counters { total: Some(Arc::clone(&total)), ..Counters::default() });
            by_edge.push((edge, Arc::clone(&counters)));
            counters
        });
        drop(table);
        let counters = counters.unwrap_or(total);
        counters.record_request();
        counters
    }

    /// The counts for `path`: for that exact target if it has a query, else for all its queries.
    /// Without `path`, the totals.
    pub(crate) fn report(&self, path: Option<&str>) -> Result<Report, NotCounted> {
        let table = self.table.lock();
        let mut report = Report { path: path.map(str::to_owned), ..Report::default() };
        let Some(path) = path else {
            for (name, counters) in &table.edges {
                report.add(name, counters);
            }
            return Ok(report);
        };
        let mut found = false;
        for by_edge in table.entries_for(path) {
            found = true;
            for (EdgeIndex(index), counters) in by_edge {
                let index = usize::try_from(*index).unwrap_or(usize::MAX);
                if let Some((name, _)) = table.edges.get(index) {
                    report.add(name, counters);
                }
            }
        }
        if found || !table.overflowed {
            Ok(report)
        } else {
            Err(NotCounted { limit: self.max_paths })
        }
    }
}

impl Table {
    fn edge_entry(&mut self, name: &str, max: usize) -> (EdgeIndex, Arc<Counters>) {
        let has_capacity = self.edges.len() < max || [DIRECT, OTHER].contains(&name);
        let name = if has_capacity || self.indices.contains_key(name) { name } else { OTHER };
        let next = EdgeIndex(u32::try_from(self.edges.len()).unwrap_or(u32::MAX));
        let index = match self.indices.get(name) {
            Some(index) => *index,
            None => {
                self.indices.insert(name.into(), next);
                self.edges.push((name.into(), Arc::default()));
                next
            }
        };
        let position = usize::try_from(index.0).unwrap_or(usize::MAX);
        let total = self.edges.get(position).map(|(_, total)| Arc::clone(total));
        (index, total.unwrap_or_default())
    }

    fn path_entry(
        &mut self,
        target: &str,
        max: usize,
    ) -> Option<&mut Vec<(EdgeIndex, Arc<Counters>)>> {
        if !self.paths.contains_key(target) {
            if self.paths.len() >= max {
                self.overflowed = true;
                return None;
            }
            self.paths.insert(target.into(), Vec::with_capacity(1));
        }
        self.paths.get_mut(target)
    }

    fn entries_for<'t>(
        &'t self,
        path: &str,
    ) -> impl Iterator<Item = &'t Vec<(EdgeIndex, Arc<Counters>)>> {
        let queries = (!path.contains('?')).then(|| {
            let first = format!("{path}?");
            let end = format!("{path}@"); // '@' follows '?' in ASCII
            let bounds = (Bound::Included(&*first), Bound::Excluded(&*end));
            self.paths.range::<str, _>(bounds).map(|(_, by_edge)| by_edge)
        });
        self.paths.get(path).into_iter().chain(queries.into_iter().flatten())
    }
}

impl Report {
    fn add(&mut self, name: &str, counters: &Counters) {
        let requests = counters.requests.load(Ordering::Relaxed);
        let body_bytes = counters.body_bytes.load(Ordering::Relaxed);
        self.requests += requests;
        self.body_bytes += body_bytes;
        let entry = self.by.entry(name.to_owned()).or_default();
        entry.requests += requests;
        entry.body_bytes += body_bytes;
    }
}

/// The name of the edge that sent the request.
fn last_pseudonym(headers: &HeaderMap) -> Option<&str> {
    let name = str::from_utf8(find_last_node(headers)?).unwrap_or_default();
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    Some(if is_name && name.len() <= MAX_PSEUDONYM { name } else { OTHER })
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use meridian_edge_semantics::cdn_loop::CDN_LOOP;

    use super::{NotCounted, RequestCounts, last_pseudonym};

    fn name_senders(lines: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(CDN_LOOP, line.parse().unwrap());
        }
        headers
    }

    fn counted(counts: &RequestCounts, path: Option<&str>) -> String {
        serde_json::to_string(&counts.report(path).unwrap()).unwrap()
    }

    #[test]
    fn identifies_edges_by_the_last_pseudonym() {
        let long = "x".repeat(64);
        let rows: [(&[&str], Option<&str>); 7] = [
            (&[], None),
            (&["fra-1; id=00ff"], Some("fra-1")),
            (&["iad-1; id=00fe, fra-1 ;id=00ff"], Some("fra-1")),
            (&["iad-1", "fra-1"], Some("fra-1")),
            (&["fra-1; note=\"a, b\""], Some("fra-1")),
            (&["a b"], Some("other")),
            (&[&long], Some("other")),
        ];
        for (lines, want) in rows {
            assert_eq!(last_pseudonym(&name_senders(lines)), want, "{lines:?}");
        }
    }

    #[test]
    fn counts_by_path_and_edge() {
        let counts = RequestCounts::new(10, 10);
        counts.record_request("/a", &name_senders(&["fra-1"])).record_bytes(5);
        counts.record_request("/a", &name_senders(&["fra-1"])).record_bytes(7);
        counts.record_request("/a?q=1", &name_senders(&["iad-1"])).record_bytes(1);
        counts.record_request("/ab", &name_senders(&[])).record_bytes(100);
        assert_eq!(
            counted(&counts, Some("/a")),
            r#"{"path":"/a","requests":3,"body_bytes":13,"by":{"fra-1":{"requests":2,"body_bytes":12},"iad-1":{"requests":1,"body_bytes":1}}}"#
        );
        assert_eq!(
            counted(&counts, Some("/a?q=1")),
            r#"{"path":"/a?q=1","requests":1,"body_bytes":1,"by":{"iad-1":{"requests":1,"body_bytes":1}}}"#
        );
        assert_eq!(
            counted(&counts, Some("/b")),
            r#"{"path":"/b","requests":0,"body_bytes":0,"by":{}}"#
        );
        assert!(
            counted(&counts, None).starts_with(r#"{"path":null,"requests":4,"body_bytes":113"#)
        );
    }

    #[test]
    fn counts_paths_and_edges_beyond_the_limit_together() {
        let counts = RequestCounts::new(2, 2);
        for (target, edge) in [("/a", "e1"), ("/b", "e2"), ("/c", "e3")] {
            counts.record_request(target, &name_senders(&[edge])).record_bytes(1);
        }
        assert_eq!(counts.report(Some("/c")).unwrap_err(), NotCounted { limit: 2 });
        assert_eq!(
            counted(&counts, None),
            r#"{"path":null,"requests":3,"body_bytes":3,"by":{"e1":{"requests":1,"body_bytes":1},"e2":{"requests":1,"body_bytes":1},"other":{"requests":1,"body_bytes":1}}}"#
        );
    }
}
