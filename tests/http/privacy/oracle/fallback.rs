//! Which failures a guest's copy replaces for a client that could not get it as a hit (outages.md).
//! Provenance allows no more, and availability demands no less.

use crate::privacy::oracle::visit::{NO_ANSWER, Visit};
use crate::privacy::page::{Kind, Page};

/// Whether a copy of `page` replaces `failure`. No circuit breaker is enabled.
pub(super) fn replaces_failure(
    visit: &Visit<'_>,
    page: &Page,
    is_user: bool,
    failure: u16,
) -> bool {
    let has_last_resort = visit.site.has_last_resort(page.kind);
    let has_ttl = page.cache_control.is_empty() && visit.site.has_default_ttl(page.kind);
    let may_be_health_check = page.kind == Kind::Html
        && !has_ttl
        && visit.effective.headers.get("accept") != Some("text/html");
    match (page.kind, failure) {
        (Kind::Data, _) | (_, 500) if is_user => false,
        _ if has_last_resort => true,
        (Kind::Data, NO_ANSWER) => page.cache_control.is_empty() && page.has_date,
        (Kind::Data, _) | (_, 500) => false,
        (_, NO_ANSWER) => !may_be_health_check,
        _ => !may_be_health_check && !is_user,
    }
}

/// Whether it replaces any failure that the edge may have met.
pub(super) fn may_replace_failure(visit: &Visit<'_>, page: &Page, is_user: bool) -> bool {
    visit.list_failures().any(|failure| replaces_failure(visit, page, is_user, failure))
}
