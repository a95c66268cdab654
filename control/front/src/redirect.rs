//! Creates the `Location` for a request.
//!
//! The client's place comes from the first available source: `?meridian-from=` (invalid values are
//! rejected, and the parameter is removed from the URL), `Meridian-From` (only with `trust_from`;
//! invalid values are ignored), the client's address in `[[prefix]]`, `default_from`, or the first
//! region by label.
//!
//! A browser that opens a page is sent to the address that it can stay on, if there is one: `site_url`. A client
//! that came by HTTPS goes on by HTTPS.
//!
//! # Invariants
//! - `Location` is the URL of an edge, or of this node's `site`, followed by a path: whatever the client
//!   sent, it stays after the authority, so `//evil.example/` and `/\evil.example` stay paths.
//! - Data from the client is escaped in header fields, except for visible ASCII characters.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL, CONTENT_LENGTH,
    HOST, LOCATION, ORIGIN, VARY,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, Uri, Version};
use meridian_config::units::Region;
use meridian_control_node::ambiguous_request::Ambiguity;
use meridian_control_node::query::{Param, Plus};
use meridian_control_node::response::{Answer, empty};
use meridian_control_node::sys;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http2::request::TooManyHeaders;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::door::{Door, View};
use crate::refusal::Refusal;
use crate::steering::client_location::{Asker, PlaceResult, Prefixes, located, parse_place};
use crate::steering::nearest_edge::{Candidate, Map};
use crate::steering::settings::SteeringSettings;

/// Characters that a URI must not contain unescaped (RFC 3986 §2), and the backslash, which
/// browsers treat as a slash. Existing escapes are kept.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The query parameter for the client's place.
const FROM_PARAMETER: &str = "meridian-from";

/// The header field for a trusted client's place.
const FROM_FIELD: HeaderName = HeaderName::from_static("meridian-from");

/// What browsers say when they open a page (Fetch Metadata).
const MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// What a client asks for, and where it is.
#[derive(Debug)]
pub(crate) struct Asked {
    /// Path and query, without what says where the client is.
    pub(crate) path: String,
    pub(crate) asker: Asker,
    /// Whether the client itself said where it is.
    says_where: bool,
}

impl Asked {
    /// Takes `request` apart, of a client at `from`.
    pub(crate) fn of<B>(door: &Door, request: &Request<B>, from: IpAddr) -> Result<Self, Refusal> {
        let fields = request.headers();
        if let Some(Ambiguity { status, rule, .. }) = request.extensions().get() {
            let code = if status.is_client_error() {
                ErrorCode::BadRequest
            } else {
                ErrorCode::NotOffered
            };
            return Err(Refusal::new(code, *rule));
        }
        if request.extensions().get::<TooManyHeaders>().is_some() {
            let detail = "more headers than limits.max_headers";
            return Err(Refusal::new(ErrorCode::HeadTooLarge, detail));
        }
        named_host(request.version(), fields)?;
        let target = Target::of(request.uri())?;
        let view = door.view.load();
        let said = target.from.as_deref();
        let steering = door.steering.load();
        let asker = Sources::of(&steering, &view).asker(said, fields, from)?.ok_or_else(no_edge)?;
        let says_where = said.is_some() || fields.keys().any(|name| *name == FROM_FIELD);
        Ok(Self { path: target.path, asker, says_where })
    }
}

/// The 307 for `request` from a client at `from`. Counts the client towards its edge.
pub(crate) fn redirect<B>(
    door: &Door,
    request: &Request<B>,
    from: IpAddr,
    is_https: bool,
) -> Result<Answer, Refusal> {
    let asked = Asked::of(door, request, from)?;
    let host = named(request);
    let host = host.as_deref();
    let opens_page = request.headers().get(MODE).is_some_and(|mode| mode == "navigate");
    if opens_page
        && !asked.says_where
        && let Some(site) = site_for(door, host, from, is_https)
    {
        return located_at(&site, &asked.path);
    }
    let view = door.view.load();
    let fits = |edge: &Candidate| edge.url_for(is_https).is_some();
    let chosen = view.map.choose_among(&asked.asker, &asked.path, &mut door.loads(), fits);
    let chosen = chosen.and_then(|(area, edge)| Some((area, edge.url_for(is_https)?)));
    let (area, url) =
        chosen.ok_or_else(|| if view.map.is_usable() { no_https() } else { no_edge() })?;
    door.metrics.sent_to(area.region.as_str());
    let mut answer = located_at(&as_named(url, host, is_https), &asked.path)?;
    allow_origin(request.headers(), answer.headers_mut());
    Ok(answer)
}

/// The host that a client asked for, without a port.
pub(crate) fn named<B>(request: &Request<B>) -> Option<String> {
    let field = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    let authority = request.uri().authority().cloned().or_else(field)?;
    let host = authority.host();
    (!host.is_empty()).then(|| host.to_ascii_lowercase())
}

/// Whether browsers take a name for this machine without asking anybody (RFC 6761 §6.3).
fn is_local(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

/// The address that the browser of a client at `from` stays on.
fn site_for(door: &Door, host: Option<&str>, from: IpAddr, is_https: bool) -> Option<String> {
    let site = door.site?;
    match &door.tls {
        Some((_, address)) if is_https => {
            let public = SocketAddr::new(address.ip(), door.https_port());
            site_url("https", public, door.listen, host, from)
        }
        _ => site_url("http", site, door.listen, host, from),
    }
}

/// Where a client finds `site`, that reached this node at `listen` as `host`: by the same name if it leads
/// there, since cookies go by names. None if it cannot get there.
fn site_url(
    scheme: &str,
    site: SocketAddr,
    listen: SocketAddr,
    host: Option<&str>,
    from: IpAddr,
) -> Option<String> {
    let (ip, port) = (site.ip(), site.port());
    if ip.is_loopback() && !from.to_canonical().is_loopback() {
        return None;
    }
    let leads_there = |host: &&str| {
        ip.is_unspecified() || ip == listen.ip() || ip.is_loopback() && is_local(host)
    };
    match host.filter(leads_there) {
        Some(host) => Some(format!("{scheme}://{host}:{port}")),
        None => (!ip.is_unspecified()).then(|| format!("{scheme}://{site}")),
    }
}

/// The URL of an edge on this machine by the name that the client has for it: `localhost` and `127.0.0.1`
/// have different cookies.
fn as_named<'e>(edge: &'e BaseUrl, host: Option<&str>, is_https: bool) -> Cow<'e, str> {
    let is_here = edge.ip().is_some_and(|ip| ip.is_loopback());
    match (host.filter(|host| is_here && is_local(host)), edge.port()) {
        (Some(host), Some(port)) if edge.is_https() == is_https => {
            let scheme = if is_https { "https" } else { "http" };
            Cow::Owned(format!("{scheme}://{host}:{port}"))
        }
        _ => Cow::Borrowed(edge.as_str()),
    }
}

/// Lets a page of another origin follow the redirect: fonts, modules and `fetch`. What it finds there, the
/// edge's answer allows or not.
fn allow_origin(request: &HeaderMap, answer: &mut HeaderMap) {
    let Some(origin) = request.get(ORIGIN).filter(|origin| origin.to_str().is_ok()) else { return };
    answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    answer.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
}

/// The addresses of the edges for clients at `from`, of one address family. Empty if
/// there are none of this family; `None` if no edge is usable.
///
/// The order is random. One that depends on the query would send all clients of a large resolver to the same edges.
pub(crate) fn addresses(door: &Door, from: IpAddr, v6: bool) -> Option<Vec<IpAddr>> {
    let view = door.view.load();
    if !view.map.is_usable() {
        return None;
    }
    let asker = Sources::of(&door.steering.load(), &view).charted(from)?;
    let address = |edge: &Candidate| edge.url.ip().filter(|ip| ip.is_ipv6() == v6);
    let key = sys::random_u64().to_string();
    let edges = view.map.nearest_edges(&asker, &key, |edge| address(edge).is_some());
    Some(edges.into_iter().filter_map(address).collect())
}

pub(crate) fn no_edge() -> Refusal {
    let detail = "no edge is available: none is known, or all are unhealthy or drained";
    Refusal::new(ErrorCode::NoEdge, detail)
}

/// A client that came by HTTPS is not sent on in clear text.
fn no_https() -> Refusal {
    let detail = "no available edge has an HTTPS address: configure [tls] on an edge";
    Refusal::new(ErrorCode::NoEdge, detail)
}

/// RFC 9112 §3.2: an HTTP/1.1 request needs exactly one valid host.
fn named_host(version: Version, headers: &HeaderMap) -> Result<(), Refusal> {
    let mut hosts = headers.get_all(HOST).iter();
    let (first, second) = (hosts.next(), hosts.next());
    let fits = match (first, second) {
        (None, _) => version != Version::HTTP_11,
        (Some(host), None) => host.is_empty() || is_host(host),
        (Some(_), Some(_)) => false,
    };
    let rule = "an HTTP/1.1 request needs exactly one well-formed Host (RFC 9112 §3.2)";
    if fits { Ok(()) } else { Err(Refusal::new(ErrorCode::BadRequest, rule)) }
}

fn is_host(value: &HeaderValue) -> bool {
    !value.as_bytes().contains(&b'@') && Authority::try_from(value.as_bytes()).is_ok()
}

/// The target of a request in any form (RFC 9112 §3.2).
#[derive(Debug, PartialEq, Eq)]
struct Target {
    /// Path and query, without [`FROM_PARAMETER`].
    path: String,
    /// The first value of that parameter, decoded.
    from: Option<String>,
}

impl Target {
    fn of(uri: &Uri) -> Result<Self, Refusal> {
        if !uri.path().starts_with('/') {
            let detail = "the request target must have a path to be redirected to an edge";
            return Err(Refusal::new(ErrorCode::BadRequest, detail));
        }
        let (mut path, mut from) = (uri.path().to_owned(), None);
        if let Some(query) = uri.query() {
            let (mut rest, mut taken) = (Vec::new(), false);
            // Not `parse_params`: the edge must get the rest unchanged, even `&&`.
            for param in query.split('&').map(Param::parse) {
                if param.name == FROM_PARAMETER {
                    taken = true;
                    from.get_or_insert_with(|| param.decode_value_lossy(Plus::Literal));
                } else {
                    rest.push(param.raw);
                }
            }
            if !taken || !rest.is_empty() {
                path.push('?');
                path.push_str(&rest.join("&"));
            }
        }
        Ok(Self { path, from })
    }
}

/// The sources for the client's place.
struct Sources<'d> {
    prefixes: &'d Prefixes,
    trust_from: bool,
    default_from: Option<&'d Region>,
    map: &'d Map,
}

impl<'d> Sources<'d> {
    fn of(steering: &'d SteeringSettings, view: &'d View) -> Self {
        Self {
            prefixes: &steering.prefixes,
            trust_from: steering.trust_from,
            default_from: steering.default_from.as_ref(),
            map: &view.map,
        }
    }

    /// The place of a client of which only the address is known.
    fn charted(&self, from: IpAddr) -> Option<Asker> {
        self.prefixes.find(from).or_else(|| self.by_default())
    }

    /// The client's place; `None` if there is no source and no region.
    fn asker(
        &self,
        parameter: Option<&str>,
        headers: &HeaderMap,
        from: IpAddr,
    ) -> Result<Option<Asker>, Refusal> {
        match parameter.map(|text| self.parse_place(text)) {
            Some(PlaceResult::Place(asker)) => return Ok(Some(asker)),
            Some(PlaceResult::Nonsense) => {
                let detail = "meridian-from must be a label such as fra, lat,lon such as \
                              50.03,8.57, or an IP address";
                return Err(Refusal::new(ErrorCode::BadRequest, detail));
            }
            Some(PlaceResult::Uncharted(_)) | None => {}
        }
        let field = headers.get(FROM_FIELD).filter(|_| self.trust_from);
        if let Some(text) = field.and_then(|value| value.to_str().ok())
            && let PlaceResult::Place(asker) = self.parse_place(text.trim())
        {
            return Ok(Some(asker));
        }
        Ok(self.charted(from))
    }

    fn parse_place(&self, text: &str) -> PlaceResult {
        parse_place(text, self.prefixes, |region| self.map.locate(region))
    }

    fn by_default(&self) -> Option<Asker> {
        let configured = self.default_from;
        configured
            .and_then(|label| located(label, |region| self.map.locate(region)))
            .or_else(|| self.map.first())
    }
}

/// The 307 to `path` at `edge`. It must not be cached: the next client may be in another place, and
/// the edge may disappear.
fn located_at(edge: &str, path: &str) -> Result<Answer, Refusal> {
    let location = format!("{edge}{}", utf8_percent_encode(path, ESCAPED));
    let location = HeaderValue::try_from(location).map_err(|error| {
        Refusal::new(
            ErrorCode::BadRequest,
            format!("the target is not valid in a Location header: {error}"),
        )
    })?;
    let mut answer = empty(StatusCode::TEMPORARY_REDIRECT);
    let headers = answer.headers_mut();
    headers.insert(LOCATION, location);
    headers.insert(VARY, HeaderValue::from_static("*"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    Ok(answer)
}
