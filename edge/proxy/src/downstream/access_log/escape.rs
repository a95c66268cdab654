//! Escapes client-supplied text for log lines.
//!
//! # Invariants
//! - The output is UTF-8, and has no control character and no quote that ends a value.

/// Writes `bytes`, using `write` for the special ones.
fn write_escaped(out: &mut Vec<u8>, bytes: &[u8], min_plain: u8, write: impl Fn(&mut Vec<u8>, u8)) {
    if is_plain(bytes, min_plain) {
        return out.extend_from_slice(bytes);
    }
    let mut rest = bytes;
    while let Some(index) = rest.iter().position(|byte| is_special(*byte, min_plain)) {
        let (plain, tail) = rest.split_at(index);
        out.extend_from_slice(plain);
        let Some((special, after)) = tail.split_first() else { break };
        write(out, *special);
        rest = after;
    }
    out.extend_from_slice(rest);
}

fn push_hex(out: &mut Vec<u8>, byte: u8) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend([byte >> 4, byte & 15].iter().filter_map(|digit| DIGITS.get(usize::from(*digit))));
}

/// Whether `byte` is not visible ASCII, or would end a value. `min_plain`: the lowest byte that
/// needs no escaping, a space or `!`.
const fn is_special(byte: u8, min_plain: u8) -> bool {
    (byte < min_plain) | (byte > b'~') | (byte == b'"') | (byte == b'\\') // branchless, so that `is_plain` vectorizes
}

/// Whether `bytes` needs no escaping. Nearly all values need none, so this is written for the
/// compiler to vectorize.
fn is_plain(bytes: &[u8], min_plain: u8) -> bool {
    let has_none = |chunk: &[u8]| {
        !chunk.iter().fold(false, |found, byte| found | is_special(*byte, min_plain))
    };
    bytes.chunks(32).all(has_none)
}

/// Writes a value of a text line: bytes other than visible ASCII become `\x1B`, as in nginx.
/// Outside of quotes, spaces do too, because they separate values.
pub(super) fn write_text(out: &mut Vec<u8>, bytes: &[u8], quoted: bool) {
    let min_plain = if quoted { b' ' } else { b'!' };
    write_escaped(out, bytes, min_plain, |out, byte| {
        out.extend_from_slice(b"\\x");
        push_hex(out, byte);
    });
}

/// Writes a part of a URL, with special bytes escaped as `%1B`.
pub(super) fn write_url(out: &mut Vec<u8>, bytes: &[u8]) {
    write_escaped(out, bytes, b'!', |out, byte| {
        out.push(b'%');
        push_hex(out, byte);
    });
}

/// Writes the contents of a JSON string. Invalid UTF-8 becomes U+FFFD.
pub(super) fn write_json(out: &mut Vec<u8>, bytes: &[u8]) {
    if is_plain(bytes, b' ') {
        return out.extend_from_slice(bytes);
    }
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(index) = rest.find(needs_escape) {
            let (plain, tail) = rest.split_at(index);
            out.extend_from_slice(plain.as_bytes());
            let mut chars = tail.chars();
            if let Some(special) = chars.next() {
                push_escaped(out, special);
            }
            rest = chars.as_str();
        }
        out.extend_from_slice(rest.as_bytes());
        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
}

/// Quotes, control characters, and Unicode separators and bidirectional controls.
fn needs_escape(ch: char) -> bool {
    matches!(ch, '"' | '\\' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') || ch.is_control()
}

fn push_escaped(out: &mut Vec<u8>, ch: char) {
    if ch.is_ascii() && !ch.is_control() {
        out.push(b'\\');
        out.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes());
        return;
    }
    out.extend_from_slice(b"\\u");
    for unit in ch.encode_utf16(&mut [0; 2]) {
        unit.to_be_bytes().into_iter().for_each(|byte| push_hex(out, byte));
    }
}

#[cfg(test)]
mod tests {
    use super::{write_json, write_text, write_url};

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn text_of_clients_stays_in_its_place() {
        let rows: [(&[u8], &str, &str, &str); 7] = [
            (b"Mozilla/5.0 (X)", "Mozilla/5.0 (X)", "Mozilla/5.0\\x20(X)", "Mozilla/5.0%20(X)"),
            (b"a\" 200 5", "a\\x22 200 5", "a\\x22\\x20200\\x205", "a%22%20200%205"),
            (b"a\\", "a\\x5C", "a\\x5C", "a%5C"),
            (b"a\r\n1.2.3.4", "a\\x0D\\x0A1.2.3.4", "a\\x0D\\x0A1.2.3.4", "a%0D%0A1.2.3.4"),
            (b"\x1b[31m", "\\x1B[31m", "\\x1B[31m", "%1B[31m"),
            ("caf\u{e9}".as_bytes(), "caf\\xC3\\xA9", "caf\\xC3\\xA9", "caf%C3%A9"),
            (b"", "", "", ""),
        ];
        for (bytes, quoted, bare, in_url) in rows {
            assert_eq!(written(|out| write_text(out, bytes, true)), quoted);
            assert_eq!(written(|out| write_text(out, bytes, false)), bare);
            assert_eq!(written(|out| write_url(out, bytes)), in_url);
        }
    }

    #[test]
    fn json_has_every_text_and_no_control_character() {
        let rows: [(&[u8], &str); 6] = [
            (b"a\"b\\c", "a\"b\\c"),
            (b"line\r\n{\"x\":1}\0\x1b[0m\x7f", "line\r\n{\"x\":1}\0\x1b[0m\x7f"),
            ("caf\u{e9} \u{1f600}".as_bytes(), "caf\u{e9} \u{1f600}"),
            ("\u{9b}31m\u{202e}\u{2028}".as_bytes(), "\u{9b}31m\u{202e}\u{2028}"),
            (b"a\xff\xfeb", "a\u{fffd}\u{fffd}b"),
            (b"\xc3", "\u{fffd}"),
        ];
        for (bytes, want) in rows {
            let inside = written(|out| write_json(out, bytes));
            assert!(!inside.contains(|letter: char| letter.is_control() || letter == '\u{202e}'));
            assert_eq!(serde_json::from_str::<String>(&format!("\"{inside}\"")).unwrap(), want);
        }
    }
}
