//! Finds the cookies and parameters of analytics services, as the presets list them, in a request.

use http::HeaderMap;
use http::header::COOKIE;
use meridian_config::tracking::{self, is_tracking_cookie};
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_semantics::identity::is_credential_header;

use crate::traffic::inputs::{filter_name, find_parameter_name};

/// Whether the request has no credentials, and no cookies but those of analytics services.
pub(crate) fn is_anonymous_visitor(headers: &HeaderMap) -> bool {
    headers.keys().all(|name| *name == COOKIE || !is_credential_header(name))
        && list_cookies(headers).all(|cookie| {
            cookie.value.and(filter_name(cookie.name)).is_some_and(is_tracking_cookie)
        })
}

/// `parameter` is `name=value`.
pub fn is_tracking_parameter(parameter: &str) -> bool {
    find_parameter_name(parameter).is_some_and(tracking::is_tracking_parameter)
}

/// Whether a query, a URL or a cache key has such a parameter.
pub fn has_tracking_parameter(text: &str) -> bool {
    text.split(['?', '&']).any(is_tracking_parameter)
}
