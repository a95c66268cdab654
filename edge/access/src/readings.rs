//! What an origin may make of a path. What protects a path has to hold for each of its readings, not only for
//! the spelling that came.
//!
//! Origins differ: some join double slashes, some decode `%2F` or decode twice, some cut parameters after `;`,
//! take `\` for `/`, or ignore case. So a rule for `/staff/*` that protects also holds for `//staff/x`,
//! `/staff%2Fx` and `/Staff/x`.
//!
//! Absent on purpose: which reading is the right one. A client has to be allowed to see what each of them names.

use std::borrow::Cow;
use std::iter;

use percent_encoding::percent_decode;

/// How often an origin and the servers before it may decode a path.
const DECODINGS: usize = 3;
/// The longest path whose readings are worked out, if it has several.
const LONGEST: usize = 2_048;
/// Bytes at which some origins end a path once it is decoded.
const ENDS: [u8; 3] = [0, b'?', b'#'];

/// The readings of a path, decoded and in lower case.
#[derive(Debug, PartialEq, Eq)]
pub struct Readings<'p> {
    /// What most origins read.
    first: Cow<'p, [u8]>,
    others: Vec<Vec<u8>>,
    /// The path is too long for all its readings.
    is_unclear: bool,
}

impl<'p> Readings<'p> {
    /// The readings of `path`, which is normalised as in cache keys. A usual path is only scanned.
    pub fn of(path: &'p str) -> Self {
        let is_special = |at: usize, byte: u8| match byte {
            b'a'.. => false,
            b'/' => path.as_bytes().get(at + 1) == Some(&b'/'),
            _ => matches!(byte, b'%' | b';' | b'\\' | b'A'..=b'Z'),
        };
        if path.bytes().enumerate().any(|(at, byte)| is_special(at, byte)) {
            Self::of_special(path)
        } else {
            Self { first: Cow::Borrowed(path.as_bytes()), others: Vec::new(), is_unclear: false }
        }
    }

    fn of_special(path: &'p str) -> Self {
        let first = plain(path);
        let is_usual = |pair: &[u8]| !matches!(pair, [b'/', b'/'] | [b'\\' | b';' | b'%', _]);
        let is_tricky = first.last().is_some_and(|last| matches!(last, b'\\' | b';'))
            || !first.windows(2).all(is_usual)
            || path.contains('%') && first.iter().any(|byte| *byte < b' ' || ENDS.contains(byte))
            || path.contains("%2F");
        let is_unclear = is_tricky && path.len() > LONGEST;
        let others = if is_tricky && !is_unclear { others(&first) } else { Vec::new() };
        Self { first, others, is_unclear }
    }

    /// What origins may read. Compare it with what [`plain`] makes of a pattern.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        iter::once(&*self.first).chain(self.others.iter().map(Vec::as_slice))
    }

    /// Whether an origin may read anything: the path is too long to tell.
    pub const fn is_unclear(&self) -> bool {
        self.is_unclear
    }

    /// Whether every origin reads a path that `fits`.
    pub fn all(&self, fits: impl Fn(&[u8]) -> bool) -> bool {
        !self.is_unclear && self.iter().all(fits)
    }
}

/// Text of a path or a pattern as readings have it: decoded once, in lower case.
pub fn plain(text: &str) -> Cow<'_, [u8]> {
    if !text.bytes().any(|byte| byte == b'%' || byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text.as_bytes());
    }
    let mut decoded: Vec<u8> = percent_decode(text.as_bytes()).collect();
    decoded.make_ascii_lowercase();
    Cow::Owned(decoded)
}

/// What origins make of a decoded path besides the path itself.
fn others(first: &[u8]) -> Vec<Vec<u8>> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    let mut add = |reading: Vec<u8>| {
        if reading != first && !found.contains(&reading) {
            found.push(reading);
        }
    };
    let mut text = first.to_vec();
    for _ in 0..DECODINGS {
        let end = text.iter().position(|byte| ENDS.contains(byte));
        let cut = end.and_then(|end| text.get(..end)).map(<[u8]>::to_vec);
        for text in [Some(&text), cut.as_ref()].into_iter().flatten() {
            add(text.clone());
            for habits in 0..8_u8 {
                add(folded(text, habits & 1 > 0, habits & 2 > 0, habits & 4 > 0));
            }
        }
        let mut more: Vec<u8> = percent_decode(&text).collect();
        more.make_ascii_lowercase();
        if more == text {
            break;
        }
        text = more;
    }
    found
}

/// A path without dot segments, as origins with these habits resolve it.
fn folded(path: &[u8], cuts: bool, takes_backslashes: bool, joins: bool) -> Vec<u8> {
    let is_slash = |byte: &u8| *byte == b'/' || takes_backslashes && *byte == b'\\';
    let mut kept: Vec<&[u8]> = Vec::new();
    let mut ends_open = false;
    for segment in path.split(is_slash).skip(1) {
        let name = segment.split(|byte| *byte == b';').next().filter(|_| cuts).unwrap_or(segment);
        ends_open = matches!(name, b"." | b"..") || joins && name.is_empty();
        match name {
            b".." => drop(kept.pop()),
            _ if ends_open => {}
            _ => kept.push(name),
        }
    }
    if ends_open {
        kept.push(b"");
    }
    [b"/".as_slice(), &kept.join(&b'/')].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_be_below_staff(path: &str) -> bool {
        Readings::of(path).iter().any(|reading| reading.starts_with(b"/staff/"))
    }

    #[test]
    fn finds_what_origins_may_read() {
        let rows = [
            "/staff/x",
            "/Staff/x",
            "//staff/x",
            "///staff//x",
            "/staff%2Fx",
            "/staff%252Fx",
            "/%73taff/x",
            "/staff;v=1/x",
            "/;/staff/x",
            "/staff\\x",
            "/staff%5Cx",
            "/open/..%2Fstaff/x",
            "/open%2F..%2Fstaff%2Fx",
            "/open/..;/staff/x",
            "/open/%252E%252E/staff/x",
            "/open\\..\\staff\\x",
            "/staff%2F..;%2Fx",        // for an origin that keeps `..;`
            "/staff%2F%252E%252E%2Fx", // for one that decodes once
            "/staff/%00",
            "/staff/x%3Fy",
        ];
        for path in rows {
            assert!(may_be_below_staff(path), "{path}: {:?}", Readings::of(path));
        }
        for path in ["/", "/x/staff/", "/staffs/x", "/staff", "/a%20b", "/open/..%2Fx", "/st/aff/"]
        {
            assert!(!may_be_below_staff(path), "{path}: {:?}", Readings::of(path));
        }
    }

    #[test]
    fn usual_paths_have_one_reading() {
        for path in ["/", "/a/b.css", "/a%20b/%C3%A9", "/A/b", "/a..b/...", "/a:b@c,d=e+f"] {
            let readings = Readings::of(path);
            assert!(readings.others.is_empty() && !readings.is_unclear, "{path}: {readings:?}");
        }
        assert!(matches!(Readings::of("/a/b.css").first, Cow::Borrowed(_)));
    }

    #[test]
    fn what_opens_needs_every_reading() {
        let is_open = |path: &str| Readings::of(path).all(|one| one.starts_with(b"/open/"));
        assert!(is_open("/open/x") && is_open("/open//x") && is_open("/open/a%2Fb"));
        for path in ["/open/..%2Fstaff", "/open/..;/x", "/open/..\\x", "//open/x", "/x"] {
            assert!(!is_open(path), "{path}: {:?}", Readings::of(path));
        }
    }

    #[test]
    fn endless_paths_are_closed() {
        let long = format!("/{}", ";a/".repeat(LONGEST));
        let readings = Readings::of(&long);
        assert!(readings.is_unclear() && !readings.all(|_| true));
        let plain = format!("/{}", "a/".repeat(LONGEST));
        assert!(Readings::of(&plain).all(|_| true));
    }
}
