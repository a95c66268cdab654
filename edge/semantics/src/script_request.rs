//! Requests that the script of a page makes. htmx, jQuery and Turbo fetch a part of a page from the
//! page's own URL, and few applications send `Vary` for that.
//!
//! # Invariants
//! - The cache key is the same as for a navigation, so both share everything that has a stated TTL.

use http::header::{ACCEPT, ORIGIN, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};

/// The headers that [`is_from_script`] reads.
pub const SCRIPT_HEADERS: [&str; 4] =
    ["sec-fetch-dest", "sec-fetch-mode", "hx-request", "x-requested-with"];

/// A response with this name in `Vary` is not for requests that [ask for data](asks_for_data). No
/// request has such a header.
pub const DATA_REQUEST: &str = "meridian-data-request";

/// With these, routers request a part or the data of a page: Next.js, Inertia, Turbo, htmx and Unpoly.
const ROUTER_HEADERS: [&str; 7] =
    ["rsc", "next-router-", "next-url", "x-inertia", "turbo-frame", "hx-", "x-up-"];

/// Whether origins commonly choose a response by this header of a browser.
pub fn selects_response(name: &HeaderName) -> bool {
    let mut starts = ["accept", "sec-fetch-", "sec-purpose"].iter().chain(&ROUTER_HEADERS);
    // Exclude htmx's headers with the page's URL and the answer to a prompt, which may have a
    // secret.
    let is_free_text = matches!(name.as_str(), "hx-current-url" | "hx-prompt");
    matches!(*name, ORIGIN | RANGE | USER_AGENT)
        || SCRIPT_HEADERS.contains(&name.as_str())
        || !is_free_text && starts.any(|start| name.as_str().starts_with(start))
}

pub fn is_from_script(request: &HeaderMap) -> bool {
    // One pass over the names is cheaper than four lookups, and most find nothing.
    let mut values = [None; SCRIPT_HEADERS.len()];
    for (name, value) in request {
        let index = SCRIPT_HEADERS.iter().position(|known| *known == name.as_str());
        if let Some(slot) = index.and_then(|index| values.get_mut(index)) {
            slot.get_or_insert(value);
        }
    }
    let [destination, mode, htmx, requested_with] = values;
    let is = |value: Option<&HeaderValue>, text: &str| {
        value.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(text.as_bytes()))
    };
    // A service worker passes a navigation on without its destination.
    is(destination, "empty") && !is(mode, "navigate")
        || htmx.is_some()
        || is(requested_with, "XMLHttpRequest")
}

/// Whether `Accept` names HTML, as that of a health check or of `fetch()` does not.
pub fn accepts_html(request: &HeaderMap) -> bool {
    let mut lines = request.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    lines.any(|line| line.contains("html"))
}

pub fn asks_for_data(request: &HeaderMap) -> bool {
    is_from_script(request) && !accepts_html(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    #[test]
    fn tells_scripts_from_navigations_and_programs() {
        let rows = [
            ("", false),
            ("sec-fetch-dest: document\nsec-fetch-mode: navigate", false),
            ("sec-fetch-dest: empty\nsec-fetch-mode: navigate", false),
            ("sec-fetch-mode: cors", false), // Node.js
            ("x-requested-with: com.android.browser", false),
            ("sec-fetch-dest: empty\nsec-fetch-mode: cors", true),
            ("hx-request: true", true),
            ("x-requested-with: xmlhttprequest", true),
        ];
        for (sent, want) in rows {
            assert_eq!(is_from_script(&headers(sent)), want, "{sent:?}");
        }
    }
}
