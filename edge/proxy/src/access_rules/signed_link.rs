//! Links with a signature in their path. The signature is removed before any rule sees the request,
//! and restored in redirects. [`crate::access_rules::signed`] checks it.
//!
//! # Invariants
//! - Only one token is removed, at the edge that the client connects to. If a shield or a
//!   subrequest removed a second one, the request would reach a path that no rule or function has
//!   checked.
//! - Cached redirects never contain a signature, and other hosts never get one.

use http::header::{Entry, LOCATION, REFERER};
use http::{HeaderValue, Request, Response, Uri};
use meridian_config::signed_path::{split_token, strip_token_from_url};
use meridian_edge_access::signature::in_path::{add_signature, claims_path, decode_token};
use meridian_edge_access::target::split_query;
use meridian_edge_base::message::host;
use meridian_edge_base::message::links::Link;
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_site::origin_links::is_site_host;
use meridian_edge_site::signatures::replace_target;

use crate::downstream::request_state::RequestState;
use crate::site::Site;

/// A request that had a signature in its path.
pub(crate) struct SignedLink {
    pub(super) signature: String,
    /// The request target without the signature.
    target: Uri,
    host: Option<String>,
    is_https: bool,
    public_url: PublicUrl,
}

impl SignedLink {
    /// Removes the signature from a client's path and `Referer`. `None`: the path has none.
    #[inline(never)] // keeps this code out of the hit path of other sites
    pub(crate) fn take<B>(request: &mut Request<B>, state: &RequestState<'_>) -> Option<Box<Self>> {
        if state.is_from_edge() {
            return None;
        }
        if let Ok(Entry::Occupied(mut lines)) = request.headers_mut().try_entry(REFERER) {
            for line in lines.iter_mut() {
                if let Some(Ok(url)) =
                    strip_token_from_url(line.as_bytes()).map(HeaderValue::try_from)
                {
                    *line = url;
                }
            }
        }
        let url = request.uri();
        let headers = request.headers();
        let (token, path) = split_token(url.path())?;
        let link = Self {
            signature: decode_token(token),
            target: replace_target(url, path, url.query())?,
            host: host::authority(url, headers).map(str::to_owned),
            is_https: state.scheme(headers) == "https",
            public_url: state.read_public_url(headers),
        };
        *request.uri_mut() = link.target.clone();
        Some(Box::new(link))
    }

    /// Adds the signature to a redirect whose target is inside the signed prefix, and omits it
    /// otherwise.
    pub(crate) fn map_redirect<B>(&self, site: &Site, response: &mut Response<B>) {
        if response.status().is_redirection()
            && let Some(location) = response.headers_mut().get_mut(LOCATION)
            && let Some(mapped) = self.map_location(site, location)
        {
            *location = mapped;
        }
    }

    fn map_location(&self, site: &Site, location: &HeaderValue) -> Option<HeaderValue> {
        let text = str::from_utf8(location.as_bytes()).ok()?;
        let link = Link::parse(text)?;
        let is_plaintext = text.get(..5).is_some_and(|start| start.eq_ignore_ascii_case("http:"));
        let is_foreign = |authority| !is_site_host(site, authority, self.host.as_deref());
        if self.is_https && is_plaintext || link.authority.is_some_and(is_foreign) {
            return None;
        }
        let mount = self.public_url.prefix().unwrap_or_default().trim_end_matches('/');
        let resolved = link.resolve(&format!("{mount}{}", self.target.path_and_query()?));
        let is_covered = |target: &&str| {
            let (path, _) = split_query(target);
            split_token(path).is_none() && claims_path(&self.signature, path)
        };
        let covered = resolved.strip_prefix(mount).filter(is_covered);
        let signed =
            covered.map(|target| format!("{mount}{}", add_signature(&self.signature, target)));
        link.replace_target(&signed.unwrap_or(resolved)).into_bytes().try_into().ok()
    }
}
