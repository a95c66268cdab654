//! Which request headers a function sees, and which it may change.
//!
//! # Invariants
//! - A function cannot change headers that identify the client, or that other nodes of this CDN
//!   rely on.
//! - Headers that it has set or changed are part of the cache key: the origin's response may depend
//!   on them.
//! - The key contains these headers only as a hash, since they may be secret.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Version};
use meridian_config::hex;
use meridian_control_node::trace_context::{TRACEPARENT, TRACESTATE};
use meridian_edge_base::message::unkeyed_input::{is_underscore_alias, overrides_url};
use meridian_edge_function::call::FunctionRequest;
use meridian_edge_semantics::cdn_loop::CDN_LOOP;
use meridian_edge_semantics::claims::is_forwarding_header;
use meridian_edge_upstream::shield_protocol::is_internal;
use sha2::{Digest, Sha256};

use crate::downstream::client_request::is_range_or_condition;

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

static PROXY_HEADERS: [HeaderName; 6] =
    [CDN_LOOP, FORWARDED, KEEP_ALIVE, PROXY_CONNECTION, TRACEPARENT, TRACESTATE];

/// Scripts read the client's address and country from these, as on other platforms.
static CLIENT_INFO_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("cf-connecting-ip"),
    HeaderName::from_static("cf-ipcountry"),
    HeaderName::from_static("x-forwarded-for"),
];

/// Length in bytes of the hash in cache keys.
const KEY_HASH_LEN: usize = 16;

/// The headers of a client's request, split by the function's access to them.
#[derive(Debug)]
pub(super) struct ClientHeaders {
    /// Visible to the function.
    pub(super) visible: HeaderMap,
    /// Sent with every subrequest, whatever the function does.
    fixed: HeaderMap,
    /// Conditions and ranges, which the edge applies to the function's response.
    pub(super) conditions: HeaderMap,
}

/// Whether functions can neither see nor set a header: it concerns the connection or
/// intermediaries.
fn is_fixed(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::CONNECTION
            | header::CONTENT_LENGTH
            | header::EXPECT
            | header::MAX_FORWARDS
            | header::PROXY_AUTHORIZATION
            | header::TE
            | header::TRANSFER_ENCODING
            | header::UPGRADE
            | header::VIA
    ) || PROXY_HEADERS.contains(name)
        || is_forwarding_header(name.as_str())
        || is_internal(name)
}

/// Whether functions cannot set a header.
fn is_read_only(name: &HeaderName) -> bool {
    *name == header::HOST || CLIENT_INFO_HEADERS.contains(name) || is_fixed(name)
}

impl ClientHeaders {
    /// Takes the headers out of `request`, and adds `host` and `client` for the function.
    /// `sees_ranges`: the function gets conditions and ranges.
    pub(super) fn take<B>(
        request: &mut Request<B>,
        host: &str,
        client: IpAddr,
        sees_ranges: bool,
    ) -> Self {
        let handles_ranges =
            !sees_ranges && matches!(*request.method(), Method::GET | Method::HEAD);
        let mut headers = Self {
            visible: HeaderMap::with_capacity(request.headers().len() + 2),
            fixed: HeaderMap::new(),
            conditions: HeaderMap::new(),
        };
        let mut last = None;
        for (name, value) in std::mem::take(request.headers_mut()) {
            let Some(name) = name.or_else(|| last.clone()) else { continue };
            last = Some(name.clone());
            let into = match &name {
                // Behind a function, a client can neither upgrade the protocol nor use `Connection`
                // to remove headers that the function sets.
                name if [header::HOST, header::UPGRADE, header::CONNECTION].contains(name) => {
                    continue;
                }
                name if is_fixed(name) => &mut headers.fixed,
                name if handles_ranges && is_range_or_condition(name) => &mut headers.conditions,
                name if CLIENT_INFO_HEADERS.contains(name) => continue, // the client could forge these
                _ => &mut headers.visible,
            };
            into.append(name, value);
        }
        join_cookies(&mut headers.visible);
        headers.visible.extend(HeaderValue::from_str(host).map(|host| (header::HOST, host)));
        if let Ok(client) = HeaderValue::from_str(&client.to_string()) {
            let [address, _country, forwarded] = &CLIENT_INFO_HEADERS;
            headers.visible.insert(address, client.clone());
            headers.visible.insert(forwarded, client);
        }
        headers
    }

    /// Builds a subrequest's headers from those that the function passed (`requested`), and their
    /// hash for the cache key. `assigned`: the names that the function has set or deleted. These
    /// are in the key even if the client sent the same value, because the origin trusts them.
    pub(super) fn for_fetch(
        &self,
        requested: &HeaderMap,
        assigned: &[String],
        handles_ranges: bool,
    ) -> (HeaderMap, Option<Arc<str>>) {
        let mut headers = self.fixed.clone();
        let mut changed: Vec<&HeaderName> = Vec::new();
        for name in requested.keys() {
            let is_twin =
                assigned.iter().any(|assigned| is_underscore_alias(name.as_str(), assigned));
            if is_twin || is_read_only(name) || handles_ranges && is_range_or_condition(name) {
                continue;
            }
            let is_assigned = assigned.iter().any(|assigned| assigned == name.as_str());
            let is_same = requested.get_all(name) == self.visible.get_all(name)
                || join_values(requested, name, b", ") == join_values(&self.visible, name, b", ");
            if is_assigned || !is_same {
                changed.push(name);
            } else if overrides_url(name.as_str()) {
                continue; // sent by the client: the origin must serve the URL that the function has checked
            }
            for value in requested.get_all(name) {
                headers.append(name.clone(), value.clone());
            }
        }
        // The hash must not depend on the order of the headers.
        changed.sort_unstable_by_key(|name| name.as_str());
        let function_key = (!changed.is_empty()).then(|| hash_headers(&changed, requested));
        (headers, function_key)
    }

    /// Removes the `fixed` headers, such as those of proxies in front of the edge, for a fetch from
    /// an external host.
    pub(super) fn remove_fixed(&self, sent: &mut HeaderMap) {
        for name in
            self.fixed.keys().filter(|name| ![CDN_LOOP, header::CONTENT_LENGTH].contains(name))
        {
            sent.remove(name);
        }
    }

    /// Reports the headers that the function has set in `call`, and that [`Self::for_fetch`] drops.
    pub(super) fn report_dropped(
        &self,
        call: &FunctionRequest,
        handles_ranges: bool,
        warn: &dyn Fn(&str),
    ) {
        for name in
            call.options.assigned_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok())
        {
            let is_changed =
                call.headers.get(&name).is_some_and(|value| Some(value) != self.visible.get(&name));
            if is_changed && is_read_only(&name) && name != header::CONTENT_LENGTH {
                warn(&format!("fetch(): dropped the header {name}, which only the edge sets"));
            } else if is_changed && handles_ranges && is_range_or_condition(&name) {
                warn(&format!(
                    "fetch(): dropped the header {name}, which needs function.sees_ranges = true"
                ));
            }
        }
    }

    /// The HTTP version that the client used with the front door, read from the last `Via` entry.
    pub(super) fn find_front_version(&self) -> Option<Version> {
        let line = self.fixed.get_all(header::VIA).iter().next_back()?.to_str().ok()?;
        Some(match line.rsplit(',').next()?.split_whitespace().next()? {
            "2" => Version::HTTP_2,
            "3" => Version::HTTP_3,
            _ => Version::HTTP_11,
        })
    }

    /// Rebuilds the headers of the client's own request.
    pub(super) fn restore(&self) -> HeaderMap {
        let mut headers = self.fixed.clone();
        let visible = self.visible.iter().filter(|(name, _)| !is_read_only(name));
        for (name, value) in visible.chain(&self.conditions) {
            headers.append(name.clone(), value.clone());
        }
        headers
    }
}

/// HTTP/2 clients may send each cookie in a separate header, which scripts would join incorrectly.
fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(header::COOKIE).iter().nth(1).is_some()
        && let Ok(all) = HeaderValue::from_bytes(&join_values(headers, &header::COOKIE, b"; "))
    {
        headers.insert(header::COOKIE, all);
    }
}

/// Joins all values of a header: scripts may return them like that.
fn join_values(headers: &HeaderMap, name: &HeaderName, separator: &[u8]) -> Vec<u8> {
    let lines = headers.get_all(name).iter().map(HeaderValue::as_bytes);
    lines.collect::<Vec<_>>().join(separator)
}

/// A hex hash of these headers. It must resist collisions, since clients choose some of the values.
fn hash_headers(names: &[&HeaderName], headers: &HeaderMap) -> Arc<str> {
    let lines =
        names.iter().flat_map(|name| headers.get_all(*name).iter().map(move |value| (name, value)));
    hash_parts(lines.flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]))
}

/// A collision-resistant hex hash of parts of a cache key.
pub(super) fn hash_parts(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Arc<str> {
    let mut hash = Sha256::new();
    for part in parts {
        // The length prefix makes the boundaries between parts unambiguous.
        hash.update(part.as_ref().len().to_le_bytes());
        hash.update(part);
    }
    hex::encode(hash.finalize().iter().take(KEY_HASH_LEN)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(fields: &[(&'static str, &str)]) -> Request<()> {
        let mut request = Request::new(());
        for (name, value) in fields {
            request.headers_mut().append(*name, value.parse().unwrap());
        }
        request
    }

    fn fields(sees_ranges: bool) -> ClientHeaders {
        let mut request = request(&[
            ("host", "shop.example"),
            ("accept", "a"),
            ("accept", "b"),
            ("via", "1.1 proxy"),
            ("cdn-loop", "x"),
            ("x-forwarded-for", "8.8.8.8"),
            ("cf-connecting-ip", "8.8.8.8"),
            ("meridian-secret", "s"),
            ("if-none-match", "\"a\""),
            ("range", "bytes=0-1"),
        ]);
        ClientHeaders::take(&mut request, "shop.example", [192, 0, 2, 1].into(), sees_ranges)
    }

    fn names(fields: &HeaderMap) -> Vec<&str> {
        let mut names: Vec<&str> = fields.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn a_function_sees_the_client_and_not_the_nodes() {
        let fields = fields(false);
        assert_eq!(
            names(&fields.visible),
            ["accept", "cf-connecting-ip", "host", "x-forwarded-for"]
        );
        assert_eq!(fields.visible["cf-connecting-ip"], "192.0.2.1");
        assert_eq!(names(&fields.conditions), ["if-none-match", "range"]);
        assert!(names(&self::fields(true).visible).contains(&"range"));
        let restored = fields.restore();
        let want = [
            "accept",
            "cdn-loop",
            "if-none-match",
            "meridian-secret",
            "range",
            "via",
            "x-forwarded-for",
        ];
        assert_eq!(
            (names(&restored), &restored["x-forwarded-for"]),
            (want.to_vec(), &"8.8.8.8".parse().unwrap())
        );
    }

    #[test]
    fn only_what_it_has_changed_is_in_the_key() {
        let fields = fields(false);
        let said = |change: fn(&mut HeaderMap)| {
            let mut left = fields.visible.clone();
            change(&mut left);
            let (sent, said) = fields.for_fetch(&left, &[], true);
            assert_eq!(
                (&sent["via"], &sent["meridian-secret"]),
                (&"1.1 proxy".parse().unwrap(), &"s".parse().unwrap())
            );
            assert!(!sent.contains_key("range") && !sent.contains_key("host"));
            said
        };
        assert_eq!(said(|_| {}), None);
        assert!(fields.for_fetch(&fields.visible, &["accept".to_owned()], true).1.is_some());
        assert_eq!(said(|left| drop(left.remove("accept"))), None, "as from a client without it");
        for name in ["via", "cdn-loop", "host", "x-forwarded-for", "range"] {
            let mut left = fields.visible.clone();
            left.insert(name, HeaderValue::from_static("x"));
            assert_eq!(fields.for_fetch(&left, &[], true).1, None, "{name} is not its own");
        }
        let one = said(|left| drop(left.insert("x-device", HeaderValue::from_static("phone"))));
        let other = said(|left| drop(left.insert("x-device", HeaderValue::from_static("tablet"))));
        let less = said(|left| drop(left.insert("accept", HeaderValue::from_static("a"))));
        assert!(one.is_some() && other.is_some() && less.is_some());
        assert!(one != other && one != less && other != less);
    }
}
