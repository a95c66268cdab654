//! Masks secrets in logged queries.
//!
//! # Invariants
//! - Meridian's signatures are masked under any parameter name, since rules may have changed.
//! - So is any text that looks like a token, since no list of names is complete.

use std::borrow::Cow;

use memchr::memchr2;
use meridian_edge_base::message::secret_parameters::is_secret_parameter;
use percent_encoding::percent_decode;

use crate::downstream::access_log::escape;

/// Replaces a secret, following OpenTelemetry's conventions.
const MASK: &[u8] = b"REDACTED";

/// Precedes the last part of a Meridian signature ([`meridian_edge_access::signature`]).
const MAC_MARKER: &[u8] = b"~mac=";

/// No word or number is this long.
const MIN_TOKEN_RUN: usize = 16;

/// Random text changes between small letters, capitals and digits more often than names do.
const MIN_TOKEN_CHANGES: usize = 3;
const MIN_TOKEN_LENGTH: usize = 8;

/// Writes a query with its secrets masked. `signature_names`: the signature parameters of all
/// sites, sorted.
pub(super) fn write_masked_query(out: &mut Vec<u8>, query: &[u8], signature_names: &[String]) {
    for (index, pair) in query.split(|byte| *byte == b'&').enumerate() {
        if index > 0 {
            out.push(b'&');
        }
        let equals = pair.iter().position(|byte| *byte == b'=');
        let (name, value) = pair.split_at(equals.unwrap_or(pair.len()));
        // A name without a value may be a token itself.
        if looks_like_token(name) && value.len() <= 2 && value.iter().all(|byte| *byte == b'=') {
            out.extend_from_slice(MASK);
            continue;
        }
        escape::write_url(out, name);
        let Some(value) = value.strip_prefix(b"=") else { continue };
        out.push(b'=');
        if is_secret(name, signature_names) || is_signature(value) || looks_like_token(value) {
            out.extend_from_slice(MASK);
        } else {
            escape::write_url(out, value);
        }
    }
}

/// Removes the userinfo of a client-supplied URL, and masks its query. `signature_names`: `None`
/// omits the query.
pub(super) fn mask_url<'u>(url: &'u [u8], signature_names: Option<&[String]>) -> Cow<'u, [u8]> {
    let end = memchr2(b'?', b'#', url).unwrap_or(url.len());
    let (before, after) = url.split_at(end);
    let authority = before.windows(3).position(|part| part == b"://").map(|index| index + 3);
    let credentials = authority.and_then(|start| {
        let tail = before.get(start..)?;
        let length = tail.iter().position(|byte| *byte == b'/').unwrap_or(tail.len());
        let end = tail.get(..length)?.iter().rposition(|byte| *byte == b'@')?;
        Some((before.get(..start)?, tail.get(end + 1..)?))
    });
    let query = after.strip_prefix(b"?").zip(signature_names);
    if credentials.is_none() && query.is_none() {
        return before.into();
    }
    let (start, rest) = credentials.unwrap_or((before, &[]));
    let mut masked = [start, rest].concat();
    if let Some((query, signature_names)) = query {
        masked.push(b'?');
        write_masked_query(&mut masked, query, signature_names);
    }
    masked.into()
}

fn is_secret(name: &[u8], signature_names: &[String]) -> bool {
    let decoded: Cow<'_, [u8]> = percent_decode(name).into();
    signature_names.binary_search_by(|candidate| candidate.as_bytes().cmp(&decoded)).is_ok()
        || is_secret_parameter(name)
}

/// `text` is percent-encoded.
fn looks_like_token(text: &[u8]) -> bool {
    let text: Cow<'_, [u8]> = percent_decode(text).into();
    let is_change = |[last, next]: &&[u8; 2]| {
        last.is_ascii_lowercase() && next.is_ascii_uppercase()
            || last.is_ascii_alphabetic() && next.is_ascii_digit()
            || last.is_ascii_digit() && next.is_ascii_alphabetic()
    };
    let mut runs = text.split(|byte| !byte.is_ascii_alphanumeric());
    runs.any(|run| run.len() >= MIN_TOKEN_RUN)
        || text.len() >= MIN_TOKEN_LENGTH
            && text.array_windows().filter(is_change).count() >= MIN_TOKEN_CHANGES
}

fn is_signature(value: &[u8]) -> bool {
    let value: Cow<'_, [u8]> = percent_decode(value).into();
    value.windows(MAC_MARKER.len()).any(|part| part == MAC_MARKER)
}

#[cfg(test)]
mod tests {
    use super::{mask_url, write_masked_query};

    #[test]
    fn secrets_are_masked() {
        let own = ["ticket".to_owned()];
        let rows = [
            ("a=1&b=2", "a=1&b=2"),
            ("", ""),
            ("a", "a"),
            ("ticket=abc&x=1", "ticket=REDACTED&x=1"),
            ("%74icket=abc", "%74icket=REDACTED"),
            ("signature=expires=9~mac=00", "signature=REDACTED"),
            ("other=expires%3D9%7Emac%3D00", "other=REDACTED"),
            (
                "access_token=abc&API-Key=x&Sig=y&key=z",
                "access_token=REDACTED&API-Key=REDACTED&Sig=REDACTED&key=REDACTED",
            ),
            (
                "X-Amz-Signature=abc&user[password]=x",
                "X-Amz-Signature=REDACTED&user[password]=REDACTED",
            ),
            ("access_key=a&subscription-key=b", "access_key=REDACTED&subscription-key=REDACTED"),
            ("monkey=1&design=2&keyword=3", "monkey=1&design=2&keyword=3"),
            (
                "hdnts=a&md5=b&sign=c&passkey=d",
                "hdnts=REDACTED&md5=REDACTED&sign=REDACTED&passkey=REDACTED",
            ),
            ("t=9f86d081884c7d65&s=k7Hq2xLp&k7Hq2xLp", "t=REDACTED&s=REDACTED&REDACTED"),
            (
                "q=running+shoes&day=2024-01-31&size=1024x768",
                "q=running+shoes&day=2024-01-31&size=1024x768",
            ),
            ("a=\"\n", "a=%22%0A"),
        ];
        for (text, want) in rows {
            let mut out = Vec::new();
            write_masked_query(&mut out, text.as_bytes(), &own);
            assert_eq!(String::from_utf8(out).unwrap(), want);
        }
    }

    #[test]
    fn urls_lose_credentials_and_queries() {
        let rows = [
            (
                "https://a.example/b?ticket=1&c=2#d",
                "https://a.example/b",
                "https://a.example/b?ticket=REDACTED&c=2#d",
            ),
            ("https://u:p@a.example/b", "https://a.example/b", "https://a.example/b"),
            ("https://a.example/@b", "https://a.example/@b", "https://a.example/@b"),
            ("https://u@a.example?x=1", "https://a.example", "https://a.example?x=1"),
            ("a?token=1", "a", "a?token=REDACTED"),
            ("", "", ""),
        ];
        for (text, without, with) in rows {
            let shown =
                |own| String::from_utf8(mask_url(text.as_bytes(), own).into_owned()).unwrap();
            assert_eq!(shown(None), without);
            assert_eq!(shown(Some(&["ticket".to_owned()])), with);
        }
    }
}
