//! Which URLs read the pages of others through a route. A plan compares the rules for both, so a
//! change of either set purges them. After a rewrite, the key already has both URLs.

use std::collections::BTreeSet;

/// Not part of any hash: an upgrade that finds further aliases must purge nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PathAliases(BTreeSet<PathAlias>);

/// URLs that start with `reader` may get what the server has for those that start with `page`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PathAlias {
    reader: String,
    page: String,
}

impl PathAliases {
    pub(crate) fn insert(&mut self, reader: &str, page: &str) {
        self.0.insert(PathAlias { reader: reader.to_owned(), page: page.to_owned() });
    }

    /// Adds the prefixes that read any of `prefixes`.
    pub(super) fn add_readers(&self, prefixes: &mut BTreeSet<String>) {
        let mut readers = Vec::new();
        for PathAlias { reader, page } in &self.0 {
            if prefixes.iter().any(|prefix| intersect_prefixes(prefix, page).is_some()) {
                readers.push(reader.clone());
            }
        }
        prefixes.extend(readers);
    }
}

/// The prefix of the paths that start with both.
pub(crate) fn intersect_prefixes<'p>(one: &'p str, other: &'p str) -> Option<&'p str> {
    if one.starts_with(other) {
        return Some(one);
    }
    other.starts_with(one).then_some(other)
}
