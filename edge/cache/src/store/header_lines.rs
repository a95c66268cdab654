//! The headers of a stored response in compact form: as HTTP/1 text for clients.
//!
//! A `HeaderMap` takes four times as much memory, and its values can keep a read buffer of several
//! kilobytes alive. So the edge builds a map only for requests that need one.

use std::cell::RefCell;
use std::hash::BuildHasher;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use foldhash::fast::RandomState;
use http::header::AGE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use memchr::{memchr, memchr_iter};
use meridian_edge_base::message::header_value_cache::{with_age, with_cache_status};
use meridian_edge_base::message::links::LinkKind;
use meridian_edge_http::http1::writer::{encoded_len, split_lines, write_header};
use meridian_edge_semantics::cache_meta::CacheMeta;
use meridian_edge_semantics::cache_status::{CACHE_STATUS, CacheStatus};
use meridian_edge_semantics::stored::StoredHead;

use crate::store::header_template::HeaderTemplate;
use crate::store::interner::{Internable, Interner};

/// Number of headers that the edge adds to each response: `Age` and `Cache-Status`.
const EXTRA_HEADERS: usize = 2;
const STATUS_LINE: &[u8] = b"HTTP/1.1 200 OK\r\n";
/// Bytes reserved for the headers that the edge adds.
const EXTRA_BYTES: usize = 128;
/// Limits of each thread's map cache: the number of maps, and the header bytes of one map.
const MAP_CACHE_SLOTS: usize = 128;
const MAX_CACHED_BYTES: usize = 1024;

/// A representation of headers.
pub trait HeaderFormat: Clone {
    fn from_map(headers: &HeaderMap) -> Self;

    /// Converts to a map with capacity for a few more headers.
    fn to_map(&self) -> HeaderMap;
}

impl HeaderFormat for HeaderMap {
    fn from_map(headers: &HeaderMap) -> Self {
        headers.clone()
    }

    fn to_map(&self) -> HeaderMap {
        self.clone()
    }
}

/// The cache key and headers of a stored response. Text common to many responses is in a shared
/// [`HeaderTemplate`], and the rest in one allocation.
#[derive(Debug, Clone)]
pub struct HeaderLines {
    /// The key, the variable values of the headers for clients, and the surrogate headers, which
    /// only edges read.
    text: Box<[u8]>,
    start: u32,
    end: u32,
    template: Arc<HeaderTemplate>,
}

static FRAMES: LazyLock<Interner<HeaderTemplate>> = LazyLock::new(Interner::new);
static TERMS: LazyLock<Interner<CacheMeta>> = LazyLock::new(Interner::new);

impl Internable for CacheMeta {
    fn weight(&self) -> usize {
        self.memory_size()
    }
}

/// Interns the parts that this head has in common with other stored responses. Returns the memory
/// of its unshared parts, including its key.
pub(crate) fn intern_head(head: &mut StoredHead<HeaderLines>) -> usize {
    let is_common = head.is_common();
    let terms = if is_common { TERMS.intern(&mut head.meta) } else { head.meta.memory_size() };
    let template = &mut head.headers.template;
    let template =
        if template.is_shared.load(Ordering::Relaxed) { 0 } else { FRAMES.intern(template) };
    head.headers.text.len() + template + terms
}

impl HeaderLines {
    /// `headers` are sent to clients; `surrogate` headers are not.
    pub fn from_maps(key: &str, headers: &HeaderMap, surrogate: &HeaderMap) -> Self {
        let mut lines = Vec::with_capacity(encoded_len(surrogate));
        write_lines(&mut lines, surrogate);
        let headers = headers.iter();
        Self::new(
            key,
            headers.map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())),
            &lines,
        )
    }

    /// Parses the output of [`Self::to_lines`] and [`Self::surrogate_bytes`]; `None` if it is
    /// damaged.
    pub(crate) fn from_bytes(key: &str, headers: &[u8], surrogate: &[u8]) -> Option<Self> {
        (are_valid_lines(headers) && are_valid_lines(surrogate))
            .then(|| Self::new(key, split_lines(headers), surrogate))
    }

    fn new<'f>(
        key: &str,
        headers: impl Iterator<Item = (&'f [u8], &'f [u8])>,
        surrogate: &[u8],
    ) -> Self {
        thread_local! {
            /// Scratch buffers: a `Vec` that grows takes more memory than it needs, even after
            /// boxing.
            static BUFFER: RefCell<[Vec<u8>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
        }
        BUFFER.with_borrow_mut(|[text, lines]| {
            text.clear();
            text.extend_from_slice(key.as_bytes());
            let template = HeaderTemplate::build(headers, text, lines, &FRAMES);
            let end = text.len();
            text.extend_from_slice(surrogate);
            // Cannot overflow: the size limits on keys and heads are far lower.
            let offset = |at| u32::try_from(at).unwrap_or(u32::MAX);
            Self {
                start: offset(key.len()),
                end: offset(end),
                text: text.as_slice().into(),
                template,
            }
        })
    }

    /// The headers for clients, as `name: value` lines.
    pub(crate) fn to_lines(&self) -> Vec<u8> {
        let mut lines = Vec::with_capacity(self.template.max_len(self.values()));
        self.template.write(self.values(), &mut lines);
        lines
    }

    /// The variable values, which are not in the template.
    fn values(&self) -> &[u8] {
        self.text.get(self.start as usize..self.end as usize).unwrap_or_default()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.text.get(..self.start as usize).unwrap_or_default()
    }

    /// The surrogate headers, which are not sent to clients.
    pub(crate) fn surrogate(&self) -> HeaderMap {
        to_map(self.surrogate_bytes())
    }

    /// The surrogate headers as `name: value` lines.
    pub(crate) fn surrogate_bytes(&self) -> &[u8] {
        self.text.get(self.end as usize..).unwrap_or_default()
    }

    /// Whether [`HeaderLines::write_head`] can write the complete head of this response.
    pub fn can_write_head<F>(
        &self,
        head: &StoredHead<F>,
        status: &CacheStatus<'_>,
        is_rewritten: impl FnOnce() -> bool,
    ) -> bool {
        let links = self.template.links;
        head.status == StatusCode::OK
            && head.edits.as_ref().is_none_or(|amended| !amended.depends_on_age())
            && (links == LinkKind::None || links == LinkKind::Relative && !is_rewritten())
            && !(status.hidden && self.contains(&CACHE_STATUS))
    }

    /// Upper bound for the bytes of a response's head.
    pub fn max_head_len(&self) -> usize {
        STATUS_LINE.len() + self.template.max_len(self.values()) + EXTRA_BYTES
    }

    /// Writes the head of a 200 as HTTP/1.1, without the final empty line. `None` if `status` is
    /// not a valid header value.
    pub fn write_head(&self, out: &mut Vec<u8>, age: u64, status: &CacheStatus<'_>) -> Option<()> {
        out.extend_from_slice(STATUS_LINE);
        self.template.write(self.values(), out);
        with_age(age, |value| write_header(out, &AGE, value));
        if !status.hidden {
            with_cache_status(status, |value| write_header(out, &CACHE_STATUS, value))?;
        }
        Some(())
    }

    /// Upper bound for the size of the header lines, in bytes.
    pub(crate) fn max_len(&self) -> usize {
        self.template.max_len(self.values())
    }

    pub(super) fn has_content_length(&self) -> bool {
        self.template.has_content_length
    }

    pub(super) fn parse_content_length(&self) -> Option<u64> {
        let lines = self.to_lines();
        let (_, value) = split_lines(&lines).find(|(name, _)| *name == b"content-length")?;
        str::from_utf8(value).ok()?.parse().ok()
    }

    pub fn contains(&self, name: &HeaderName) -> bool {
        let name = name.as_str().as_bytes();
        self.template.may_contain(name)
            && split_lines(&self.template.lines).any(|(other, _)| other == name)
    }
}

impl HeaderFormat for HeaderLines {
    fn from_map(headers: &HeaderMap) -> Self {
        Self::from_maps("", headers, &HeaderMap::new())
    }

    fn to_map(&self) -> HeaderMap {
        thread_local! {
            static MAPS: RefCell<MapCache> = RefCell::default();
        }
        MAPS.with_borrow_mut(|maps| maps.get_or_parse(self))
    }
}

/// Cache of header maps, indexed by a hash of template and values: cloning a map takes less than
/// half the time of building it. A map is cached at its second use in a row.
#[derive(Default)]
struct MapCache {
    hasher: RandomState,
    maps: Vec<CachedMap>,
}

#[derive(Default, Clone)]
struct CachedMap {
    last_hash: u64,
    entry: Option<(Arc<HeaderTemplate>, Box<[u8]>, HeaderMap)>,
}

impl MapCache {
    fn get_or_parse(&mut self, lines: &HeaderLines) -> HeaderMap {
        let template = &lines.template;
        let values = lines.values();
        if lines.max_len() > MAX_CACHED_BYTES {
            return to_map(&lines.to_lines());
        }
        self.maps.resize(MAP_CACHE_SLOTS, CachedMap::default());
        let hash = self.hasher.hash_one((Arc::as_ptr(template).addr(), values));
        let index = usize::try_from(hash >> 32).unwrap_or_default() % MAP_CACHE_SLOTS;
        let Some(slot) = self.maps.get_mut(index) else { return to_map(&lines.to_lines()) };
        match &slot.entry {
            Some((other, text, headers)) if Arc::ptr_eq(other, template) && **text == *values => {
                return headers.clone();
            }
            _ if slot.last_hash != hash => slot.last_hash = hash,
            _ => {
                let headers = to_map(&lines.to_lines());
                slot.entry = Some((Arc::clone(template), values.into(), headers.clone()));
                return headers;
            }
        }
        to_map(&lines.to_lines())
    }
}

fn write_lines(lines: &mut Vec<u8>, headers: &HeaderMap) {
    for (name, value) in headers {
        write_header(lines, name, value);
    }
}

fn to_map(lines: &[u8]) -> HeaderMap {
    parse_lines(lines).expect("they were valid fields before")
}

/// Parses `name: value` lines. `None` if they are invalid.
pub fn parse_lines(lines: &[u8]) -> Option<HeaderMap> {
    let lines = Bytes::copy_from_slice(lines);
    let mut headers = HeaderMap::with_capacity(memchr_iter(b'\r', &lines).count() + EXTRA_HEADERS);
    for (name, value) in split_lines(&lines) {
        let name = HeaderName::from_bytes(name).ok()?;
        headers.append(name, HeaderValue::from_maybe_shared(lines.slice_ref(value)).ok()?);
    }
    Some(headers)
}

/// Whether `value` is a valid header value. No early exit, so that the loop is vectorized.
#[inline]
pub fn is_valid_value(value: &[u8]) -> bool {
    value
        .iter()
        .fold(true, |all, byte| all & ((*byte == b'\t') | (*byte >= b' ') & (*byte != 0x7f)))
}

/// Whether these are complete `name: value` lines, and nothing else.
fn are_valid_lines(mut lines: &[u8]) -> bool {
    while let Some(colon) = memchr(b':', lines) {
        let (name, rest) = lines.split_at(colon);
        let Some(end) = memchr(b'\r', rest) else { return false };
        let (value, after) = rest.split_at(end);
        let is_header = HeaderName::from_bytes(name).is_ok()
            && value.strip_prefix(b": ").is_some_and(is_valid_value);
        let Some(after) = after.strip_prefix(b"\r\n").filter(|_| is_header) else { return false };
        lines = after;
    }
    lines.is_empty()
}

/// The names and values in a serialized head, which begins with its status line.
pub fn iter_headers(head: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    split_lines(memchr(b'\n', head).and_then(|end| head.get(end + 1..)).unwrap_or_default())
}

/// Whether a serialized head has this header.
pub fn head_contains(head: &[u8], name: &HeaderName) -> bool {
    iter_headers(head).any(|(other, _)| other == name.as_str().as_bytes())
}

/// Converts the headers of a head to a map.
pub fn unpack_head(head: &StoredHead<impl HeaderFormat>) -> StoredHead {
    head.clone_with_headers(HeaderFormat::to_map)
}

/// Converts the headers of a head from a map.
pub fn pack_head<F: HeaderFormat>(head: &StoredHead) -> StoredHead<F> {
    head.clone_with_headers(F::from_map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converting_keeps_fields_and_frees_buffers() {
        let read = Bytes::from(b"a\xffb: c".repeat(100));
        let mut fields = HeaderMap::new();
        for (name, value) in [("x", 0..3), ("y", 3..3), ("x", 3..6)] {
            fields.append(name, HeaderValue::from_maybe_shared(read.slice(value)).unwrap());
        }
        let lines = HeaderLines::from_map(&fields);
        assert_eq!(lines.to_map(), fields);
        assert_eq!(lines.to_lines(), b"x: a\xffb\r\nx: : c\r\ny: \r\n");
        let has = |name| lines.contains(&HeaderName::from_static(name));
        assert!(has("x") && has("y") && !has("a"));
        let stored = HeaderLines::from_maps("s /x: y", &fields, &lines.to_map());
        assert_eq!((stored.key(), stored.to_lines()), (&b"s /x: y"[..], lines.to_lines()));
        assert_eq!((stored.to_map(), stored.surrogate()), (fields.clone(), fields.clone()));
        drop(fields);
        assert!(read.is_unique());
        assert!(HeaderLines::from_map(&HeaderMap::new()).to_map().is_empty());
    }

    #[test]
    fn cached_maps_equal_fresh_ones() {
        let mut maps = MapCache::default();
        for turn in 0..4 {
            for number in 0..3 * MAP_CACHE_SLOTS / (turn + 1) {
                let text = format!("x-id: {number}\r\nx: {}\r\n", "y".repeat(number * 4));
                let lines = HeaderLines::from_map(&to_map(text.as_bytes()));
                for _ in 0..=turn {
                    let mut fields = maps.get_or_parse(&lines);
                    assert_eq!(fields, to_map(text.as_bytes()));
                    fields.clear(); // changing a copy must not change the cached map
                }
            }
        }
        assert_eq!(maps.maps.len(), MAP_CACHE_SLOTS);
        let kept = || maps.maps.iter().filter_map(|slot| slot.entry.as_ref());
        let length = |(frame, own, _): &(Arc<HeaderTemplate>, Box<[u8]>, _)| frame.max_len(own);
        assert!(
            kept().count() > MAP_CACHE_SLOTS / 2
                && kept().all(|kept| length(kept) <= MAX_CACHED_BYTES)
        );
    }
}
