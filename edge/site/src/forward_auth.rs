//! `forward_auth` of the rules of a site: their services, and the identity headers that these set.
//!
//! # Invariants
//! - A request has an identity header only if an auth service or the site's function has set it.
//! - Other claims about the client come from a trusted proxy, unless the site's rules read them.
//! - Identity headers are in the cache key on every path, as a rewrite may lead away from their rule.

use std::sync::Arc;

use http::header::{CONNECTION, HeaderMap, HeaderName, HeaderValue};
use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::forward_auth::{ForwardAuth, UrlHeader};
use meridian_config::site_rule::rate_limits::LimitKey;
use meridian_edge_base::message::unkeyed_input::is_same_name;
use meridian_edge_semantics::claims::is_client_claim;
use meridian_edge_upstream::server::Upstream;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// The auth service of one rule.
pub struct AuthService {
    pub config: ForwardAuth,
    pub upstream: Arc<Upstream>,
    /// The path and query of requests to the service.
    pub target: String,
    /// `None`: it may read any of them, and a missing one could open a path.
    pub url_header: Option<UrlHeader>,
    pub copy_headers: Box<[HeaderName]>,
}

#[derive(Default)]
pub struct SiteAuth {
    /// The service of each rule; empty if no rule has one.
    services: Box<[Option<Arc<AuthService>>]>,
    identity_headers: Box<[HeaderName]>,
    /// The claims about the client that the configuration of the site reads.
    read_claims: Box<[HeaderName]>,
}

impl SiteAuth {
    /// `origins` are those of [`SiteConfig::ordered_origins`].
    pub fn new(site: &SiteConfig, origins: &[Arc<Upstream>]) -> Self {
        let read_claims = list_read_claims(site);
        if site.rule.iter().all(|rule| rule.forward_auth.is_none()) {
            return Self { read_claims, ..Self::default() };
        }
        let names = site.ordered_origins();
        let build = |config: &ForwardAuth| {
            let url = config.url.as_ref()?;
            let upstream = origins.get(names.iter().position(|name| **name == url.server)?)?;
            let target = url.format_target(site.find_url(&url.server)?);
            Some(Arc::new(AuthService {
                config: config.clone(),
                upstream: Arc::clone(upstream),
                url_header: config.url_header.or_else(|| find_url_header(&target)),
                target,
                copy_headers: config
                    .copy_headers
                    .iter()
                    .filter_map(|name| name.parse().ok())
                    .collect(),
            }))
        };
        let services: Box<[_]> =
            site.rule.iter().map(|rule| build(rule.forward_auth.as_ref()?)).collect();
        let mut identity_headers: Vec<_> =
            services.iter().flatten().flat_map(|service| service.copy_headers.clone()).collect();
        identity_headers.sort_by(|left, right| left.as_str().cmp(right.as_str()));
        identity_headers.dedup();
        Self { services, identity_headers: identity_headers.into(), read_claims }
    }

    #[inline]
    pub fn find_service(&self, rule: usize) -> Option<&Arc<AuthService>> {
        self.services.get(rule)?.as_ref()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    pub fn uses(&self, upstream: &Arc<Upstream>) -> bool {
        self.services.iter().flatten().any(|service| Arc::ptr_eq(&service.upstream, upstream))
    }

    /// Whether `name` is an identity header, or a variant that some gateway maps to one, such as
    /// `Remote.User`.
    fn is_identity_alias(&self, name: &[u8]) -> bool {
        self.identity_headers.iter().any(|header| is_same_name(header.as_ref(), name))
    }

    /// Removes identity headers that the client has sent.
    #[inline]
    pub fn remove_identity(&self, headers: &mut HeaderMap) {
        if !self.identity_headers.is_empty() {
            self.remove_forged_headers(headers);
        }
    }

    #[inline(never)] // keeps the caller's check small enough for the hit path
    fn remove_forged_headers(&self, headers: &mut HeaderMap) {
        let forged = headers.keys().filter(|name| self.is_identity_alias(name.as_str().as_bytes()));
        for name in forged.cloned().collect::<Vec<_>>() {
            headers.remove(name);
        }
        // A header that `Connection` names would not reach the origin.
        let lines = headers.get_all(CONNECTION).iter();
        let options = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        let (forged, others): (Vec<_>, Vec<_>) =
            options.partition(|name| self.is_identity_alias(name.trim_ascii()));
        if !forged.is_empty() {
            let line = HeaderValue::from_bytes(others.join(&b',').trim_ascii());
            headers.insert(CONNECTION, line.unwrap_or(HeaderValue::from_static("close")));
        }
    }

    /// Removes what a peer that is no trusted proxy says about the client.
    #[cold]
    pub fn remove_claims(&self, headers: &mut HeaderMap) {
        let is_forged =
            |name: &&HeaderName| is_client_claim(name.as_str()) && !self.read_claims.contains(name);
        for name in headers.keys().filter(is_forged).cloned().collect::<Vec<_>>() {
            headers.remove(name);
        }
    }

    /// Whether an auth service names the user in this header.
    #[inline]
    pub fn is_identity_header(&self, name: &HeaderName) -> bool {
        self.identity_headers.contains(name)
    }

    /// Adds the identity to a cache key.
    pub(crate) fn write_key(&self, out: &mut String, headers: &HeaderMap) {
        for name in &self.identity_headers {
            for value in headers.get_all(name) {
                out.extend([";identity=", name.as_str(), "="]);
                out.extend(percent_encode(value.as_bytes(), NON_ALPHANUMERIC));
            }
        }
    }
}

fn list_read_claims(site: &SiteConfig) -> Box<[HeaderName]> {
    let mut names = Vec::new();
    let mut conditions = Vec::from_iter(site.function.iter().map(|function| &function.when));
    for rule in &site.rule {
        conditions.push(&rule.when);
        conditions.extend(&rule.unless);
        names.extend(&rule.key_headers);
        for limit in rule.rate_limits.iter().flatten() {
            if let LimitKey::Header(name) = &limit.by {
                names.push(name);
            }
        }
    }
    names.extend(conditions.into_iter().flat_map(|when| &when.header).map(|test| &test.name));
    let names = names.into_iter().filter_map(|name| name.parse::<HeaderName>().ok());
    names.filter(|name| is_client_claim(name.as_str())).collect()
}

/// The header that an endpoint of Authelia reads. By default, it refuses a head above 4 KiB.
fn find_url_header(target: &str) -> Option<UrlHeader> {
    match target.split('?').next()?.rsplit_once("/api/authz/")?.1 {
        "forward-auth" => Some(UrlHeader::ForwardedUri),
        "auth-request" => Some(UrlHeader::OriginalUrl),
        _ => None,
    }
}
