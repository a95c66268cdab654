//! The head of a request to upstream.
//!
//! For a shared response, the edge drops fields that could change the response but are not in the
//! cache key (web cache poisoning). For a single client, it forwards them. It always drops the
//! client's claims about its identity and the fields that only Meridian nodes may send, and writes
//! its own instead.

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method};
use meridian_control_node::trace_context::{TRACEPARENT, TRACESTATE};
use meridian_control_node::trailers::TE_PACKED;
use meridian_edge_rules::cdn_loop::CDN_LOOP;
use meridian_edge_rules::derived::{in_own_tags, names_derived};
use meridian_edge_rules::dictionary::names_dictionary;
use meridian_edge_rules::forwarded::{Hop, appended};
use meridian_edge_rules::hop_by_hop::max_forwards;
use meridian_edge_rules::partial::if_range;
use meridian_edge_rules::validate::{Validators, has_range_condition};
use meridian_edge_rules::vary::Codings;

use crate::downstream::client_request::{ClientRequest, is_own};
use crate::error::FetchError;
use crate::http::host::folded;
use crate::http::proxy_headers::X_REAL_IP;
use crate::http::request_body::RequestBody;
use crate::http::signed::keeps_codings;
use crate::http::unkeyed_input::{SENSITIVE, is_claim, is_override};
use crate::http::via::{OwnLoop, Via};
use crate::http::withheld::Withheld;
use crate::upstream::Upstream;
use crate::upstream::peer_edges::is_internal;
use crate::upstream::request::{FieldLines, OriginRequest, remove, set};

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// Request fields that the edge itself writes. Fields of clients cannot select a response that
/// varies by one of these.
const EDGE_MADE: [HeaderName; 11] = [
    header::HOST,
    header::TE,
    header::VIA,
    CDN_LOOP,
    FORWARDED,
    X_FORWARDED_FOR,
    X_FORWARDED_PROTO,
    X_FORWARDED_HOST,
    X_REAL_IP,
    TRACEPARENT,
    TRACESTATE,
];

/// Room for these and for `Connection`, `Accept-Encoding`, a length, and a condition.
const MORE: usize = 12;

/// Whether a response varies by a field that only the edge sets.
pub(crate) fn varies_by_edge(answer: &HeaderMap) -> bool {
    let lines = answer.get_all(header::VARY).iter().filter_map(|line| line.to_str().ok());
    let mut names = lines.flat_map(|line| line.split(','));
    names.any(|name| EDGE_MADE.iter().any(|made| made.as_str().eq_ignore_ascii_case(name.trim())))
}

/// The identity of the edge in requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) via: &'a Via,
    pub(crate) own_loop: &'a OwnLoop,
    pub(crate) preserve_host: bool,
    /// The host in shared requests; others then have the client's.
    pub(crate) default_host: Option<&'a str>,
    /// Whether the origin may see the client's host. If the response is shared and the key does not
    /// contain the host, only configured hosts are allowed.
    pub(crate) tells_host: bool,
}

/// The purpose of the request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// The client's own request, including conditions and ranges.
    Pass,
    /// The client's own request to switch to this protocol.
    Upgrade(&'a str),
    /// The whole response for the store, without the client's ranges and conditions.
    Store,
    /// Validation of a stored response.
    Validate(&'a Validators),
    /// A range for the store.
    Part(&'a HeaderValue, Condition<'a>),
}

impl Purpose<'_> {
    /// Whether other clients may get the response.
    pub(crate) const fn is_shared(self) -> bool {
        !matches!(self, Self::Pass | Self::Upgrade(_))
    }
}

/// The condition of a range request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Condition<'a> {
    Always,
    /// Only if the representation still has these validators (RFC 9110 §13.1.5), and not from these
    /// upstreams, which have other ones.
    Same(&'a Validators, &'a [String]),
    /// Only if the representation no longer has these validators; otherwise the origin confirms it
    /// with a 304.
    Other(&'a Validators),
}

/// Writes the request for `target` to `upstream`, with the `withheld` headers if it needs them.
///
/// # Errors
/// If the target or a field cannot be written in HTTP/1.1.
pub(crate) fn request_head(
    client: &ClientRequest,
    withheld: Option<&Withheld>,
    target: String,
    body: RequestBody,
    upstream: &Upstream,
    sender: &Sender<'_>,
    purpose: Purpose<'_>,
) -> Result<OriginRequest, FetchError> {
    // Valid targets do not contain these bytes, which could inject lines into the head.
    if target.bytes().any(|byte| byte <= b' ' || byte == 0x7f) {
        return Err(FetchError::HttpRequestError { reason: "its target is malformed" });
    }
    let is_shared = purpose.is_shared();
    let host = match &client.authority {
        // A shield finds the site by its host, like this edge.
        Some(authority) if sender.preserve_host || upstream.is_shield => Some(authority.as_str()),
        Some(authority) if sender.default_host.is_some() && !is_shared => Some(authority.as_str()),
        _ => sender.default_host,
    };
    let host = match host.map(|host| HeaderValue::from_str(&folded(host))) {
        Some(Ok(host)) => host,
        Some(Err(_invalid)) => {
            return Err(FetchError::HttpRequestError { reason: "its host is malformed" });
        }
        None => upstream.authority.clone(),
    };
    let mut fields = FieldLines::with_capacity(client.headers.len() + MORE);
    fields.push((header::HOST, host));
    let own = client
        .headers
        .iter()
        .filter(|(name, _)| !withheld.is_some_and(|withheld| withheld.is_replaced(name)))
        .chain(withheld.into_iter().flat_map(Withheld::lines))
        .filter(|(name, _)| !(ends_here(name) || is_shared && is_left_out(name)));
    fields.extend(own.map(|(name, value)| (name.clone(), value.clone())));
    join_cookies(&mut fields);
    if is_shared && !(client.has_credentials() && keeps_codings(&client.headers)) {
        // In the same encodings that are used to judge `Vary`.
        let codings = Codings::of(&client.headers).token();
        set(&mut fields, &header::ACCEPT_ENCODING, HeaderValue::from_static(codings));
    }
    if !is_shared && !client.is_signed() {
        name_forms(&mut fields, &client.method, &client.headers);
    }
    match purpose {
        Purpose::Pass | Purpose::Upgrade(_) | Purpose::Store => {}
        Purpose::Validate(validators) => fields.extend(validators.conditions()),
        Purpose::Part(range, condition) => {
            match condition {
                Condition::Always => {}
                Condition::Same(validators, _) => {
                    fields.extend(if_range(validators).map(|same| (header::IF_RANGE, same)));
                }
                Condition::Other(validators) => fields.extend(validators.conditions()),
            }
            fields.push((header::RANGE, range.clone()));
        }
    }
    let scheme = upstream.client_scheme.unwrap_or(client.scheme);
    introduce(&mut fields, client, sender, scheme);
    // The default port is not in the cache key, and is wrong for another scheme.
    fields.extend(client.public_url.to_headers(!is_shared && scheme == client.scheme));
    connect(&mut fields, client, upstream, purpose)?;
    count_down(&mut fields, client);
    fields.extend(body.announced(client.headers.contains_key(header::CONTENT_LENGTH)));
    Ok(OriginRequest { method: client.method.clone(), target, fields, body, pin: None })
}

/// Origins expect one `Cookie` header (RFC 6265 §5.4), but HTTP/1.1 clients and withheld cookies may add more.
fn join_cookies(fields: &mut FieldLines) {
    let crumbs = fields.iter().filter(|(name, _)| *name == header::COOKIE);
    let crumbs = crumbs.map(|(_, value)| value.as_bytes());
    if crumbs.clone().count() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&crumbs.collect::<Vec<_>>().join(&b"; "[..]))
    {
        set(fields, &header::COOKIE, joined);
    }
}

/// Whether the field ends at this edge, which writes its own instead.
fn ends_here(name: &HeaderName) -> bool {
    matches!(*name, header::HOST | header::CONTENT_LENGTH | header::EXPECT | FORWARDED)
        || is_claim(name.as_str())
        || is_internal(name)
}

/// Whether to omit a field for a shared response: it could change the response, or refers to the
/// client's own copy.
fn is_left_out(name: &HeaderName) -> bool {
    is_own(name) || is_override(name.as_str()) || names_dictionary(name)
}

/// Replaces the tags of encodings that edges created by the origin's own tags. The origin has no
/// ranges of these encodings, so a client that wants to continue one gets the whole response with
/// `If-Range`, and 412 with `If-Match`.
fn name_forms(fields: &mut FieldLines, method: &Method, client: &HeaderMap) {
    let drops_range = names_derived(client, &header::IF_RANGE);
    if drops_range {
        remove(fields, &header::IF_RANGE);
        remove(fields, &header::RANGE);
    }
    if let Some(tags) = in_own_tags(client, &header::IF_MATCH)
        && (drops_range || !has_range_condition(method, client))
    {
        set(fields, &header::IF_MATCH, tags);
    }
    if let Some(tags) = in_own_tags(client, &header::IF_NONE_MATCH) {
        set(fields, &header::IF_NONE_MATCH, tags);
    }
}

/// `Via` (RFC 9110 §7.6.3), `CDN-Loop` (RFC 8586), `Forwarded` (RFC 7239) and its predecessors.
fn introduce(
    fields: &mut FieldLines,
    client: &ClientRequest,
    sender: &Sender<'_>,
    scheme: &'static str,
) {
    let host = client.effective_host().filter(|_| sender.tells_host);
    let hop = Hop { address: client.address, proto: scheme, host };
    // A host from an earlier `Forwarded` replaces this edge's own.
    let forwarded = said_before(client, FORWARDED).filter(|_| sender.tells_host);
    let (element, member) = hop.elements();
    let addresses = said_before(client, X_FORWARDED_FOR);
    fields.extend(appended(forwarded, element).map(|list| (FORWARDED, list)));
    fields.extend(appended(addresses, member).map(|list| (X_FORWARDED_FOR, list)));
    fields.extend(client.real_ip().map(|address| (X_REAL_IP, address.clone())));
    let host = host.and_then(|host| HeaderValue::from_str(host).ok());
    fields.extend(host.map(|host| (X_FORWARDED_HOST, host)));
    fields.push((X_FORWARDED_PROTO, HeaderValue::from_static(scheme)));
    if scheme != client.scheme {
        name_own_origin(fields, client.scheme, scheme);
    }
    fields.push((header::VIA, sender.via.entry(client.version).clone()));
    fields.extend(sender.own_loop.member().map(|member| (CDN_LOOP, member.clone())));
}

/// Changes the scheme of an `Origin` that is the host of this request. Applications compare it with the scheme
/// that they are told, and refuse forms if the two differ.
fn name_own_origin(fields: &mut FieldLines, from: &str, to: &str) {
    let host = fields.iter().find(|(name, _)| *name == header::HOST);
    let Some(host) = host.and_then(|(_, host)| host.to_str().ok()).map(str::to_owned) else {
        return;
    };
    let own = format!("{from}://{host}");
    for (_, value) in fields.iter_mut().filter(|(name, _)| *name == header::ORIGIN) {
        if value.as_bytes().eq_ignore_ascii_case(own.as_bytes())
            && let Ok(told) = HeaderValue::try_from(format!("{to}://{host}"))
        {
            *value = told;
        }
    }
}

/// What earlier trusted proxies reported about the client.
fn said_before(client: &ClientRequest, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = client.trusted.then(|| client.headers.get_all(name));
    lines.into_iter().flatten().map(HeaderValue::as_bytes)
}

/// Fields for the next hop only. Requests trailers if they can be forwarded (RFC 9110 §10.1.4): for
/// a client that accepts them, and always for shared responses, so that these do not depend on a
/// single client.
fn connect(
    fields: &mut FieldLines,
    client: &ClientRequest,
    upstream: &Upstream,
    purpose: Purpose<'_>,
) -> Result<(), FetchError> {
    let takes_trailers = match purpose {
        Purpose::Upgrade(protocol) => {
            let protocol = HeaderValue::from_str(protocol).map_err(|_invalid| {
                FetchError::HttpRequestError { reason: "its protocol is malformed" }
            })?;
            fields.push((header::UPGRADE, protocol));
            fields.push((header::CONNECTION, HeaderValue::from_static("upgrade")));
            false
        }
        Purpose::Pass => client.takes_trailers,
        Purpose::Store | Purpose::Validate(_) => true,
        Purpose::Part(..) => false, // trailers of the whole response do not belong to a range
    };
    if takes_trailers {
        let codings =
            if upstream.is_shield { TE_PACKED } else { HeaderValue::from_static("trailers") };
        fields.push((header::TE, codings));
        fields.push((header::CONNECTION, HeaderValue::from_static("te")));
    }
    Ok(())
}

/// Decrements `Max-Forwards` (RFC 9110 §7.6.2), and removes secrets from `TRACE` (§9.3.8).
fn count_down(fields: &mut FieldLines, client: &ClientRequest) {
    if !matches!(client.method, Method::OPTIONS | Method::TRACE) {
        return;
    }
    if let Some(left) = max_forwards(&client.headers) {
        set(fields, &header::MAX_FORWARDS, HeaderValue::from(left.saturating_sub(1)));
    }
    if client.method == Method::TRACE {
        fields.retain(|(name, _)| !SENSITIVE.contains(name));
    }
}
