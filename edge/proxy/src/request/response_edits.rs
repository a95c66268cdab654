//! Per-client edits to a response. Phases collect the edits, and the driver applies them once.
//!
//! Cached and shared responses never contain them.

use std::mem;
use std::sync::Arc;

use http::{HeaderName, Method, Response, header};
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_base::message::header_edits::{self, AccessEffects, HeaderEdits};
use meridian_edge_semantics::dictionary::remove_if_id_is_path;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::visitor::Visitor;
use meridian_edge_upstream::shield_protocol::ChildEdge;

use crate::access_rules::error_pages::ErrorPages;
use crate::access_rules::link_map::LinkMap;
use crate::access_rules::progress::AccessProgress;
use crate::access_rules::signed_link::SignedLink;
use crate::downstream::body::Body;
use crate::request::https;
use crate::request::response_future::ResponseFuture;
use crate::respond;
use crate::respond::private::make_private;
use crate::site::Site;
use crate::state::{Core, owner};
use crate::traffic::outcome::Outcome;

/// The edits for one response. The fields are in the order in which they are applied.
#[derive(Default)]
pub(super) struct ResponseEdits {
    /// Headers and permits added while forwarding: see [`Self::add_forwarding`].
    /// Boxed, because hits have none and would pay for its size and its drop.
    forwarding: Option<Box<AccessEffects>>,
    pub(super) is_from_disk: bool,
    /// Undoes a rewrite in the response's links.
    pub(super) links: Option<LinkMap>,
    error_pages: Option<ErrorPages>,
    pub(super) has_hsts: bool,
    /// The rules that choose the security headers.
    security_rules: Option<RuleSet>,
    /// Headers and permits of the access rules.
    pub(super) access: AccessEffects,
    /// Not everybody may read the response.
    pub(super) is_private: bool,
    /// Puts the signature of the client's path back into a redirect.
    pub(super) signed_link: Option<Box<SignedLink>>,
    /// Replaces the origin's `Alt-Svc`, which would let clients bypass this edge.
    pub(super) has_alt_svc: bool,
    /// The child edge for which the response is signed, so that it recognizes its shield.
    pub(super) child: Option<Arc<ChildEdge>>,
    /// In the response to a subrequest, a dictionary id would show the client which URL the function has fetched.
    pub(super) hides_dictionary_id: bool,
}

impl ResponseEdits {
    /// Adds edits that are applied before those added earlier: edits made closer to the origin
    /// apply first.
    pub(super) fn add_forwarding(&mut self, effects: AccessEffects) {
        if !effects.is_empty() {
            let forwarding = self.forwarding.get_or_insert_default();
            let earlier = mem::replace(&mut **forwarding, effects);
            forwarding.merge(earlier);
        }
    }

    /// Takes the edits of the access rules, once they have decided.
    pub(super) fn add_access(
        &mut self,
        core: &Arc<Core>,
        site: &Arc<Site>,
        progress: &mut AccessProgress,
        method: &Method,
        visitor: &Visitor,
    ) {
        self.error_pages = ErrorPages::for_request(core, site, progress, method, visitor);
        self.security_rules = Some(progress.client_matched);
        self.access = mem::take(&mut progress.effects);
        self.is_private = progress.is_private;
    }

    /// The header edits of the site and its access rules.
    #[inline]
    pub(super) fn headers<'a>(&'a self, site: &'a Site) -> HeaderEdits<'a> {
        let site_edits = if self.has_hsts { site.hsts.as_slice() } else { &[] };
        let rule_edits = match &self.security_rules {
            Some(rules) => site.security_headers(*rules),
            None => &[],
        };
        HeaderEdits { site: site_edits, rule: rule_edits, request: &[] }
            .with_access_effects(&self.access)
    }

    /// Applies the edits now, or when the response arrives.
    #[inline]
    pub(super) fn apply_to(
        &mut self,
        core: &Arc<Core>,
        site: &Arc<Site>,
        future: &mut ResponseFuture,
    ) {
        match future {
            ResponseFuture::Ready(Some(response)) => self.apply(core, site, response),
            ResponseFuture::Pending(_) if !self.is_empty(site) => {
                self.apply_later(core, site, future)
            }
            ResponseFuture::Ready(None) | ResponseFuture::Pending(_) => {}
        }
    }

    #[inline(never)]
    fn apply_later(&mut self, core: &Arc<Core>, site: &Arc<Site>, future: &mut ResponseFuture) {
        let mut edits = mem::take(self);
        let core = Arc::clone(core);
        let site = Arc::clone(site);
        let pending = mem::replace(future, ResponseFuture::Ready(None)).into_pending();
        *future = ResponseFuture::pending(async move {
            let mut response = pending.await;
            edits.apply(&core, &site, &mut response);
            response
        });
    }

    pub(super) fn apply(&mut self, core: &Core, site: &Site, response: &mut Response<Body>) {
        if let Some(forwarding) = &mut self.forwarding {
            edit_headers(response, HeaderEdits::default().with_access_effects(forwarding));
            hold_permits(response, forwarding.take_permits());
        }
        if self.is_from_disk {
            respond::add_disk_detail(response.headers_mut());
        }
        if let Some(links) = &self.links {
            links.apply(site, response);
        }
        if let Some(pages) = &self.error_pages {
            pages.apply(response);
        }
        edit_headers(response, self.headers(site));
        hold_permits(response, self.access.take_permits());
        if self.is_private {
            make_private(response);
        }
        if let Some(link) = &self.signed_link {
            link.map_redirect(site, response);
        }
        if self.has_alt_svc
            && let Some(value) = https::alt_svc(&core.edge)
        {
            // No pre-serialized head has this header (`respond::write_head`).
            response.headers_mut().insert(header::ALT_SVC, value.clone());
        }
        if let Some(child) = &self.child {
            child.write_response(response);
            let status = response.status();
            if let Some(record) = &mut response.body_mut().record {
                record.mark_for_edge(status);
                if let Some(outcome) = record.outcome {
                    owner::write_outcome(response.headers_mut(), outcome);
                }
            }
        }
        if self.hides_dictionary_id {
            remove_if_id_is_path(response.headers_mut());
        }
    }

    fn is_empty(&self, site: &Site) -> bool {
        // No `..`, so that a new edit cannot be forgotten.
        let Self {
            forwarding,
            is_from_disk,
            links,
            error_pages,
            has_hsts,
            security_rules,
            access,
            is_private,
            signed_link,
            has_alt_svc,
            child,
            hides_dictionary_id,
        } = self;
        !(*is_from_disk || *has_hsts || *is_private || *has_alt_svc || *hides_dictionary_id)
            && forwarding.is_none()
            && access.is_empty()
            && links.is_none()
            && error_pages.is_none()
            && signed_link.is_none()
            && child.is_none()
            && security_rules.as_ref().is_none_or(|rules| site.security_headers(*rules).is_empty())
    }
}

#[inline]
fn edit_headers(response: &mut Response<Body>, edits: HeaderEdits<'_>) {
    if edits.is_empty() {
        return;
    }
    let headers = mem::take(response.headers_mut());
    let has = |name: &HeaderName| response.body().has_in_head(name);
    let outcome = response.body().record.as_ref().and_then(|record| record.outcome);
    let outcome = outcome.unwrap_or(Outcome::Rejected).cache_status_values();
    *response.headers_mut() = header_edits::apply_edits(edits.to_vec(), headers, outcome, has);
}

/// Holds permits of in-flight limits until the response is sent.
#[inline]
fn hold_permits(response: &mut Response<Body>, permits: InFlightPermits) {
    if !permits.is_empty() {
        response.body_mut().hold_permits(permits);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use meridian_edge_base::message::header_edits::HeaderAction;

    use super::*;

    #[test]
    fn later_forwarding_edits_are_applied_first() {
        let mut edits = ResponseEdits::default();
        for value in ["auth", "limit"] {
            let mut extra = AccessEffects::default();
            extra.push(header::VIA, HeaderAction::Add(HeaderValue::from_static(value)));
            edits.add_forwarding(extra);
        }
        let mut response = Response::new(Body::empty());
        edit_headers(
            &mut response,
            HeaderEdits::default().with_access_effects(&edits.forwarding.unwrap()),
        );
        let values: Vec<_> = response.headers().get_all(header::VIA).iter().collect();
        assert_eq!(values, ["limit", "auth"]);
    }
}
