//! The fields that header blocks refer to by number (RFC 7541 §2.3).

use std::collections::VecDeque;

/// The size of a dynamic table, unless the other side wants a smaller one.
pub(crate) const SIZE: usize = 4096;
/// What a field counts in addition to its name and value (§4.1).
const OVERHEAD: usize = 32;

/// The static table, from number 1 on (Appendix A).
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
pub(crate) type Field<'t> = (&'t [u8], &'t [u8]);

/// The size of a field, in a table and in the limit of a head.
pub(crate) const fn size(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + OVERHEAD
}

/// The static table, and the dynamic one of one direction.
#[derive(Debug)]
pub(crate) struct Table {
    /// Names and values, the oldest first.
    text: Vec<u8>,
    /// Bytes that were removed from the front of `text`.
    evicted: usize,
    /// The newest first.
    entries: VecDeque<Entry>,
    most: usize,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// Counts evicted bytes, too.
    start: usize,
    name: u16,
    value: u16,
}

impl Table {
    pub(crate) const fn new() -> Self {
        Self { text: Vec::new(), evicted: 0, entries: VecDeque::new(), most: SIZE }
    }

    /// The size that its dynamic part may have.
    pub(crate) const fn most(&self) -> usize {
        self.most
    }

    pub(crate) fn get(&self, number: usize) -> Option<Field<'_>> {
        let at = number.checked_sub(1)?;
        match STATIC.get(at) {
            Some((name, value)) => Some((name.as_bytes(), value.as_bytes())),
            None => self.field(*self.entries.get(at - STATIC.len())?),
        }
    }

    fn field(&self, entry: Entry) -> Option<Field<'_>> {
        let text = self.text.get(entry.start.wrapping_sub(self.evicted)..)?;
        let (name, rest) = text.split_at_checked(entry.name.into())?;
        Some((name, rest.get(..entry.value.into())?))
    }

    /// The number of this field in the dynamic part.
    pub(crate) fn find(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        let is_same = |entry: &Entry| {
            usize::from(entry.value) == value.len() && self.field(*entry) == Some((name, value))
        };
        self.entries.iter().position(is_same).map(|at| at + STATIC.len() + 1)
    }

    /// Adds a field. One that is larger than the table empties it (§4.4).
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) {
        let rest = self.most.checked_sub(size(name, value));
        self.evict_to(rest.unwrap_or_default());
        if let (Some(_), Ok(of_name), Ok(of_value)) =
            (rest, name.len().try_into(), value.len().try_into())
        {
            let start = self.evicted.wrapping_add(self.text.len());
            self.entries.push_front(Entry { start, name: of_name, value: of_value });
            self.text.extend_from_slice(name);
            self.text.extend_from_slice(value);
        }
    }

    pub(crate) fn resize(&mut self, most: usize) {
        self.most = most;
        self.evict_to(most);
    }

    fn evict_to(&mut self, most: usize) {
        let mut gone = 0;
        while self.text.len() - gone + OVERHEAD * self.entries.len() > most
            && let Some(oldest) = self.entries.pop_back()
        {
            gone += usize::from(oldest.name) + usize::from(oldest.value);
        }
        self.text.drain(..gone);
        self.evicted = self.evicted.wrapping_add(gone);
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
            table.add(b"x", value);
        }
        let values = |table: &Table| {
            Vec::from_iter((62..).map_while(|number| Some(table.get(number)?.1[0])))
        };
        assert_eq!(values(&table), b"32");
        assert_eq!((table.find(b"x", b"2"), table.find(b"y", b"2")), (Some(63), None));
        table.resize(2 * 34 - 1);
        assert_eq!(values(&table), b"3");
        table.add(b"x", &[b'4'; 35]);
        assert_eq!((values(&table), table.get(0)), (Vec::new(), None));
    }
}
