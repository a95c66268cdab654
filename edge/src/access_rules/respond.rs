//! `respond`: answers with the fixed response of a rule.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Response, StatusCode, header};
use meridian_edge_access::respond::Respond;

use crate::access_rules::error_pages::HasOwnPage;
use crate::access_rules::passage::Passage;
use crate::downstream::body::Body;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::state::Core;

/// `matched`: the rules whose response headers apply.
pub(super) fn respond(
    core: &Core,
    site: &Site,
    rule: &Respond,
    matched: Matched,
    method: &Method,
) -> Passage {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = rule.status;
    if let Some((body, media_type)) = &rule.content {
        if *method != Method::HEAD {
            *response.body_mut() = Body::whole(Bytes::from_owner(Arc::clone(body)));
        }
        response.headers_mut().insert(header::CONTENT_TYPE, media_type.clone());
        response.extensions_mut().insert(HasOwnPage);
    }
    let headers = response.headers_mut();
    if rule.status != StatusCode::NO_CONTENT {
        let length = rule.content.as_ref().map_or(0, |(body, _)| body.len());
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    let changes = site.rules.of_response(matched, &site.policy, rule.status, headers);
    changes.amendment.apply(headers, Default::default());
    Passage::Answer(core.counted(site, Outcome::Responded, response))
}
