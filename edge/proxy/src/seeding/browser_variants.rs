//! The requests with which browsers select other variants of a response than a seed does.
//!
//! Absent on purpose: `Accept-Language` and `User-Agent`, which have no typical value.

use http::{HeaderMap, HeaderValue, header};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;

/// What Firefox and Safari accept for a page.
pub(super) const ACCEPT_PAGE: &str =
    "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

/// The values of `Accept`, by the start of the `Content-Type`. For other types it is `*/*`.
/// Chromium changes its own with each new image format, which `tests/interop/builds` notices.
const ACCEPTS: [(&str, &str); 4] = [
    ("text/html", ACCEPT_PAGE),
    (
        "text/html",
        "text/html,application/xhtml+xml,application/xml;q=0.9,image/jxl,image/avif,image/webp,\
         image/apng,*/*;q=0.8,application/signed-exchange;v=b3;q=0.7",
    ),
    ("text/css", "text/css,*/*;q=0.1"),
    ("image/", "image/jxl,image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"),
];

/// The headers of each further request, if `stored` varies by `Accept` or `Origin`. `seeded`: those
/// that have fetched it. `origin`: the site's scheme and host.
pub(super) fn list_browser_requests(
    stored: &CacheObject,
    seeded: &HeaderMap,
    origin: Option<HeaderValue>,
) -> Vec<HeaderMap> {
    let head = stored.head();
    let varies_by = |wanted| head.vary.names().any(|name| *name == wanted);
    let response = head.headers.to_map();
    let content_type = response.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let has_type = |start: &str| content_type.is_some_and(|value| value.starts_with(start));
    let with_header = |request: &HeaderMap, name, value| {
        let mut request = request.clone();
        request.insert(name, value);
        request
    };
    let mut requests = Vec::new();
    if varies_by(header::ACCEPT) {
        for (_, accept) in ACCEPTS.iter().filter(|(start, _)| has_type(start)) {
            requests.push(with_header(seeded, header::ACCEPT, HeaderValue::from_static(accept)));
        }
        if requests.is_empty() {
            requests.push(with_header(seeded, header::ACCEPT, HeaderValue::from_static("*/*")));
        }
    }
    // Browsers name even the page's own origin for modules, fonts and elements with `crossorigin`.
    if let Some(origin) = origin.filter(|_| varies_by(header::ORIGIN) && !has_type("text/html")) {
        requests.push(with_header(requests.first().unwrap_or(seeded), header::ORIGIN, origin));
    }
    requests
}
