//! Which parts of a response the Cache API stores, and its messages when it stores nothing.

use std::time::Duration;

use http::header::{ACCEPT_ENCODING, AGE, CACHE_CONTROL, HeaderMap, HeaderValue};
use meridian_edge_semantics::hop_by_hop::remove_hop_by_hop;
use meridian_edge_semantics::policy::{Policy, RuleOverrides};
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_upstream::shield_protocol::remove_internal;

/// The TTL of a response that has none, as on other platforms.
const DEFAULT_TTL: Duration = Duration::from_hours(2);
const MAX_HEADER_SIZE: usize = 32 << 10;

/// Removes `Accept-Encoding` from the request headers that select a variant: entries are stored
/// decoded.
pub(crate) fn remove_encodings(mut request: HeaderMap) -> HeaderMap {
    request.remove(ACCEPT_ENCODING);
    request
}

/// The response headers that `cache.put()` may store.
///
/// # Errors
/// If they are too large.
pub(crate) fn filter_entry_headers(mut headers: HeaderMap) -> Result<HeaderMap, &'static str> {
    let size: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if size > MAX_HEADER_SIZE {
        return Err("its headers exceed 32KiB");
    }
    remove_hop_by_hop(&mut headers);
    remove_internal(&mut headers);
    for name in [AGE.as_str(), "date", "cache-status"] {
        headers.remove(name); // these describe an earlier fetch
    }
    quote_private_cookie(&mut headers);
    Ok(headers)
}

/// Cloudflare documents `private=Set-Cookie` for storing a response without its cookies. Only the
/// quoted form means that here.
fn quote_private_cookie(headers: &mut HeaderMap) {
    let lines = headers.iter_mut().filter(|(name, _)| **name == CACHE_CONTROL);
    for (_, line) in lines {
        let Ok(text) = str::from_utf8(line.as_bytes()) else { continue };
        let directives = text.split(',').map(|directive| {
            let is_unquoted = directive.trim().eq_ignore_ascii_case("private=set-cookie");
            if is_unquoted { "private=\"Set-Cookie\"" } else { directive }
        });
        if let Ok(quoted) =
            HeaderValue::from_bytes(directives.collect::<Vec<_>>().join(",").as_bytes())
        {
            *line = quoted;
        }
    }
}

/// The cache policy for a site's Cache API entries. Rules can only `bypass` it.
pub(crate) fn build_entry_policy(site_policy: &Policy, bypass: bool) -> Policy {
    Policy {
        default_lifetime: site_policy.default_lifetime.or(Some(DEFAULT_TTL)),
        store_set_cookie: false,
        // Memory only, because the disk does not store the tags that an entry inherits.
        overrides: RuleOverrides { bypass, memory_only: true, ..RuleOverrides::default() },
        ..site_policy.clone()
    }
}

/// Explains why an entry was not cached, for the function's log.
pub(crate) fn explain_rejection(reason: NotStored, policy: &Policy) -> &'static str {
    match reason {
        NotStored::Rule => "a rule bypasses the cache",
        NotStored::NoLifetime | NotStored::NoValidator => "it is not fresh",
        NotStored::Cookie | NotStored::IdentityHeader
            if policy.store_with_identity != Some(false) =>
        {
            "the client has cookies or credentials, and the response has no max-age"
        }
        NotStored::Cookie | NotStored::IdentityHeader => {
            "the client has cookies or credentials, and store_with_cookies is false"
        }
        reason => reason.token(),
    }
}

/// The warning for a `cache.put()` without effect.
pub(crate) fn format_put_warning(reason: &str) -> String {
    format!("cache.put() did not cache the response: {reason}")
}
