//! Which responses the Cache API accepts, and for how long.

use std::time::Duration;

use http::Method;
use http::header::{ACCEPT_ENCODING, AGE, HeaderMap};
use meridian_edge_function::call::Reply;
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::hop_by_hop::remove_hop_by_hop;
use meridian_edge_rules::policy::Policy;
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::time::Now;

use crate::upstream::peer_edges::remove_internal;

/// The TTL of a response that has none, as on other platforms.
const DEFAULT_TTL: Duration = Duration::from_secs(7_200);
const MAX_HEADER_SIZE: usize = 32 << 10;

/// The request headers that select a variant. Entries are decoded, so encodings do not.
pub(crate) fn remove_encodings(mut request: HeaderMap) -> HeaderMap {
    request.remove(ACCEPT_ENCODING);
    request
}

/// The head that `cache.put()` stores under the `policy` of a site.
///
/// # Errors
/// Why it stores nothing.
pub(crate) fn build_entry_head(
    request: &HeaderMap,
    reply: &Reply,
    policy: &Policy,
    now: Now,
) -> Result<StoredHead, &'static str> {
    let mut headers = reply.headers.clone();
    if headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>()
        > MAX_HEADER_SIZE
    {
        return Err("its headers exceed 32KiB");
    }
    remove_hop_by_hop(&mut headers);
    remove_internal(&mut headers);
    for name in [AGE.as_str(), "date", "cache-status"] {
        headers.remove(name); // these describe an earlier fetch
    }
    let mut policy = policy.clone();
    policy.default_lifetime.get_or_insert(DEFAULT_TTL);
    policy.store_set_cookie = false;
    // The disk does not keep the tags that an entry inherits.
    policy.ruled.memory_only = true;
    let request = RequestView { method: &Method::GET, headers: request };
    let response = ResponseView { status: reply.status, headers: &headers };
    let times = Exchange { sent: now, received: now, is_age_sure: false };
    let head = StoredHead::of(&request, &response, &policy, &times).map_err(|why| why.token())?;
    if head.no_cache || head.ttl(now) <= 0 { Err("it is not fresh") } else { Ok(head) }
}

/// The warning for a `cache.put()` without effect.
pub(crate) fn describe_refusal(reason: &str) -> String {
    format!("cache.put() did not cache the response: {reason}")
}
