//! URLs as RFC 3986 and web frameworks read them. Shares no code with the edge.

/// Splits a target into path and query.
pub(super) fn split_target(target: &str) -> (&str, &str) {
    target.split_once('?').unwrap_or((target, ""))
}

/// Precedes the number of a case in all its URLs.
pub(super) const PAGE_PREFIX: &str = "pg";

/// The number of the case that a target belongs to.
pub(super) fn find_case(target: &str) -> Option<u64> {
    let rest = target.rsplit_once(PAGE_PREFIX)?.1;
    rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
}

/// The object that a bucket with an index serves for `path`.
pub(super) fn resolve_object(path: &str) -> String {
    let name = decode(path, |_| true);
    if name.ends_with('/') { name + "index.html" } else { name }
}

/// What the `*` of `pattern` matches in `path`; empty for a pattern without one.
pub(super) fn match_pattern<'p>(pattern: &str, path: &'p str) -> Option<&'p str> {
    match pattern.split_once('*') {
        Some((start, end)) => path.strip_prefix(start)?.strip_suffix(end),
        None => (pattern == path).then_some(""),
    }
}

/// The spelling that rules match and origins get (RFC 3986 §6.2.2).
pub(super) fn normalize_path(path: &str) -> String {
    remove_dots(&decode(path, |byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)))
}

/// The paths to which origins route `path`: first a strict one, then those of lenient frameworks.
pub(super) fn list_routes(path: &str) -> [String; 4] {
    let strict = normalize_path(path);
    let decoded = decode(&decode(&strict, |_| true), |_| true).to_lowercase();
    let segments = decoded.split(['/', '\\']).map(|segment| segment.split(';').next().unwrap());
    let segments: Vec<&str> = segments.filter(|segment| !segment.is_empty()).collect();
    let resolved = remove_dots(&format!("/{}", segments.join("/")));
    let lenient = resolved.strip_prefix("/index.php").unwrap_or(&resolved);
    let without_format = lenient.strip_suffix(".json").filter(|rest| !rest.contains('.'));
    let handler = without_format.unwrap_or(lenient).to_owned();
    [strict, handler, format!("{lenient}/"), format!("{lenient}/index.html")]
}

/// Whether strict and lenient origins read a normalized path alike.
pub(super) fn is_unambiguous(path: &str) -> bool {
    list_routes(path)[1] == path
}

/// Decodes the percent-encoded bytes that are `wanted`, and writes the others in upper case.
fn decode(text: &str, wanted: fn(u8) -> bool) -> String {
    let mut parts = text.split('%');
    let mut decoded = parts.next().unwrap().to_owned();
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) if wanted(byte) => decoded += &format!("{}{}", char::from(byte), &part[2..]),
            Some(byte) => decoded += &format!("%{byte:02X}{}", &part[2..]),
            None => decoded += &format!("%{part}"),
        }
    }
    decoded
}

fn remove_dots(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}
