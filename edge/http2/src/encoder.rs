//! Writes header blocks (RFC 7541 §6). A field that responses have in common takes one byte from its second use on.
//!
//! Absent on purpose: the Huffman code. It would save a fifth of the few values that are written out.

use http::StatusCode;

use crate::table::{SIZE, Table, size};

/// The number of `:status` in the static table.
const STATUS: usize = 8;

/// The blocks of one connection, in their order.
#[derive(Debug)]
pub(crate) struct Encoder {
    table: Table,
    /// The least size of the table since the last block, if its size has changed.
    least: Option<usize>,
}

impl Encoder {
    pub(crate) const fn new() -> Self {
        Self { table: Table::new(), least: None }
    }

    /// The client has room for a table of this size.
    pub(crate) fn resize(&mut self, allowed: usize) {
        let most = allowed.min(SIZE);
        if most != self.table.most() {
            self.table.resize(most);
            self.least = Some(self.least.map_or(most, |least| least.min(most)));
        }
    }

    /// Begins a block; trailers have no `status`.
    pub(crate) fn begin(&mut self, into: &mut Vec<u8>, status: Option<StatusCode>) {
        if let Some(least) = self.least.take() {
            number(into, 0x20, 5, least);
            if least < self.table.most() {
                number(into, 0x20, 5, self.table.most());
            }
        }
        let Some(status) = status else { return };
        let known = [200, 204, 206, 304, 400, 404, 500].iter().position(|code| status == *code);
        match known {
            Some(at) => number(into, 0x80, 7, STATUS + at),
            None => {
                number(into, 0, 4, STATUS);
                text(into, status.as_str().as_bytes());
            }
        }
    }

    pub(crate) fn field(&mut self, into: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        let (flags, bits) = if name == b"set-cookie" {
            (0x10, 4) // the length of a block must not tell a secret (§7.1)
        } else if varies(name) || size(name, value) > self.table.most() / 4 * 3 {
            (0, 4)
        } else if let Some(known) = self.table.find(name, value) {
            return number(into, 0x80, 7, known);
        } else {
            self.table.add(name, value);
            (0x40, 6)
        };
        let named = in_static_table(name);
        number(into, flags, bits, named);
        if named == 0 {
            text(into, name);
        }
        text(into, value);
    }
}

/// Whether the next response probably has another value: it would push useful fields out of the table.
fn varies(name: &[u8]) -> bool {
    matches!(
        name,
        b"age"
            | b"cache-status"
            | b"content-length"
            | b"content-range"
            | b"date"
            | b"etag"
            | b"expires"
            | b"last-modified"
            | b"location"
    ) || name.ends_with(b"-id")
}

/// The number of a name that responses have; 0: it has to be written out.
const fn in_static_table(name: &[u8]) -> usize {
    match name {
        b"accept-ranges" => 18,
        b"access-control-allow-origin" => 20,
        b"age" => 21,
        b"allow" => 22,
        b"cache-control" => 24,
        b"content-disposition" => 25,
        b"content-encoding" => 26,
        b"content-language" => 27,
        b"content-length" => 28,
        b"content-location" => 29,
        b"content-range" => 30,
        b"content-type" => 31,
        b"date" => 33,
        b"etag" => 34,
        b"expires" => 36,
        b"last-modified" => 44,
        b"link" => 45,
        b"location" => 46,
        b"retry-after" => 53,
        b"server" => 54,
        b"set-cookie" => 55,
        b"strict-transport-security" => 56,
        b"vary" => 59,
        b"via" => 60,
        b"www-authenticate" => 61,
        _ => 0,
    }
}

/// A number in the last `bits` of a byte that begins with `flags`, and in further bytes (§5.1).
#[inline]
fn number(into: &mut Vec<u8>, flags: u8, bits: u32, number: usize) {
    let [low, ..] = number.to_le_bytes();
    let full = u8::MAX >> (8 - bits);
    let Some(mut rest) = number.checked_sub(full.into()) else { return into.push(flags | low) };
    into.push(flags | full);
    loop {
        let [low, ..] = rest.to_le_bytes();
        rest >>= 7;
        if rest == 0 {
            return into.push(low);
        }
        into.push(low | 0x80);
    }
}

fn text(into: &mut Vec<u8>, text: &[u8]) {
    number(into, 0, 7, text.len());
    into.extend_from_slice(text);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::decoder::decode;

    fn block(encoder: &mut Encoder, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        encoder.begin(&mut block, None);
        for (name, value) in fields {
            encoder.field(&mut block, name.as_bytes(), value.as_bytes());
        }
        block
    }

    #[test]
    fn names_have_their_numbers() {
        let table = Table::new();
        for (name, _) in (1..=61).filter_map(|number| table.get(number)) {
            assert!(table.get(in_static_table(name)).is_none_or(|(known, _)| known == name));
        }
    }

    #[test]
    fn common_fields_take_one_byte_and_cookies_stay_out_of_the_table() {
        let mut encoder = Encoder::new();
        let fields = [("cache-control", "max-age=60"), ("x-own", "a")];
        assert_eq!(block(&mut encoder, &fields), b"\x58\x0amax-age=60\x40\x05x-own\x01a");
        assert_eq!(block(&mut encoder, &fields), [0x80 | 63, 0x80 | 62]);
        for _ in 0..2 {
            assert_eq!(block(&mut encoder, &[("set-cookie", "a")]), b"\x1f\x28\x01a");
        }
    }

    #[test]
    fn tells_the_least_size_of_the_table_and_the_last_one() {
        let mut encoder = Encoder::new();
        [0, 1 << 16].into_iter().for_each(|size| encoder.resize(size));
        assert_eq!(block(&mut encoder, &[]), [0x20, 0x3f, 0xe1, 0x1f]);
        encoder.resize(SIZE);
        assert_eq!(block(&mut encoder, &[]), []);
    }

    proptest! {
        #[test]
        fn the_decoder_reads_what_it_writes(
            blocks in prop::collection::vec((
                prop::collection::vec(0..5_000_usize, 0..3),
                prop::collection::vec(("date|vary|set-cookie|x-[ab]", "[ab]{0,2}|c{100,900}"), 0..9),
            ), 0..30),
        ) {
            let (mut encoder, mut table) = (Encoder::new(), Table::new());
            for (sizes, fields) in blocks {
                sizes.into_iter().for_each(|size| encoder.resize(size));
                let sent = Vec::from_iter(fields.iter().map(|(name, value)| (&**name, &**value)));
                let (block, mut read) = (block(&mut encoder, &sent), Vec::new());
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                decode(&mut table, &block, usize::MAX, |name, value| read.push((text(name), text(value)))).unwrap();
                prop_assert_eq!(read, fields);
            }
        }
    }
}
