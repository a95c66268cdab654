//! Heads of HTTP/2 (RFC 7541), without a dynamic table: [`NO_DYNAMIC_TABLE`] tells the server to use none.

/// `SETTINGS_HEADER_TABLE_SIZE` of 0 (RFC 9113 §6.5.2).
pub const NO_DYNAMIC_TABLE: &[u8] = &[0, 1, 0, 0, 0, 0];

/// The static table (RFC 7541, Appendix A): names, and values that answers have.
const KNOWN: &str = ":authority :method=GET :method=POST :path=/ :path=/index.html :scheme=http \
    :scheme=https :status=200 :status=204 :status=206 :status=304 :status=400 :status=404 \
    :status=500 accept-charset accept-encoding accept-language accept-ranges accept \
    access-control-allow-origin age allow authorization cache-control content-disposition \
    content-encoding content-language content-length content-location content-range content-type \
    cookie date etag expect expires from host if-match if-modified-since if-none-match if-range \
    if-unmodified-since last-modified link location max-forwards proxy-authenticate \
    proxy-authorization range referer refresh retry-after server set-cookie \
    strict-transport-security transfer-encoding user-agent vary via www-authenticate";

/// The Huffman code (RFC 7541, Appendix B) is canonical, so that lengths and order say all of it. Longer codes are
/// of characters that answers do not have.
const CODES: [(u32, &str); 12] = [
    (5, "012aceiost"),
    (6, " %-./3456789=A_bdfghlmnpru"),
    (7, ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, "&*,;XZ"),
    (10, "!\"()?"),
    (11, "'+|"),
    (12, "#>"),
    (13, "\0$@[]~"),
    (14, "^}"),
    (15, "<`{"),
    (19, "\\\u{c3}\u{d0}"),
    (20, "\u{80}\u{82}\u{83}\u{a2}\u{b8}\u{c2}\u{e0}\u{e2}"),
];

/// Appends a header as a literal, without Huffman coding (§6.2.2).
pub fn encode_header(block: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    block.push(0);
    add_text(block, 0, 7, name);
    add_text(block, 0, 7, value);
}

/// Adds a string literal whose length starts in the last `bits` of a byte with these `flags` (§5.2).
pub(crate) fn add_text(block: &mut Vec<u8>, flags: u8, bits: u32, text: &[u8]) {
    let max = (1 << bits) - 1;
    block.push(flags | u8::try_from(text.len().min(max)).unwrap());
    if let Some(mut rest) = text.len().checked_sub(max) {
        while rest >= 128 {
            block.push(u8::try_from(rest % 128).unwrap() | 128);
            rest /= 128;
        }
        block.push(u8::try_from(rest).unwrap());
    }
    block.extend(text);
}

/// Decodes the headers of a header block, in order.
pub fn decode_headers(mut block: &[u8]) -> Vec<(String, String)> {
    let known: Vec<(&str, &str)> =
        KNOWN.split(' ').map(|entry| entry.split_once('=').unwrap_or((entry, ""))).collect();
    let mut fields = Vec::new();
    while let Some(first) = block.first() {
        let bits = match first {
            0x80.. => 7,
            0x40.. => 6,
            0x20.. => 5,
            _ => 4,
        };
        let number = number(&mut block, bits);
        if bits == 5 {
            continue; // the size of the dynamic table
        }
        let entry = number.checked_sub(1).map(|index| known.get(index).expect("a static entry"));
        let name = entry.map_or_else(|| text(&mut block, 7), |entry| entry.0.to_owned());
        let value = match entry {
            Some(entry) if bits == 7 => entry.1.to_owned(),
            _ => text(&mut block, 7),
        };
        fields.push((name, value));
    }
    fields
}

fn next(block: &mut &[u8]) -> u8 {
    let (first, rest) = block.split_first().expect("a whole head");
    *block = rest;
    *first
}

/// A number that begins with the last `bits` of a byte (§5.1).
pub(crate) fn number(block: &mut &[u8], bits: u32) -> usize {
    let most = (1 << bits) - 1;
    let mut number = usize::from(next(block)) & most;
    if number < most {
        return number;
    }
    for place in 0.. {
        let more = next(block);
        number += usize::from(more & 127) << (7 * place);
        if more < 128 {
            break;
        }
    }
    number
}

/// A string literal whose length starts in the last `bits` of a byte (§5.2).
pub(crate) fn text(block: &mut &[u8], bits: u32) -> String {
    let is_coded = block.first().is_some_and(|first| *first & (1 << bits) != 0);
    let length = number(block, bits);
    let (text, rest) = block.split_at(length);
    *block = rest;
    String::from_utf8_lossy(&if is_coded { decoded(text) } else { text.to_vec() }).into_owned()
}

fn decoded(bytes: &[u8]) -> Vec<u8> {
    let mut bits =
        bytes.iter().flat_map(|byte| (0..8).rev().map(move |at| u32::from(byte >> at & 1)));
    let mut text = Vec::new();
    loop {
        let (mut code, mut length, mut first) = (0, 0, 0);
        let found = CODES.iter().find_map(|(longer, characters)| {
            while length < *longer {
                code = code << 1 | bits.next()?;
                first <<= 1;
                length += 1;
            }
            let found = characters.chars().nth(usize::try_from(code - first).unwrap());
            first += u32::try_from(characters.chars().count()).unwrap();
            found
        });
        match found {
            Some(character) => text.push(u8::try_from(character).unwrap()),
            None => {
                assert!(length < 8, "after {text:?}: a character that answers do not have");
                return text; // the rest are bits of the end
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7541, Appendix C.6.1, but for its dynamic table.
    #[test]
    fn reads_heads_as_servers_write_them() {
        let mut block =
            vec![0x20, 0x88, 0x48, 0x82, 0x64, 0x02, 0x58, 0x85, 0xae, 0xc3, 0x77, 0x1a, 0x4b];
        let date = [
            0x61, 0x96, 0xd0, 0x7a, 0xbe, 0x94, 0x10, 0x54, 0xd4, 0x44, 0xa8, 0x20, 0x05, 0x95,
            0x04, 0x0b, 0x81, 0x66, 0xe0, 0x82, 0xa6, 0x2d, 0x1b, 0xff,
        ];
        block.extend(date);
        let long = "x".repeat(300);
        encode_header(&mut block, b"x-own", long.as_bytes());
        let want = [
            (":status", "200"),
            (":status", "302"),
            ("cache-control", "private"),
            ("date", "Mon, 21 Oct 2013 20:13:21 GMT"),
            ("x-own", &long),
        ];
        assert_eq!(
            decode_headers(&block),
            want.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
    }
}
