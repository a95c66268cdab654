//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin. Also the opposite: cookies that origins need.

use std::path::Path;
use std::sync::LazyLock;

use crate::edge::Site;
use crate::load::parse_site;
use crate::pattern::glob_match;

/// This preset adds no names to those that all presets have.
static PRESET: LazyLock<Option<Site>> = LazyLock::new(|| {
    let text = "origin = \"http://127.0.0.1:8000\"\npreset = \"spa\"";
    parse_site(text, Path::new("preset")).ok().map(|loaded| loaded.site)
});

/// Whether the cookie with this name belongs to such a service.
pub fn is_tracking_cookie(name: &str) -> bool {
    PRESET.as_ref().is_some_and(|site| site.is_harmless_cookie(name))
}

/// The patterns for the names of such cookies.
pub fn list_tracking_cookies() -> &'static [String] {
    PRESET.as_ref().map_or(&[], |site| &site.harmless_cookies)
}

/// Whether the query parameter with this name belongs to such a service.
pub fn is_tracking_parameter(name: &str) -> bool {
    PRESET.iter().flat_map(|site| &site.query.drop).any(|pattern| glob_match(pattern, name))
}

/// Whether the name suggests a session, a login or a CSRF token.
pub fn is_session_cookie(name: &str) -> bool {
    const PARTS: [&str; 9] =
        ["sess", "csrf", "xsrf", "forgery", "token", "nonce", "auth", "login", "logged"];
    let lower = name.to_ascii_lowercase();
    (lower.ends_with("sid") || PARTS.iter().any(|part| lower.contains(part)))
        && !is_tracking_cookie(name)
}
