//! Where a `fetch()` goes, with which headers, and what it adds to the cache key.

use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderMap, HeaderName};
use http::{Method, Uri};
use meridian_edge_base::message::host::{normalize_authority, without_port};
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_cache::store::key::REPLACES_QUERY;
use meridian_edge_function::call::FunctionRequest;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_upstream::hop_request::BYPASSES_SHIELD;
use url::Url;

use crate::function_call::headers::{ClientHeaders, hash_parts};
use crate::function_runtime::cache_options::CacheOptions;
use crate::function_runtime::external::{is_at_origin, remove_client_headers};
use crate::site::Site;
use crate::state::Edge;

pub(super) struct SubrequestPlan {
    pub(super) site: Arc<Site>,
    /// Whether `site` is one of [`Site::external`].
    pub(super) is_external: bool,
    pub(super) headers: HeaderMap,
    pub(super) function_key: Option<Arc<str>>,
    /// The credentials among `headers` that are not the client's.
    pub(super) credentials: Vec<HeaderName>,
    pub(super) options: Option<Arc<CacheOptions>>,
}

/// The context of the client request whose function calls `fetch()`.
pub(super) struct Caller<'a> {
    pub(super) edge: &'a Edge,
    pub(super) site: &'a Arc<Site>,
    pub(super) authority: &'a str,
    pub(super) headers: &'a ClientHeaders,
    pub(super) warn: &'a dyn Fn(&str),
}

impl Caller<'_> {
    fn find_external(&self, url: &Uri) -> Result<Option<&Arc<Site>>, String> {
        let is_listed =
            |site: &&Arc<Site>| site.external_url().is_some_and(|origin| is_at_origin(url, origin));
        let Some(site) = self.site.external.iter().find(is_listed) else { return Ok(None) };
        // Reject a client `Host` that names the external origin, or the client's own request could
        // be sent there. Normalize it first, as scripts do.
        let own =
            Url::parse(&format!("{}://{}", url.scheme_str().unwrap_or_default(), self.authority));
        let own = own.ok().and_then(|own| own.as_str().parse::<Uri>().ok());
        if own.zip(site.external_url()).is_none_or(|(own, origin)| is_at_origin(&own, origin)) {
            return Err("the client's Host names one of function.fetch_origins".to_owned());
        }
        Ok(Some(site))
    }

    /// The site that has this host: the function's own, or another one of this CDN.
    fn find_site(&self, scheme: &str, authority: &str) -> Result<Arc<Site>, String> {
        if authority == self.authority
            || normalize_authority(authority) == normalize_authority(self.authority)
            || self.edge.is_configured_host(self.site, authority)
        {
            return Ok(Arc::clone(self.site));
        }
        let host = without_port(authority).unwrap_or_default();
        self.edge.sites.load().by_host(host).cloned().ok_or_else(|| {
            format!(
                "no site of this CDN has the host {host}: to fetch from it, add \
                 \"{scheme}://{authority}\" to function.fetch_origins"
            )
        })
    }

    /// # Errors
    /// If the host is not allowed, or an option is invalid.
    pub(super) fn plan_fetch(
        &self,
        call: &mut FunctionRequest,
        url: &Uri,
    ) -> Result<SubrequestPlan, String> {
        let Self { headers: client_headers, warn, .. } = *self;
        let authority = url.authority().map_or("", |authority| authority.as_str());
        let (site, is_external) = match self.find_external(url)? {
            Some(site) => (Arc::clone(site), true),
            None => (self.find_site(url.scheme_str().unwrap_or_default(), authority)?, false),
        };
        let mut options = CacheOptions::parse(call, warn)?;
        if options.take_if(|_| site.name != self.site.name).is_some() {
            warn("fetch(): cache options are ignored for another site of this CDN");
        }
        if is_external {
            remove_client_headers(call, &client_headers.visible, warn);
        }
        // Whether the edge applies conditions and ranges to the function's response.
        let handles_ranges = !is_external
            && matches!(call.method, Method::GET | Method::HEAD)
            && self.site.function.as_ref().is_some_and(|function| !function.config.sees_ranges);
        client_headers.report_dropped(call, handles_ranges, warn);
        let (mut headers, mut function_key) =
            client_headers.for_fetch(&call.headers, &call.options.assigned_headers, handles_ranges);
        if is_external {
            client_headers.remove_fixed(&mut headers);
        }
        let credentials = list_own_credentials(&headers, &client_headers.visible);
        if let Some(options) = options.as_mut().filter(|options| options.wants_caching()) {
            options.has_own_credentials = credentials.contains(&AUTHORIZATION);
            if options.has_own_credentials && options.key.is_none() && is_signed(&headers) {
                warn("fetch(): the signature is in the cache key: set cf.cacheKey to get hits");
            }
        }
        if is_external || options.is_some() {
            function_key =
                Some(format_key_part(url, function_key.as_deref(), options.as_ref(), is_external));
        }
        Ok(SubrequestPlan {
            site,
            is_external,
            headers,
            function_key,
            credentials,
            options: options.map(Arc::new),
        })
    }
}

fn list_own_credentials(sent: &HeaderMap, client_headers: &HeaderMap) -> Vec<HeaderName> {
    let is_from_client = |name: &HeaderName| {
        // Scripts join several lines into one.
        let values = sent.get(name).zip(client_headers.get(name));
        values.is_some_and(|(sent, received)| sent.as_bytes().starts_with(received.as_bytes()))
    };
    sent.keys()
        .filter(|name| is_credential_header(name) && !is_from_client(name))
        .cloned()
        .collect()
}

/// Builds the fetch's part of the cache key. `headers` is the hash of the headers that the function
/// has set.
fn format_key_part(
    url: &Uri,
    headers: Option<&str>,
    options: Option<&CacheOptions>,
    is_external: bool,
) -> Arc<str> {
    let has_key = options.is_some_and(|options| options.key.is_some());
    let mut part = format!("{BYPASSES_SHIELD}{}", if is_external { "external-" } else { "" });
    part += &hash_parts([
        url.authority().map_or("", |authority| authority.as_str()),
        url.query().filter(|_| is_external && !has_key).unwrap_or_default(),
        headers.filter(|_| !has_key).unwrap_or_default(),
        &options.map(CacheOptions::describe).unwrap_or_default(),
    ]);
    part.extend((has_key || is_external).then_some(REPLACES_QUERY));
    part.into()
}
