//! Maps a client's path to the origin's (route rewrite and base path), and the origin's links back.
//!
//! Both happen at the edge that connects to the origin, so cached responses, shields and purges see
//! only client paths.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{Entry, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Response};
use meridian_edge_access::target::split_query;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::links::{
    LINK_HEADERS, Link, normalise_target, read_link_header, split_link,
};
use meridian_edge_base::message::unkeyed_input::is_ambiguous;
use meridian_edge_site::origin_links::{is_origin_host, is_site_host};
use meridian_edge_site::routes::{Route, route_target, split_url};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;

use crate::downstream::client_request::ClientRequest;
use crate::site::Site;

const HOST_PREFIX: &[u8] = b"__Host-";

/// The edge's own rejection, if `origin` is a bucket and the request is not a read of one of its
/// objects.
pub(super) fn reject_for_bucket(
    site: &Site,
    client: &ClientRequest,
    target: &str,
    origin: &Upstream,
) -> Option<Response<UpstreamBody>> {
    let bucket = origin.bucket.as_ref()?;
    let routed = OriginPath::for_origin(site, client, origin).map(|path| path.map_target(target));
    let rejection = bucket
        .reject_request(&client.method, routed.transpose().ok()?.as_deref().unwrap_or(target))?;
    Some(rejection.map(|()| UpstreamBody::Complete(Bytes::new())))
}

/// How the paths of one origin differ from those of a client.
pub(super) struct OriginPath<'a> {
    site: &'a Site,
    client: &'a ClientRequest,
    origin: &'a Upstream,
    route: Option<&'a Route>,
}

impl<'a> OriginPath<'a> {
    /// `None` if the origin uses the client's paths unchanged.
    pub(super) fn for_origin(
        site: &'a Site,
        client: &'a ClientRequest,
        origin: &'a Upstream,
    ) -> Option<Self> {
        let route = site.find_route(client.plan.rules());
        let differs = !origin.is_shield
            && client.target.starts_with('/')
            && (route.is_some() || !origin.base_path.is_empty());
        differs.then_some(Self { site, client, origin, route })
    }

    fn apply_route<'t>(&self, target: &'t str) -> Cow<'t, str> {
        route_target(self.route, self.origin, self.client.authority.as_deref(), target)
    }

    /// The origin's target for the client's `target`.
    ///
    /// # Errors
    /// If the origin might read it as a path outside of the prefix.
    pub(super) fn map_target(&self, target: &str) -> Result<String, FetchError> {
        let routed = self.apply_route(target);
        let path = split_query(&routed).0;
        let is_parent_segment =
            |segment: &str| normalise_target(&format!("/a/b/{segment}")) == "/a/";
        if is_ambiguous(path) || path.split('/').any(is_parent_segment) {
            return Err(FetchError::HttpRequestError {
                reason: "its path may lead out of the origin's prefix",
            });
        }
        Ok(format!("{}{routed}", self.origin.base_path))
    }

    /// Maps the links and cookie paths in the response for the client's `target`.
    pub(super) fn map_links(&self, target: &str, headers: &mut HeaderMap) {
        for name in LINK_HEADERS {
            let mapped = headers.get(&name).and_then(|value| {
                let text = read_link_header(value);
                let [before, link, after] = split_link(&name, &text)?;
                HeaderValue::from_bytes(
                    format!("{before}{}{after}", self.map_link(target, link)?).as_bytes(),
                )
                .ok()
            });
            if let Some(mapped) = mapped {
                headers.insert(name, mapped);
            }
        }
        if self.origin.maps_cookie_paths
            && let Entry::Occupied(mut cookies) = headers.entry(SET_COOKIE)
        {
            for cookie in cookies.iter_mut() {
                if let Some(mapped) = self.map_cookie(target, cookie.as_bytes()) {
                    *cookie = mapped;
                }
            }
        }
    }

    /// The value of a `Set-Cookie` with its `Path` mapped. `None`: it is unchanged.
    fn map_cookie(&self, target: &str, cookie: &[u8]) -> Option<HeaderValue> {
        // Leave a `__Host-` cookie unchanged: browsers reject it unless its path is `/`.
        if cookie.get(..HOST_PREFIX.len()).is_some_and(|at| at.eq_ignore_ascii_case(HOST_PREFIX)) {
            return None;
        }
        let mut parts = cookie.split(|byte| *byte == b';');
        let mut mapped = parts.next()?.to_vec();
        for attribute in parts {
            let path = self.map_cookie_path(target, attribute);
            mapped.push(b';');
            mapped.extend(path.as_ref().map_or(attribute, String::as_bytes));
        }
        HeaderValue::from_bytes(&mapped).ok()
    }

    /// The replacement for a cookie's `attribute`, if it is a `Path` that clients know by another name.
    fn map_cookie_path(&self, target: &str, attribute: &[u8]) -> Option<String> {
        let (name, path) = str::from_utf8(attribute).ok()?.split_once('=')?;
        let path = path.trim();
        if !name.trim().eq_ignore_ascii_case("path") || !path.starts_with('/') {
            return None;
        }
        // `/a` also covers the paths below `/a/`, and routes are written for those.
        let directory = format!("{}/", path.trim_end_matches('/'));
        // With a `;` from its own path, a client could add attributes.
        let mapped = self.map_link(target, &directory).filter(|mapped| !mapped.contains(';'))?;
        let bare = mapped.strip_suffix('/').filter(|bare| !bare.is_empty() && !path.ends_with('/'));
        Some(format!("{name}={}", bare.unwrap_or(&mapped)))
    }

    /// `None`: the link is unchanged.
    fn map_link(&self, target: &str, text: &str) -> Option<String> {
        let link = Link::parse(text)?;
        let client_host = self.client.authority.as_deref();
        let is_ours = |authority| {
            is_origin_host(self.origin, authority)
                || is_site_host(self.site, authority, client_host)
        };
        if !link.authority.is_none_or(is_ours) {
            return None;
        }
        let origin_link = link.resolve(&self.map_target(target).ok()?);
        let relative = match origin_link.strip_prefix(&self.origin.base_path)? {
            rest if rest.starts_with('/') => rest.to_owned(),
            rest if rest.is_empty() || rest.starts_with('?') => format!("/{rest}"),
            _ => return None,
        };
        let mapped = match self.route {
            Some(route) => {
                let url = split_url(self.origin, client_host, target);
                let mut sources = route.rewrite.guess_sources(&url, &relative).into_iter();
                sources.find(|source| normalise_target(&self.apply_route(source)) == relative)?
            }
            None => relative,
        };
        (mapped != link.resolve(target)).then(|| link.replace_target(&mapped))
    }
}
