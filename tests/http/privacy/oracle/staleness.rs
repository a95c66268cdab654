//! The time limit of provenance: an expired page is reused only where something allows it.

use crate::privacy::history::Fetch;
use crate::privacy::oracle::verdict::{Property, Verdict};
use crate::privacy::oracle::visit::{NO_ANSWER, Visit};
use crate::privacy::page::Kind;

pub(super) fn check(visit: &Visit<'_>, verdict: &mut Verdict) {
    // caching.md: by default, the edge ignores a client's directives.
    let accepts_stale = visit.request.headers.get("cache-control") == Some("max-stale")
        && visit.site.settings.contains(&"honour_client_directives = true");
    // A collapsed request shares a fetch that is still running. functions.md: the TTL of an
    // entry of the Cache API starts at `put`.
    if visit.response.reports("collapsed") || visit.response.reports("cache-api") || accepts_stale {
        return;
    }
    for source in visit.sources.iter().filter(|source| source.has_page() && !source.is_for_outage())
    {
        // RFC 9111 §3.4: the slices of one `ETag` form one response, with one age.
        let parts = visit.sources.iter().filter(|part| part.has_page() && part.etag == source.etag);
        let mut validations = parts.flat_map(|part| visit.history.list_validations(part));
        if !validations
            .any(|fetch| fetch.step <= visit.exchange.last_step && may_reuse(visit, fetch))
        {
            let directives = visit.history.pages[source.step].cache_control;
            verdict
                .add_violation(Property::Provenance, format!("expired page with [{directives}]"));
        }
    }
}

fn may_reuse(visit: &Visit<'_>, fetch: &Fetch) -> bool {
    let page = &visit.history.pages[fetch.step];
    // RFC 9111 §4.2.2: without directives, the cache chooses the TTL. caching.md: a rule's `ttl`
    // replaces the origin's, but not `no-cache`.
    let is_expired = page.has_directive("no-cache")
        || page.is_expired && page.has_directive("age=") && !visit.site.has_ttl_rule();
    // outages.md: the origin's error is better for a user than old data.
    let needs_error = page.kind == Kind::Data
        && visit.is_user()
        && !page.has_directive("stale-if-error")
        && !visit.site.serves_stale_early
        && visit.list_failures().all(|failure| failure != NO_ANSWER);
    let allows_stale = !page.forbids_stale() || visit.site.has_last_resort(page.kind);
    fetch.step >= visit.exchange.first_step
        || !is_expired
        || page.has_directive("stale-while-revalidate")
        || visit.may_lack_origin() && allows_stale && !needs_error
}
