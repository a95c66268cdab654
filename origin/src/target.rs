//! Parses request targets, so that no spelling leads out of a folder.
//!
//! # Invariants
//! - A decoded segment is a single name: no separator, dot segment or control character.
//! - Names of secrets and of version control are never served, in any folder ([`is_hidden`]); other
//!   names with a leading dot are normal files.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode};

/// Characters that must be escaped in a path segment (RFC 3986 §3.3).
pub(crate) const SEGMENT: AsciiSet = {
    let unreserved = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let delimiters = unreserved.remove(b'!').remove(b'$').remove(b'&').remove(b'\'').remove(b'(');
    let delimiters = delimiters.remove(b')').remove(b'*').remove(b'+').remove(b',').remove(b';');
    delimiters.remove(b'=').remove(b':').remove(b'@')
};

/// Why a path is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadPath {
    #[error("the path must start with '/'")]
    NotAbsolute,
    #[error("'%' in the path must be followed by two hexadecimal digits")]
    Escape,
    #[error("the path must not contain \"%{0:02X}\": an encoded separator is not allowed")]
    Separator(u8),
    #[error("the path must not contain the control character \"%{0:02X}\"")]
    Control(u8),
    #[error("the path must not contain \".\" or \"..\" as a segment, however it is written")]
    DotSegment,
}

/// A request target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// Path and query as received.
    pub(crate) written: String,
    /// The decoded path, for patterns; as written if it is a [`BadPath`].
    pub(crate) path: String,
    /// The decoded segments; the last one is empty after a final slash.
    segments: Result<Vec<Vec<u8>>, BadPath>,
}

/// A path within a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inside {
    /// Relative to the folder; empty for the folder itself.
    pub(crate) path: PathBuf,
    /// It ends with a slash, and thus names a folder.
    pub(crate) is_folder: bool,
}

impl Target {
    pub(crate) fn of(uri: &Uri) -> Self {
        let raw = uri.path();
        let written = uri.path_and_query().map_or_else(|| raw.to_owned(), ToString::to_string);
        let segments = segments(raw);
        let path = match &segments {
            Ok(segments) => {
                let lossy = segments.iter().map(|segment| String::from_utf8_lossy(segment));
                lossy.fold(String::with_capacity(raw.len()), |path, name| path + "/" + &name)
            }
            Err(_) => raw.to_owned(),
        };
        Self { written, path, segments }
    }

    /// The path as written, without the query.
    pub(crate) fn written_path(&self) -> &str {
        self.written.split_once('?').map_or(&*self.written, |(path, _)| path)
    }

    /// Checks the path.
    pub(crate) fn check(&self) -> Result<(), BadPath> {
        self.segments.as_ref().map(drop).map_err(BadPath::clone)
    }

    /// The path within a folder; `None` for hidden names.
    pub(crate) fn inside(&self) -> Result<Option<Inside>, BadPath> {
        let segments = self.segments.as_ref().map_err(BadPath::clone)?;
        let Some((last, folders)) = segments.split_last() else {
            return Err(BadPath::NotAbsolute);
        };
        let names = folders.iter().chain((!last.is_empty()).then_some(last));
        let mut path = PathBuf::new();
        for name in names {
            if name.is_empty() || is_hidden(name) {
                return Ok(None);
            }
            path.push(OsStr::from_bytes(name));
        }
        Ok(Some(Inside { path, is_folder: last.is_empty() }))
    }
}

/// Prefixes of hidden names: version control, credentials, settings of servers and shells, and
/// Meridian's own folder, which holds a token.
const HIDDEN: [&[u8]; 16] = [
    b".git",
    b".hg",
    b".svn",
    b".bzr",
    b".env",
    b".ht",
    b".ssh",
    b".gnupg",
    b".aws",
    b".kube",
    b".docker",
    b".npmrc",
    b".netrc",
    b".pgpass",
    b".bash",
    b".meridian",
];

/// Whether a file or folder with this name is hidden.
pub fn is_hidden(name: &[u8]) -> bool {
    let lower = name.to_ascii_lowercase(); // some file systems ignore case
    HIDDEN.iter().any(|start| lower.starts_with(start))
}

fn segments(path: &str) -> Result<Vec<Vec<u8>>, BadPath> {
    let rest = path.strip_prefix('/').ok_or(BadPath::NotAbsolute)?;
    rest.split('/').map(segment).collect()
}

fn segment(raw: &str) -> Result<Vec<u8>, BadPath> {
    let escapes = raw.split('%').skip(1);
    let is_hex = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !{ escapes }.all(is_hex) {
        return Err(BadPath::Escape);
    }
    let name: Vec<u8> = percent_decode(raw.as_bytes()).collect();
    if let Some(byte) = name.iter().find(|byte| b"/\\".contains(byte)) {
        return Err(BadPath::Separator(*byte));
    }
    if let Some(byte) = name.iter().find(|byte| byte.is_ascii_control()) {
        return Err(BadPath::Control(*byte));
    }
    if [&b"."[..], b".."].contains(&&*name) { Err(BadPath::DotSegment) } else { Ok(name) }
}

#[cfg(test)]
mod tests {
    use super::{BadPath, Target};

    #[test]
    fn paths_stay_inside_the_folder() {
        let rows = [
            ("/", Ok(Some(("", true)))),
            ("/a", Ok(Some(("a", false)))),
            ("/a/", Ok(Some(("a", true)))),
            ("/a/b.html?x=../y", Ok(Some(("a/b.html", false)))),
            ("/a%20b", Ok(Some(("a b", false)))),
            ("/caf%C3%A9", Ok(Some(("café", false)))),
            ("/a..b", Ok(Some(("a..b", false)))),
            ("/...", Ok(Some(("...", false)))),
            ("/.nojekyll", Ok(Some((".nojekyll", false)))),
            ("/.env.local", Ok(None)),
            ("/sub/.GIT/config", Ok(None)),
            ("/.meridian/token", Ok(None)),
            ("/a//b", Ok(None)),
            ("//etc/passwd", Ok(None)),
            ("/.git/config", Ok(None)),
            ("/%2egit/config", Ok(None)),
            ("/.well-known/x", Ok(Some((".well-known/x", false)))),
            ("/..", Err(BadPath::DotSegment)),
            ("/a/../../etc/passwd", Err(BadPath::DotSegment)),
            ("/%2e%2e/x", Err(BadPath::DotSegment)),
            ("/.%2E/x", Err(BadPath::DotSegment)),
            ("/a/./b", Err(BadPath::DotSegment)),
            ("/..%2fx", Err(BadPath::Separator(b'/'))),
            ("/..%5cx", Err(BadPath::Separator(b'\\'))),
            ("/a%00.html", Err(BadPath::Control(0))),
            ("/a%0d%0ab", Err(BadPath::Control(13))),
            ("/a%", Err(BadPath::Escape)),
            ("/a%2", Err(BadPath::Escape)),
            ("/a%2gb", Err(BadPath::Escape)),
        ];
        for (uri, want) in rows {
            let inside = Target::of(&uri.parse().unwrap()).inside();
            let got = inside.map(|inside| inside.map(|i| (i.path, i.is_folder)));
            let want = want.map(|inside| inside.map(|(path, folder)| (path.into(), folder)));
            assert_eq!(got, want, "{uri}");
        }
    }

    #[test]
    fn decodes_only_once() {
        let target = Target::of(&"/%252e%252e/x".parse().unwrap());
        assert_eq!(target.path, "/%2e%2e/x");
    }

    #[test]
    fn options_and_connect_targets_have_no_path() {
        for uri in ["*", "example.org:80"] {
            let target = Target::of(&uri.parse().unwrap());
            assert_eq!(target.check(), Err(BadPath::NotAbsolute), "{uri}");
        }
    }
}
