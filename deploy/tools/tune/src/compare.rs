//! Requests the pages and assets of a visit again as a guest, and compares the responses.
//!
//! # Invariants
//! - Only a GET that got a 200 is repeated, and never with a credential in its headers or its URL.
//! - A folder whose files are refused to guests gets as few requests as from an edge's guest checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use http::header::{self, ACCEPT, CONTENT_TYPE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use indicatif::ProgressBar;
use meridian_config::preset::is_health_check;
use meridian_control_node::sys;
use meridian_edge::GuestChecks;
use meridian_edge::recording::Exchange;
use meridian_edge_base::message::secret_parameters::has_secret_parameter;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::script_request::is_from_script;
use meridian_support::numbers::format_count;
use meridian_support::output::print_notice;

use crate::guest::Guest;
use crate::names::{find_code_extension, has_token, strip_query};

/// Max URLs that are compared. A rule covers a whole folder, so it needs no more.
const MAX_URLS: usize = 1_000;

/// A visit, and what guests get at its URLs.
pub(crate) struct Evidence {
    pub(crate) visit: Vec<Exchange>,
    /// The URLs that have been compared.
    pub(crate) resources: BTreeMap<Box<str>, Resource>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The visitor and two guests got the same.
    Same,
    /// Two guests got the same, and the visitor something else.
    Personal,
    /// A guest got a redirect or an error.
    Refused,
    /// A guest at this machine got it, and one at another address did not.
    Restricted,
    /// Two guests, who differ in what the cache key lacks, got different bodies.
    Unstable,
    /// The URL of a page also returns another format, without `Vary: Accept`.
    Negotiated,
    /// Guests were refused too often to try this URL. The visitor's response stands for theirs.
    Skipped,
}

/// What a guest gets at one URL.
pub(crate) struct Resource {
    pub(crate) kind: ContentKind,
    pub(crate) finding: Finding,
    pub(crate) caching: Caching,
    body_hash: u128,
    etag: Option<Box<[u8]>>,
}

impl Resource {
    fn new(kind: ContentKind, finding: Finding, headers: &HeaderMap, body_hash: u128) -> Self {
        let etag = headers.get(ETAG).map(|etag| etag.as_bytes().into());
        Self { kind, finding, caching: Caching::from_headers(headers), body_hash, etag }
    }

    /// Whether the visitor got what a guest gets.
    pub(crate) fn matches(&self, exchange: &Exchange) -> bool {
        if matches!(self.finding, Finding::Refused | Finding::Skipped) {
            return false;
        }
        match exchange.body_hash {
            Some(hash) => hash == self.body_hash,
            None => {
                exchange.response_headers().get(ETAG).map(HeaderValue::as_bytes)
                    == self.etag.as_deref()
            }
        }
    }
}

/// What the headers of a response say about caching.
pub(crate) struct Caching {
    /// `private` or `no-store`.
    pub(crate) is_private: bool,
    pub(crate) has_no_cache: bool,
    pub(crate) max_age: Option<Duration>,
    pub(crate) has_expires: bool,
    pub(crate) has_pragma: bool,
    /// `ETag` if it has one, or else `Last-Modified`.
    pub(crate) validator: Option<HeaderName>,
    pub(crate) varies_by_cookie: bool,
    pub(crate) sets_cookie: bool,
}

impl Caching {
    fn from_headers(headers: &HeaderMap) -> Self {
        let directives = CacheControl::from_headers(headers);
        Self {
            is_private: directives.no_store || directives.private.is_unqualified(),
            has_no_cache: directives.no_cache.is_unqualified(),
            max_age: directives.s_maxage.or(directives.max_age),
            has_expires: headers.contains_key(header::EXPIRES),
            has_pragma: headers.contains_key(header::PRAGMA),
            validator: [ETAG, LAST_MODIFIED].into_iter().find(|name| headers.contains_key(name)),
            varies_by_cookie: varies_by(headers, "cookie"),
            sets_cookie: headers.contains_key(header::SET_COOKIE),
        }
    }

    /// Whether the origin wants to see each request.
    pub(crate) fn forbids_reuse(&self) -> bool {
        self.has_no_cache || self.has_pragma || self.max_age == Some(Duration::ZERO)
    }

    /// Whether a `default_ttl` is all that the response lacks to be cached.
    pub(crate) fn takes_default_ttl(&self) -> bool {
        let states_ttl = self.max_age.is_some() || self.has_expires;
        !(states_ttl || self.is_private || self.has_no_cache || self.sets_cookie)
    }
}

fn varies_by(headers: &HeaderMap, name: &str) -> bool {
    let lines = headers.get_all(header::VARY).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|listed| listed.trim().eq_ignore_ascii_case(name))
}

/// The kind of a response. HTML that a script has requested is data: it may be a part of a page.
pub(crate) fn find_kind(exchange: &Exchange) -> ContentKind {
    let request = exchange.request_headers();
    let response = exchange.response_headers();
    let kind = ContentKind::from_headers(&response);
    if kind != ContentKind::Page {
        return kind;
    }
    if is_from_script(&request) {
        return ContentKind::Other;
    }
    // A 304 has no type, so the request has to show it.
    let accept = request.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    if !exchange.is_inferred || response.contains_key(CONTENT_TYPE) || accept.contains("text/html")
    {
        ContentKind::Page
    } else if find_code_extension(strip_query(&exchange.target)).is_some() {
        ContentKind::Script
    } else if accept.starts_with("image/") {
        ContentKind::Image
    } else {
        ContentKind::Other
    }
}

/// Whether `exchange` is a GET of a page or an asset that a guest may repeat.
pub(crate) fn is_comparable(exchange: &Exchange) -> bool {
    if exchange.method != Method::GET
        || exchange.status != StatusCode::OK
        || has_secret_parameter(&exchange.target)
    {
        return false;
    }
    match find_kind(exchange) {
        ContentKind::Other => false,
        // The link in an e-mail may log its reader in. In the URL of an asset, it is a version.
        ContentKind::Page => {
            !has_token(&exchange.target) && !is_health_check(strip_query(&exchange.target))
        }
        _ => true,
    }
}

pub(crate) async fn compare_visit(edge: SocketAddr, mut visit: Vec<Exchange>) -> Evidence {
    let mut by_target: BTreeMap<Box<str>, Vec<&mut Exchange>> = BTreeMap::new();
    for exchange in visit.iter_mut().filter(|exchange| is_comparable(exchange)) {
        if by_target.len() < MAX_URLS || by_target.contains_key(&exchange.target) {
            by_target.entry(exchange.target.clone()).or_default().push(exchange);
        }
    }
    // A visit begins with what is public, and refusals end the checks of a folder.
    let mut urls = Vec::from_iter(by_target);
    urls.sort_by_key(|(_, exchanges)| exchanges.first().map(|first| first.at.mono));

    print_notice(&format!("Requesting {} as a guest.", format_count(urls.len() as u64, "URL")));
    let bar = ProgressBar::new(urls.len() as u64);
    let limits = GuestChecks::default();
    let mut resources = BTreeMap::new();
    for (target, mut exchanges) in urls {
        bar.inc(1);
        let Some(first) = exchanges.first() else { continue };
        let kind = find_kind(first);
        let Some(folder) = limits.open_folder(&target, kind, sys::now()) else {
            let skipped = Resource::new(kind, Finding::Skipped, &first.response_headers(), 0);
            resources.insert(target, skipped);
            continue;
        };
        let Some(turn) = folder.wait_for_turn().await else { continue };
        let Some(resource) = compare_url(edge, kind, &mut exchanges).await else { continue };
        match resource.finding {
            Finding::Same => turn.record_success(),
            // Most pages greet their users, and are still public.
            Finding::Personal | Finding::Unstable | Finding::Negotiated
                if kind == ContentKind::Page => {}
            _ => turn.record_refusal(sys::now()),
        }
        resources.insert(target, resource);
    }
    bar.finish_and_clear();
    Evidence { visit, resources }
}

/// Compares the `exchanges` of one URL with guests. `None`: a guest got no usable response.
async fn compare_url(
    edge: SocketAddr,
    kind: ContentKind,
    exchanges: &mut [&mut Exchange],
) -> Option<Resource> {
    let mut guest = Guest::new(edge, exchanges.first()?);
    let first = guest.fetch().await?;
    let mut resource = Resource::new(kind, Finding::Refused, &first.headers, first.body_hash);
    if first.status != StatusCode::OK {
        return Some(resource);
    }
    guest.is_stranger = true;
    let with_same_browser = guest.clone();
    guest.change_browser(|name| !varies_by(&first.headers, name.as_str()));
    let second = guest.fetch().await?;
    // A phone, or another language, may get a redirect at any address.
    if second.status != StatusCode::OK && with_same_browser.fetch().await?.status != StatusCode::OK
    {
        resource.finding = Finding::Restricted;
        return Some(resource);
    }
    resource.finding = Finding::Same;
    if second.status != first.status || second.body_hash != first.body_hash {
        resource.finding = Finding::Unstable;
        return Some(resource);
    }
    for exchange in exchanges {
        if !resource.matches(exchange) {
            resource.finding = Finding::Personal;
        } else if exchange.is_inferred {
            exchange.set_response_headers(&first.headers);
        }
    }
    if kind == ContentKind::Page
        && resource.caching.takes_default_ttl()
        && !varies_by(&first.headers, "accept")
    {
        guest.headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let other = guest.fetch().await?;
        if other.status.is_success() && ContentKind::from_headers(&other.headers) != kind {
            resource.finding = Finding::Negotiated;
        }
    }
    Some(resource)
}
