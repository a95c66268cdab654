//! Extra handling of upstream responses to a function's subrequests.

use std::error::Error;

use http::header::AUTHORIZATION;
use http::{HeaderMap, Method, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::purge::selector::Resource;
use meridian_edge_cache::purge::tags::hash_received_labels;
use meridian_edge_cache::store::key::{add_client_targets, widen_to_path};
use meridian_edge_semantics::exchange::ResponseView;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::fetch::request_head::Purpose;
use crate::fetch::storing::list_surrogate_headers;
use crate::function_runtime::cache_sources::{CacheSources, STALE, SourceReport};
use crate::site::verdict::SiteRequest;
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

/// Adds `cf.cacheTags`, and records for the Cache API what the function does not see.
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
    if !purpose.is_shared() && client.method.is_safe() {
        // The request may have skipped the cache lookup, so its key may not be recorded yet.
        let mut key = format!("{} http  {}", site.name, client.target);
        add_client_targets(&mut key, client.plan.client_targets().map(AsRef::as_ref));
        sources.add_key(&widen_to_path(&key));
    }
    // Attach the report to the response, so that it is dropped if the function gets a cached one.
    let report = report_response(context, sources, purpose, response);
    response.extensions_mut().insert(report);
    let headers = response.headers();
    let mut surrogate = HeaderMap::new();
    for name in list_surrogate_headers(site, HeaderKinds::classify(headers)) {
        surrogate.extend(headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    let host = client.authority.as_deref().filter(|_| site.preserve_host).unwrap_or_default();
    let resource = Resource { site: &site.name, host, target: &client.target };
    let tags = hash_received_labels(&core.edge.epochs, || resource, &surrogate, headers);
    sources.add_tags(&site.name, &tags);
}

/// Whether other clients may get this response, even if the fetch has bypassed the cache.
fn report_response<B>(
    context: &RequestContext,
    sources: &CacheSources,
    purpose: Purpose<'_>,
    response: &Response<B>,
) -> SourceReport {
    let RequestContext { core, site, client, .. } = context;
    let headers = response.headers();
    if ShieldFill::from_response(response)
        .is_some_and(|fill| !fill.may_be_stored() || !fill.is_current())
    {
        return SourceReport(Err(STALE));
    }
    if !purpose.is_shared() && client.has_override() {
        return SourceReport(Err("a fetch had a header that overrides its URL or method"));
    }
    // Leave an external response to the function: its host has no rules, and gets no credentials by
    // default.
    if site.external_url().is_some() && !headers.contains_key("surrogate-control") {
        return SourceReport(Ok(()));
    }
    // The function's own credentials and cache options say nothing about the client.
    let mut sent = client.headers.clone();
    if client.subrequest.as_ref().is_some_and(|own| own.credentials.contains(&AUTHORIZATION)) {
        sent.remove(AUTHORIZATION);
    }
    let request = SiteRequest { headers: &sent, options: None, ..context.site_request() };
    let view = ResponseView { status: response.status(), headers };
    request.report_response(sources, &view.to_complete(), core.now())
}
