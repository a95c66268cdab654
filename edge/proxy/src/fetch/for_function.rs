//! Extra handling of upstream responses to a function's subrequests.

use std::error::Error;

use http::{HeaderMap, Method, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::purge::selector::Resource;
use meridian_edge_cache::purge::tags::hash_received_labels;
use meridian_edge_cache::store::key::widen_to_path;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::fetch::request_head::Purpose;
use crate::fetch::storing::list_surrogate_headers;
use crate::functions::cache_sources::STALE;
use crate::state::request_context::RequestContext;

/// Records the cause of an error for the function's log.
pub(super) fn record_failure(context: &RequestContext, error: &FetchError) {
    let Some(subrequest) = &context.client.subrequest else { return };
    subrequest.failure.get_or_init(|| {
        let cause = error.source().map(ToString::to_string).unwrap_or_default();
        Some(error.to_string())
            .filter(|text| text.contains(&cause))
            .unwrap_or_else(|| format!("{error}: {cause}"))
    });
}

/// Adds `cf.cacheTags`, and records all tags for the Cache API: the function does not see them.
pub(super) fn tag_response<B>(
    context: &RequestContext,
    purpose: Purpose<'_>,
    response: &mut Response<B>,
) {
    let RequestContext { core, site, client, .. } = context;
    if let Some(tags) = client.cache_options().and_then(|options| options.tags.clone()) {
        // In an update, a new header would replace the origin's cached tags.
        let is_update =
            response.status() == StatusCode::NOT_MODIFIED || client.method == Method::HEAD;
        if !is_update || response.headers().contains_key("cache-tag") {
            response.headers_mut().append("cache-tag", tags);
        }
    }
    let Some(sources) = client.cache_sources() else { return };
    if ShieldFill::from_response(response).is_some_and(|fill| !fill.may_be_stored()) {
        sources.forbid_puts(STALE);
    }
    if !purpose.is_shared() && client.has_override() {
        sources.forbid_puts("a fetch had a header that overrides its URL or method");
    }
    if !purpose.is_shared() && client.method.is_safe() {
        // The request may have skipped the cache lookup, so its key may not be recorded yet.
        sources.add_key(&widen_to_path(&format!("{} http  {}", site.name, client.target)));
    }
    let headers = response.headers();
    let mut surrogate = HeaderMap::new();
    for name in list_surrogate_headers(site, HeaderKinds::classify(headers)) {
        surrogate.extend(headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    let host = client.authority.as_deref().filter(|_| site.preserve_host).unwrap_or_default();
    let resource = Resource { site: &site.name, host, target: &client.target };
    sources.add_tags(&hash_received_labels(&core.edge.epochs, || resource, &surrogate, headers));
}
