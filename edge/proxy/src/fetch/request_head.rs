//! Builds the head of an upstream request.
//!
//! For a shared response, the edge drops headers that could change the response but are not in the
//! cache key (web cache poisoning). For a single client, it forwards them. It always drops the
//! client's claims about its identity and the headers that only Meridian nodes may send, and writes
//! its own instead.

use std::borrow::Cow;

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::host::normalize_authority;
use meridian_edge_base::message::proxy_headers::X_REAL_IP;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::signed::must_keep_accept_encoding;
use meridian_edge_base::message::unkeyed_input::{SENSITIVE, is_override};
use meridian_edge_base::message::via::{CdnLoop, Via};
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_http::trailers::TE_PACKED;
use meridian_edge_semantics::claims::is_forwarding_header;
use meridian_edge_semantics::derived::{has_derived_tag, restore_origin_tags};
use meridian_edge_semantics::dictionary::is_dictionary_header;
use meridian_edge_semantics::forwarded::{write_address, write_list};
use meridian_edge_semantics::hop_by_hop::max_forwards;
use meridian_edge_semantics::lookup::has_header;
use meridian_edge_semantics::partial::if_range;
use meridian_edge_semantics::validate::{Validators, has_range_condition};
use meridian_edge_semantics::vary::Codings;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::is_internal;

use crate::downstream::client_request::{ClientRequest, is_range_or_condition};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The headers of most requests fit into this many bytes.
const HEAD_CAPACITY: usize = 2048;

/// The identity of the edge in requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProxyIdentity<'a> {
    /// `None`: the request gets no `Via`, not even the client's.
    pub(crate) via: Option<&'a Via>,
    pub(crate) cdn_loop: &'a CdnLoop,
    pub(crate) preserve_host: bool,
    /// The `Host` of shared requests. If it is set, unshared requests use the client's host.
    pub(crate) default_host: Option<&'a str>,
    /// The client's host or, if the response is shared, the one that its cache key stands for.
    pub(crate) forwarded_host: Option<&'a str>,
}

/// The purpose of the request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// The client's own request, including conditions and ranges.
    Pass,
    /// The request of another edge that may share the response, with that edge's conditions and
    /// ranges. This edge does not cache the response.
    Relay,
    /// The client's own request to switch to this protocol.
    Upgrade(&'a str),
    /// The complete response for the cache, without the client's ranges and conditions.
    Store,
    /// Validation of a stored response.
    Validate(&'a Validators),
    /// A range for the cache.
    Part(&'a HeaderValue, Condition<'a>),
}

impl<'a> Purpose<'a> {
    /// For the complete response, unless the origin confirms `validated`.
    pub(crate) fn for_complete(validated: Option<&'a CacheObject>) -> Self {
        validated.map_or(Self::Store, |stored| Self::Validate(&stored.head().validators))
    }

    /// Like `for_complete`, for a `range`.
    pub(crate) fn for_part(range: &'a HeaderValue, validated: Option<&'a CacheObject>) -> Self {
        let condition = validated.map(|stored| Condition::IfChanged(&stored.head().validators));
        Self::Part(range, condition.unwrap_or(Condition::Always))
    }

    /// Whether other clients may get the response.
    pub(crate) const fn is_shared(self) -> bool {
        !matches!(self, Self::Pass | Self::Upgrade(_))
    }

    /// Whether the sender's ranges and conditions are forwarded.
    pub(crate) const fn keeps_conditions(self) -> bool {
        matches!(self, Self::Pass | Self::Relay | Self::Upgrade(_))
    }
}

/// The condition of a range request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Condition<'a> {
    Always,
    /// Only if the representation still has these validators (RFC 9110 §13.1.5). The listed
    /// upstreams are excluded, because they have different validators.
    IfUnchanged(&'a Validators, &'a [String]),
    /// Only if the representation no longer has these validators; otherwise the origin confirms it
    /// with a 304.
    IfChanged(&'a Validators),
}

/// Writes the request for `target` to `upstream`, with the `withheld` headers if it needs them.
///
/// # Errors
/// If the target or a header cannot be written in HTTP/1.1.
pub(crate) fn build_request_head<'a>(
    client: &ClientRequest,
    withheld: Option<&WithheldHeaders>,
    target: Cow<'a, str>,
    body: RequestBody,
    upstream: &Upstream,
    proxy: &ProxyIdentity<'_>,
    purpose: Purpose<'_>,
) -> Result<OriginRequest<'a>, FetchError> {
    // Valid targets do not contain these bytes, which could inject lines into the head.
    if target.bytes().any(|byte| byte <= b' ' || byte == 0x7f) {
        return Err(FetchError::HttpRequestError { reason: "its target is malformed" });
    }
    let is_shared = purpose.is_shared();
    let host = match &client.authority {
        _ if upstream.has_fixed_host => None,
        // A shield finds the site by its host, like this edge.
        Some(authority) if proxy.preserve_host || upstream.is_shield => Some(authority.as_str()),
        Some(authority) if proxy.default_host.is_some() && !is_shared => Some(authority.as_str()),
        _ => proxy.default_host,
    };
    let mut headers = RequestHeaderLines::with_capacity(HEAD_CAPACITY);
    let host = host.map(normalize_authority);
    match &host {
        None => headers.push_static("host", &upstream.authority),
        Some(host) if headers.push_with("host", |into| into.extend(host.as_bytes())) => {}
        Some(_) => return Err(FetchError::HttpRequestError { reason: "its host is malformed" }),
    }
    copy_headers(&mut headers, client, withheld, purpose);
    if purpose.keeps_conditions()
        && !client.is_signed()
        && client.headers.keys().any(is_range_or_condition)
    {
        restore_origin_etags(&mut headers, &client.method, &client.headers);
    }
    match purpose {
        Purpose::Pass | Purpose::Relay | Purpose::Upgrade(_) | Purpose::Store => {}
        Purpose::Validate(validators) => headers.extend(validators.conditional_headers()),
        Purpose::Part(range, condition) => {
            match condition {
                Condition::Always => {}
                Condition::IfUnchanged(validators, _) => {
                    headers.extend(if_range(validators).map(|same| (header::IF_RANGE, same)));
                }
                Condition::IfChanged(validators) => {
                    headers.extend(validators.conditional_headers())
                }
            }
            headers.push(&header::RANGE, range);
        }
    }
    let scheme = upstream.client_scheme.unwrap_or(client.scheme);
    add_forwarding_headers(&mut headers, client, upstream, proxy, scheme);
    // The default port is not in the cache key, and is wrong for another scheme.
    headers.extend(client.public_url.to_headers(!is_shared && scheme == client.scheme));
    if !upstream.is_shield
        && proxy.forwarded_host.is_none()
        && headers.get("x-forwarded-host").is_none()
    {
        let host = host.as_deref().map_or(upstream.authority.as_bytes(), str::as_bytes);
        add_host_port(&mut headers, host);
    }
    add_hop_headers(&mut headers, client, upstream, purpose)?;
    apply_max_forwards(&mut headers, client);
    // RFC 9110 §8.6. Over HTTP/2, only timing distinguishes an empty body from none.
    let needs_length = matches!(client.method, Method::POST | Method::PUT | Method::PATCH)
        || has_header(&client.headers, &header::CONTENT_LENGTH);
    headers.extend(body.framing_header(needs_length));
    Ok(OriginRequest::new(client.method.clone(), target, headers, body))
}

/// Copies the client's headers that are forwarded.
fn copy_headers(
    headers: &mut RequestHeaderLines,
    client: &ClientRequest,
    withheld: Option<&WithheldHeaders>,
    purpose: Purpose<'_>,
) {
    let is_shared = purpose.is_shared();
    let sets_codings =
        is_shared && !(client.has_http_auth() && must_keep_accept_encoding(&client.headers));
    let mut cookies = 0;
    let mut copy = |(name, value): (&HeaderName, &HeaderValue)| {
        let is_replaced =
            is_replaced_by_edge(name) || sets_codings && *name == header::ACCEPT_ENCODING;
        if !(is_replaced || is_shared && is_omitted_if_shared(name, purpose)) {
            cookies += usize::from(*name == header::COOKIE);
            headers.push(name, value);
        }
    };
    let is_withheld = |name| withheld.is_some_and(|withheld| withheld.is_replaced(name));
    client.headers.iter().filter(|(name, _)| !is_withheld(name)).for_each(&mut copy);
    withheld.into_iter().flat_map(WithheldHeaders::iter).for_each(copy);
    // Origins expect one `Cookie` header (RFC 6265 §5.4), but HTTP/1.1 clients and withheld cookies may add more.
    if cookies > 1
        && let Ok(joined) =
            HeaderValue::from_bytes(&headers.get_all("cookie").collect::<Vec<_>>().join(&b"; "[..]))
    {
        headers.set(&header::COOKIE, &joined);
    }
    if sets_codings {
        // Use the same normalized encodings that `Vary` matching uses.
        let codings = Codings::from_request(&client.headers).token();
        headers.push_with("accept-encoding", |into| into.extend(codings.as_bytes()));
    }
}

/// Whether the edge drops the header, and writes its own if one is needed.
fn is_replaced_by_edge(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::HOST | header::CONTENT_LENGTH | header::EXPECT | header::FORWARDED | header::VIA
    ) || is_forwarding_header(name.as_str())
        || is_internal(name)
}

/// Whether to omit a header for a shared response: it could change the response, or refers to the
/// client's own copy.
fn is_omitted_if_shared(name: &HeaderName, purpose: Purpose<'_>) -> bool {
    if is_range_or_condition(name) {
        return !purpose.keeps_conditions();
    }
    is_override(name.as_str()) || is_dictionary_header(name)
}

/// Replaces the ETags of edge-created encodings with the origin's own. The origin cannot serve
/// ranges of these encodings, so a client that resumes one gets the full response with `If-Range`,
/// and 412 with `If-Match`.
fn restore_origin_etags(headers: &mut RequestHeaderLines, method: &Method, client: &HeaderMap) {
    let drops_range = has_derived_tag(client, &header::IF_RANGE);
    if drops_range {
        headers.remove(&header::IF_RANGE);
        headers.remove(&header::RANGE);
    }
    if let Some(tags) = restore_origin_tags(client, &header::IF_MATCH)
        && (drops_range || !has_range_condition(method, client))
    {
        headers.set(&header::IF_MATCH, &tags);
    }
    if let Some(tags) = restore_origin_tags(client, &header::IF_NONE_MATCH) {
        headers.set(&header::IF_NONE_MATCH, &tags);
    }
}

/// `X-Forwarded-*`, `Via` (RFC 9110 §7.6.3) and `CDN-Loop` (RFC 8586). There is no `Forwarded`:
/// applications prefer it to the others, and disagree on its syntax.
fn add_forwarding_headers(
    headers: &mut RequestHeaderLines,
    client: &ClientRequest,
    upstream: &Upstream,
    proxy: &ProxyIdentity<'_>,
    scheme: &'static str,
) {
    let addresses = trusted_values(client, X_FORWARDED_FOR);
    if upstream.is_shield {
        // The last edge adds the client's address, so that the origin gets the same list from every edge.
        for line in addresses {
            headers.push_with("x-forwarded-for", |into| into.extend(line));
        }
    } else {
        headers.push_with("x-forwarded-for", |into| {
            write_list(into, addresses, |into| write_address(into, client.address))
        });
    }
    if let Some(address) = client.real_ip() {
        headers.push(&X_REAL_IP, address);
    }
    if let Some(host) = proxy.forwarded_host {
        headers.push_with("x-forwarded-host", |into| into.extend(host.as_bytes()));
    }
    headers.push_with("x-forwarded-proto", |into| into.extend(scheme.as_bytes()));
    if scheme != client.scheme {
        rewrite_origin_scheme(headers, client.scheme, scheme);
    }
    if let Some(via) = proxy.via {
        for line in client.headers.get_all(header::VIA) {
            headers.push(&header::VIA, line);
        }
        headers.push_static("via", via.entry(client.version));
    }
    if let Some(member) = proxy.cdn_loop.member() {
        headers.push_static("cdn-loop", member);
    }
}

/// Repeats the port of `Host` in `X-Forwarded-Port`, unless a trusted proxy has set that. Spring
/// discards the port of `Host` when it sees `X-Forwarded-Proto`.
fn add_host_port(headers: &mut RequestHeaderLines, host: &[u8]) {
    if let Some(port) = find_port(host)
        && headers.get("x-forwarded-port").is_none()
    {
        headers.push_with("x-forwarded-port", |into| into.extend_from_slice(port));
    }
}

/// The digits of a valid port at the end of `authority`.
fn find_port(authority: &[u8]) -> Option<&[u8]> {
    let colon = authority.iter().rposition(|byte| !byte.is_ascii_digit())?;
    let port = authority.get(colon..)?.strip_prefix(b":")?;
    str::from_utf8(port).ok()?.parse::<u16>().is_ok().then_some(port)
}

/// Changes the scheme of an `Origin` that is the host of this request. Applications compare it with
/// the forwarded scheme, and reject forms if the two differ.
fn rewrite_origin_scheme(headers: &mut RequestHeaderLines, from: &str, to: &str) {
    let Some(host) = headers.get("host") else { return };
    let [own, rewritten] = [from, to].map(|scheme| [scheme.as_bytes(), b"://", host].concat());
    let origins: Vec<_> = headers.get_all("origin").map(<[u8]>::to_vec).collect();
    headers.remove(&header::ORIGIN);
    for origin in &origins {
        let origin = if origin.eq_ignore_ascii_case(&own) { &rewritten } else { origin };
        headers.push_with("origin", |into| into.extend(origin));
    }
}

/// The values of the header `name`, if the peer is a trusted proxy.
fn trusted_values(client: &ClientRequest, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = client.trusted.then(|| client.headers.get_all(name));
    lines.into_iter().flatten().map(HeaderValue::as_bytes)
}

/// Adds hop-by-hop headers. Requests trailers if they can be forwarded (RFC 9110 §10.1.4): for a
/// client that accepts them, and always for shared responses, so that these do not depend on a
/// single client.
fn add_hop_headers(
    headers: &mut RequestHeaderLines,
    client: &ClientRequest,
    upstream: &Upstream,
    purpose: Purpose<'_>,
) -> Result<(), FetchError> {
    let accepts_trailers = match purpose {
        Purpose::Upgrade(protocol) => {
            let protocol = HeaderValue::from_str(protocol).map_err(|_invalid| {
                FetchError::HttpRequestError { reason: "its protocol is malformed" }
            })?;
            headers.push(&header::UPGRADE, &protocol);
            headers.push(&header::CONNECTION, &HeaderValue::from_static("upgrade"));
            false
        }
        Purpose::Pass | Purpose::Relay => client.accepts_trailers,
        Purpose::Store | Purpose::Validate(_) => true,
        Purpose::Part(..) => false, // trailers of the full response do not apply to a range
    };
    if accepts_trailers {
        static CODINGS: [HeaderValue; 2] = [HeaderValue::from_static("trailers"), TE_PACKED];
        static OPTION: HeaderValue = HeaderValue::from_static("te");
        let [plain, packed] = &CODINGS;
        headers.push_static("te", if upstream.is_shield { packed } else { plain });
        headers.push_static("connection", &OPTION);
    }
    Ok(())
}

/// Decrements `Max-Forwards` (RFC 9110 §7.6.2), and removes secrets from `TRACE` (§9.3.8).
fn apply_max_forwards(headers: &mut RequestHeaderLines, client: &ClientRequest) {
    if !matches!(client.method, Method::OPTIONS | Method::TRACE) {
        return;
    }
    if let Some(remaining) = max_forwards(&client.headers) {
        headers.set(&header::MAX_FORWARDS, &HeaderValue::from(remaining.saturating_sub(1)));
    }
    if client.method == Method::TRACE {
        headers.retain(|name| !SENSITIVE.iter().any(|secret| secret.as_str() == name));
    }
}

#[cfg(test)]
mod tests {
    use super::find_port;

    #[test]
    fn only_a_valid_port_is_repeated() {
        let rows = [
            ("shop.example:8443", Some("8443")),
            ("[::1]:81", Some("81")),
            ("shop.example", None),
            ("10.0.0.1", None),
            ("[::1]", None),
            ("shop.example:", None),
            ("shop.example:65536", None),
        ];
        for (authority, port) in rows {
            assert_eq!(find_port(authority.as_bytes()), port.map(str::as_bytes), "{authority}");
        }
    }
}
