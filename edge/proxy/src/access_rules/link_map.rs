//! Maps the links in the response to a rewritten request back to URLs that clients use.
//!
//! It runs where the rewrite did: after the site's function, and never at a shield. Cached responses
//! keep the origin's links.
//!
//! # Invariants
//! - A link is replaced only by a URL that the site's rules rewrite to that link.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use meridian_edge_access::target::RequestUrl;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::links::{
    LINK_HEADERS, Link, normalise_target, read_link_header, split_link,
};
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_site::evaluate;
use meridian_edge_site::origin_links::is_site_host;
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::visitor::Visitor;

use crate::access_rules::progress::AccessProgress;
use crate::downstream::request_state::RequestState;
use crate::site::Site;

/// A request as it was before its rewrite.
pub(crate) struct LinkMap {
    method: Method,
    scheme: &'static str,
    target: Uri,
    host: Option<HeaderValue>,
    /// The request headers. Empty unless a rewrite depends on headers, to save an allocation on
    /// hits.
    headers: HeaderMap,
    matched: RuleSet,
    visitor: Visitor,
    public_url: PublicUrl,
}

impl LinkMap {
    /// `None` if no rule has rewritten the request.
    pub(crate) fn for_request<B>(
        site: &Site,
        request: &Request<B>,
        state: &RequestState<'_>,
        progress: &AccessProgress,
    ) -> Option<Self> {
        if progress.rewritten_by.is_empty() {
            return None;
        }
        let headers = request.headers();
        let scheme = state.scheme(headers);
        let needs_headers = site.rules.rewrites_by_header();
        Some(Self {
            method: request.method().clone(),
            scheme,
            target: progress.access.credentials.rewritten_from.clone()?,
            host: headers.get(header::HOST).cloned(),
            headers: if needs_headers { headers.clone() } else { HeaderMap::new() },
            matched: progress.rewritten_by,
            visitor: state.visitor,
            public_url: state.read_public_url(headers),
        })
    }

    /// Maps `Location`, `Content-Location` and `Refresh`.
    pub(crate) fn apply<B>(&self, site: &Site, response: &mut Response<B>) {
        let keeps_method = [StatusCode::TEMPORARY_REDIRECT, StatusCode::PERMANENT_REDIRECT]
            .contains(&response.status());
        let method = if keeps_method { self.method.clone() } else { Method::GET };
        for name in LINK_HEADERS {
            let mapped = response.headers().get(&name).and_then(|value| {
                let text = read_link_header(value);
                let [before, link, after] = split_link(&name, &text)?;
                let link = self.map_link(site, &method, link)?;
                HeaderValue::from_bytes(format!("{before}{link}{after}").as_bytes()).ok()
            });
            if let Some(mapped) = mapped {
                response.headers_mut().insert(name, mapped);
            }
        }
    }

    /// Maps a link for a client that will follow it with `method`. `None`: leave it unchanged.
    fn map_link(&self, site: &Site, method: &Method, text: &str) -> Option<String> {
        let link = Link::parse(text)?;
        let in_target = self.target.authority().map(|authority| authority.as_str());
        let host = in_target.or_else(|| self.host.as_ref()?.to_str().ok()).unwrap_or_default();
        if link.authority.is_some_and(|authority| !is_site_host(site, authority, Some(host))) {
            return None;
        }
        let rewrite = site.rewrite(self.matched)?;
        let destination = Destination::resolve(&self.target);
        let url = RequestUrl {
            scheme: self.scheme,
            host,
            path: destination.path(),
            query: destination.query(),
        };
        let prefix = self.public_url.prefix().unwrap_or_default().trim_end_matches('/');
        let origin_link = link.resolve(&format!("{prefix}{}", rewrite.target(&url)));
        let client_link = link.resolve(&format!("{prefix}{}", self.target.path_and_query()?));
        // An origin that knows the proxy's prefix puts it before its own paths.
        let (prefix, target) = match origin_link.strip_prefix(prefix) {
            Some(rest) if rest.starts_with('/') => (prefix, rest),
            Some(_) | None => ("", origin_link.as_str()),
        };
        let host = link.authority.unwrap_or(host);
        let source = rewrite.guess_sources(&url, target).into_iter().find(|source| {
            let rewritten = self.rewrite_target(site, method, host, source);
            rewritten.is_some_and(|to| trim_query(&to) == trim_query(target))
        });
        let mapped = format!("{prefix}{}", source.as_deref().unwrap_or(target));
        (mapped != client_link).then(|| link.replace_target(&mapped))
    }

    /// The rewritten `target` for this client, if the site's rules rewrite it.
    fn rewrite_target(
        &self,
        site: &Site,
        method: &Method,
        host: &str,
        target: &str,
    ) -> Option<String> {
        let host = if host.is_empty() { "localhost" } else { host };
        let url: Uri = format!("{}://{host}{target}", self.scheme).parse().ok()?;
        let url = Destination::resolve(&url);
        let rewrite =
            site.rewrite(match_rules(site, method, &url, &self.headers, &self.visitor))?;
        let to = rewrite.target(&evaluate::request_url(self.scheme, &url, &self.headers));
        Some(normalise_target(&to))
    }
}

/// Trims trailing query separators, which a rewrite like `/a?b=1&$query` leaves if there is no
/// query.
fn trim_query(target: &str) -> &str {
    if target.contains('?') { target.trim_end_matches(['&', '?']) } else { target }
}
