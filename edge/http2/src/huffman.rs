//! Reads the Huffman code of header blocks (RFC 7541 §5.2).

/// The symbols by code length (Appendix B). The code is canonical, so their order determines the
/// codes.
const CODES: [(u32, &[u8]); 21] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\x00$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (
        22,
        b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\
        \xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9",
    ),
    (
        23,
        b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\
        \xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef",
    ),
    (24, b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (
        28,
        b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\
        \x18\x19\x1a\x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9",
    ),
    (30, b"\x0a\x0d\x16"),
];

/// Appends the decoded string. `None`: it contains the EOS code, or is not padded with up to seven
/// ones.
pub fn decode(encoded: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The pending bits, left-aligned, and their count.
    let mut bits = 0_u64;
    let mut bit_count = 0;
    let mut bytes = encoded.iter();
    loop {
        while bit_count <= 56
            && let Some(byte) = bytes.next()
        {
            bits |= u64::from(*byte) << (56 - bit_count);
            bit_count += 8;
        }
        if bit_count < 8 && bits.leading_ones() >= bit_count {
            return Some(());
        }
        let (byte, length) = decode_symbol(bits)?;
        bit_count = bit_count.checked_sub(length)?;
        bits <<= length;
        out.push(byte);
    }
}

/// The byte whose code begins `bits`, and the length of that code.
fn decode_symbol(mut bits: u64) -> Option<(u8, u32)> {
    for (length, bytes) in CODES {
        let nth = usize::try_from(bits >> (64 - length)).ok()?;
        match bytes.get(nth) {
            Some(byte) => return Some((*byte, length)),
            None => bits -= (bytes.len() as u64) << (64 - length),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(coded: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        decode(coded, &mut text).map(|()| text)
    }

    #[test]
    fn each_byte_has_one_code_and_only_the_end_is_left() {
        let mut bytes: Vec<u8> = CODES.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect();
        bytes.sort_unstable();
        assert_eq!(bytes, Vec::from_iter(0..=255));
        let taken: usize = CODES.iter().map(|(length, bytes)| bytes.len() << (30 - length)).sum();
        assert_eq!(taken, (1 << 30) - 1);
    }

    #[test]
    fn reads_texts_and_refuses_wrong_ends() {
        let rows: [(&[u8], Option<&[u8]>); 8] = [
            (b"", Some(b"")),
            (b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff", Some(b"www.example.com")),
            (b"\x1f", Some(b"a")),
            (b"\xff\xff\xfb\xbf", Some(b"\xff")),
            (b"\x18", None),     // padded with zeros
            (b"\x1f\xff", None), // padded with more than seven bits
            (b"\xff\xff\xff\xff", None),
            (b"\xfe", None), // half a code
        ];
        for (coded, want) in rows {
            assert_eq!(decoded(coded).as_deref(), want, "{coded:x?}");
        }
    }
}
