//! `Idempotency-Key`: a repeated request has no further effect.

use http::HeaderMap;
use meridian_control_node::problem::{Code, Problem};

/// Max length of a key, in characters.
const MAX_KEY_LEN: usize = 255;

/// The `Idempotency-Key`, bare or as a quoted string (RFC 9110 §5.6.4), if there is one.
pub(crate) fn parse_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all("idempotency-key").iter();
    let Some(value) = values.next() else { return Ok(None) };
    let rule = "Idempotency-Key must be one key of 1 to 255 visible characters, bare or quoted";
    let bad = || Problem::new(Code::BadRequest, rule);
    let text = value.to_str().map_err(|_invisible| bad())?;
    let quoted = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let key = quoted.map_or_else(|| text.to_owned(), unescape);
    let is_key = (1..=MAX_KEY_LEN).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_graphic())
        && (quoted.is_some() || !text.starts_with('"'));
    if is_key && values.next().is_none() { Ok(Some(key)) } else { Err(bad()) }
}

fn unescape(quoted: &str) -> String {
    let mut key = String::with_capacity(quoted.len());
    let mut characters = quoted.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => key.extend(characters.next()),
            '"' => return String::new(), // an unescaped quote makes the key invalid
            _ => key.push(character),
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue};

    use super::parse_key;

    #[test]
    fn keys_are_visible_characters_with_optional_quotes() {
        let long = "k".repeat(255);
        let longer = "k".repeat(256);
        let rows = [
            ("a", Some("a")),
            ("\"a\"", Some("a")),
            ("\"a\\\"b\"", Some("a\"b")),
            (&long, Some(long.as_str())),
            (&longer, None),
            ("", None),
            ("\"\"", None),
            ("\"a", None),
            ("\"a\"b\"", None),
            ("a b", None),
            ("\u{e9}", None),
        ];
        for (text, want) in rows {
            let mut headers = HeaderMap::new();
            headers.insert("idempotency-key", HeaderValue::from_bytes(text.as_bytes()).unwrap());
            assert_eq!(parse_key(&headers).ok().flatten().as_deref(), want, "{text:?}");
            headers.append("idempotency-key", HeaderValue::from_static("b"));
            assert!(parse_key(&headers).is_err(), "two keys");
        }
        assert_eq!(parse_key(&HeaderMap::new()), Ok(None));
    }
}
