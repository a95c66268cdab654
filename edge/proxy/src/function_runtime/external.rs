//! A `fetch()` to one of `function.fetch_origins`.
//!
//! # Invariants
//! - A header that may identify the client is only sent if the function has set it by name.

use http::Uri;
use http::header::{self, HeaderMap, HeaderName};
use meridian_config::origin_url::{OriginUrl, Transport};
use meridian_edge_function::call::FunctionRequest;

/// Whether `url` has the scheme, host and port of `origin`.
pub fn is_at_origin(url: &Uri, origin: &OriginUrl) -> bool {
    let (scheme, port) =
        if origin.transport == Transport::Https { ("https", 443) } else { ("http", 80) };
    url.scheme_str() == Some(scheme)
        && origin.port() == Some(url.port_u16().unwrap_or(port))
        && url
            .host()
            .zip(origin.host())
            .is_some_and(|(host, expected)| host.eq_ignore_ascii_case(expected))
}

/// Whether a client's header is safe to send to an external host. Any other may be a credential,
/// such as `X-Api-Key`.
fn is_harmless(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::HOST | header::RANGE | header::USER_AGENT | header::CACHE_CONTROL | header::ORIGIN
    ) || ["accept", "access-control-", "content-", "if-"]
        .iter()
        .any(|prefix| name.as_str().starts_with(prefix))
}

/// Whether a header is so common that its removal is not worth a warning.
fn is_routine(name: &HeaderName) -> bool {
    name.as_str().starts_with("sec-")
        || ["cf-connecting-ip", "x-forwarded-for", "priority", "upgrade-insecure-requests"]
            .contains(&name.as_str())
}

/// Removes the headers that `call` has only copied from the `client`, apart from harmless ones.
pub fn remove_client_headers(call: &mut FunctionRequest, client: &HeaderMap, warn: &dyn Fn(&str)) {
    let assigned = &call.options.assigned_headers;
    let is_assigned = |name: &str| assigned.iter().any(|assigned| assigned == name);
    // Copying headers through a JavaScript object assigns all of them. Detect that by headers that
    // a script has no reason to set.
    let is_bulk_copy = ["host", "cf-connecting-ip"].into_iter().any(|name| {
        is_assigned(name)
            && call.headers.get(name).is_some_and(|value| Some(value) == client.get(name))
    });
    let mut removed = Vec::new();
    for name in client.keys().filter(|name| !is_harmless(name)) {
        // Scripts join several lines into one.
        let is_copy =
            call.headers.get(name).zip(client.get(name)).is_some_and(|(outgoing, sent)| {
                !is_assigned(name.as_str())
                    || is_bulk_copy && outgoing.as_bytes().starts_with(sent.as_bytes())
            });
        if is_copy {
            call.headers.remove(name);
            removed.extend((!is_routine(name)).then(|| name.as_str()));
        }
    }
    if !removed.is_empty() {
        removed.sort_unstable();
        warn(&format!(
            "fetch(): dropped the client's headers for another host, which only gets those that \
             the function sets by name: {}",
            removed.join(", ")
        ));
    }
}
