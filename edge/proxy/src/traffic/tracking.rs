//! Finds the cookies and parameters of analytics services, as the presets list them, in a request.

use std::path::Path;
use std::sync::LazyLock;

use http::HeaderMap;
use http::header::COOKIE;
use meridian_config::edge::Site;
use meridian_config::load::parse_site;
use meridian_config::pattern::glob_match;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_semantics::identity::is_credential_header;

use crate::traffic::inputs::{filter_name, find_parameter_name};

/// This preset adds no names to those that all presets have.
static PRESET: LazyLock<Option<Site>> = LazyLock::new(|| {
    let text = "origin = \"http://127.0.0.1:8000\"\npreset = \"spa\"";
    parse_site(text, Path::new("preset")).ok().map(|loaded| loaded.site)
});

/// Whether the request has no credentials, and no cookies but those of analytics services.
pub(crate) fn is_anonymous_visitor(headers: &HeaderMap) -> bool {
    let is_tracking = |name| PRESET.as_ref().is_some_and(|site| site.is_harmless_cookie(name));
    headers.keys().all(|name| *name == COOKIE || !is_credential_header(name))
        && list_cookies(headers)
            .all(|cookie| cookie.value.and(filter_name(cookie.name)).is_some_and(is_tracking))
}

/// `parameter` is `name=value`.
pub fn is_tracking_parameter(parameter: &str) -> bool {
    let mut patterns = PRESET.iter().flat_map(|site| &site.query.drop);
    find_parameter_name(parameter).is_some_and(|name| patterns.any(|one| glob_match(one, name)))
}
