//! Creates the `Location` for a request.
//!
//! The client's location comes from the first available source: `?meridian-from=` (invalid values
//! are rejected, and the parameter is removed from the URL), `Meridian-From` (only with
//! `trust_from`; invalid values are ignored), the client's address in `[[prefix]]`, `default_from`,
//! or the first region by label.
//!
//! A browser navigation is redirected to the proxy listener, if there is one: `build_proxy_url`. An
//! HTTPS client is redirected to HTTPS.
//!
//! # Invariants
//! - `Location` is the URL of an edge, or of this node's proxy listener, followed by a path:
//!   whatever the client sent, it stays after the authority, so `//evil.example/` and
//!   `/\evil.example` stay paths.
//! - Data from the client is escaped in headers, except for visible ASCII characters.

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
use meridian_control_node::query::{Param, Plus};
use meridian_control_node::response::{ApiResponse, empty};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::client_location::{ClientLocation, ParsedLocation, parse_location};
use meridian_control_steering::nearest_edge::{Candidate, EdgeMap};
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::ambiguous_request::Ambiguity;
use meridian_edge_http2::request::TooManyHeaders;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::state::{ClusterView, FrontState};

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

/// The query parameter for the client's location.
const FROM_PARAMETER: &str = "meridian-from";

/// The header for a trusted client's location.
const FROM_HEADER: HeaderName = HeaderName::from_static("meridian-from");

/// Browsers send `navigate` in this header when they open a page (Fetch Metadata).
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// The inputs of edge selection: the request's path and the client's location.
#[derive(Debug)]
pub(crate) struct SteeringInput {
    /// Path and query, without the location parameter.
    pub(crate) path: String,
    /// The same as in the cache key, so that the first choice among edges is the owner of the URL.
    pub(crate) key_target: String,
    pub(crate) client: ClientLocation,
    /// Whether the client specified its own location.
    has_explicit_location: bool,
}

impl SteeringInput {
    /// Validates and parses the request of a client at `from`.
    pub(crate) fn from_request<B>(
        front: &FrontState,
        request: &Request<B>,
        from: IpAddr,
    ) -> Result<Self, ApiError> {
        let headers = request.headers();
        if let Some(Ambiguity { status, rule, .. }) = request.extensions().get() {
            let code = if status.is_client_error() {
                ErrorCode::BadRequest
            } else {
                ErrorCode::NotOffered
            };
            return Err(ApiError::new(code, *rule));
        }
        if request.extensions().get::<TooManyHeaders>().is_some() {
            let detail = "more headers than limits.max_headers";
            return Err(ApiError::new(ErrorCode::HeadTooLarge, detail));
        }
        check_host_header(request.version(), headers)?;
        let target = Target::from_uri(request.uri())?;
        let view = front.view.load();
        let parameter = target.from.as_deref();
        let steering = front.steering.load();
        let client = LocationSources::new(&steering, &view)
            .locate_client(parameter, headers, from)?
            .ok_or_else(no_edge_error)?;
        let has_explicit_location =
            parameter.is_some() || headers.keys().any(|name| *name == FROM_HEADER);
        let key_target = format_key_target(front, request, &target.path);
        Ok(Self { path: target.path, key_target, client, has_explicit_location })
    }
}

fn format_key_target<B>(front: &FrontState, request: &Request<B>, target: &str) -> String {
    front.key_targets.load().format_target(|| request_host(request), target)
}

/// Builds the 307 for `request` from a client at `from`, and adds the client to the load of the
/// chosen edge.
pub(crate) fn redirect<B>(
    front: &FrontState,
    request: &Request<B>,
    from: IpAddr,
    is_https: bool,
) -> Result<ApiResponse, ApiError> {
    let input = SteeringInput::from_request(front, request, from)?;
    let host = request_host(request);
    let host = host.as_deref();
    let is_navigation =
        request.headers().get(SEC_FETCH_MODE).is_some_and(|mode| mode == "navigate");
    if is_navigation
        && !input.has_explicit_location
        && let Some(site) = proxy_url_for(front, host, from, is_https)
    {
        return build_redirect(&site, &input.path);
    }
    let view = front.view.load();
    let filter = |edge: &Candidate| edge.url_for(is_https).is_some();
    // The edge gets the target as it is in `Location`.
    let key_target = match Cow::from(utf8_percent_encode(&input.path, ESCAPED)) {
        Cow::Borrowed(_) => input.key_target,
        Cow::Owned(escaped) => format_key_target(front, request, &escaped),
    };
    let chosen = view.map.choose_edge(&input.client, &key_target, &mut front.lock_loads(), filter);
    let chosen = chosen.and_then(|(group, edge)| Some((group, edge.url_for(is_https)?)));
    let (group, url) = chosen
        .ok_or_else(|| if view.map.is_usable() { no_https_error() } else { no_edge_error() })?;
    front.metrics.count_redirect(group.region.as_str());
    let mut response = build_redirect(&with_client_host(url, host, is_https), &input.path)?;
    add_cors_headers(request.headers(), response.headers_mut());
    Ok(response)
}

/// The requested host, without a port.
pub(crate) fn request_host<B>(request: &Request<B>) -> Option<String> {
    let header = || Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok();
    let authority = request.uri().authority().cloned().or_else(header)?;
    let host = authority.host();
    (!host.is_empty()).then(|| host.to_ascii_lowercase())
}

/// Whether browsers resolve a name to loopback without DNS (RFC 6761 §6.3).
fn is_localhost(name: &str) -> bool {
    name == "localhost" || name.ends_with(".localhost")
}

/// The URL of the proxy listener for a client at `from`.
fn proxy_url_for(
    front: &FrontState,
    host: Option<&str>,
    from: IpAddr,
    is_https: bool,
) -> Option<String> {
    let site = front.site?;
    match &front.tls {
        Some((_, address)) if is_https => {
            let public = SocketAddr::new(address.ip(), front.https_port());
            build_proxy_url("https", public, front.listen, host, from)
        }
        _ => build_proxy_url("http", site, front.listen, host, from),
    }
}

/// The URL of the listener `site` for a client that reached `listen` as `host`. It keeps that host
/// name if possible, since cookies are scoped by name. `None` if the client cannot reach the
/// listener.
fn build_proxy_url(
    scheme: &str,
    site: SocketAddr,
    listen: SocketAddr,
    host: Option<&str>,
    from: IpAddr,
) -> Option<String> {
    let ip = site.ip();
    let port = site.port();
    if ip.is_loopback() && !from.to_canonical().is_loopback() {
        return None;
    }
    let resolves_to_site = |host: &&str| {
        ip.is_unspecified() || ip == listen.ip() || ip.is_loopback() && is_localhost(host)
    };
    match host.filter(resolves_to_site) {
        Some(host) => Some(format!("{scheme}://{host}:{port}")),
        None => (!ip.is_unspecified()).then(|| format!("{scheme}://{site}")),
    }
}

/// The URL of an edge. For a loopback edge, the host is the client's name for this machine:
/// `localhost` and `127.0.0.1` have different cookies.
fn with_client_host<'e>(edge: &'e BaseUrl, host: Option<&str>, is_https: bool) -> Cow<'e, str> {
    let is_loopback = edge.ip().is_some_and(|ip| ip.is_loopback());
    match (host.filter(|host| is_loopback && is_localhost(host)), edge.port()) {
        (Some(host), Some(port)) if edge.is_https() == is_https => {
            let scheme = if is_https { "https" } else { "http" };
            Cow::Owned(format!("{scheme}://{host}:{port}"))
        }
        _ => Cow::Borrowed(edge.as_str()),
    }
}

/// Lets cross-origin requests (fonts, modules and `fetch`) follow the redirect. The edge's response
/// still decides whether the page may read the content.
fn add_cors_headers(request: &HeaderMap, response: &mut HeaderMap) {
    let Some(origin) = request.get(ORIGIN).filter(|origin| origin.to_str().is_ok()) else { return };
    response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
}

/// The addresses of the edges for clients at `from`, of one address family. Empty if there are none
/// of this family; `None` if no edge is usable.
///
/// The order is random. An order derived from the query would send all clients of a large resolver
/// to the same edges.
pub(crate) fn edge_addresses(front: &FrontState, from: IpAddr, v6: bool) -> Option<Vec<IpAddr>> {
    let view = front.view.load();
    if !view.map.is_usable() {
        return None;
    }
    let client = LocationSources::new(&front.steering.load(), &view).locate_address(from)?;
    let address = |edge: &Candidate| edge.url.ip().filter(|ip| ip.is_ipv6() == v6);
    let key = sys::random_u64().to_string();
    let edges = view.map.nearest_edges(&client, &key, |edge| address(edge).is_some());
    Some(edges.into_iter().filter_map(address).collect())
}

pub(crate) fn no_edge_error() -> ApiError {
    let detail = "no edge is available: none is known, or all are unhealthy or drained";
    ApiError::new(ErrorCode::NoEdge, detail)
}

/// The error if no usable edge has HTTPS. An HTTPS client is never redirected to plain HTTP.
fn no_https_error() -> ApiError {
    let detail = "no available edge has an HTTPS address: configure [tls] on an edge";
    ApiError::new(ErrorCode::NoEdge, detail)
}

/// RFC 9112 §3.2: an HTTP/1.1 request needs exactly one valid host.
fn check_host_header(version: Version, headers: &HeaderMap) -> Result<(), ApiError> {
    let mut hosts = headers.get_all(HOST).iter();
    let first = hosts.next();
    let second = hosts.next();
    let is_valid = match (first, second) {
        (None, _) => version != Version::HTTP_11,
        (Some(host), None) => host.is_empty() || is_host(host),
        (Some(_), Some(_)) => false,
    };
    let rule = "an HTTP/1.1 request needs exactly one well-formed Host (RFC 9112 §3.2)";
    if is_valid { Ok(()) } else { Err(ApiError::new(ErrorCode::BadRequest, rule)) }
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
    fn from_uri(uri: &Uri) -> Result<Self, ApiError> {
        if !uri.path().starts_with('/') {
            let detail = "the request target must have a path to be redirected to an edge";
            return Err(ApiError::new(ErrorCode::BadRequest, detail));
        }
        let mut path = uri.path().to_owned();
        let mut from = None;
        if let Some(query) = uri.query() {
            let mut rest = Vec::new();
            let mut found = false;
            // Not `parse_params`: the edge must get the rest unchanged, even `&&`.
            for param in query.split('&').map(Param::parse) {
                if param.name == FROM_PARAMETER {
                    found = true;
                    from.get_or_insert_with(|| param.decode_value_lossy(Plus::Literal));
                } else {
                    rest.push(param.raw);
                }
            }
            if !found || !rest.is_empty() {
                path.push('?');
                path.push_str(&rest.join("&"));
            }
        }
        Ok(Self { path, from })
    }
}

/// The sources for the client's location.
struct LocationSources<'d> {
    steering: &'d SteeringSettings,
    map: &'d EdgeMap,
}

impl<'d> LocationSources<'d> {
    fn new(steering: &'d SteeringSettings, view: &'d ClusterView) -> Self {
        Self { steering, map: &view.map }
    }

    /// The location of a client of which only the address is known.
    fn locate_address(&self, from: IpAddr) -> Option<ClientLocation> {
        self.steering.prefixes.find(from).or_else(|| self.steering.locate_default(self.map))
    }

    /// The client's location; `None` if there is no source and no region.
    fn locate_client(
        &self,
        parameter: Option<&str>,
        headers: &HeaderMap,
        from: IpAddr,
    ) -> Result<Option<ClientLocation>, ApiError> {
        match parameter.map(|text| self.parse_location(text)) {
            Some(ParsedLocation::Found(client)) => return Ok(Some(client)),
            Some(ParsedLocation::Invalid) => {
                let detail = "meridian-from must be a label such as fra, lat,lon such as \
                              50.03,8.57, or an IP address";
                return Err(ApiError::new(ErrorCode::BadRequest, detail));
            }
            Some(ParsedLocation::UnknownAddress(_)) | None => {}
        }
        let header = headers.get(FROM_HEADER).filter(|_| self.steering.trust_from);
        if let Some(text) = header.and_then(|value| value.to_str().ok())
            && let ParsedLocation::Found(client) = self.parse_location(text.trim())
        {
            return Ok(Some(client));
        }
        Ok(self.locate_address(from))
    }

    fn parse_location(&self, text: &str) -> ParsedLocation {
        parse_location(text, &self.steering.prefixes, |region| self.map.locate(region))
    }
}

/// The 307 to `path` at `edge`. It must not be cached: the next client may be elsewhere, and the
/// edge may disappear.
fn build_redirect(edge: &str, path: &str) -> Result<ApiResponse, ApiError> {
    let location = format!("{edge}{}", utf8_percent_encode(path, ESCAPED));
    let location = HeaderValue::from_bytes(location.as_bytes()).map_err(|error| {
        ApiError::new(
            ErrorCode::BadRequest,
            format!("the target is not valid in a Location header: {error}"),
        )
    })?;
    let mut response = empty(StatusCode::TEMPORARY_REDIRECT);
    let headers = response.headers_mut();
    headers.insert(LOCATION, location);
    headers.insert(VARY, HeaderValue::from_static("*"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    Ok(response)
}
