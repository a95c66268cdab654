//! The part of provenance that concerns the requests that an edge sends as a guest.

use crate::privacy::oracle::verdict::Property::Provenance;
use crate::privacy::oracle::verdict::Verdict;
use crate::privacy::oracle::visit::Visit;

pub(super) fn check(visit: &Visit<'_>, verdict: &mut Verdict) {
    let Visit { request, history, .. } = visit;
    let address = request.headers.get("x-forwarded-for");
    for fetch in visit.list_own_fetches().filter(|fetch| fetch.is_by_edge()) {
        if fetch.is_by_stranger() {
            verdict.add_outcome("request of the stranger");
            if !fetch.headers.is_anonymous(None) {
                verdict.add_violation(Provenance, "stranger's request with a credential");
            }
        } else if fetch.headers.get("x-forwarded-for").is_none_or(|sent| {
            address.is_some_and(|own| !sent.contains(own)) // an origin may trust the edge's address
        }) {
            verdict.add_violation(Provenance, "guest's request without the client's address");
        }
    }
    // Only a static page can be equal to a user's. An edge may also renew what a real guest got.
    let by_edge = visit.sources.iter().filter(|source| source.is_by_edge());
    for source in by_edge.filter(|source| history.pages[source.step].is_static) {
        if history.pages[source.step].login.is_some() && !history.is_known_content(source) {
            verdict.add_violation(Provenance, "placeholder that no guest has requested");
        } else {
            verdict.add_outcome("asset that the edge fetched as a guest");
        }
    }
}
