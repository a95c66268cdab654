//! `build_response`: serves the fixed response of a rule.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Response, StatusCode, header};
use meridian_edge_access::respond::FixedResponse;
use meridian_edge_site::rules::RuleSet;

use crate::access_rules::decision::AccessDecision;
use crate::access_rules::error_pages::HasCustomBody;
use crate::downstream::body::Body;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// `matched`: the rules whose response headers apply.
pub(super) fn build_response(
    core: &Core,
    site: &Site,
    rule: &FixedResponse,
    matched: RuleSet,
    method: &Method,
) -> AccessDecision {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = rule.status;
    if let Some((body, media_type)) = &rule.content {
        if *method != Method::HEAD {
            *response.body_mut() = Body::full(Bytes::from_owner(Arc::clone(body)));
        }
        response.headers_mut().insert(header::CONTENT_TYPE, media_type.clone());
        response.extensions_mut().insert(HasCustomBody);
    }
    let headers = response.headers_mut();
    if rule.status != StatusCode::NO_CONTENT {
        let length = rule.content.as_ref().map_or(0, |(body, _)| body.len());
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    site.rules.edit_fixed_response(matched, &site.policy, rule.status, headers);
    AccessDecision::Respond(core.count_response(site, Outcome::Responded, response))
}
