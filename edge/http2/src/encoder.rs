//! The HPACK encoder (RFC 7541 §6). A header that responses have in common takes one byte from its
//! second use on.
//!
//! Absent on purpose: Huffman coding. It would save a fifth of the few literal values.

use http::StatusCode;

use crate::table::{DEFAULT_SIZE, Table, entry_size};

/// The index of `:status` in the static table.
const STATUS_INDEX: usize = 8;

/// Encodes the header blocks of one connection, in order.
#[derive(Debug)]
pub(crate) struct Encoder {
    table: Table,
    /// The min size of the table since the last block, if its size has changed.
    min_size: Option<usize>,
}

impl Encoder {
    pub(crate) const fn new() -> Self {
        Self { table: Table::new(), min_size: None }
    }

    /// Applies the table size that the client allows.
    pub(crate) fn resize(&mut self, allowed: usize) {
        let max = allowed.min(DEFAULT_SIZE);
        if max != self.table.max_size() {
            self.table.resize(max);
            self.min_size = Some(self.min_size.map_or(max, |min_size| min_size.min(max)));
        }
    }

    /// Begins a block; trailers have no `status`.
    pub(crate) fn start_block(&mut self, out: &mut Vec<u8>, status: Option<StatusCode>) {
        if let Some(min_size) = self.min_size.take() {
            encode_integer(out, 0x20, 5, min_size);
            if min_size < self.table.max_size() {
                encode_integer(out, 0x20, 5, self.table.max_size());
            }
        }
        let Some(status) = status else { return };
        let index = [200, 204, 206, 304, 400, 404, 500].iter().position(|code| status == *code);
        match index {
            Some(at) => encode_integer(out, 0x80, 7, STATUS_INDEX + at),
            None => {
                encode_integer(out, 0, 4, STATUS_INDEX);
                encode_string(out, status.as_str().as_bytes());
            }
        }
    }

    pub(crate) fn encode_header(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        let (flags, bits) = if name == b"set-cookie" {
            (0x10, 4) // never indexed: the length of a block must not leak a secret (§7.1)
        } else if is_volatile(name) || entry_size(name, value) > self.table.max_size() / 4 * 3 {
            (0, 4)
        } else if let Some(index) = self.table.find(name, value) {
            return encode_integer(out, 0x80, 7, index);
        } else {
            self.table.insert(name, value);
            (0x40, 6)
        };
        encode_literal(out, flags, bits, name, value);
    }

    /// Requests of many users share a connection, and any header may have a secret. So only those
    /// that are known to have none are indexed (§7.1).
    pub(crate) fn encode_request_header(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        match name {
            b":method" | b":scheme" | b":authority" | b"accept" | b"accept-encoding"
            | b"accept-language" | b"cdn-loop" | b"user-agent" | b"via" | b"x-forwarded-proto" => {
                self.encode_header(out, name, value)
            }
            _ => encode_literal(out, 0x10, 4, name, value),
        }
    }
}

#[inline]
fn encode_literal(out: &mut Vec<u8>, flags: u8, bits: u32, name: &[u8], value: &[u8]) {
    let name_index = static_index(name);
    encode_integer(out, flags, bits, name_index);
    if name_index == 0 {
        encode_string(out, name);
    }
    encode_string(out, value);
}

/// Whether the next response probably has another value: indexing it would evict useful entries.
fn is_volatile(name: &[u8]) -> bool {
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

/// The static table index of a header name; 0: the name must be sent as a literal.
const fn static_index(name: &[u8]) -> usize {
    match name {
        b":authority" => 1,
        b":method" => 2,
        b":path" => 4,
        b":scheme" => 6,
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

/// Encodes an integer with a prefix of `bits` bits, in a byte that begins with `flags` (§5.1).
#[inline]
fn encode_integer(out: &mut Vec<u8>, flags: u8, bits: u32, number: usize) {
    let [low, ..] = number.to_le_bytes();
    let prefix_max = u8::MAX >> (8 - bits);
    let Some(mut rest) = number.checked_sub(prefix_max.into()) else {
        return out.push(flags | low);
    };
    out.push(flags | prefix_max);
    loop {
        let [low, ..] = rest.to_le_bytes();
        rest >>= 7;
        if rest == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

fn encode_string(out: &mut Vec<u8>, text: &[u8]) {
    encode_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::decoder::decode_block;

    fn block(encoder: &mut Encoder, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        encoder.start_block(&mut block, None);
        for (name, value) in fields {
            encoder.encode_header(&mut block, name.as_bytes(), value.as_bytes());
        }
        block
    }

    #[test]
    fn names_have_their_numbers() {
        let table = Table::new();
        for (name, _) in (1..=61).filter_map(|number| table.get(number)) {
            assert!(table.get(static_index(name)).is_none_or(|(known, _)| known == name));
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
        encoder.resize(DEFAULT_SIZE);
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
                decode_block(&mut table, &block, usize::MAX, |name, value| read.push((text(name), text(value)))).unwrap();
                prop_assert_eq!(read, fields);
            }
        }
    }
}
