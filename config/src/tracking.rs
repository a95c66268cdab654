//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin. Also the opposite: cookies that origins need.

use std::sync::LazyLock;

use serde::Deserialize;

use crate::pattern::glob_match;
use crate::preset::COMMON;
use crate::query::Query;
use crate::site_rule::SiteRule;

struct Lists {
    cookies: Vec<String>,
    parameters: Vec<String>,
}

#[derive(Deserialize)]
struct CommonPreset {
    query: Query,
    rule: Vec<SiteRule>,
}

static LISTS: LazyLock<Lists> = LazyLock::new(|| {
    let preset: CommonPreset = toml::from_str(COMMON).expect("a test reads every preset");
    let filters = preset.rule.into_iter().filter_map(|rule| rule.cookies);
    let cookies = filters.flat_map(|filter| filter.remove).collect();
    Lists { cookies, parameters: preset.query.drop }
});

/// Whether the cookie with this name belongs to such a service.
pub fn is_tracking_cookie(name: &str) -> bool {
    LISTS.cookies.iter().any(|pattern| glob_match(pattern, name))
}

/// The patterns for the names of such cookies.
pub fn list_tracking_cookies() -> &'static [String] {
    &LISTS.cookies
}

/// Whether the query parameter with this name belongs to such a service.
pub fn is_tracking_parameter(name: &str) -> bool {
    LISTS.parameters.iter().any(|pattern| glob_match(pattern, name))
}

/// Whether the name suggests a session, a login or a CSRF token.
pub fn is_session_cookie(name: &str) -> bool {
    const PARTS: [&str; 9] =
        ["sess", "csrf", "xsrf", "forgery", "token", "nonce", "auth", "login", "logged"];
    let lower = name.to_ascii_lowercase();
    (lower.ends_with("sid") || PARTS.iter().any(|part| lower.contains(part)))
        && !is_tracking_cookie(name)
}
