//! Reads the directory to publish.
//!
//! # Invariants
//! - Text files that may contain references are kept in memory, up to [`MAX_TEXT_SIZE`] each. Only
//!   the hash of other files is kept.
//! - Text in an encoding other than UTF-8 is published unchanged.
//! - Files with secrets are skipped, by name or by content, and so are links out of the directory. A
//!   cluster's directory is rejected, because its token allows purging and publishing.

use std::collections::BTreeMap;
use std::fs::{self, File, FileType};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use meridian_origin::php::has_php_name;
use meridian_origin::secrets::find_secret;
use meridian_origin::target::is_hidden;
use meridian_origin_release::may_have_references;
use meridian_origin_release::site::{Content, Digest, Site};
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;
use sha2::{Digest as _, Sha256};

/// Max size of a text file whose references are rewritten. Larger ones are published unchanged.
const MAX_TEXT_SIZE: u64 = 32 << 20;

/// Starts a sequence of two-byte characters in ISO-2022-JP and similar encodings. Their bytes look
/// like ASCII, including tags and quotes.
const ISO_2022_ESCAPE: &str = "\u{1b}$";

/// Size of a read when hashing a file.
const CHUNK_SIZE: usize = 256 << 10;

/// Max symbolic links to directories in one path. Each can multiply the number of files.
const MAX_NESTED_LINKS: usize = 2;

/// Max skipped files listed by name; the rest are only counted.
const MAX_LISTED: usize = 10;

/// The files of a directory.
#[derive(Debug, Default)]
pub(crate) struct SiteDir {
    pub(crate) site: Site,
    /// Location and size of each file.
    pub(crate) files: BTreeMap<String, (PathBuf, u64)>,
    /// Skipped files, with the reason.
    skipped: Vec<String>,
}

impl SiteDir {
    /// Reads everything below `root`, and lists what it skips. See [`check_link`] for symbolic links.
    pub(crate) fn read(root: &Path) -> Result<Self, CommandError> {
        let unreadable = |path: &Path, error: &io::Error| {
            CommandError::Usage(format!("cannot read {}: {error}", path.display()))
        };
        let mut result = Self::default();
        let real_root = root.canonicalize().map_err(|error| unreadable(root, &error))?;
        let mut chunk = vec![0; CHUNK_SIZE];
        let mut dirs = vec![(root.to_owned(), String::from("/"), 0)];
        while let Some((dir, prefix, links)) = dirs.pop() {
            if is_cluster_dir(&dir) {
                return Err(CommandError::Usage(format!(
                    "{} is the folder of a cluster, with its token: publish another one",
                    dir.display()
                )));
            }
            let entries = fs::read_dir(&dir).map_err(|error| unreadable(&dir, &error))?;
            for entry in entries {
                let entry = entry.map_err(|error| unreadable(&dir, &error))?;
                let path = entry.path();
                let name = entry.file_name();
                let Some(name) = name.to_str().filter(|name| is_valid_name(name)) else {
                    result.skipped.push(format!("{path:?}: the name is not valid in a URL"));
                    continue;
                };
                let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
                let kind = if is_link {
                    fs::metadata(&path).map(|target| target.file_type())
                } else {
                    entry.file_type()
                };
                if is_hidden(name.as_bytes()) {
                    result.skipped.push(format!("{prefix}{name}: may contain secrets"));
                } else if is_link && let Some(reason) = check_link(&real_root, &path, links) {
                    result.skipped.push(format!("{prefix}{name}: {reason}"));
                } else if kind.as_ref().is_ok_and(FileType::is_dir) {
                    dirs.push((path, format!("{prefix}{name}/"), links + usize::from(is_link)));
                } else if has_php_name(name) {
                    result.skipped.push(format!("{prefix}{name}: is PHP source code"));
                } else if kind.as_ref().is_ok_and(FileType::is_file) {
                    let loaded = read_content(&path, name, &mut chunk)
                        .map_err(|error| unreadable(&path, &error))?;
                    let (content, size) = match loaded {
                        Ok(loaded) => loaded,
                        Err(reason) => {
                            result.skipped.push(format!("{prefix}{name}: {reason}"));
                            continue;
                        }
                    };
                    result.site.insert(format!("{prefix}{name}"), content);
                    result.files.insert(format!("{prefix}{name}"), (path, size));
                } else {
                    result.skipped.push(format!("{prefix}{name}: is not a file"));
                }
            }
        }
        for skipped in result.skipped.iter().take(MAX_LISTED) {
            print_notice(&format!("not published: {skipped}"));
        }
        if let Some(more @ 1..) = result.skipped.len().checked_sub(MAX_LISTED) {
            print_notice(&format!("and {more} more files"));
        }
        if result.site.is_empty() {
            let reason = format!("{} contains no files that can be published", root.display());
            return Err(CommandError::Usage(reason));
        }
        Ok(result)
    }
}

/// The reason to skip `link`, if any. It is behind `depth` other links. `root` is canonical.
fn check_link(root: &Path, link: &Path, depth: usize) -> Option<&'static str> {
    let target = link.canonicalize().ok()?;
    let Ok(inside) = target.strip_prefix(root) else {
        return Some(
            "is a link out of the directory; to include it, publish a copy made by cp -RL",
        );
    };
    if inside.iter().any(|name| is_hidden(name.as_encoded_bytes())) {
        return Some("may contain secrets");
    }
    if !target.is_dir() {
        return None;
    }
    if link.ancestors().skip(1).any(|parent| parent.canonicalize().is_ok_and(|it| it == target)) {
        return Some("is a link to its own parent");
    }
    (depth >= MAX_NESTED_LINKS).then_some("is behind too many links to directories")
}

/// Whether `name` can occur in a URL path. macOS stores icons in files with a carriage return in
/// the name.
fn is_valid_name(name: &str) -> bool {
    !name.contains(|c: char| c == '\\' || c.is_control())
}

/// Whether this directory holds the state of an `up` or of `deploy/prepare`.
fn is_cluster_dir(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).is_file();
    has("token") && (has("up.lock") || has("cluster.json"))
}

/// The content of a file and its size, or the reason to skip it. `chunk` is a buffer for reads.
fn read_content(
    path: &Path,
    name: &str,
    chunk: &mut [u8],
) -> io::Result<Result<(Content, u64), &'static str>> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    if may_have_references(name) && size <= MAX_TEXT_SIZE {
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or_default());
        file.take(MAX_TEXT_SIZE).read_to_end(&mut bytes)?;
        if let Some(reason) = find_secret(&bytes) {
            return Ok(Err(reason));
        }
        let size = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let content = match String::from_utf8(bytes) {
            Ok(text) if !text.contains(ISO_2022_ESCAPE) => Content::Text(text),
            Ok(text) => Content::Opaque(Sha256::digest(text).into()),
            Err(error) => Content::Opaque(Sha256::digest(error.as_bytes()).into()),
        };
        return Ok(Ok((content, size)));
    }
    let mut digest = Sha256::new();
    let mut size = 0;
    loop {
        let len = file.read(chunk)?;
        if len == 0 {
            return Ok(Ok((Content::Opaque(Digest::from(digest.finalize())), size)));
        }
        let data = chunk.get(..len).unwrap_or_default();
        if size == 0
            && let Some(reason) = find_secret(data)
        {
            return Ok(Err(reason));
        }
        digest.update(data);
        size += u64::try_from(len).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use meridian_origin_release::site::Content;

    use super::SiteDir;

    #[test]
    fn leaves_out_keys_and_impossible_names_and_refuses_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("state")).unwrap();
        let key = "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n-----END PRIVATE KEY-----\n";
        for (name, text) in
            [("a.txt", "x"), ("server.crt", key), ("Icon\r", ""), ("state/token", "t")]
        {
            fs::write(at(name), text).unwrap();
        }
        let read = SiteDir::read(dir.path()).unwrap();
        assert_eq!(Vec::from_iter(read.site.keys()), ["/a.txt", "/state/token"]);
        let skipped = read.skipped.join("\n");
        assert!(skipped.contains("/server.crt: is a private key"), "{skipped}");
        assert!(skipped.contains(r"Icon\r") && !skipped.contains('\r'), "{skipped}");
        fs::write(at("state/up.lock"), "1").unwrap();
        let error = SiteDir::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("state is the folder of a cluster"), "{error}");
    }

    #[test]
    fn finds_files_by_their_url_paths() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("a/.git")).unwrap();
        for (name, text) in [("a/b.css", "x"), ("a/c.png", "y"), (".env", "z"), ("a/.git/d", "")] {
            fs::write(at(name), text).unwrap();
        }
        let page = b"<img src=a/c.png>";
        for (name, text) in [
            ("latin.html", &b"\xe9"[..]),
            ("utf16.html", b"\xff\xfe<\0"),
            ("iso2022.html", b"\x1b$BF|\x1b(B"),
        ] {
            fs::write(at(name), [text, page].concat()).unwrap();
        }
        symlink("a/b.css", at("link.css")).unwrap();
        symlink(".", at("circle")).unwrap();
        let read = SiteDir::read(dir.path()).unwrap();
        let found: Vec<&str> = read.site.keys().map(String::as_str).collect();
        assert_eq!(
            found,
            ["/a/b.css", "/a/c.png", "/iso2022.html", "/latin.html", "/link.css", "/utf16.html"]
        );
        assert_eq!(read.site["/a/b.css"], Content::Text("x".to_owned()));
        for path in ["/a/c.png", "/latin.html", "/utf16.html", "/iso2022.html"] {
            assert!(matches!(read.site[path], Content::Opaque(_)), "{path}");
        }
        assert_eq!(read.files["/a/c.png"].1, 1);
        assert_eq!(read.skipped.len(), 3, "{:?}", read.skipped);
        assert!(SiteDir::read(&at("a/.git/nothing")).is_err());
    }
}
