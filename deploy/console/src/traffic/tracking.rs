//! The cookies and parameters of analytics and advertising services, as the presets list them.
//! Scripts in the browser read those, not the origin.

use std::path::Path;
use std::sync::LazyLock;

use meridian_config::edge::Site;
use meridian_config::load::parse_site;
use meridian_config::pattern::glob_match;
use meridian_control_wire::traffic::{COOKIE, PARAMETER};

/// This preset adds no names to those that all presets have.
static PRESET: LazyLock<Option<Site>> = LazyLock::new(|| {
    let text = "origin = \"http://127.0.0.1:8000\"\npreset = \"spa\"";
    parse_site(text, Path::new("preset")).ok().map(|loaded| loaded.site)
});

pub(super) fn is_tracking_cookie(name: &str) -> bool {
    PRESET.as_ref().is_some_and(|site| site.is_harmless_cookie(name))
}

/// Like `is_tracking_cookie`, for a cookie or parameter with its prefix.
pub(super) fn is_tracking(input: &str) -> bool {
    let mut dropped = PRESET.iter().flat_map(|site| &site.query.drop);
    input.strip_prefix(COOKIE).is_some_and(is_tracking_cookie)
        || input
            .strip_prefix(PARAMETER)
            .is_some_and(|name| dropped.any(|one| glob_match(one, name)))
}
