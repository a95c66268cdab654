//! What the successful GETs for each path and query have shown: which are files rather than pages, and
//! which versions of styles and scripts are no longer in use.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_control_wire::traffic::{OTHER_NAME, TopList};

use crate::traffic::inputs::find_parameter_name;
use crate::traffic::top_lists::TopLists;

/// The query of such a file is a version. For others, such as images, it may select the content.
const VERSIONED_EXTENSIONS: [&str; 6] = [".css", ".js", ".mjs", ".ttf", ".woff", ".woff2"];

/// Min samples in a row of a new version, before it counts as a replacement.
const MIN_SAMPLES: u64 = 5;

#[derive(Debug, Clone, Copy, Default)]
struct QueryNote {
    is_html: Option<bool>,
    samples: u64,
    /// The numbers of its first and its last sample.
    first: u64,
    last: u64,
}

#[derive(Debug)]
pub struct Queries {
    rows: TopLists<QueryNote>,
    samples: AtomicU64,
}

impl Queries {
    pub(crate) fn new(rows: u32) -> Self {
        Self { rows: TopLists::new(rows), samples: AtomicU64::new(0) }
    }

    pub(crate) fn add(&self, site: &str, [host, path, query]: [&[u8]; 3], is_html: Option<bool>) {
        let name = [host, path, b"?", query];
        let number = self.samples.fetch_add(1, Ordering::Relaxed);
        self.rows.add(site, name, &[(TopList::Requests, 1)]);
        self.rows.update_note(site, name, |note| QueryNote {
            is_html: note.is_html.max(is_html),
            samples: note.samples + 1,
            first: if note.samples == 0 { number } else { note.first },
            last: number,
        });
    }

    /// Whether a client has received HTML for this URL. `None`: no sample has shown its type.
    pub(crate) fn is_html(&self, site: &str, [host, path, query]: [&[u8]; 3]) -> Option<bool> {
        self.rows.find_note(site, [host, path, b"?", query])?.is_html
    }

    /// The queries by the site, a space, the host and the path.
    pub fn read(&self) -> HashMap<String, PathQueries> {
        let mut paths = HashMap::<_, PathQueries>::new();
        for (name, note) in self.rows.read_notes() {
            let Some((path, query)) = name.split_once('?') else { continue };
            let queries = paths.entry(path.to_owned()).or_default();
            queries.notes.insert(query.to_owned(), note);
            if note.samples >= MIN_SAMPLES
                && VERSIONED_EXTENSIONS.iter().any(|end| path.ends_with(end))
            {
                queries.newest = queries.newest.take().max(Some((note.first, query.to_owned())));
            }
        }
        paths
    }
}

/// The queries of one path, including the empty one.
#[derive(Debug, Default)]
pub struct PathQueries {
    notes: HashMap<String, QueryNote>,
    /// The first sample and the query of the newest version.
    newest: Option<(u64, String)>,
}

impl PathQueries {
    /// Whether `query` has had content, but never HTML. Samples of hits may lack the type.
    pub fn is_file(&self, query: &str, is_cached_as_file: bool) -> bool {
        self.notes
            .get(query)
            .and_then(|note| note.is_html)
            .map_or(is_cached_as_file, |is_html| !is_html)
    }

    /// The query that clients now send in place of `query`.
    pub fn find_replacement(&self, query: &str) -> Option<&str> {
        let (first, newest) = self.newest.as_ref()?;
        let is_replaced = self.notes.get(query)?.last < *first
            && format_parameter_names(query) == format_parameter_names(newest);
        is_replaced.then_some(newest)
    }
}

/// The names in `query`, such as `?q&page`.
pub fn format_parameter_names(query: &str) -> String {
    let mut names = String::new();
    for parameter in query.split('&').filter(|part| !part.is_empty()) {
        names.push(if names.is_empty() { '?' } else { '&' });
        names.push_str(find_parameter_name(parameter).unwrap_or(OTHER_NAME));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_is_no_longer_requested_is_replaced() {
        for (path, versions, want) in [
            ("/a.css", "1122222", Some("v=2")),
            ("/a.css", "12222233333", Some("v=3")),
            ("/a.css", "1222122", None),
            ("/a.css", "112", None),
            ("/a.png", "1122222", None),
        ] {
            let queries = Queries::new(8);
            for version in versions.bytes() {
                queries.add("s", [b"h", path.as_bytes(), &[b'v', b'=', version]], Some(false));
            }
            let found = &queries.read()[&format!("s h{path}")];
            assert_eq!(found.find_replacement("v=1"), want, "{path} {versions}");
        }
    }
}
