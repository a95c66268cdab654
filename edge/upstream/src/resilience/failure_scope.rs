//! Finds what failed requests have in common: one URL, path, folder or client, or only the origin.
//!
//! Only the last indicates a failing origin: a single client can request a broken page repeatedly.
//!
//! # Invariants
//! - URLs and clients are stored as hashes.

use meridian_edge_access::target::split_query;

/// Hashes of the client and the URL of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallKey {
    pub(crate) client: u64,
    /// Hash of the path, without the query.
    pub(crate) path: u64,
    pub(crate) url: u64,
    /// Hashes of the first segment of the path, and of the first two.
    pub(crate) folders: [u64; 2],
}

impl CallKey {
    pub(crate) fn new(client: u64, target: &str, hash: impl Fn(&str) -> u64) -> Self {
        let (path, _query) = split_query(target);
        let path_hash = hash(path);
        let slashes = path.bytes().enumerate().filter(|(_, byte)| *byte == b'/');
        let mut folders = slashes.skip(1).filter_map(|(end, _)| path.get(..end));
        let folders = [(); 2].map(|()| folders.next().map_or(path_hash, &hash));
        Self { client, path: path_hash, url: hash(target), folders }
    }
}

/// A set of requests; `None` matches any value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailureScope {
    client: Option<u64>,
    path: Option<u64>,
    /// Set only together with `path`.
    url: Option<u64>,
    folders: [Option<u64>; 2],
}

impl FailureScope {
    pub(crate) fn contains(&self, key: &CallKey) -> bool {
        let matches =
            |expected: Option<u64>, value| expected.is_none_or(|expected| expected == value);
        matches(self.client, key.client)
            && matches(self.path, key.path)
            && matches(self.url, key.url)
            && matches(self.folders[0], key.folders[0])
            && matches(self.folders[1], key.folders[1])
    }

    /// Whether it has many clients and paths, which may be the whole site.
    pub(crate) fn is_whole_folder(&self) -> bool {
        self.client.is_none() && self.path.is_none()
    }

    /// The scope of the properties that both share; `None`: they share none.
    pub(crate) fn generalize(self, other: Self) -> Option<Self> {
        let same = |first: Option<u64>, second| first.filter(|_| first == second);
        Self {
            client: same(self.client, other.client),
            path: same(self.path, other.path),
            url: same(self.url, other.url),
            folders: [
                same(self.folders[0], other.folders[0]),
                same(self.folders[1], other.folders[1]),
            ],
        }
        .non_empty()
    }

    fn non_empty(self) -> Option<Self> {
        (self.client.is_some() || self.path.is_some() || self.folders[0].is_some()).then_some(self)
    }
}

/// The scope shared by more than half of `failures`, if any. A failed connection (`None`) counts
/// against the whole origin.
pub(crate) fn find_failure_scope(failures: &[Option<CallKey>]) -> Option<FailureScope> {
    let path = find_majority(failures, |key| key.path);
    let url = find_majority(failures, |key| key.url);
    let has_path =
        |key: &&Option<CallKey>| path.is_none_or(|path| key.is_some_and(|key| key.path == path));
    let same_path: Vec<_> = failures.iter().filter(has_path).copied().collect();
    let client = find_majority(&same_path, |key| key.client);
    let folders = [
        find_majority(failures, |key| key.folders[0]),
        find_majority(failures, |key| key.folders[1]),
    ];
    FailureScope { client, path, url, folders }.non_empty()
}

/// The value that more than half of `failures` have.
fn find_majority(failures: &[Option<CallKey>], select: impl Fn(&CallKey) -> u64) -> Option<u64> {
    let values = || failures.iter().map(|key| key.as_ref().map(&select));
    // Boyer-Moore majority vote: different values cancel out, so a majority value remains.
    let mut candidate = None;
    let mut votes = 0_usize;
    for value in values() {
        match votes {
            0 => (candidate, votes) = (value, 1),
            _ if candidate == value => votes += 1,
            _ => votes -= 1,
        }
    }
    let count = values().filter(|value| *value == candidate).count();
    candidate.filter(|_| count * 2 > failures.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `client path?query`, and `-` for a connection that failed.
    fn asked(text: &str) -> Option<CallKey> {
        let number = |text: &str| {
            text.bytes().fold(7_u64, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()))
        };
        let (client, url) = text.split_once(' ')?;
        Some(CallKey::new(number(client), url, number))
    }

    #[test]
    fn only_what_most_failures_have_in_common_is_to_blame() {
        type Row = (&'static [&'static str], &'static [&'static str], &'static [&'static str]);
        let rows: [Row; 11] = [
            // Failures, calls that the blame is about, calls that it is not about.
            (&["x /a", "x /a", "x /a"], &["x /a"], &["x /b", "y /a", "x /a?b"]),
            (&["x /a", "y /a", "z /a", "z /b"], &["x /a", "w /a"], &["x /b", "x /a?b"]),
            (&["x /a?1", "y /a?2", "z /a?3"], &["x /a", "w /a?4"], &["x /b"]),
            (&["x /a?1", "x /a?2", "x /a?3"], &["x /a", "x /a?4"], &["x /b", "y /a?1"]),
            (&["x /a", "x /b", "x /c"], &["x /a", "x /d"], &["y /a"]),
            (&["x /a/1", "x /a/2", "x /a/3/4"], &["x /a/5", "x /a"], &["x /", "x /b/1", "y /a/1"]),
            (&["x /a/1", "y /a/2", "z /a/3"], &["w /a/4"], &["x /", "x /ab"]),
            (&["x /a/b/1", "x /a/b/2", "x /a/b/3"], &["x /a/b/4"], &["x /a/", "x /a/c/1"]),
            (&["x /a", "y /b", "z /c"], &[], &["x /a"]),
            (&["x /a", "x /a", "y /b", "z /c"], &[], &["x /a"]),
            (&["x /a", "-", "-", "-"], &[], &["x /a"]),
        ];
        for (failures, about, others) in rows {
            let failures: Vec<_> = failures.iter().map(|text| asked(text)).collect();
            let scope = find_failure_scope(&failures);
            let has =
                |text: &&str| scope.is_some_and(|scope| scope.contains(&asked(text).unwrap()));
            assert!(about.iter().all(has), "{failures:?}: {scope:?}");
            assert!(!others.iter().any(has), "{failures:?}: {scope:?}");
            assert_eq!(scope.is_none(), about.is_empty(), "{failures:?}: {scope:?}");
        }
    }

    #[test]
    fn two_scopes_together_are_about_what_they_share() {
        let of = |text: &str| find_failure_scope(&[asked(text)]).unwrap();
        assert_eq!(of("x /a").generalize(of("y /b")), None);
        let client = of("x /a").generalize(of("x /b")).unwrap();
        assert!(
            client.contains(&asked("x /c").unwrap()) && !client.contains(&asked("y /a").unwrap())
        );
        let path = of("x /a?1").generalize(of("y /a?2")).unwrap();
        assert!(path.contains(&asked("z /a").unwrap()) && !path.contains(&asked("x /b").unwrap()));
    }
}
