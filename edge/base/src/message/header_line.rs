//! Request headers that operators write as `Name: value`.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use meridian_edge_semantics::claims::is_forwarding_header;

/// Adds the header in `line`.
///
/// # Errors
/// The rule that it breaks. It never quotes the line, which may have a credential.
pub fn add_header(headers: &mut HeaderMap, line: &str) -> Result<(), String> {
    let invalid = || "a header must be \"Name: value\"".to_owned();
    let (name, value) = line.split_once(':').ok_or_else(invalid)?;
    let name = HeaderName::try_from(name.trim()).map_err(|_invalid| invalid())?;
    let value = HeaderValue::from_bytes(value.trim().as_bytes())
        .map_err(|_invalid| format!("header {name}: the value must not have control characters"))?;
    headers.try_append(name, value).map(drop).map_err(|_full| "too many headers".to_owned())
}

/// Parses each of `lines`.
///
/// # Errors
/// As for [`add_header`].
pub fn parse_headers(lines: &[String]) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    lines.iter().try_for_each(|line| add_header(&mut headers, line))?;
    Ok(headers)
}

/// The lines that [`parse_headers`] reads as `headers`.
pub fn format_headers(headers: &HeaderMap) -> Vec<String> {
    let format = |(name, value): (&HeaderName, &HeaderValue)| {
        format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))
    };
    headers.iter().map(format).collect()
}

/// Whether a client sets this header for each connection or message by itself.
pub fn is_framing_header(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::CONNECTION
            | header::CONTENT_LENGTH
            | header::EXPECT
            | header::HOST
            | header::TE
            | header::TRANSFER_ENCODING
            | header::UPGRADE
    )
}

/// Whether a seed may name this header. The edge chooses the codings and ranges itself, fetches
/// whole responses, and speaks for no client.
pub fn is_seed_header(name: &HeaderName) -> bool {
    let is_for_cache = matches!(
        *name,
        header::ACCEPT_ENCODING | header::CACHE_CONTROL | header::PRAGMA | header::RANGE
    );
    let text = name.as_str();
    !is_for_cache
        && !is_framing_header(name)
        && !is_forwarding_header(text)
        && *name != header::FORWARDED
        && !["if-", "meridian-", "x-forwarded-"].iter().any(|start| text.starts_with(start))
}
