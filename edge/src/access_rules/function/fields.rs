//! Which fields of a request a function sees, and which it may change.
//!
//! # Invariants
//! - A function changes neither what says who the client is nor what other nodes of this CDN rely on.
//! - What it has set or changed is part of the key: an origin may answer by it.
//! - The secrets among these fields are in the key only as a hash.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Version};
use meridian_control_node::trace_context::{TRACEPARENT, TRACESTATE};
use meridian_edge_function::call::Call;
use meridian_edge_rules::cdn_loop::CDN_LOOP;
use sha2::{Digest, Sha256};

use crate::downstream::client_request::is_own;
use crate::http::unkeyed_input::{is_claim, is_underscore_twin, overrides_url};
use crate::upstream::peer_edges::is_internal;

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

static OF_PROXIES: [HeaderName; 6] =
    [CDN_LOOP, FORWARDED, KEEP_ALIVE, PROXY_CONNECTION, TRACEPARENT, TRACESTATE];

/// By these scripts learn where the client is, here and on other platforms.
static OF_CLIENT: [HeaderName; 3] = [
    HeaderName::from_static("cf-connecting-ip"),
    HeaderName::from_static("cf-ipcountry"),
    HeaderName::from_static("x-forwarded-for"),
];

/// Bytes of the hash in keys.
const IN_KEY: usize = 16;

/// The fields of a client's request.
#[derive(Debug)]
pub(super) struct Fields {
    /// What the function sees.
    pub(super) shown: HeaderMap,
    /// What every request for this client has, whatever the function does.
    fixed: HeaderMap,
    /// Conditions and ranges, which are answered from what the function returns.
    pub(super) own: HeaderMap,
}

/// Whether functions can neither see nor set a field: it is about the connection or about nodes in between.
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
    ) || OF_PROXIES.contains(name)
        || is_claim(name.as_str())
        || is_internal(name)
}

/// Whether functions only read a field.
fn is_read_only(name: &HeaderName) -> bool {
    *name == header::HOST || OF_CLIENT.contains(name) || is_fixed(name)
}

impl Fields {
    /// Takes the fields out of `request`. `host` and `client` are what the function learns of them. `sees_ranges`:
    /// the function gets conditions and ranges.
    pub(super) fn take<B>(
        request: &mut Request<B>,
        host: &str,
        client: IpAddr,
        sees_ranges: bool,
    ) -> Self {
        let answers = !sees_ranges && matches!(*request.method(), Method::GET | Method::HEAD);
        let mut fields = Self {
            shown: HeaderMap::with_capacity(request.headers().len() + 2),
            fixed: HeaderMap::new(),
            own: HeaderMap::new(),
        };
        let mut last = None;
        for (name, value) in std::mem::take(request.headers_mut()) {
            let Some(name) = name.or_else(|| last.clone()) else { continue };
            last = Some(name.clone());
            let into = match &name {
                // A connection cannot change its protocol behind a function, nor remove headers that it sets.
                name if [header::HOST, header::UPGRADE, header::CONNECTION].contains(name) => {
                    continue;
                }
                name if is_fixed(name) => &mut fields.fixed,
                name if answers && is_own(name) => &mut fields.own,
                name if OF_CLIENT.contains(name) => continue, // a client may claim anything
                _ => &mut fields.shown,
            };
            into.append(name, value);
        }
        join_cookies(&mut fields.shown);
        fields.shown.extend(HeaderValue::from_str(host).map(|host| (header::HOST, host)));
        if let Ok(client) = HeaderValue::from_str(&client.to_string()) {
            let [address, _country, forwarded] = &OF_CLIENT;
            fields.shown.insert(address, client.clone());
            fields.shown.insert(forwarded, client);
        }
        fields
    }

    /// The fields of a request that the function makes with `left`, and what the key has to say of them.
    /// `assigned`: the names that the function has set or deleted. These are in the key even if the client sent the same value,
    /// because the origin trusts them.
    pub(super) fn for_fetch(
        &self,
        left: &HeaderMap,
        assigned: &[String],
        answers: bool,
    ) -> (HeaderMap, Option<Arc<str>>) {
        let mut fields = self.fixed.clone();
        let mut changed: Vec<&HeaderName> = Vec::new();
        for name in left.keys() {
            let is_twin =
                assigned.iter().any(|assigned| is_underscore_twin(name.as_str(), assigned));
            if is_twin || is_read_only(name) || answers && is_own(name) {
                continue;
            }
            let is_assigned = assigned.iter().any(|assigned| assigned == name.as_str());
            let is_same = left.get_all(name) == self.shown.get_all(name)
                || joined(left, name, b", ") == joined(&self.shown, name, b", ");
            if is_assigned || !is_same {
                changed.push(name);
            } else if overrides_url(name.as_str()) {
                continue; // the client's: the origin must serve the URL that the function has checked
            }
            for value in left.get_all(name) {
                fields.append(name.clone(), value.clone());
            }
        }
        changed.sort_unstable_by_key(|name| name.as_str());
        let said = (!changed.is_empty()).then(|| hashed(&changed, left));
        (fields, said)
    }

    /// Removes what proxies in front of the edge have added, for a fetch from another host.
    pub(super) fn remove_fixed(&self, sent: &mut HeaderMap) {
        for name in
            self.fixed.keys().filter(|name| ![CDN_LOOP, header::CONTENT_LENGTH].contains(name))
        {
            sent.remove(name);
        }
    }

    /// Reports the headers that the function has set in `call`, and that [`Self::for_fetch`] drops.
    pub(super) fn report_dropped(&self, call: &Call, answers: bool, warn: &dyn Fn(&str)) {
        for name in
            call.options.assigned_headers.iter().filter_map(|name| name.parse::<HeaderName>().ok())
        {
            let is_changed =
                call.headers.get(&name).is_some_and(|value| Some(value) != self.shown.get(&name));
            if is_changed && is_read_only(&name) && name != header::CONTENT_LENGTH {
                warn(&format!("fetch(): dropped the header {name}, which only the edge sets"));
            } else if is_changed && answers && is_own(&name) {
                warn(&format!(
                    "fetch(): dropped the header {name}, which needs function.sees_ranges = true"
                ));
            }
        }
    }

    /// The HTTP version of the client of a front door, which adds the last `Via`.
    pub(super) fn find_front_version(&self) -> Option<Version> {
        let line = self.fixed.get_all(header::VIA).iter().next_back()?.to_str().ok()?;
        Some(match line.rsplit(',').next()?.split_whitespace().next()? {
            "2" => Version::HTTP_2,
            "3" => Version::HTTP_3,
            _ => Version::HTTP_11,
        })
    }

    /// The fields of the client's own request again.
    pub(super) fn restored(&self) -> HeaderMap {
        let mut fields = self.fixed.clone();
        let shown = self.shown.iter().filter(|(name, _)| !is_read_only(name));
        for (name, value) in shown.chain(&self.own) {
            fields.append(name.clone(), value.clone());
        }
        fields
    }
}

/// HTTP/2 clients may send each cookie in a field of its own, which scripts would join in the wrong way.
fn join_cookies(fields: &mut HeaderMap) {
    if fields.get_all(header::COOKIE).iter().nth(1).is_some()
        && let Ok(all) = HeaderValue::from_bytes(&joined(fields, &header::COOKIE, b"; "))
    {
        fields.insert(header::COOKIE, all);
    }
}

/// All lines of a field as one: scripts may return them like that.
fn joined(fields: &HeaderMap, name: &HeaderName, between: &[u8]) -> Vec<u8> {
    let lines = fields.get_all(name).iter().map(HeaderValue::as_bytes);
    lines.collect::<Vec<_>>().join(between)
}

/// A hash of these fields, in hexadecimal digits. Clients choose some of their values, so it has to resist them.
fn hashed(names: &[&HeaderName], fields: &HeaderMap) -> Arc<str> {
    let lines =
        names.iter().flat_map(|name| fields.get_all(*name).iter().map(move |value| (name, value)));
    hash_parts(lines.flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]))
}

/// The same for any parts of a key.
pub(super) fn hash_parts(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Arc<str> {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(part.as_ref().len().to_le_bytes());
        hash.update(part);
    }
    let digits =
        hash.finalize().iter().take(IN_KEY).map(|byte| format!("{byte:02x}")).collect::<String>();
    digits.into()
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

    fn fields(sees_ranges: bool) -> Fields {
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
        Fields::take(&mut request, "shop.example", [192, 0, 2, 1].into(), sees_ranges)
    }

    fn names(fields: &HeaderMap) -> Vec<&str> {
        let mut names: Vec<&str> = fields.keys().map(HeaderName::as_str).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn a_function_sees_the_client_and_not_the_nodes() {
        let fields = fields(false);
        assert_eq!(names(&fields.shown), ["accept", "cf-connecting-ip", "host", "x-forwarded-for"]);
        assert_eq!(fields.shown["cf-connecting-ip"], "192.0.2.1");
        assert_eq!(names(&fields.own), ["if-none-match", "range"]);
        assert!(names(&self::fields(true).shown).contains(&"range"));
        let restored = fields.restored();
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
            let mut left = fields.shown.clone();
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
        assert!(fields.for_fetch(&fields.shown, &["accept".to_owned()], true).1.is_some());
        assert_eq!(said(|left| drop(left.remove("accept"))), None, "as from a client without it");
        for name in ["via", "cdn-loop", "host", "x-forwarded-for", "range"] {
            let mut left = fields.shown.clone();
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
