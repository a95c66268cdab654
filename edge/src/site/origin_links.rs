//! Links of an origin to its own address, made to lead back to where the client came in.
//!
//! An application that gets another `Host` than its clients use writes that into its redirects: they
//! would leave the CDN. Only what names exactly the origin is changed, and only in an answer: stored
//! responses have what the origin said. The same holds for the query parameters that a redirect
//! gets back.

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response};

use crate::http::host::{folded, folded_https, without_port};
use crate::http::links::{LINK_HEADERS, Link, path_of, split_link};
use crate::site::rules::Matched;
use crate::site::{Site, evaluate};
use crate::store::key::list_dropped;
use crate::upstream::Upstream;

/// Makes the links in the answer to `asked` lead back, as far as they name an origin of `site`. `scheme`: that
/// of the client. `own`: the host that it used, if the origin may have got it.
pub(crate) fn lead_back(
    site: &Site,
    method: &Method,
    asked: &str,
    scheme: &str,
    own: Option<&str>,
    fields: &mut HeaderMap,
) {
    if !fields.keys().any(|name| LINK_HEADERS.contains(name)) {
        return;
    }
    let is_origin = |is_https: bool, authority: &str| {
        let fold = if is_https { folded_https } else { folded };
        let authority = fold(authority);
        let is_named = |name: &str| fold(name) == authority;
        // One in clear text speaks of https as well, if it is told that its client uses that.
        let is_told_https = is_https && scheme == "https";
        let is_meant = |origin: &&Arc<Upstream>| {
            !origin.is_shield && (is_told_https || origin.tls.is_some() == is_https)
        };
        let mut origins = site.origins.iter().filter(is_meant).peekable();
        // What the origin got as its host. One with TLS believes that its clients have TLS, too.
        let own = own.filter(|_| is_https && site.default_host.is_some());
        let is_told = site.default_host.as_deref().into_iter().chain(own).any(is_named);
        is_told && (!is_https || origins.peek().is_some())
            || origins.any(|origin| names(origin).any(is_named))
    };
    for name in LINK_HEADERS {
        let parts = fields.get(&name).and_then(|value| split_link(&name, value));
        let Some([before, link, after]) = parts else { continue };
        // An origin that insists on its own host would send the client in a circle.
        let is_first = matches!(*method, Method::GET | Method::HEAD)
            && name != header::CONTENT_LOCATION
            && !fields.contains_key(header::SET_COOKIE);
        let path = path_of(link, is_origin).filter(|path| !is_first || path != asked);
        let path = path.filter(|_| site.external_url().is_none());
        let back = path.map(|path| format!("{before}{path}{after}"));
        if let Some(Ok(back)) = back.map(HeaderValue::try_from) {
            fields.insert(name, back);
        }
    }
}

/// Adds the parameters of `query` that are not in the cache key to a redirect that the origin made
/// without them. Other hosts do not get them: they may be private, or break a signed URL.
/// `own`: the host that the client used.
pub(crate) fn restore_query<B>(
    site: &Site,
    matched: Matched,
    query: Option<&str>,
    own: Option<&str>,
    response: &mut Response<B>,
) {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let Some(query) = query.filter(|_| is_redirect) else { return };
    let is_internal = |authority: &str| {
        let mut origins = site.origins.iter().filter(|origin| !origin.is_shield);
        is_site_host(site, authority, own)
            || origins.any(|origin| is_origin_host(origin, authority))
    };
    let restored = response.headers().get(header::LOCATION).and_then(|value| {
        let link = Link::parse(str::from_utf8(value.as_bytes()).ok()?)?;
        let present = link.query.unwrap_or_default();
        let dropped = list_dropped(query, evaluate::query(site, matched), present);
        if dropped.is_empty() || !link.authority.is_none_or(is_internal) {
            return None;
        }
        HeaderValue::try_from(link.add_parameters(&dropped)?).ok()
    });
    if let Some(restored) = restored {
        response.headers_mut().insert(header::LOCATION, restored);
    }
}

/// Whether the `authority` of a link belongs to `site`, for a client that used the host `own`. An
/// unknown port may be another server.
pub(crate) fn is_site_host(site: &Site, authority: &str, own: Option<&str>) -> bool {
    let (name, port) = split_port(authority);
    let is_usual = ["", ":80", ":443", split_port(own.unwrap_or_default()).1].contains(&port);
    let hosts =
        site.config.hosts.iter().map(|host| host.as_str()).chain(site.default_host.as_deref());
    is_usual && site.has_host(&folded(name))
        || hosts.chain(own).map(split_port).any(|(known, known_port)| {
            folded(known) == folded(name) && (is_usual || known_port == port)
        })
}

/// Whether the `authority` of a link is that of `origin`.
pub(crate) fn is_origin_host(origin: &Upstream, authority: &str) -> bool {
    names(origin).any(|name| folded_https(&folded(name)) == folded_https(&folded(authority)))
}

/// The host, and the port with its colon.
fn split_port(authority: &str) -> (&str, &str) {
    authority.split_at(without_port(authority).map_or(0, str::len))
}

/// The hosts by which an origin may name itself.
fn names(origin: &Upstream) -> impl Iterator<Item = &str> {
    origin.authority.to_str().ok().into_iter().chain([origin.address.as_str()])
}
