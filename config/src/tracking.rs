//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin. Also the opposite: cookies that origins need.

use std::sync::LazyLock;

use serde::Deserialize;

use crate::pattern::glob_match;
use crate::preset::COMMON;

#[derive(Deserialize)]
struct Lists {
    harmless_cookies: Vec<String>,
    query: Parameters,
}

#[derive(Deserialize)]
struct Parameters {
    drop: Vec<String>,
}

static LISTS: LazyLock<Lists> =
    LazyLock::new(|| toml::from_str(COMMON).expect("a test reads every preset"));

/// Whether the cookie with this name belongs to such a service.
pub fn is_tracking_cookie(name: &str) -> bool {
    // Rails names its login after the application, so `_gat*` would match `_gateway_session`.
    LISTS.harmless_cookies.iter().any(|pattern| glob_match(pattern, name))
        && !glob_match("_*_session", name)
}

/// The patterns for the names of such cookies.
pub fn list_tracking_cookies() -> &'static [String] {
    &LISTS.harmless_cookies
}

/// Whether the query parameter with this name belongs to such a service.
pub fn is_tracking_parameter(name: &str) -> bool {
    LISTS.query.drop.iter().any(|pattern| glob_match(pattern, name))
}

/// Whether the name suggests a session, a login or a CSRF token.
pub fn is_session_cookie(name: &str) -> bool {
    const PARTS: [&str; 9] =
        ["sess", "csrf", "xsrf", "forgery", "token", "nonce", "auth", "login", "logged"];
    let lower = name.to_ascii_lowercase();
    (lower.ends_with("sid") || PARTS.iter().any(|part| lower.contains(part)))
        && !is_tracking_cookie(name)
}
