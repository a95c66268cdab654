//! `error_pages`: replaces error responses, including the edge's own, with pages of the site.
//!
//! The edge prefetches the pages ([`crate::seeding::error_page`]), and uses them regardless of
//! their TTL, unless they were purged. A page that access rules protect is shown only to clients
//! that have passed them.

use std::sync::Arc;

use http::header::{self, HeaderName};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use meridian_config::site_rule::error_pages::find_page;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::visitor::Visitor;

use crate::access_rules::progress::AccessProgress;
use crate::downstream::body::Body;
use crate::downstream::request_state::Recipient;
use crate::respond;
use crate::seeding::error_page::PageRequest;
use crate::site::Site;
use crate::site::function::SiteFunction;
use crate::site::protection::find_function;
use crate::state::Core;

/// Headers that describe the body, and are replaced with it.
const BODY_HEADERS: [HeaderName; 10] = [
    header::ACCEPT_RANGES,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::ETAG,
    header::LAST_MODIFIED,
    header::TRANSFER_ENCODING,
];

/// Marks a response whose body a rule has chosen. No page replaces it.
#[derive(Clone, Copy)]
pub(super) struct HasCustomBody;

/// The state needed to select an error page for one request.
pub(crate) struct ErrorPages {
    core: Arc<Core>,
    site: Arc<Site>,
    matched: RuleSet,
    /// The access rules that the request has passed.
    passed: AccessRules,
    visitor: Visitor,
    method: Method,
}

impl ErrorPages {
    /// `None` if no matching rule has error pages.
    pub(crate) fn for_request(
        core: &Arc<Core>,
        site: &Arc<Site>,
        progress: &AccessProgress,
        method: &Method,
        visitor: &Visitor,
    ) -> Option<Self> {
        let matched = progress.client_matched;
        site.error_pages(matched).filter(|pages| !pages.is_empty())?;
        let core = Arc::clone(core);
        let site = Arc::clone(site);
        let method = method.clone();
        Some(Self {
            core,
            site,
            matched,
            passed: progress.access.passed,
            visitor: *visitor,
            method,
        })
    }

    /// Replaces the body with the page for the response's status, if there is one.
    pub(crate) fn apply(&self, response: &mut Response<Body>) {
        if response.extensions().get::<HasCustomBody>().is_none()
            && let Some(page) = self.find_page(response.status())
        {
            let (head, body) = page.into_parts();
            response.body_mut().replace(body);
            let headers = response.headers_mut();
            for name in BODY_HEADERS {
                headers.remove(&name);
            }
            let page_headers =
                head.headers.into_iter().filter_map(|(name, value)| Some((name?, value)));
            let copied = [
                header::CONTENT_TYPE,
                header::CONTENT_LENGTH,
                header::CONTENT_LANGUAGE,
                header::CONTENT_ENCODING,
            ];
            headers.extend(page_headers.filter(|(name, _)| copied.contains(name)));
        }
    }

    /// Whether the client has passed all access rules that protect the page at `target`.
    fn may_show(&self, target: &Uri, headers: &HeaderMap) -> bool {
        let site = &self.site;
        let target = &Destination::resolve(target);
        let matched = match_rules(site, &Method::GET, target, headers, &self.visitor);
        let required =
            AccessRules::select(site, matched, &Method::GET, target, headers, &self.visitor);
        // An auth service decides per URL, so having passed it for another URL does not count.
        let limits = RuleSet::NONE;
        let miss_auth = RuleSet::NONE;
        let auth = required.auth;
        let missing = AccessRules { limits, miss_auth, auth, ..required.without(self.passed) };
        let is_guarded = find_function(site, &Method::GET, target, headers, &self.visitor)
            .is_some_and(SiteFunction::may_guard);
        missing == AccessRules::default() && !is_guarded
    }

    fn find_page(&self, status: StatusCode) -> Option<Response<Body>> {
        let Self { core, site, matched, method, .. } = self;
        let path = find_page(site.error_pages(*matched)?, status.as_u16())?;
        let request = PageRequest::new(core, site, path).ok()?;
        let PageRequest { target, headers, client, .. } = &request;
        let effective: Uri = client.target.parse().ok()?;
        if !self.may_show(target, headers) || !self.may_show(&effective, headers) {
            return None;
        }
        let page = request.find_page()?;
        let view = RequestView { method, headers };
        let age = page.stored().head().current_age(core.now());
        let status = CacheStatus::default();
        Some(respond::from_stored(
            core,
            site,
            Recipient::Client,
            &view,
            page.stored(),
            age,
            &status,
        ))
    }
}
