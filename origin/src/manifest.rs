//! The manifest of a release: the content of each path.
//!
//! Exchanged between `meridian publish` and origins. Equal manifests have equal names on every
//! origin.

use std::collections::{BTreeMap, HashMap};

use meridian_config::hex;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::target::{SEGMENT_ESCAPES, is_hidden};

/// Characters that must be escaped in a path.
const PATH_ESCAPES: AsciiSet = SEGMENT_ESCAPES.remove(b'/');

/// Max length of a path, in bytes.
const MAX_PATH: usize = 4_096;
/// Max length of a tag, in bytes: below the limit for purges.
const MAX_TAG_LEN: usize = 1_000;
/// Hexadecimal digits in a release's name.
const NAME_LEN: usize = 16;

/// A release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Files by decoded path: `/css/app.3f9a1c2e.css`.
    pub files: BTreeMap<String, Entry>,
}

/// A file of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// SHA-256 of its content, in lower-case hexadecimal digits.
    pub sha256: String,
    /// Size in bytes.
    pub size: u64,
    /// Whether the content of this path never changes.
    #[serde(default)]
    pub immutable: bool,
}

impl Manifest {
    /// The name of the release: a prefix of the hash of its content.
    pub fn name(&self) -> String {
        let mut digest = Sha256::new();
        for (path, entry) in &self.files {
            let immutable = [u8::from(entry.immutable)];
            for part in [path.as_bytes(), &[0], entry.sha256.as_bytes(), &immutable] {
                digest.update(part);
            }
        }
        let mut name = hex::encode(&digest.finalize());
        name.truncate(NAME_LEN);
        name
    }

    /// The size of each blob, by hash.
    pub fn blob_sizes(&self) -> HashMap<&str, u64> {
        self.files.values().map(|entry| (entry.sha256.as_str(), entry.size)).collect()
    }

    /// Validates the manifest.
    ///
    /// # Errors
    /// The first violated rule, with its path.
    pub fn check(&self, max_file: u64) -> Result<(), String> {
        let mut sizes = HashMap::with_capacity(self.files.len());
        for (path, entry) in &self.files {
            let fail = |rule: String| Err(format!("files[{path:?}]{rule}"));
            let mut names = path.split('/');
            let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\\');
            let is_path = names.next() == Some("") && names.clone().next().is_some();
            let is_path = is_path && names.clone().all(is_name) && path.len() <= MAX_PATH;
            if !is_path || path.chars().any(char::is_control) {
                return fail(format!(": a path is /name/name, of at most {MAX_PATH} bytes"));
            }
            if names.any(|name| is_hidden(name.as_bytes())) {
                return fail(": nothing is served under such a name".to_owned());
            }
            if !is_digest(&entry.sha256) {
                let value = &entry.sha256;
                return fail(format!(".sha256 = {value:?}: must be 64 digits of 0-9 and a-f"));
            }
            if entry.size > max_file {
                let size = entry.size;
                return fail(format!(".size = {size}: must be at most {max_file} bytes"));
            }
            if sizes.insert(&entry.sha256, entry.size).is_some_and(|size| size != entry.size) {
                return fail(".size: another file with this sha256 has another size".to_owned());
            }
        }
        Ok(())
    }

    /// The paths that were added, removed or changed since `before`, and may thus be stale in
    /// caches. Excludes immutable paths.
    pub fn changed_paths(&self, before: &Self) -> Vec<String> {
        let removed = before.files.keys().filter(|path| !self.files.contains_key(*path));
        let differs = |path: &&String| {
            let old = before.files.get(*path);
            let new = self.files.get(*path);
            let is_immutable = old.into_iter().chain(new).all(|entry| entry.immutable);
            !is_immutable && old.map(|old| &old.sha256) != new.map(|new| &new.sha256)
        };
        let mut paths = Vec::from_iter(self.files.keys().chain(removed).filter(differs).cloned());
        paths.sort_unstable();
        paths
    }

    /// An immutable path whose content differs in `other`.
    pub fn find_conflict(&self, other: &Self) -> Option<&str> {
        let differs = |(path, entry): &(&String, &Entry)| {
            let other_entry = other
                .files
                .get(*path)
                .filter(|other_entry| other_entry.immutable && entry.immutable);
            other_entry.is_some_and(|other_entry| other_entry.sha256 != entry.sha256)
        };
        self.files.iter().find(differs).map(|(path, _)| path.as_str())
    }
}

/// The cache tag of every path whose content can change.
pub const UNVERSIONED: &str = "file:*";

/// The decoded `path`, escaped for a request.
pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, &PATH_ESCAPES).to_string()
}

/// The tag (`Surrogate-Key`) of responses that depend on the file at `path`, with which a purge
/// finds them under every query. Very long paths share a tag and are purged together.
pub fn file_tag(path: &str) -> String {
    let mut tag = format!("file:{}", encode_path(path));
    tag.truncate(MAX_TAG_LEN); // the tag is ASCII, so any length is a character boundary
    tag
}

/// Whether `text` is a SHA-256 in lower-case hex.
pub(crate) fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::{Entry, Manifest};

    fn manifest(files: &[(&str, u8, bool)]) -> Manifest {
        let entry = |(path, byte, immutable): &(&str, u8, bool)| {
            let sha256 = format!("{byte:064x}");
            ((*path).to_owned(), Entry { sha256, size: u64::from(*byte), immutable: *immutable })
        };
        Manifest { files: files.iter().map(entry).collect() }
    }

    #[test]
    fn names_depend_on_the_content() {
        let one = manifest(&[("/a", 1, false), ("/b", 2, false)]);
        assert_eq!(one.name(), manifest(&[("/b", 2, false), ("/a", 1, false)]).name());
        assert_eq!(one.name().len(), 16);
        for other in [
            manifest(&[("/a", 2, false), ("/b", 1, false)]),
            manifest(&[("/a", 1, true), ("/b", 2, false)]),
            manifest(&[("/a", 1, false)]),
        ] {
            assert_ne!(one.name(), other.name());
        }
    }

    #[test]
    fn lists_added_removed_and_changed_paths() {
        let before =
            manifest(&[("/a", 1, false), ("/b", 2, false), ("/c", 3, false), ("/v1", 4, true)]);
        let after =
            manifest(&[("/a", 1, false), ("/b", 9, false), ("/d", 3, false), ("/v2", 5, true)]);
        assert_eq!(after.changed_paths(&before), ["/b", "/c", "/d"]);
        assert_eq!(before.changed_paths(&after), ["/b", "/c", "/d"], "and back");
        assert_eq!(after.changed_paths(&after), [""; 0]);
    }

    #[test]
    fn immutable_paths_must_not_change() {
        let before = manifest(&[("/a", 1, true), ("/b", 1, true), ("/c", 1, false)]);
        let rows = [
            (manifest(&[("/a", 1, true), ("/b", 1, true)]), None),
            (manifest(&[("/a", 1, true), ("/b", 2, true)]), Some("/b")),
            (manifest(&[("/a", 2, false), ("/c", 2, true)]), None),
        ];
        for (after, want) in rows {
            assert_eq!(after.find_conflict(&before), want);
        }
    }

    #[test]
    fn checks_paths_and_sizes() {
        assert_eq!(manifest(&[("/a b/é.html", 10, false)]).check(10), Ok(()));
        let bad = ["a", "/", "/a/", "//a", "/../a", "/./a", "/a\\b", "/a\nb", "/.git/config"];
        for path in bad {
            assert!(manifest(&[(path, 1, false)]).check(10).is_err(), "{path:?}");
        }
        let large = manifest(&[("/a", 11, false)]).check(10).unwrap_err();
        assert_eq!(large, "files[\"/a\"].size = 11: must be at most 10 bytes");
        let mut odd = manifest(&[("/a", 1, false)]);
        odd.files.insert("/b".into(), Entry { sha256: "AB".into(), size: 1, immutable: false });
        assert!(odd.check(10).unwrap_err().contains("64 digits"));
        let mut odd = manifest(&[("/a", 1, false), ("/b", 1, false)]);
        odd.files.get_mut("/b").unwrap().size = 2;
        assert!(odd.check(10).unwrap_err().contains("another size"));
    }
}
