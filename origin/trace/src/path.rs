//! Paths and hosts in traces and logs.

use http::uri::{Authority, PathAndQuery, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The characters that browsers escape in a path and in a query.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Converts a trace key to a request path: a number N becomes `/o/N`, and a URL its path and query.
///
/// # Errors
/// If the key is invalid. The message explains how to write it.
pub fn key_to_path(key: &str) -> Result<PathAndQuery, String> {
    if key.bytes().all(|byte| byte.is_ascii_digit()) && !key.is_empty() {
        return parse_target(&format!("/o/{key}"))
            .ok_or_else(|| format!("key {key:?} is too long for a path"));
    }
    if key.contains(char::REPLACEMENT_CHARACTER) {
        return Err(format!("key {key:?} is not UTF-8: save the file as UTF-8"));
    }
    let is_url = ["http://", "https://"].iter().any(|scheme| {
        key.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    });
    if !key.starts_with('/') && !is_url {
        return Err(format!("key {key:?} must be a number or begin with '/'"));
    }
    if key.contains(char::is_whitespace) {
        // The space may also separate two columns, so do not just escape it.
        return Err(format!("key {key:?} is not a path: write a space in it as %20"));
    }
    parse_target(key).ok_or_else(|| format!("key {key:?} is not a path"))
}

/// Path and query of a request target, which may be an absolute URL. Escapes what browsers escape:
/// some logs have decoded paths.
pub(crate) fn parse_target(target: &str) -> Option<PathAndQuery> {
    let escaped = utf8_percent_encode(target, ESCAPED).to_string();
    if escaped.starts_with('/') {
        return PathAndQuery::try_from(escaped).ok();
    }
    let parts = escaped.parse::<Uri>().ok()?.into_parts();
    parts.path_and_query.filter(|path| path.as_str() != "*")
}

/// The host of `target` if that is a URL, or else the `logged` one.
pub(crate) fn find_host(target: &str, logged: Option<&str>) -> Option<Authority> {
    let url =
        Some(target).filter(|url| !url.starts_with('/')).and_then(|url| url.split_once("://"));
    let host = url.and_then(|(_, rest)| rest.split(['/', '?', '#']).next()).or(logged)?;
    let host: Authority = host.rsplit('@').next()?.to_ascii_lowercase().parse().ok()?;
    let name = host.host().trim_end_matches('.');
    match host.port_u16() {
        None | Some(80 | 443) => name.parse().ok(),
        Some(port) => format!("{name}:{port}").parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::{key_to_path, parse_target};

    #[test]
    fn keys_are_paths_numbers_or_urls() {
        let rows = [
            ("7", Ok("/o/7")),
            ("/a?b=1", Ok("/a?b=1")),
            ("/caf\u{e9}", Ok("/caf%C3%A9")),
            ("/%7euser", Ok("/%7euser")),
            ("https://shop.example/a.jpg?x=1", Ok("/a.jpg?x=1")),
            ("HTTPS://shop.example", Ok("/")),
            ("img/a", Err("key \"img/a\" must be a number or begin with '/'")),
            ("", Err("key \"\" must be a number or begin with '/'")),
            ("-1", Err("key \"-1\" must be a number or begin with '/'")),
            ("/a 1713", Err("key \"/a 1713\" is not a path: write a space in it as %20")),
            ("/\u{fffd}", Err("key \"/\u{fffd}\" is not UTF-8: save the file as UTF-8")),
        ];
        for (key, want) in rows {
            let found = key_to_path(key).map(|path| path.to_string());
            assert_eq!(found.as_deref().map_err(String::as_str), want, "{key}");
        }
    }

    #[test]
    fn targets_of_logs_may_be_decoded() {
        assert_eq!(parse_target("/my file.jpg").unwrap(), "/my%20file.jpg");
        assert!(
            parse_target("*").is_none()
                && parse_target("-").is_none()
                && parse_target("").is_none()
        );
    }
}
