//! Parses request targets, so that no spelling can escape the served directory.
//!
//! # Invariants
//! - A decoded segment is a single name: no separator, dot segment or control character.
//! - Names of secrets and of version control are never served, in any directory ([`is_hidden`]);
//!   other names with a leading dot are normal files.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode};

/// Characters that must be escaped in a path segment (RFC 3986 §3.3).
pub(crate) const SEGMENT_ESCAPES: AsciiSet = {
    let unreserved = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let delimiters = unreserved.remove(b'!').remove(b'$').remove(b'&').remove(b'\'').remove(b'(');
    let delimiters = delimiters.remove(b')').remove(b'*').remove(b'+').remove(b',').remove(b';');
    delimiters.remove(b'=').remove(b':').remove(b'@')
};

/// Why a path is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathError {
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
    pub(crate) raw: String,
    /// The decoded path, for matching patterns. The raw path if decoding fails with a
    /// [`PathError`].
    pub(crate) path: String,
    /// The decoded segments; the last one is empty after a final slash.
    segments: Result<Vec<Vec<u8>>, PathError>,
}

/// A path within the served directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RelativePath {
    /// Relative to the directory; empty for the directory itself.
    pub(crate) path: PathBuf,
    /// Whether the request path ends with a slash, and thus names a directory.
    pub(crate) is_dir: bool,
}

impl Target {
    pub(crate) fn from_uri(uri: &Uri) -> Self {
        match uri.query() {
            Some(query) => Self::parse(&format!("{}?{query}", uri.path())),
            None => Self::parse(uri.path()),
        }
    }

    /// Parses a path with an optional query.
    pub(crate) fn parse(raw: &str) -> Self {
        let raw_path = raw.split_once('?').map_or(raw, |(path, _)| path);
        let segments = decode_segments(raw_path);
        let path = match &segments {
            Ok(segments) => {
                let lossy = segments.iter().map(|segment| String::from_utf8_lossy(segment));
                lossy.fold(String::with_capacity(raw_path.len()), |path, name| path + "/" + &name)
            }
            Err(_) => raw_path.to_owned(),
        };
        Self { raw: raw.to_owned(), path, segments }
    }

    /// The path as written, without the query.
    pub(crate) fn raw_path(&self) -> &str {
        self.raw.split_once('?').map_or(&*self.raw, |(path, _)| path)
    }

    /// Checks the path.
    pub(crate) fn check(&self) -> Result<(), PathError> {
        self.segments.as_ref().map(drop).map_err(PathError::clone)
    }

    /// The path within the served directory; `None` for hidden names.
    pub(crate) fn relative_path(&self) -> Result<Option<RelativePath>, PathError> {
        let segments = self.segments.as_ref().map_err(PathError::clone)?;
        let Some(last) = segments.last() else {
            return Err(PathError::NotAbsolute);
        };
        let names = segments.iter().filter(|name| !name.is_empty());
        let mut path = PathBuf::with_capacity(self.path.len());
        for name in names {
            if is_hidden(name) {
                return Ok(None);
            }
            path.push(OsStr::from_bytes(name));
        }
        Ok(Some(RelativePath { path, is_dir: last.is_empty() }))
    }
}

/// Prefixes of hidden names: version control, credentials, settings of servers and shells, and
/// Meridian's own directory, which contains a token.
const HIDDEN_PREFIXES: [&[u8]; 16] = [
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

/// Whether a file or directory with this name is hidden.
pub fn is_hidden(name: &[u8]) -> bool {
    // Some file systems ignore case.
    let has_prefix = |prefix: &&[u8]| {
        name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    };
    name.starts_with(b".") && HIDDEN_PREFIXES.iter().any(has_prefix)
        || name.eq_ignore_ascii_case(b"acme-state") // of an edge that runs in this directory
}

/// `path` with each run of slashes reduced to one; `None` if it has no such run.
pub(crate) fn merge_slashes(path: &str) -> Option<String> {
    path.contains("//").then(|| {
        let names = path.split_inclusive('/').filter(|name| *name != "/");
        std::iter::once("/").chain(names).collect()
    })
}

fn decode_segments(path: &str) -> Result<Vec<Vec<u8>>, PathError> {
    let rest = path.strip_prefix('/').ok_or(PathError::NotAbsolute)?;
    rest.split('/').map(decode_segment).collect()
}

fn decode_segment(raw: &str) -> Result<Vec<u8>, PathError> {
    let escapes = raw.split('%').skip(1);
    let is_hex = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !{ escapes }.all(is_hex) {
        return Err(PathError::Escape);
    }
    let name = Cow::from(percent_decode(raw.as_bytes())).into_owned();
    if let Some(byte) = name.iter().find(|byte| b"/\\".contains(byte)) {
        return Err(PathError::Separator(*byte));
    }
    if let Some(byte) = name.iter().find(|byte| byte.is_ascii_control()) {
        return Err(PathError::Control(*byte));
    }
    if [&b"."[..], b".."].contains(&&*name) { Err(PathError::DotSegment) } else { Ok(name) }
}

#[cfg(test)]
mod tests {
    use super::{PathError, Target};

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
            ("/a//b", Ok(Some(("a/b", false)))),
            ("//etc/passwd", Ok(Some(("etc/passwd", false)))),
            ("/.git/config", Ok(None)),
            ("/%2egit/config", Ok(None)),
            ("/.well-known/x", Ok(Some((".well-known/x", false)))),
            ("/..", Err(PathError::DotSegment)),
            ("/a/../../etc/passwd", Err(PathError::DotSegment)),
            ("/%2e%2e/x", Err(PathError::DotSegment)),
            ("/.%2E/x", Err(PathError::DotSegment)),
            ("/a/./b", Err(PathError::DotSegment)),
            ("/..%2fx", Err(PathError::Separator(b'/'))),
            ("/..%5cx", Err(PathError::Separator(b'\\'))),
            ("/a%00.html", Err(PathError::Control(0))),
            ("/a%0d%0ab", Err(PathError::Control(13))),
            ("/a%", Err(PathError::Escape)),
            ("/a%2", Err(PathError::Escape)),
            ("/a%2gb", Err(PathError::Escape)),
        ];
        for (uri, want) in rows {
            let inside = Target::from_uri(&uri.parse().unwrap()).relative_path();
            let got = inside.map(|inside| inside.map(|i| (i.path, i.is_dir)));
            let want = want.map(|inside| inside.map(|(path, folder)| (path.into(), folder)));
            assert_eq!(got, want, "{uri}");
        }
    }

    #[test]
    fn decodes_only_once() {
        let target = Target::from_uri(&"/%252e%252e/x".parse().unwrap());
        assert_eq!(target.path, "/%2e%2e/x");
    }

    #[test]
    fn options_and_connect_targets_have_no_path() {
        for uri in ["*", "example.org:80"] {
            let target = Target::from_uri(&uri.parse().unwrap());
            assert_eq!(target.check(), Err(PathError::NotAbsolute), "{uri}");
        }
    }
}
