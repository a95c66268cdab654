//! The header fields of a stored response, in compact memory: as HTTP/1 text for clients.
//!
//! A `HeaderMap` takes four times as much, and its values can keep a read buffer of several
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
use meridian_control_node::http1::writer::{length, split_lines, write_field};
use meridian_edge_rules::cache_status::{CACHE_STATUS, CacheStatus};
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::terms::Terms;

use crate::http::header_value_cache::{with_age, with_cache_status};
use crate::http::links::LinkKind;
use crate::store::frame::Frame;
use crate::store::interner::{Common, Interner};

/// Fields that the edge adds to each response: `Age` and `Cache-Status`.
const MORE: usize = 2;
/// The status line.
const START: &[u8] = b"HTTP/1.1 200 OK\r\n";
/// Room for the fields that the edge adds.
const SAID: usize = 128;
/// Limits of the maps that each thread caches: their number, and the bytes of their fields.
const OPENED: usize = 128;
const MAX_OPENED: usize = 1024;

/// Header fields in some representation.
pub(crate) trait Fields: Clone {
    /// Converts from a map.
    fn of(fields: &HeaderMap) -> Self;

    /// Converts to a map with room for a few more fields.
    fn to_map(&self) -> HeaderMap;
}

impl Fields for HeaderMap {
    fn of(fields: &HeaderMap) -> Self {
        fields.clone()
    }

    fn to_map(&self) -> HeaderMap {
        self.clone()
    }
}

/// The key and all fields. What many responses have in common is in a [`Frame`], and all the rest in one piece of
/// memory.
#[derive(Debug, Clone)]
pub(crate) struct HeaderLines {
    /// The key, the own values of the fields for clients, and the fields that only edges read.
    text: Box<[u8]>,
    start: u32,
    end: u32,
    frame: Arc<Frame>,
}

static FRAMES: LazyLock<Interner<Frame>> = LazyLock::new(Interner::new);
static TERMS: LazyLock<Interner<Terms>> = LazyLock::new(Interner::new);

impl Common for Terms {
    fn weight(&self) -> usize {
        self.weight()
    }
}

/// Shares with other stored responses what this head has in common with theirs. Returns the memory that it takes
/// for itself, with its key.
pub(crate) fn share(head: &mut StoredHead<HeaderLines>) -> usize {
    let is_common = head.are_common();
    let terms = if is_common { TERMS.share(&mut head.terms) } else { head.terms.weight() };
    let frame = &mut head.headers.frame;
    let frame = if frame.is_shared.load(Ordering::Relaxed) { 0 } else { FRAMES.share(frame) };
    head.headers.text.len() + frame + terms
}

impl HeaderLines {
    /// Takes the `key`, the `fields` for clients, and the fields `apart` that clients do not get.
    pub(crate) fn stored(key: &str, fields: &HeaderMap, apart: &HeaderMap) -> Self {
        let mut lines = Vec::with_capacity(length(apart));
        write(&mut lines, apart);
        let fields = fields.iter();
        Self::new(
            key,
            fields.map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())),
            &lines,
        )
    }

    /// The same from text that [`Self::to_lines`] and [`Self::apart_as_bytes`] have returned; `None` if it is damaged.
    pub(crate) fn kept(key: &str, fields: &[u8], apart: &[u8]) -> Option<Self> {
        (are_fields(fields) && are_fields(apart))
            .then(|| Self::new(key, split_lines(fields), apart))
    }

    fn new<'f>(
        key: &str,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
        apart: &[u8],
    ) -> Self {
        thread_local! {
            /// Buffers, as a `Vec` that grows takes more memory than it needs, also in a box.
            static ROOM: RefCell<[Vec<u8>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
        }
        ROOM.with_borrow_mut(|[text, lines]| {
            text.clear();
            text.extend_from_slice(key.as_bytes());
            let frame = Frame::of(fields, text, lines, &FRAMES);
            let end = text.len();
            text.extend_from_slice(apart);
            // The limits on keys and heads are far lower.
            let slot = |at| u32::try_from(at).unwrap_or(u32::MAX);
            Self { start: slot(key.len()), end: slot(end), text: text.as_slice().into(), frame }
        })
    }

    /// The fields for clients, as `name: value` lines.
    pub(crate) fn to_lines(&self) -> Vec<u8> {
        let mut lines = Vec::with_capacity(self.frame.room(self.own()));
        self.frame.write(self.own(), &mut lines);
        lines
    }

    /// The values that are not in the frame.
    fn own(&self) -> &[u8] {
        self.text.get(self.start as usize..self.end as usize).unwrap_or_default()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.text.get(..self.start as usize).unwrap_or_default()
    }

    /// The fields that clients do not get.
    pub(crate) fn apart(&self) -> HeaderMap {
        to_map(self.apart_as_bytes())
    }

    /// The same as `name: value` lines.
    pub(crate) fn apart_as_bytes(&self) -> &[u8] {
        self.text.get(self.end as usize..).unwrap_or_default()
    }

    /// Whether [`HeaderLines::begin`] can write the complete head of this response.
    pub(crate) fn suffice<F>(
        &self,
        head: &StoredHead<F>,
        status: &CacheStatus<'_>,
        is_rewritten: impl FnOnce() -> bool,
    ) -> bool {
        let links = self.frame.links;
        head.status == StatusCode::OK
            && head.amended.as_ref().is_none_or(|amended| !amended.depends_on_age())
            && (links == LinkKind::None || links == LinkKind::Relative && !is_rewritten())
            && !(status.hidden && self.has(&CACHE_STATUS))
    }

    /// Upper bound for the bytes of a response's head.
    pub(crate) fn room(&self) -> usize {
        START.len() + self.frame.room(self.own()) + SAID
    }

    /// Writes the head of a 200 as HTTP/1.1, without its empty last line. `None` if the status
    /// needs text that it cannot write.
    pub(crate) fn begin(
        &self,
        into: &mut Vec<u8>,
        age: u64,
        status: &CacheStatus<'_>,
    ) -> Option<()> {
        into.extend_from_slice(START);
        self.frame.write(self.own(), into);
        with_age(age, |value| write_field(into, &AGE, value));
        if !status.hidden {
            with_cache_status(status, |value| write_field(into, &CACHE_STATUS, value))?;
        }
        Some(())
    }

    /// Bytes of its lines, more or less.
    pub(crate) fn length(&self) -> usize {
        self.frame.room(self.own())
    }

    pub(super) fn has_content_length(&self) -> bool {
        self.frame.has_content_length
    }

    pub(crate) fn has(&self, name: &HeaderName) -> bool {
        let name = name.as_str().as_bytes();
        self.frame.may_have(name) && split_lines(&self.frame.lines).any(|(known, _)| known == name)
    }
}

impl Fields for HeaderLines {
    fn of(fields: &HeaderMap) -> Self {
        Self::stored("", fields, &HeaderMap::new())
    }

    fn to_map(&self) -> HeaderMap {
        thread_local! {
            static MAPS: RefCell<Opened> = RefCell::default();
        }
        MAPS.with_borrow_mut(|maps| maps.of(self))
    }
}

/// Cache of header maps, indexed by a hash of what they are made of: copying a map takes less than half the
/// time of building it. A map is cached at its second use in a row.
#[derive(Default)]
struct Opened {
    hasher: RandomState,
    maps: Vec<CachedMap>,
}

#[derive(Default, Clone)]
struct CachedMap {
    last: u64,
    kept: Option<(Arc<Frame>, Box<[u8]>, HeaderMap)>,
}

impl Opened {
    fn of(&mut self, lines: &HeaderLines) -> HeaderMap {
        let (frame, own) = (&lines.frame, lines.own());
        if lines.length() > MAX_OPENED {
            return to_map(&lines.to_lines());
        }
        self.maps.resize(OPENED, CachedMap::default());
        let hash = self.hasher.hash_one((Arc::as_ptr(frame).addr(), own));
        let index = usize::try_from(hash >> 32).unwrap_or_default() % OPENED;
        let Some(slot) = self.maps.get_mut(index) else { return to_map(&lines.to_lines()) };
        match &slot.kept {
            Some((known, text, fields)) if Arc::ptr_eq(known, frame) && **text == *own => {
                return fields.clone();
            }
            _ if slot.last != hash => slot.last = hash,
            _ => {
                let fields = to_map(&lines.to_lines());
                slot.kept = Some((Arc::clone(frame), own.into(), fields.clone()));
                return fields;
            }
        }
        to_map(&lines.to_lines())
    }
}

fn write(lines: &mut Vec<u8>, fields: &HeaderMap) {
    for (name, value) in fields {
        write_field(lines, name, value);
    }
}

fn to_map(lines: &[u8]) -> HeaderMap {
    parse_lines(lines).expect("they were valid fields before")
}

/// The fields in `name: value` lines. `None` if they are none.
pub(crate) fn parse_lines(lines: &[u8]) -> Option<HeaderMap> {
    let lines = Bytes::copy_from_slice(lines);
    let mut fields = HeaderMap::with_capacity(memchr_iter(b'\r', &lines).count() + MORE);
    for (name, value) in split_lines(&lines) {
        let name = HeaderName::from_bytes(name).ok()?;
        fields.append(name, HeaderValue::from_maybe_shared(lines.slice_ref(value)).ok()?);
    }
    Some(fields)
}

/// Whether a header may have this value. It has no early exit, so that it is vectorized.
pub(crate) fn is_value(value: &[u8]) -> bool {
    value
        .iter()
        .fold(true, |all, byte| all & ((*byte == b'\t') | (*byte >= b' ') & (*byte != 0x7f)))
}

/// Whether these are whole `name: value` lines, and nothing else.
fn are_fields(mut lines: &[u8]) -> bool {
    while let Some(colon) = memchr(b':', lines) {
        let (name, rest) = lines.split_at(colon);
        let Some(end) = memchr(b'\r', rest) else { return false };
        let (value, after) = rest.split_at(end);
        let is_field =
            HeaderName::from_bytes(name).is_ok() && value.strip_prefix(b": ").is_some_and(is_value);
        let Some(after) = after.strip_prefix(b"\r\n").filter(|_| is_field) else { return false };
        lines = after;
    }
    lines.is_empty()
}

/// The names and values in a written head, which begins with its status line.
pub(crate) fn fields_of(head: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    split_lines(memchr(b'\n', head).and_then(|end| head.get(end + 1..)).unwrap_or_default())
}

/// Whether such a head has a field of this name.
pub(crate) fn has_field(head: &[u8], name: &HeaderName) -> bool {
    fields_of(head).any(|(known, _)| known == name.as_str().as_bytes())
}

/// Converts the fields of a head to a map.
pub(crate) fn opened(head: &StoredHead<impl Fields>) -> StoredHead {
    head.keeping(Fields::to_map)
}

/// Converts the fields of a head from a map.
pub(crate) fn closed<F: Fields>(head: &StoredHead) -> StoredHead<F> {
    head.keeping(F::of)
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
        let lines = HeaderLines::of(&fields);
        assert_eq!(lines.to_map(), fields);
        assert_eq!(lines.to_lines(), b"x: a\xffb\r\nx: : c\r\ny: \r\n");
        let has = |name| lines.has(&HeaderName::from_static(name));
        assert!(has("x") && has("y") && !has("a"));
        let stored = HeaderLines::stored("s /x: y", &fields, &lines.to_map());
        assert_eq!((stored.key(), stored.to_lines()), (&b"s /x: y"[..], lines.to_lines()));
        assert_eq!((stored.to_map(), stored.apart()), (fields.clone(), fields.clone()));
        drop(fields);
        assert!(read.is_unique());
        assert!(HeaderLines::of(&HeaderMap::new()).to_map().is_empty());
    }

    #[test]
    fn cached_maps_equal_fresh_ones() {
        let mut maps = Opened::default();
        for turn in 0..4 {
            for number in 0..3 * OPENED / (turn + 1) {
                let text = format!("x-id: {number}\r\nx: {}\r\n", "y".repeat(number * 4));
                let lines = HeaderLines::of(&to_map(text.as_bytes()));
                for _ in 0..=turn {
                    let mut fields = maps.of(&lines);
                    assert_eq!(fields, to_map(text.as_bytes()));
                    fields.clear(); // changing a copy must not change the cached map
                }
            }
        }
        assert_eq!(maps.maps.len(), OPENED);
        let kept = || maps.maps.iter().filter_map(|slot| slot.kept.as_ref());
        let length = |(frame, own, _): &(Arc<Frame>, Box<[u8]>, _)| frame.room(own);
        assert!(kept().count() > OPENED / 2 && kept().all(|kept| length(kept) <= MAX_OPENED));
    }
}
