//! The parts of a request that can split one path into several cached responses: query parameters,
//! cookies and headers. Names are kept, values only as hashes.

use std::hash::BuildHasher;
use std::sync::LazyLock;

use foldhash::quality::RandomState;
use http::{HeaderMap, HeaderName, header};
use memchr::{memchr, memchr2};
use meridian_control_wire::traffic::{COOKIE, HEADER, OTHER_NAME, PARAMETER};
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_cache::purge::selector::TARGET_SEPARATOR;
use meridian_edge_cache::store::key::resource;

pub(crate) const MAX_NAME: usize = 40;
/// Enough bytes for about eight inputs.
const CAPACITY: usize = 107;
/// An entry is its kind, the length of its name, the hash of its value, and the name.
const ENTRY_HEAD: usize = 6;

/// Random, so that clients cannot choose values with equal hashes.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

#[derive(Debug, Clone, Copy)]
enum Kind {
    Parameter,
    Cookie,
    Header,
}

const PREFIXES: [&str; 3] = [PARAMETER, COOKIE, HEADER];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestInputs {
    entries: [u8; CAPACITY],
    length: u8,
    /// The sum of the hashes of inputs that do not fit, or have no plain name.
    unnamed: u32,
}

/// `name` as text, unless it looks like a value or a token rather than a name.
pub(crate) fn filter_name(name: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
    let is_name = (1..=MAX_NAME).contains(&name.len()) && name.iter().all(is_plain);
    str::from_utf8(name).ok().filter(|_| is_name)
}

/// The name of a query parameter. A bare word such as `?f3a9c1` is a value, and some origins read
/// `a=1;b=2` as two parameters.
pub(crate) fn find_parameter_name(parameter: &str) -> Option<&str> {
    let (name, value) = parameter.split_once('=')?;
    filter_name(name.as_bytes()).filter(|_| !value.contains(';'))
}

fn hash(value: impl std::hash::Hash) -> u32 {
    u32::try_from(HASHER.hash_one(value) >> 32).unwrap_or_default()
}

impl RequestInputs {
    pub(crate) const NONE: Self = Self { entries: [0; CAPACITY], length: 0, unnamed: 0 };

    /// Splits a cache key into its inputs and a hash of everything else.
    pub(crate) fn split_key(key: &str) -> (u64, Self) {
        let mut inputs = Self::NONE;
        if memchr2(b';', b'\n', key.as_bytes()).is_none() {
            let (rest, query) = key.split_at(memchr(b'?', key.as_bytes()).unwrap_or(key.len()));
            if !query.contains(TARGET_SEPARATOR) {
                // Most keys are one piece of text followed by the query.
                inputs.add_query(query.get(1..).unwrap_or_default());
                return (HASHER.hash_one(rest), inputs);
            }
        }
        let resource = resource(key);
        let mut rest = resource.site.to_owned();
        for part in key.split(' ').nth(1).unwrap_or_default().split(';') {
            let (label, input) = part.split_once('=').unwrap_or((part, ""));
            let (name, values) = input.split_at(input.find('=').unwrap_or(input.len()));
            match label {
                "field" => inputs.add(Kind::Header, filter_name(name.as_bytes()), hash(input)),
                "cookie" if values.is_empty() => {}
                "cookie" => inputs.add(Kind::Cookie, filter_name(name.as_bytes()), hash(input)),
                _ => rest.extend([" ", part]),
            }
        }
        rest.extend([" ", resource.host, " "]);
        for (index, target) in resource.target.split(TARGET_SEPARATOR).enumerate() {
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            // After a rewrite, the later targets repeat the query.
            if index == 0 {
                inputs.add_query(query);
            } else {
                rest.push(TARGET_SEPARATOR);
            }
            rest.push_str(path);
        }
        (HASHER.hash_one(rest.as_str()), inputs)
    }

    pub(crate) fn add_query(&mut self, query: &str) {
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            self.add(Kind::Parameter, find_parameter_name(parameter), hash(parameter));
        }
    }

    /// Adds the request headers with these names. Each cookie is an input of its own.
    pub(crate) fn add_headers<'n>(
        &mut self,
        names: impl Iterator<Item = &'n HeaderName>,
        headers: &HeaderMap,
    ) {
        for name in names.filter(|name| **name != header::ACCEPT_ENCODING) {
            if *name == header::COOKIE {
                for cookie in list_cookies(headers) {
                    let name = cookie.value.and(filter_name(cookie.name));
                    self.add(Kind::Cookie, name, hash(cookie.text));
                }
                continue;
            }
            for value in headers.get_all(name) {
                self.add(Kind::Header, filter_name(name.as_ref()), hash((name, value.as_bytes())));
            }
        }
    }

    fn add(&mut self, kind: Kind, name: Option<&str>, value: u32) {
        if name.and_then(|name| self.append(kind, name, value)).is_none() {
            self.unnamed = self.unnamed.wrapping_add(value);
        }
    }

    fn append(&mut self, kind: Kind, name: &str, value: u32) -> Option<()> {
        let start = usize::from(self.length);
        let [a, b, c, d] = value.to_le_bytes();
        let end = start + ENTRY_HEAD + name.len();
        let (head, text) = self.entries.get_mut(start..end)?.split_at_mut(ENTRY_HEAD);
        head.copy_from_slice(&[kind as u8, u8::try_from(name.len()).ok()?, a, b, c, d]);
        text.copy_from_slice(name.as_bytes());
        self.length = u8::try_from(end).ok()?;
        Some(())
    }

    fn list_entries(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.entries.get(..self.length.into()).unwrap_or_default();
        std::iter::from_fn(move || {
            let entry;
            (entry, rest) = rest.split_at_checked(ENTRY_HEAD + usize::from(*rest.get(1)?))?;
            Some(entry)
        })
    }

    /// The names of the inputs that differ: sorted, with their prefixes, separated by spaces.
    pub(crate) fn describe_difference(&self, other: &Self) -> String {
        if self == other {
            return String::new();
        }
        let mut names = Vec::new();
        for (ours, theirs) in [(self, other), (other, self)] {
            let is_unique = |entry: &&[u8]| theirs.list_entries().all(|their| their != *entry);
            names.extend(ours.list_entries().filter(is_unique).filter_map(|entry| {
                let prefix = *PREFIXES.get(usize::from(*entry.first()?))?;
                Some([prefix, str::from_utf8(entry.get(ENTRY_HEAD..)?).ok()?])
            }));
        }
        names.extend((self.unnamed != other.unnamed).then_some(["", OTHER_NAME]));
        names.sort_unstable();
        names.dedup();
        let mut text = String::new();
        for [prefix, name] in names {
            text.extend([if text.is_empty() { "" } else { " " }, prefix, name]);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_path_differ_by_names_never_by_values() {
        let many = (0..30).map(|index| format!("p{index}=1&")).collect::<String>();
        let rows = [
            ("s http  /a?id=1&fbclid=x", "s http  /a?id=1&fbclid=y", Some("?fbclid")),
            ("s http  /a", "s http  /a?utm_b=1&utm_a=2", Some("?utm_a ?utm_b")),
            ("s http  /a?a=1&b=2", "s http  /a?b=2&a=1", Some("")),
            ("s http  /a?a=1", "s http  /a?a=1&a=2", Some("?a")),
            ("s http  /a?secret1", "s http  /a?secret2", Some("*")),
            ("s http  /a?a=1;b=1", "s http  /a?a=1;b=2", Some("*")),
            ("s http  /a?%3Cb%3E=1", "s http  /a", Some("*")),
            (&format!("s http  /a?{many}z=1"), &format!("s http  /a?{many}z=2"), Some("*")),
            ("s http;cookie=lang=de  /a", "s http;cookie=lang  /a", Some("cookie:lang")),
            ("s http;field=x-a=1  /a?b=1", "s http;field=x-a=2  /a", Some("?b header:x-a")),
            ("s http h /a?a=1", "s http h /a?a=1;b=2", Some("* ?a")),
            (
                &format!("s http  /a{TARGET_SEPARATOR}/b"),
                &format!("s http  /a?c=1{TARGET_SEPARATOR}/b?c=1"),
                Some("?c"),
            ),
            ("s http  /a", "s http  /b", None),
            ("s http  /a", "s https  /a", None),
            ("s http one /a", "s http two /a", None),
            ("s http;rule=r  /a", "s http  /a", None),
        ];
        for (one, other, expected) in rows {
            let ((path, ours), (their_path, theirs)) =
                (RequestInputs::split_key(one), RequestInputs::split_key(other));
            let difference = (path == their_path).then(|| ours.describe_difference(&theirs));
            assert_eq!(difference.as_deref(), expected, "{one} and {other}");
        }
    }
}
