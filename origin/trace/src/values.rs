//! Parses values that have several common spellings.

use std::net::SocketAddr;

use meridian_config::places::{find_place, parse_place};

/// The region code for a name: `fra` for `FRA` and `Frankfurt`.
pub(crate) fn normalize_region(name: &str) -> String {
    // Most rows have a code, which is faster to look up than a city.
    let found = find_place(name).or_else(|| parse_place(name));
    found.map_or_else(|| escape_name(&name.to_lowercase()), |place| place.code.to_owned())
}

/// A name from a file, safe to print in a terminal.
pub(crate) fn escape_name(name: &str) -> String {
    name.escape_debug().to_string().replace("\\'", "'")
}

/// The address of a client without its port, which changes with each connection.
pub(crate) fn normalize_client(client: &str) -> String {
    client.parse::<SocketAddr>().map_or_else(|_| client.to_owned(), |peer| peer.ip().to_string())
}

/// Splits at spaces outside double quotes, and removes those. A quote in a value is `""` or `\"`.
pub(crate) fn split_words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let quoted = rest.strip_prefix('"').and_then(split_at_quote);
        let (word, after) = quoted.or_else(|| rest.split_once(' ')).unwrap_or((rest, ""));
        words.push(word);
        rest = after.trim_start();
    }
    words
}

/// The text before and after the closing quote.
fn split_at_quote(text: &str) -> Option<(&str, &str)> {
    let mut bytes = text.bytes().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match (byte, text.as_bytes().get(index + 1)) {
            (b'"', None | Some(b' ')) => return text.get(..index).zip(text.get(index + 1..)),
            (b'"', Some(b'"')) | (b'\\', _) => {
                bytes.next();
            }
            _ => {}
        }
    }
    None
}

/// Parses an integer, also as `12.0` or `1.2e3`. Rejects `1.234`, whose dot may separate thousands
/// or decimals.
pub(crate) fn parse_integer(text: &str) -> Option<u64> {
    let is_integer =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let digits = text.strip_suffix(".0").or_else(|| text.strip_suffix(".00")).unwrap_or(text);
    if is_integer(digits) {
        return digits.parse().ok();
    }
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent = exponent.trim_start_matches('+').parse::<usize>().ok()?;
    let zeros = exponent.checked_sub(after.len()).filter(|zeros| *zeros < 20)?;
    let digits = format!("{before}{after}{}", "0".repeat(zeros));
    (is_integer(before) && is_integer(&digits)).then(|| digits.parse().ok())?
}

/// Whether `text` is a placeholder for a missing number, such as `NaN`.
pub(crate) fn is_missing(text: &str) -> bool {
    let words = ["-", "nan", "null", "none", "na", "n/a", "unknown"];
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// A number of bytes, also as `1,500`, `1'500` or `1 500`: bytes have no decimals, so these
/// characters separate thousands.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let marks = [',', '\'', '\u{2019}', ' ', '\u{a0}', '\u{202f}'];
    let is_digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let is_grouped = text.split_once(marks).is_some_and(|(first, rest)| {
        (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && rest.split(marks).all(|group| group.len() == 3 && is_digits(group))
    });
    let size =
        if is_grouped { parse_integer(&text.replace(marks, "")) } else { parse_integer(text) };
    size.ok_or_else(|| format!("size {text:?} is not a whole number of bytes, such as 1713"))
}

#[cfg(test)]
mod tests {
    use super::{parse_integer, parse_size};

    #[test]
    fn commas_in_sizes_separate_thousands() {
        assert_eq!((parse_size("1,500"), parse_size("12,345,678")), (Ok(1_500), Ok(12_345_678)));
        for text in ["1,5", "0,500", "1500,000", ",500", "1,500,", "1.500", "1,500 KB"] {
            assert!(parse_size(text).unwrap_err().contains(text), "{text}");
        }
    }

    #[test]
    fn whole_numbers_are_never_guessed() {
        let rows = [
            ("1713", Some(1713)),
            ("1713.0", Some(1713)),
            ("1.713e3", Some(1713)),
            ("3.985E+04", Some(39_850)),
            ("7e0", Some(7)),
            ("1.713", None),
            ("1.000", None),
            ("1,713", None),
            ("1 713", None),
            ("-5", None),
            ("1.7135e3", None),
            ("1e99", None),
            ("e3", None),
            ("13KiB", None),
            ("99999999999999999999", None),
            ("", None),
        ];
        for (text, want) in rows {
            assert_eq!(parse_integer(text), want, "{text}");
        }
    }
}
