//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin.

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

/// Whether the query parameter with this name belongs to such a service.
pub fn is_tracking_parameter(name: &str) -> bool {
    PRESET.iter().flat_map(|site| &site.query.drop).any(|pattern| glob_match(pattern, name))
}
