//! The path that an origin sees, after the rewrite of a route and below its base path, and the way back for its links.
//!
//! Both happen at the edge that talks to the origin, so cached responses, shields and purges know only client paths.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use meridian_edge_access::rewrite::Rewrite;
use meridian_edge_access::target::{Asked, split_query};

use crate::downstream::client_request::ClientRequest;
use crate::error::FetchError;
use crate::http::links::{LINK_HEADERS, Link, normalise_target, split_link};
use crate::http::unkeyed_input::is_ambiguous;
use crate::site::Site;
use crate::site::origin_links::{is_origin_host, is_site_host};
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;

/// The edge's own response, if `origin` is a bucket and the request reads none of its objects.
pub(super) fn refuse_for_bucket(
    site: &Site,
    client: &ClientRequest,
    origin: &Upstream,
) -> Option<Response<UpstreamBody>> {
    let bucket = origin.bucket.as_ref()?;
    let routed = OriginPath::of(site, client, origin).map(|path| path.map_target(&client.target));
    let refusal = bucket.refuse_request(
        &client.method,
        routed.transpose().ok()?.as_ref().unwrap_or(&client.target),
    )?;
    Some(refusal.map(|()| UpstreamBody::Complete(Bytes::new())))
}

/// How the paths of one origin differ from those of a client.
pub(super) struct OriginPath<'a> {
    site: &'a Site,
    client: &'a ClientRequest,
    origin: &'a Upstream,
    route: Option<&'a Rewrite>,
}

impl<'a> OriginPath<'a> {
    /// `None`: they are the same.
    pub(super) fn of(
        site: &'a Site,
        client: &'a ClientRequest,
        origin: &'a Upstream,
    ) -> Option<Self> {
        let route = site.find_route(client.matched).map(|route| &route.rewrite);
        let differs = !origin.is_shield
            && client.target.starts_with('/')
            && (route.is_some() || !origin.base_path.is_empty());
        differs.then_some(Self { site, client, origin, route })
    }

    fn describe<'t>(&'t self, target: &'t str) -> Asked<'t> {
        let (path, query) = split_query(target);
        Asked {
            scheme: self.client.scheme,
            host: self.client.authority.as_deref().unwrap_or_default(),
            path,
            query: query.filter(|_| self.origin.bucket.is_none()), // it is not in the cache key
        }
    }

    /// The origin's target for the client's `target`.
    ///
    /// # Errors
    /// If the origin might read it as a path outside of the prefix.
    pub(super) fn map_target(&self, target: &str) -> Result<String, FetchError> {
        let routed = self.route.map(|route| route.target(&self.describe(target)));
        let routed = routed.as_deref().unwrap_or(target);
        let path = split_query(routed).0;
        let is_step = |segment: &str| normalise_target(&format!("/a/b/{segment}")) == "/a/";
        if is_ambiguous(path) || path.split('/').any(is_step) {
            return Err(FetchError::HttpRequestError {
                reason: "its path may lead out of the origin's prefix",
            });
        }
        Ok(format!("{}{routed}", self.origin.base_path))
    }

    /// Maps the links in the response for the client's `target`.
    pub(super) fn map_links(&self, target: &str, headers: &mut HeaderMap) {
        for name in LINK_HEADERS {
            let mapped = headers.get(&name).and_then(|value| {
                let [before, link, after] = split_link(&name, value)?;
                HeaderValue::try_from(format!("{before}{}{after}", self.map_link(target, link)?))
                    .ok()
            });
            if let Some(mapped) = mapped {
                headers.insert(name, mapped);
            }
        }
    }

    /// `None`: it stays as it is.
    fn map_link(&self, target: &str, text: &str) -> Option<String> {
        let (link, own) = (Link::parse(text)?, self.client.authority.as_deref());
        let is_ours = |authority| {
            is_origin_host(self.origin, authority) || is_site_host(self.site, authority, own)
        };
        if !link.authority.is_none_or(is_ours) {
            return None;
        }
        let at_origin = link.resolve(&self.map_target(target).ok()?);
        let below = match at_origin.strip_prefix(&self.origin.base_path)? {
            rest if rest.starts_with('/') => rest.to_owned(),
            rest if rest.is_empty() || rest.starts_with('?') => format!("/{rest}"),
            _ => return None,
        };
        let mapped = match self.route {
            Some(route) => route
                .guess_sources(&self.describe(target), &below)
                .into_iter()
                .find(|source| normalise_target(&route.target(&self.describe(source))) == below)?,
            None => below,
        };
        (mapped != link.resolve(target)).then(|| link.replace_target(&mapped))
    }
}
