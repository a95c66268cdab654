//! `error_pages`: pages of the site in place of errors, those of the edge itself as well.
//!
//! The edge fetches the pages before it needs them ([`crate::seeding::error_page`]), and uses them whatever their TTL,
//! unless they were purged. A page that access rules protect is shown only to clients that have passed them.

use std::sync::Arc;

use http::header::{self, HeaderName};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use meridian_config::site_rule::error_pages::page_for;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::exchange::RequestView;

use crate::access_rules::progress::Progress;
use crate::downstream::body::Body;
use crate::http::destination::Destination;
use crate::respond;
use crate::seeding::error_page::PageRequest;
use crate::site::access_rules::AccessRules;
use crate::site::function::SiteFunction;
use crate::site::rules::Matched;
use crate::site::visitor::Visitor;
use crate::site::{Site, evaluate};
use crate::state::Core;

/// Fields about the body, which those of the page replace.
const OF_BODY: [HeaderName; 10] = [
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
pub(super) struct HasOwnPage;

/// The pages for errors of one request.
pub(crate) struct ErrorPages {
    core: Arc<Core>,
    site: Arc<Site>,
    matched: Matched,
    /// The access rules that the request has passed.
    passed: AccessRules,
    visitor: Visitor,
    method: Method,
}

impl ErrorPages {
    /// `None`: no rule that matches has any.
    pub(crate) fn of(
        core: &Arc<Core>,
        site: &Arc<Site>,
        progress: &Progress,
        method: &Method,
        visitor: &Visitor,
    ) -> Option<Self> {
        let matched = progress.client_matched;
        site.error_pages(matched).filter(|pages| !pages.is_empty())?;
        let (core, site, method) = (Arc::clone(core), Arc::clone(site), method.clone());
        Some(Self {
            core,
            site,
            matched,
            passed: progress.clearance.passed,
            visitor: *visitor,
            method,
        })
    }

    /// Puts the page for its status into a response, if there is one.
    pub(crate) fn put(&self, response: &mut Response<Body>) {
        if response.extensions().get::<HasOwnPage>().is_none()
            && let Some(page) = self.page(response.status())
        {
            let (head, body) = page.into_parts();
            response.body_mut().put(body);
            let fields = response.headers_mut();
            for name in OF_BODY {
                fields.remove(&name);
            }
            let own = head.headers.into_iter().filter_map(|(name, value)| Some((name?, value)));
            let about = [
                header::CONTENT_TYPE,
                header::CONTENT_LENGTH,
                header::CONTENT_LANGUAGE,
                header::CONTENT_ENCODING,
            ];
            fields.extend(own.filter(|(name, _)| about.contains(name)));
        }
    }

    /// Whether the client has passed everything that protects the page at `target`.
    fn may_show(&self, target: &Uri, headers: &HeaderMap) -> bool {
        let (site, target) = (&self.site, &Destination::resolve(target));
        let matched = evaluate::matched(site, &Method::GET, target, headers, &self.visitor);
        let required =
            AccessRules::select(site, matched, &Method::GET, target, headers, &self.visitor);
        // An auth service decides for each URL.
        let (limits, miss_auth, auth) = (Matched::NONE, Matched::NONE, required.auth);
        let missing = AccessRules { limits, miss_auth, auth, ..required.without(self.passed) };
        let is_guarded = evaluate::find_function(site, &Method::GET, target, headers)
            .is_some_and(SiteFunction::may_guard);
        missing == AccessRules::default() && !is_guarded
    }

    fn page(&self, status: StatusCode) -> Option<Response<Body>> {
        let Self { core, site, matched, method, .. } = self;
        let path = page_for(site.error_pages(*matched)?, status.as_u16())?;
        let request = PageRequest::new(core, site, path).ok()?;
        let PageRequest { target, headers: fields, client, .. } = &request;
        let effective: Uri = client.target.parse().ok()?;
        if !self.may_show(target, fields) || !self.may_show(&effective, fields) {
            return None;
        }
        let page = request.find_page()?;
        let view = RequestView { method, headers: fields };
        let (age, status) = (page.stored().head().current_age(core.now()), CacheStatus::default());
        Some(respond::from_stored(core, site, &view, page.stored(), age, &status))
    }
}
