//! The list of served paths, in pages (`GET /v1/paths` of the admin listener).
//!
//! # Invariants
//! - Paths are sorted and escaped as in requests; each is on one page.
//! - Each pass over the content collects a batch of many pages. Only one batch is kept.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

/// Paths per page.
const PAGE_SIZE: usize = 1_000;

/// Paths per batch: some 25 MB.
const BATCH_SIZE: usize = 250_000;

/// One page or batch.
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

fn encode_cursor(path: &str) -> String {
    utf8_percent_encode(path, NON_ALPHANUMERIC).to_string()
}

/// Splits a batch into pages.
#[derive(Debug, Default)]
pub(crate) struct Pager(Mutex<Option<Remainder>>);

/// The part of a batch that follows the path `after`.
#[derive(Debug)]
struct Remainder {
    after: String,
    paths: VecDeque<Entry>,
    next_batch: Option<String>,
}

impl Pager {
    /// The first page of `batch`. Keeps the others.
    pub(crate) fn start_batch(&self, batch: Listing) -> Listing {
        self.cut_page(batch.paths.into(), batch.next)
    }

    /// The next page, if the previous one ended with `after`.
    pub(crate) fn continue_batch(&self, after: &str) -> Option<Listing> {
        let rest = self.0.lock().take_if(|rest| rest.after == after)?;
        Some(self.cut_page(rest.paths, rest.next_batch))
    }

    fn cut_page(&self, mut rest: VecDeque<Entry>, next_batch: Option<String>) -> Listing {
        let paths: Vec<Entry> = rest.drain(..rest.len().min(PAGE_SIZE)).collect();
        let Some(last) = paths.last().filter(|_| !rest.is_empty()) else {
            return Listing { paths, next: next_batch };
        };
        let next = Some(encode_cursor(&last.path));
        *self.0.lock() = Some(Remainder { after: last.path.clone(), paths: rest, next_batch });
        Listing { paths, next }
    }
}

/// Accepts paths in any order, and keeps the first batch after `after`.
#[derive(Debug)]
pub(crate) struct PageCollector<'a> {
    after: Option<&'a str>,
    entries: BTreeMap<String, u64>,
    page_size: usize,
}

impl<'a> PageCollector<'a> {
    pub(crate) fn new(after: Option<&'a str>) -> Self {
        Self { after, entries: BTreeMap::new(), page_size: BATCH_SIZE }
    }

    /// Whether `path` belongs to the batch, as far as is known.
    pub(crate) fn accepts(&self, path: &str) -> bool {
        let is_after = self.after.is_none_or(|after| path > after);
        // One extra entry shows that there is a next page.
        let is_full = self.entries.len() > self.page_size;
        let is_past_end = || self.entries.last_key_value().is_some_and(|(last, _)| *path > **last);
        is_after && !(is_full && is_past_end())
    }

    pub(crate) fn offer(&mut self, path: &str, size: u64) {
        if !self.accepts(path) {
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
        let next = last.map(|(path, _)| encode_cursor(path));
        let paths = self.entries.into_iter().map(|(path, size)| Entry { path, size }).collect();
        Listing { paths, next }
    }
}

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;

    use super::{PageCollector, Pager};

    #[test]
    fn one_pass_serves_all_pages_of_a_batch() {
        let all: Vec<String> = (0..5_500).map(|number| format!("/{number:04}")).collect();
        for (page_size, want) in [(super::BATCH_SIZE, 1), (2_500, 3)] {
            let pager = Pager::default();
            let mut listed: Vec<String> = Vec::new();
            let mut passes = 0;
            loop {
                let after = listed.last().map(String::as_str);
                let page =
                    after.and_then(|after| pager.continue_batch(after)).unwrap_or_else(|| {
                        passes += 1;
                        let mut collector =
                            PageCollector { page_size, ..PageCollector::new(after) };
                        all.iter().for_each(|path| collector.offer(path, 1));
                        pager.start_batch(collector.into_page())
                    });
                assert_eq!(pager.continue_batch("/other"), None);
                listed.extend(page.paths.into_iter().map(|entry| entry.path));
                if page.next.is_none() {
                    break;
                }
            }
            assert_eq!((&listed, passes), (&all, want));
        }
    }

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
