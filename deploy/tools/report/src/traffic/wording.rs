//! Describes the causes of cache misses in plain sentences.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_config::tracking::is_tracking_cookie;
use meridian_control_wire::traffic::{
    COOKIE, Cause, Detail, HEADER, OTHER_NAME, PARAMETER, SERVED_STALE, SET_COOKIE, UNCHANGED,
};

/// Max cookies that a note names.
const MAX_COOKIES: usize = 3;

/// What to do about an origin that sends large text uncompressed.
pub const COMPRESSION_REMEDY: &str =
    "  Edges compress only what they may cache, so turn on compression at the origin.";

/// One sentence about the requests of `row`.
pub fn summarize_cause(row: &Detail) -> String {
    let detail = row.detail.as_str();
    let text = match (row.cause, detail) {
        (_, "asset-no-ttl") => "Static assets have no-cache or no TTL".to_owned(),
        (_, "no-lifetime") => "Responses have no TTL".to_owned(),
        (Cause::NotStored, "no-ttl") => "Data, such as JSON, has no TTL".to_owned(),
        (Cause::First, _) => "The URL was requested for the first time".to_owned(),
        (Cause::Expired, "too-stale") => {
            "The cached response was unchanged, but too old to be served stale".to_owned()
        }
        (Cause::Expired, UNCHANGED | "must-revalidate") => {
            "The cached response had expired, but was unchanged".to_owned()
        }
        (Cause::Expired, "no-cache") => {
            "The response has no-cache, so each request revalidates it".to_owned()
        }
        (Cause::Expired, "max-age-0") => {
            "The response has max-age=0, so each request revalidates it".to_owned()
        }
        (Cause::Expired, "credentials" | "identity-header") => {
            "The response has no TTL, and the request had cookies or credentials".to_owned()
        }
        (Cause::Expired, "no-ttl" | "analytics-no-cache" | "analytics-max-age-0") => {
            "The response has no TTL, so each request revalidates it".to_owned()
        }
        (Cause::Expired, _) => {
            "The cached response had expired, and had changed or could not be compared".to_owned()
        }
        (Cause::Evicted, _) => "The response had been evicted to make room".to_owned(),
        (Cause::Purged, _) => "The response had been purged".to_owned(),
        (Cause::Query, "") => "The path was cached with other query parameters".to_owned(),
        (Cause::Variant, "") => "The URL was cached for other headers or cookies".to_owned(),
        (Cause::Query | Cause::Variant, _) => {
            format!("The URL was cached only for other values of {}", describe_inputs(detail))
        }
        (Cause::Rule, "") => "A rule or a request header bypassed the cache".to_owned(),
        (Cause::Rule, "bypass") => "A rule with bypass = true matched".to_owned(),
        (Cause::Rule, _) => format!("The request bypassed the cache ({detail})"),
        (Cause::Method, "") => "The request method is not cached".to_owned(),
        (Cause::Method, _) => format!("{detail} requests are not cached"),
        (Cause::NotStored, "") => "The response could not be cached".to_owned(),
        (Cause::NotStored, _) => format!("The response was not cached: {}", explain_reason(detail)),
        (Cause::Failed, SERVED_STALE) => {
            "The origin failed or was too slow, and the client got a stale response".to_owned()
        }
        (Cause::Failed, _) => "The origin failed, and the client got a 5xx error".to_owned(),
    };
    if row.prefix.len() > 1 {
        format!("{text} (paths starting with {}).", row.prefix)
    } else {
        format!("{text}.")
    }
}

/// Describes inputs that are separated by spaces.
pub fn describe_inputs(detail: &str) -> String {
    let names: Vec<String> = detail.split(' ').map(describe_input).collect();
    match names.split_last() {
        Some((last, rest @ [_, ..])) => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

/// Describes an input, for example `?id` as "the parameter id".
pub(super) fn describe_input(input: &str) -> String {
    let kinds =
        [(PARAMETER, "parameter"), (COOKIE, "cookie"), (HEADER, "header"), (SET_COOKIE, "cookie")];
    let found = kinds.iter().find_map(|(prefix, kind)| Some((input.strip_prefix(prefix)?, kind)));
    match found {
        Some((OTHER_NAME, kind)) => format!("an unrecorded {kind}"),
        Some((name, kind)) => format!("the {kind} {name}"),
        None if input == OTHER_NAME => "unrecorded parameters, cookies or headers".to_owned(),
        None => input.to_owned(),
    }
}

/// Why a response was not cached, for the `detail` of `Cache-Status`.
pub fn explain_reason(reason: &str) -> String {
    if reason.starts_with(SET_COOKIE) {
        return format!("it sets {}", describe_inputs(reason));
    }
    let text = match reason {
        "rule" => "a rule forbids it",
        "method" => "the request was not a GET",
        "status" => "its status needs an explicit TTL",
        "partial" => "it is partial (206)",
        "no-store" => "it has no-store in Cache-Control or CDN-Cache-Control",
        "request-no-store" => "the request had Cache-Control: no-store",
        "private" => "it has private in Cache-Control or CDN-Cache-Control",
        "authorization" => "the request had an Authorization header",
        "cookie" => "the request had a cookie that is not in harmless_cookies",
        "forward-auth" => "the request had a cookie, and forward auth or mTLS guards it",
        "credentials" => "it has no TTL, and the request had a cookie",
        "vary-cookie" => "it has Vary: Cookie, and the request had a cookie",
        "identity-header" => "the request had a header such as X-Api-Key, or a token in its URL",
        "analytics-cookies" => "the origin forbids that if the request has analytics cookies",
        "event-stream" => "it is an event stream",
        "site-changed" => "its request began under an earlier version of the site",
        "provoked" => "it is an error that may be specific to this request",
        "set-cookie" => "it sets a cookie",
        "vary-any" => "it has Vary: *",
        "no-lifetime" => "it has no TTL from max-age or default_ttl",
        "no-validator" => "it must be revalidated but has no ETag or Last-Modified",
        "max-body" => "it is larger than cache.max_body",
        "no-room" => "there was no memory for it (cache.in_flight, memory.limit)",
        "restricted" => "it has no TTL, and the origin refuses some clients there",
        "vary-by-edge" => "it varies by a header that only the edge sets",
        "script" => "a script has requested it, and it is HTML without a stated TTL",
        "server-error" => "it is a server error",
        "coding" => "other clients may not accept its encoding",
        "incomplete" => "its body was cut off",
        other => other,
    };
    text.to_owned()
}

/// Whether misses that have no advice are normal, or what only the user can decide about them.
/// `cookies` are those of the site that have caused misses, and how often.
pub(super) fn find_note(row: &Detail, cookies: &BTreeMap<String, u64>) -> Option<String> {
    let note = match (row.cause, row.detail.as_str()) {
        (Cause::Purged, _) => "This is normal after a purge, a site change, or a POST to the URL.",
        (Cause::NotStored, "private" | "no-store") => {
            "If such pages are the same for all guests, see meridian help hit-ratio."
        }
        (Cause::NotStored, "cookie" | "vary-cookie" | "analytics-cookies") => {
            return name_cookies(cookies);
        }
        (Cause::NotStored, "authorization" | "forward-auth") => {
            "Such responses are shared only with store_with_cookies = true. \
             First read meridian help site.store_with_cookies."
        }
        (Cause::NotStored, "script") => {
            "It may be a part of a page. To cache it, let the application send a TTL and Vary."
        }
        (Cause::NotStored, "status") => "This is normal for temporary redirects and for errors.",
        (Cause::NotStored, "identity-header" | "event-stream") => {
            "This is normal, and needs no change."
        }
        (Cause::Variant, inputs) if inputs.contains("header:accept-language") => {
            "For one variant per language, see meridian help site.languages."
        }
        (Cause::Failed, SERVED_STALE) => "meridian status lists the origins that fail.",
        (Cause::Failed, _) => "meridian traffic top --by errors lists the URLs.",
        _ => return None,
    };
    Some(note.to_owned())
}

/// A sentence with the most frequent of `cookies`, if there are any. Those of analytics services come
/// last, since nearly every visitor has them.
fn name_cookies(cookies: &BTreeMap<String, u64>) -> Option<String> {
    let mut ranked = Vec::from_iter(cookies);
    ranked.sort_by_key(|(name, requests)| (is_tracking_cookie(name), Reverse(**requests)));
    let names = Vec::from_iter(ranked.iter().take(MAX_COOKIES).map(|(name, _)| name.as_str()));
    (!names.is_empty()).then(|| format!("Most frequent cookies: {}.", names.join(", ")))
}
