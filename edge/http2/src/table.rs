//! The HPACK tables: the headers that header blocks refer to by index (RFC 7541 §2.3).

use std::collections::VecDeque;

/// The size of a dynamic table, unless the other side wants a smaller one.
pub(crate) const DEFAULT_SIZE: usize = 4096;
/// The size of an entry in addition to its name and value (§4.1).
const ENTRY_OVERHEAD: usize = 32;

/// The static table, from index 1 on (Appendix A).
const STATIC: [(&str, &str); 61] = [
    (":authority", ""),
    (":method", "GET"),
    (":method", "POST"),
    (":path", "/"),
    (":path", "/index.html"),
    (":scheme", "http"),
    (":scheme", "https"),
    (":status", "200"),
    (":status", "204"),
    (":status", "206"),
    (":status", "304"),
    (":status", "400"),
    (":status", "404"),
    (":status", "500"),
    ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"),
    ("accept-language", ""),
    ("accept-ranges", ""),
    ("accept", ""),
    ("access-control-allow-origin", ""),
    ("age", ""),
    ("allow", ""),
    ("authorization", ""),
    ("cache-control", ""),
    ("content-disposition", ""),
    ("content-encoding", ""),
    ("content-language", ""),
    ("content-length", ""),
    ("content-location", ""),
    ("content-range", ""),
    ("content-type", ""),
    ("cookie", ""),
    ("date", ""),
    ("etag", ""),
    ("expect", ""),
    ("expires", ""),
    ("from", ""),
    ("host", ""),
    ("if-match", ""),
    ("if-modified-since", ""),
    ("if-none-match", ""),
    ("if-range", ""),
    ("if-unmodified-since", ""),
    ("last-modified", ""),
    ("link", ""),
    ("location", ""),
    ("max-forwards", ""),
    ("proxy-authenticate", ""),
    ("proxy-authorization", ""),
    ("range", ""),
    ("referer", ""),
    ("refresh", ""),
    ("retry-after", ""),
    ("server", ""),
    ("set-cookie", ""),
    ("strict-transport-security", ""),
    ("transfer-encoding", ""),
    ("user-agent", ""),
    ("vary", ""),
    ("via", ""),
    ("www-authenticate", ""),
];

/// A name and its value.
pub(crate) type HeaderPair<'t> = (&'t [u8], &'t [u8]);

/// The size of a header, in a table and for the size limit of a head.
pub(crate) const fn entry_size(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + ENTRY_OVERHEAD
}

/// The static table, and the dynamic one of one direction.
#[derive(Debug)]
pub(crate) struct Table {
    /// Names and values, the oldest first.
    text: Vec<u8>,
    /// Bytes that were removed from the front of `text`.
    evicted: usize,
    /// The dynamic table's entries, newest first.
    entries: VecDeque<Entry>,
    max_size: usize,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// Offset of the name in `text`, plus `Table::evicted`.
    start: usize,
    name_len: u16,
    value_len: u16,
}

impl Table {
    pub(crate) const fn new() -> Self {
        Self { text: Vec::new(), evicted: 0, entries: VecDeque::new(), max_size: DEFAULT_SIZE }
    }

    /// Max size of the dynamic table.
    pub(crate) const fn max_size(&self) -> usize {
        self.max_size
    }

    pub(crate) fn get(&self, index: usize) -> Option<HeaderPair<'_>> {
        let at = index.checked_sub(1)?;
        match STATIC.get(at) {
            Some((name, value)) => Some((name.as_bytes(), value.as_bytes())),
            None => self.header(*self.entries.get(at - STATIC.len())?),
        }
    }

    fn header(&self, entry: Entry) -> Option<HeaderPair<'_>> {
        let text = self.text.get(entry.start.wrapping_sub(self.evicted)..)?;
        let (name, rest) = text.split_at_checked(entry.name_len.into())?;
        Some((name, rest.get(..entry.value_len.into())?))
    }

    /// The index of this header in the dynamic table.
    pub(crate) fn find(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        let is_same = |entry: &Entry| {
            usize::from(entry.value_len) == value.len()
                && self.header(*entry) == Some((name, value))
        };
        self.entries.iter().position(is_same).map(|at| at + STATIC.len() + 1)
    }

    /// Inserts a header. One that is larger than the table empties it (§4.4).
    pub(crate) fn insert(&mut self, name: &[u8], value: &[u8]) {
        let rest = self.max_size.checked_sub(entry_size(name, value));
        self.evict_to(rest.unwrap_or_default());
        if let (Some(_), Ok(name_len), Ok(value_len)) =
            (rest, name.len().try_into(), value.len().try_into())
        {
            let start = self.evicted.wrapping_add(self.text.len());
            self.entries.push_front(Entry { start, name_len, value_len });
            self.text.extend_from_slice(name);
            self.text.extend_from_slice(value);
        }
    }

    pub(crate) fn resize(&mut self, max_size: usize) {
        self.max_size = max_size;
        self.evict_to(max_size);
    }

    fn evict_to(&mut self, max_size: usize) {
        let mut removed = 0;
        while self.text.len() - removed + ENTRY_OVERHEAD * self.entries.len() > max_size
            && let Some(oldest) = self.entries.pop_back()
        {
            removed += usize::from(oldest.name_len) + usize::from(oldest.value_len);
        }
        self.text.drain(..removed);
        self.evicted = self.evicted.wrapping_add(removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_fields_leave_first() {
        let mut table = Table::new();
        table.resize(2 * 34);
        for value in [b"1", b"2", b"3"] {
            table.insert(b"x", value);
        }
        let values = |table: &Table| {
            Vec::from_iter((62..).map_while(|number| Some(table.get(number)?.1[0])))
        };
        assert_eq!(values(&table), b"32");
        assert_eq!((table.find(b"x", b"2"), table.find(b"y", b"2")), (Some(63), None));
        table.resize(2 * 34 - 1);
        assert_eq!(values(&table), b"3");
        table.insert(b"x", &[b'4'; 35]);
        assert_eq!((values(&table), table.get(0)), (Vec::new(), None));
    }
}
