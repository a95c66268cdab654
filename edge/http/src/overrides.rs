//! Request headers with which an origin may replace the target, host or method.

/// Headers that override the target, host or method.
pub const OVERRIDES: [&str; 12] = [
    "base-url",
    "x-backend-host",
    "x-host",
    "x-http-host-override",
    "x-http-method",
    "x-http-method-override",
    "x-method-override",
    "x-original-host",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
    "x-rewrite-url",
];

/// Whether a header may turn a GET into a request that must not be repeated.
pub fn overrides_method(name: &str) -> bool {
    name.starts_with('x') && contains_name(&OVERRIDES, name) && name.contains("method")
}

#[inline]
pub fn contains_name(names: &[&str], name: &str) -> bool {
    names.iter().any(|other| other.len() == name.len() && has_prefix(name, other))
}

/// Whether a gateway may read the start of `name` as `prefix`.
#[inline]
pub fn has_prefix(name: &str, prefix: &str) -> bool {
    prefix.bytes().eq(name.bytes().take(prefix.len()).map(fold_separator))
}

/// Gateways such as CGI and PHP read `X_Real.IP` as `X-Real-IP`.
#[inline]
pub const fn fold_separator(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() { byte } else { b'-' }
}
