//! The list of served paths, in pages (`GET /v1/paths` of the admin listener).
//!
//! # Invariants
//! - Paths are sorted and escaped as in requests; each is on one page.
//! - Memory is limited to one page.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

/// Paths per page.
const PAGE_SIZE: usize = 1_000;

/// One page.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Listing {
    pub(crate) paths: Vec<Entry>,
    /// Value of `?after=` for the next page; `None` on the last page.
    next: Option<String>,
}

/// A path with its query, and the size of its content.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Entry {
    pub(crate) path: String,
    size: u64,
}

/// Accepts paths in any order, and keeps the first page after `after`.
#[derive(Debug)]
pub(crate) struct PageCollector<'a> {
    after: Option<&'a str>,
    entries: BTreeMap<String, u64>,
    page_size: usize,
}

impl<'a> PageCollector<'a> {
    pub(crate) fn new(after: Option<&'a str>) -> Self {
        Self { after, entries: BTreeMap::new(), page_size: PAGE_SIZE }
    }

    pub(crate) fn offer(&mut self, path: &str, size: u64) {
        let is_after = self.after.is_none_or(|after| path > after);
        // One extra entry shows that there is a next page.
        let is_full = self.entries.len() > self.page_size;
        let is_past_end = || self.entries.last_key_value().is_some_and(|(last, _)| *path > **last);
        if !is_after || is_full && is_past_end() {
            return;
        }
        self.entries.insert(path.to_owned(), size);
        if self.entries.len() > self.page_size + 1 {
            self.entries.pop_last();
        }
    }

    pub(crate) fn into_page(mut self) -> Listing {
        let has_more = self.entries.len() > self.page_size;
        if has_more {
            self.entries.pop_last();
        }
        let last = self.entries.last_key_value().filter(|_| has_more);
        let next = last.map(|(path, _)| utf8_percent_encode(path, NON_ALPHANUMERIC).to_string());
        let paths = self.entries.into_iter().map(|(path, size)| Entry { path, size }).collect();
        Listing { paths, next }
    }
}

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;

    use super::PageCollector;

    #[test]
    fn pages_are_complete_and_sorted() {
        for (count, pages) in [(0, 1), (1, 1), (3, 1), (4, 2), (6, 2), (7, 3)] {
            let offered: Vec<String> =
                (0..count).map(|n| format!("/{}?é&{n}", n * 7 % 5)).collect();
            let mut want = offered.clone();
            want.sort();
            let (mut got, mut after, mut turned) = (Vec::new(), None::<String>, 0);
            loop {
                let mut collector =
                    PageCollector { page_size: 3, ..PageCollector::new(after.as_deref()) };
                for path in &offered {
                    collector.offer(path, 1);
                }
                let page = collector.into_page();
                assert!(page.paths.len() <= 3);
                got.extend(page.paths.into_iter().map(|entry| entry.path));
                turned += 1;
                let Some(next) = page.next else { break };
                assert!(next.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'%'));
                after = Some(percent_decode_str(&next).decode_utf8().unwrap().into_owned());
            }
            assert_eq!((got, turned), (want, pages));
        }
    }
}
