//! The head of a request to upstream.
//!
//! For a shared response, the edge drops fields that could change the response but are not in the
//! cache key (web cache poisoning). For a single client, it forwards them. It always drops the
//! client's claims about its identity and the fields that only Meridian nodes may send, and writes
//! its own instead.

use std::borrow::Cow;

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method};
use meridian_control_node::trailers::TE_PACKED;
use meridian_edge_rules::derived::{in_own_tags, names_derived};
use meridian_edge_rules::dictionary::names_dictionary;
use meridian_edge_rules::forwarded::{Hop, write_list};
use meridian_edge_rules::hop_by_hop::max_forwards;
use meridian_edge_rules::lookup::has_header;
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
use crate::upstream::field_lines::FieldLines;
use crate::upstream::peer_edges::is_internal;
use crate::upstream::request::OriginRequest;

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The headers of most requests fit into this many bytes.
const USUAL_SIZE: usize = 1024;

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
pub(crate) fn request_head<'a>(
    client: &ClientRequest,
    withheld: Option<&Withheld>,
    target: Cow<'a, str>,
    body: RequestBody,
    upstream: &Upstream,
    sender: &Sender<'_>,
    purpose: Purpose<'_>,
) -> Result<OriginRequest<'a>, FetchError> {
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
    let mut fields = FieldLines::with_capacity(USUAL_SIZE);
    match host.map(folded) {
        None => fields.push_own("host", &upstream.authority),
        Some(host) if fields.push_with("host", |into| into.extend(host.as_bytes())) => {}
        Some(_) => return Err(FetchError::HttpRequestError { reason: "its host is malformed" }),
    }
    copy_headers(&mut fields, client, withheld, is_shared);
    if !is_shared && !client.is_signed() && client.headers.keys().any(is_own) {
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
            fields.push(&header::RANGE, range);
        }
    }
    let scheme = upstream.client_scheme.unwrap_or(client.scheme);
    introduce(&mut fields, client, sender, scheme);
    // The default port is not in the cache key, and is wrong for another scheme.
    fields.extend(client.public_url.to_headers(!is_shared && scheme == client.scheme));
    connect(&mut fields, client, upstream, purpose)?;
    count_down(&mut fields, client);
    fields.extend(body.announced(has_header(&client.headers, &header::CONTENT_LENGTH)));
    Ok(OriginRequest { method: client.method.clone(), target, fields, body, pin: None })
}

/// Copies the client's headers that are forwarded.
fn copy_headers(
    fields: &mut FieldLines,
    client: &ClientRequest,
    withheld: Option<&Withheld>,
    is_shared: bool,
) {
    let sets_codings = is_shared && !(client.has_credentials() && keeps_codings(&client.headers));
    let mut cookies = 0;
    let mut copy = |(name, value): (&HeaderName, &HeaderValue)| {
        let is_replaced = ends_here(name) || sets_codings && *name == header::ACCEPT_ENCODING;
        if !(is_replaced || is_shared && is_left_out(name)) {
            cookies += usize::from(*name == header::COOKIE);
            fields.push(name, value);
        }
    };
    let is_withheld = |name| withheld.is_some_and(|withheld| withheld.is_replaced(name));
    client.headers.iter().filter(|(name, _)| !is_withheld(name)).for_each(&mut copy);
    withheld.into_iter().flat_map(Withheld::lines).for_each(copy);
    // Origins expect one `Cookie` header (RFC 6265 §5.4), but HTTP/1.1 clients and withheld cookies may add more.
    if cookies > 1
        && let Ok(joined) =
            HeaderValue::from_bytes(&fields.get_all("cookie").collect::<Vec<_>>().join(&b"; "[..]))
    {
        fields.set(&header::COOKIE, &joined);
    }
    if sets_codings {
        // In the same encodings that are used to judge `Vary`.
        let codings = Codings::of(&client.headers).token();
        fields.push_with("accept-encoding", |into| into.extend(codings.as_bytes()));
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
        fields.remove(&header::IF_RANGE);
        fields.remove(&header::RANGE);
    }
    if let Some(tags) = in_own_tags(client, &header::IF_MATCH)
        && (drops_range || !has_range_condition(method, client))
    {
        fields.set(&header::IF_MATCH, &tags);
    }
    if let Some(tags) = in_own_tags(client, &header::IF_NONE_MATCH) {
        fields.set(&header::IF_NONE_MATCH, &tags);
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
    fields
        .push_with("forwarded", |into| write_list(into, forwarded, |into| hop.write_element(into)));
    let addresses = said_before(client, X_FORWARDED_FOR);
    fields.push_with("x-forwarded-for", |into| {
        write_list(into, addresses, |into| hop.write_address(into))
    });
    if let Some(address) = client.real_ip() {
        fields.push(&X_REAL_IP, address);
    }
    if let Some(host) = host {
        fields.push_with("x-forwarded-host", |into| into.extend(host.as_bytes()));
    }
    fields.push_with("x-forwarded-proto", |into| into.extend(scheme.as_bytes()));
    if scheme != client.scheme {
        name_own_origin(fields, client.scheme, scheme);
    }
    fields.push_own("via", sender.via.entry(client.version));
    if let Some(member) = sender.own_loop.member() {
        fields.push_own("cdn-loop", member);
    }
}

/// Changes the scheme of an `Origin` that is the host of this request. Applications compare it with the scheme
/// that they are told, and refuse forms if the two differ.
fn name_own_origin(fields: &mut FieldLines, from: &str, to: &str) {
    let Some(host) = fields.get("host") else { return };
    let [own, told] = [from, to].map(|scheme| [scheme.as_bytes(), b"://", host].concat());
    let origins: Vec<_> = fields.get_all("origin").map(<[u8]>::to_vec).collect();
    fields.remove(&header::ORIGIN);
    for origin in &origins {
        let origin = if origin.eq_ignore_ascii_case(&own) { &told } else { origin };
        fields.push_with("origin", |into| into.extend(origin));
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
            fields.push(&header::UPGRADE, &protocol);
            fields.push(&header::CONNECTION, &HeaderValue::from_static("upgrade"));
            false
        }
        Purpose::Pass => client.takes_trailers,
        Purpose::Store | Purpose::Validate(_) => true,
        Purpose::Part(..) => false, // trailers of the whole response do not belong to a range
    };
    if takes_trailers {
        static CODINGS: [HeaderValue; 2] = [HeaderValue::from_static("trailers"), TE_PACKED];
        static OPTION: HeaderValue = HeaderValue::from_static("te");
        let [plain, packed] = &CODINGS;
        fields.push_own("te", if upstream.is_shield { packed } else { plain });
        fields.push_own("connection", &OPTION);
    }
    Ok(())
}

/// Decrements `Max-Forwards` (RFC 9110 §7.6.2), and removes secrets from `TRACE` (§9.3.8).
fn count_down(fields: &mut FieldLines, client: &ClientRequest) {
    if !matches!(client.method, Method::OPTIONS | Method::TRACE) {
        return;
    }
    if let Some(left) = max_forwards(&client.headers) {
        fields.set(&header::MAX_FORWARDS, &HeaderValue::from(left.saturating_sub(1)));
    }
    if client.method == Method::TRACE {
        fields.retain(|name| !SENSITIVE.iter().any(|secret| secret.as_str() == name));
    }
}
