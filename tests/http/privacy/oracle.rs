//! Judges the [`History`] of a case. It is pure, and knows the world but not the cache: what the
//! origin would answer, which clients the site admits, and what the RFCs and the manual promise.
//!
//! Each property has its own module. A tolerance names the text that allows it.

mod access;
mod availability;
mod cookies;
pub(super) mod disk;
mod fallback;
mod first_guest;
mod outage_copies;
mod provenance;
mod rehearsals;
mod staleness;
pub(super) mod verdict;
mod visit;
pub(super) mod withdrawal;

use crate::privacy::history::History;
use crate::privacy::oracle::verdict::{Property, Verdict};
use crate::privacy::oracle::visit::Visit;
use crate::privacy::site::{NEIGHBOR, Site};

pub(super) fn judge(site: &Site, history: &History) -> Verdict {
    let mut verdict = Verdict::default();
    let (others, own): (Vec<_>, Vec<_>) =
        history.exchanges.iter().partition(|exchange| exchange.request.host == NEIGHBOR);
    for exchange in others {
        if history.list_sources(&exchange.response).iter().any(|one| one.origin != "neighbor") {
            verdict.request = exchange.request.id().to_owned();
            verdict.add_violation(Property::Provenance, "page of another site");
        }
    }
    let visits: Vec<_> = own.into_iter().map(|one| Visit::new(site, history, one)).collect();
    for visit in &visits {
        verdict.request = visit.request.id().to_owned();
        provenance::check(visit, &visits, &mut verdict);
        first_guest::check(visit, &mut verdict);
        outage_copies::check(visit, &mut verdict);
        staleness::check(visit, &mut verdict);
        access::check(visit, &mut verdict);
        withdrawal::check(visit, &visits, &mut verdict);
        cookies::check(visit, &mut verdict);
        availability::check(visit, &visits, &mut verdict);
        rehearsals::check(visit, &visits, &mut verdict);
    }
    verdict
}
