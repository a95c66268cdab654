//! Reads `Idempotency-Key`, `If-Match` and `If-None-Match`.

use http::HeaderMap;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use meridian_control_replication::command::Condition;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use sha2::{Digest, Sha256};

/// Max length of an `Idempotency-Key`, in characters.
const MAX_KEY_LEN: usize = 255;

/// The hash of the `Idempotency-Key`, if any. The key may be a quoted string (RFC 9110 §5.6.4).
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<[u8; 32]>, ApiError> {
    let mut values = headers.get_all("idempotency-key").iter();
    let Some(value) = values.next() else { return Ok(None) };
    let key = match values.next() {
        None => parse_key(value.as_bytes()),
        Some(_) => None,
    };
    let rule = "Idempotency-Key must be one key of 1 to 255 visible characters, bare or quoted";
    let key = key.ok_or_else(|| ApiError::new(ErrorCode::BadRequest, rule))?;
    Ok(Some(Sha256::digest(key).into()))
}

fn parse_key(value: &[u8]) -> Option<Vec<u8>> {
    let key = match value.strip_prefix(b"\"") {
        None => value.to_vec(),
        Some(rest) => unquote(rest)?,
    };
    let is_valid = (1..=MAX_KEY_LEN).contains(&key.len()) && key.iter().all(u8::is_ascii_graphic);
    is_valid.then_some(key)
}

/// The unescaped text before the closing quote, which must be the last byte.
fn unquote(rest: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    let mut bytes = rest.iter();
    loop {
        match bytes.next()? {
            b'\\' => key.push(*bytes.next()?),
            b'"' => return bytes.next().is_none().then_some(key),
            byte => key.push(*byte),
        }
    }
}

/// The precondition of a change (RFC 9110 §13.1.1, §13.1.2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestCondition {
    Unconditional,
    Exists,
    Absent,
    /// The register has one of these entity tags, here without their quotes.
    Tags(Vec<String>),
}

/// Parses the precondition for a register with revisions (`cp` mode).
pub(super) fn parse_cp_condition(headers: &HeaderMap) -> Result<Condition, ApiError> {
    Ok(match parse_condition(headers)? {
        RequestCondition::Unconditional => Condition::Any,
        RequestCondition::Exists => Condition::Exists,
        RequestCondition::Absent => Condition::Absent,
        // An invalid tag matches no register.
        RequestCondition::Tags(tags) => {
            Condition::Revisions(tags.into_iter().filter_map(|tag| tag.parse().ok()).collect())
        }
    })
}

pub(super) fn parse_condition(headers: &HeaderMap) -> Result<RequestCondition, ApiError> {
    let joined_values = |name| -> Option<String> {
        let values: Vec<_> = headers.get_all(name).iter().map(|v| v.to_str().ok()).collect();
        let values: Option<Vec<&str>> = values.into_iter().collect();
        Some(values.unwrap_or_else(|| vec!["?"]).join(",")).filter(|line| !line.is_empty())
    };
    let bad = |rule: &str| Err(ApiError::new(ErrorCode::BadRequest, rule));
    match (joined_values(IF_MATCH), joined_values(IF_NONE_MATCH).as_deref().map(str::trim)) {
        (None, None) => Ok(RequestCondition::Unconditional),
        (None, Some("*")) => Ok(RequestCondition::Absent),
        (_, Some(_)) => bad("If-None-Match must be *, and is not allowed with If-Match"),
        (Some(line), None) if line.trim() == "*" => Ok(RequestCondition::Exists),
        (Some(line), None) => {
            let tags: Option<Vec<String>> = line
                .split(',')
                .map(|tag| Some(tag.trim().strip_prefix('"')?.strip_suffix('"')?.to_owned()))
                .collect();
            match tags {
                Some(tags) => Ok(RequestCondition::Tags(tags)),
                None => bad("If-Match must be * or entity tags such as \"17\""),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderName, HeaderValue};
    use meridian_control_replication::command::Condition;

    use super::{idempotency_key, parse_cp_condition, parse_key};

    #[test]
    fn accepts_bare_and_quoted_keys() {
        let long = "x".repeat(255);
        let rows: [(&str, Option<&str>); 14] = [
            ("a", Some("a")),
            ("\"a\"", Some("a")),
            ("\"a\\\"b\\\\c\"", Some("a\"b\\c")),
            ("a\"b", Some("a\"b")),
            (&long, Some(&long)),
            ("", None),
            ("\"\"", None),
            ("\"a", None),
            ("\"a\"b", None),
            ("\"a\\\"", None),
            ("a b", None),
            ("\"a b\"", None),
            ("a\u{e9}", None),
            ("\"", None),
        ];
        for (value, want) in rows {
            let got = parse_key(value.as_bytes()).map(|key| String::from_utf8(key).unwrap());
            assert_eq!(got.as_deref(), want, "{value:?}");
        }
        assert!(parse_key(format!("{long}x").as_bytes()).is_none());
        let mut headers = HeaderMap::new();
        assert!(matches!(idempotency_key(&headers), Ok(None)));
        headers.insert("idempotency-key", HeaderValue::from_static("a"));
        let bare = idempotency_key(&headers).unwrap();
        headers.insert("idempotency-key", HeaderValue::from_static("\"a\""));
        assert!(bare.is_some() && idempotency_key(&headers).unwrap() == bare);
        headers.append("idempotency-key", HeaderValue::from_static("b"));
        assert!(idempotency_key(&headers).is_err());
    }

    #[test]
    fn reads_preconditions() {
        type Fields<'f> = &'f [(&'f str, &'f str)];
        let rows: [(Fields<'_>, Option<Condition>); 9] = [
            (&[], Some(Condition::Any)),
            (&[("if-match", "*")], Some(Condition::Exists)),
            (&[("if-match", "\"3\"")], Some(Condition::Revisions(vec![3]))),
            (&[("if-match", "\"3\", \"4\"")], Some(Condition::Revisions(vec![3, 4]))),
            (&[("if-match", "\"x\"")], Some(Condition::Revisions(vec![]))),
            (&[("if-none-match", "*")], Some(Condition::Absent)),
            (&[("if-none-match", "\"3\"")], None),
            (&[("if-match", "3")], None),
            (&[("if-match", "*"), ("if-none-match", "*")], None),
        ];
        for (fields, want) in rows {
            let mut headers = HeaderMap::new();
            for (name, value) in fields {
                let name = HeaderName::try_from(*name).unwrap();
                headers.append(name, HeaderValue::from_str(value).unwrap());
            }
            assert_eq!(parse_cp_condition(&headers).ok(), want, "{fields:?}");
        }
    }
}
