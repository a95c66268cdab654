//! Queries without the secrets that are in them.
//!
//! # Invariants
//! - Signatures of Meridian are masked under any name: changed rules name them otherwise.

use std::borrow::Cow;

use memchr::memchr2;
use percent_encoding::percent_decode;

use crate::downstream::access_log::escape;

/// In place of a secret, as the conventions of OpenTelemetry have it.
const MASK: &[u8] = b"REDACTED";

/// Names of parameters that have a secret, in lower case and without punctuation, and parts of such names.
const NAMES: [&str; 6] = ["sig", "auth", "key", "code", "jwt", "hmac"];
const PARTS: [&str; 8] =
    ["signature", "token", "secret", "password", "passwd", "credential", "session", "apikey"];

/// What a signature of this CDN has before its end ([`meridian_edge_access::signature`]).
const MAC: &[u8] = b"~mac=";

/// Writes a query. `own`: the parameters with the signatures of all sites, sorted.
pub(super) fn query(out: &mut Vec<u8>, query: &[u8], own: &[String]) {
    for (at, pair) in query.split(|byte| *byte == b'&').enumerate() {
        if at > 0 {
            out.push(b'&');
        }
        let equals = pair.iter().position(|byte| *byte == b'=');
        let (name, value) = pair.split_at(equals.unwrap_or(pair.len()));
        escape::url(out, name);
        let Some(value) = value.strip_prefix(b"=") else { continue };
        out.push(b'=');
        if is_secret(name, own) || is_signature(value) {
            out.extend_from_slice(MASK);
        } else {
            escape::url(out, value);
        }
    }
}

/// A URL from a client, without credentials of its authority. `own`: `None` omits the query.
pub(super) fn url<'u>(url: &'u [u8], own: Option<&[String]>) -> Cow<'u, [u8]> {
    let end = memchr2(b'?', b'#', url).unwrap_or(url.len());
    let (before, after) = url.split_at(end);
    let authority = before.windows(3).position(|part| part == b"://").map(|at| at + 3);
    let credentials = authority.and_then(|start| {
        let from = before.get(start..)?;
        let length = from.iter().position(|byte| *byte == b'/').unwrap_or(from.len());
        let end = from.get(..length)?.iter().rposition(|byte| *byte == b'@')?;
        Some((before.get(..start)?, from.get(end + 1..)?))
    });
    let asked = after.strip_prefix(b"?").zip(own);
    if credentials.is_none() && asked.is_none() {
        return before.into();
    }
    let (start, rest) = credentials.unwrap_or((before, &[]));
    let mut shown = [start, rest].concat();
    if let Some((asked, own)) = asked {
        shown.push(b'?');
        query(&mut shown, asked, own);
    }
    shown.into()
}

fn is_secret(name: &[u8], own: &[String]) -> bool {
    let name: Cow<'_, [u8]> = percent_decode(name).into();
    if own.binary_search_by(|own| own.as_bytes().cmp(&name)).is_ok() {
        return true;
    }
    let letters = name.iter().filter(|byte| byte.is_ascii_alphanumeric());
    let plain: String = letters.map(|byte| char::from(byte.to_ascii_lowercase())).collect();
    NAMES.contains(&plain.as_str()) || PARTS.iter().any(|part| plain.contains(part))
}

fn is_signature(value: &[u8]) -> bool {
    let value: Cow<'_, [u8]> = percent_decode(value).into();
    value.windows(MAC.len()).any(|part| part == MAC)
}

#[cfg(test)]
mod tests {
    use super::{query, url};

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
            ("monkey=1&design=2&keyword=3", "monkey=1&design=2&keyword=3"),
            ("a=\"\n", "a=%22%0A"),
        ];
        for (text, want) in rows {
            let mut out = Vec::new();
            query(&mut out, text.as_bytes(), &own);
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
            let shown = |own| String::from_utf8(url(text.as_bytes(), own).into_owned()).unwrap();
            assert_eq!(shown(None), without);
            assert_eq!(shown(Some(&["ticket".to_owned()])), with);
        }
    }
}
