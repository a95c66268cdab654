//! Bounds the memory for parsing TOML or JSON. A limit on bytes does not: a token of one byte takes
//! about a hundred, and a table some thousands.
//!
//! The limits apply to each `[[site]]` and `[[origin]]`, since an edge may have any number of them.

/// 400,000 networks fit, each in a line of its own.
const MAX_TOKENS: usize = 2_000_000;
/// The most rules that a site may have fit several times.
const MAX_TABLES: usize = 100_000;

/// Checks `text` without allocating.
///
/// # Errors
/// Names the limit, and the line at which it is exceeded.
pub fn check_parse_limits(text: &str) -> Result<(), String> {
    let mut tokens = 0;
    let mut tables = 0;
    let mut rest = text;
    while let Some(first) = rest.bytes().next() {
        if first == b'[' && (rest.starts_with("[[site]]") || rest.starts_with("[[origin]]")) {
            tokens = 0;
            tables = 0;
        }
        tokens += 1;
        tables += usize::from(matches!(first, b'[' | b'{' | b'.'));
        let limit = if tokens > MAX_TOKENS {
            format!("{MAX_TOKENS} keys, values and separators")
        } else if tables > MAX_TABLES {
            format!("{MAX_TABLES} tables and lists")
        } else {
            rest = rest.get(measure_token(rest)..).unwrap_or_default();
            continue;
        };
        let line = text.strip_suffix(rest).unwrap_or_default().split('\n').count();
        return Err(format!("line {line}: is too large: one site may have at most {limit}"));
    }
    Ok(())
}

/// The length of the first token.
pub(crate) fn measure_token(text: &str) -> usize {
    let is_space = |byte| matches!(byte, b' ' | b'\t');
    let is_separator =
        |byte| matches!(byte, b'[' | b']' | b'{' | b'}' | b'.' | b',' | b'=' | b':' | b'\n');
    let end = match text.as_bytes() {
        [b'#', ..] => text.find('\n'),
        [b'\r', b'\n', ..] => Some(2),
        [quote @ (b'"' | b'\''), ..] => measure_string(text.as_bytes(), *quote),
        [first, ..] if is_separator(*first) => Some(1),
        [first, ..] if is_space(*first) => text.bytes().position(|byte| !is_space(byte)),
        _ => text.bytes().position(|byte| is_space(byte) || is_separator(byte) || byte == b'#'),
    };
    end.unwrap_or(text.len())
}

/// `None` if it has no end.
fn measure_string(text: &[u8], quote: u8) -> Option<usize> {
    let width = if text.starts_with(&[quote; 3]) { 3 } else { 1 };
    let delimiter = text.get(..width)?;
    let mut at = width;
    loop {
        match *text.get(at)? {
            b'\n' if width == 1 => return Some(at),
            b'\\' if quote == b'"' => at += 2,
            byte if byte == quote && text.get(at..)?.starts_with(delimiter) => {
                return Some(at + width);
            }
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_TABLES, check_parse_limits};

    #[test]
    fn counts_for_each_site_and_outside_strings() {
        let rows = [
            ("@", true),
            ("@\n[", false),
            ("@\n[[site]]\n[", true),
            ("# @@", true),
            ("a = '@@'", true),
            (r#"a = "é\"@@""#, true),
            ("a = '''\n'@\n@'''", true),
            (r"a = '\' @@", false),
            ("a = '' @@", false),
            ("a = \"open\n@@", false),
        ];
        for (text, fits) in rows {
            let long = text.replace('@', &"{".repeat(MAX_TABLES));
            assert_eq!(check_parse_limits(&long).is_ok(), fits, "{text}");
        }
    }
}
