//! The one place where a request waits between its phases.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use http::Response;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_upstream::shield_protocol::ShieldProtocol;

use crate::access_rules::decision::{AccessDecision, PendingDecision};
use crate::access_rules::forward_auth;
use crate::downstream::body::Body;
use crate::fetch::disk_read::{self, DiskLookup};
use crate::fetch::sibling;
use crate::request::route::{accept_edge, catch_up};
use crate::request::session::{DiskRead, FetchPlan, MissingPurges, Phase, Suspended, Wait};

/// The phase at which the request resumes, or its rejection.
type Resumption = ControlFlow<Response<Body>, Phase>;

/// Awaits `wait`, and records its result in the request's state.
pub(super) async fn finish_wait(suspended: &mut Suspended, wait: Wait) -> Resumption {
    match wait {
        Wait::Purges(missing) => wait_for_purges(suspended, *missing).await,
        Wait::AccessRule(check) => wait_for_access_rule(suspended, check).await,
        Wait::MissAuth(plan) => wait_for_miss_auth(suspended, plan).await,
        Wait::Disk(read) => Continue(wait_for_disk(suspended, *read).await),
    }
}

/// Waits for the purges that a child edge requires. If they do not arrive in time, the request
/// bypasses the cache.
async fn wait_for_purges(suspended: &mut Suspended, missing: MissingPurges) -> Resumption {
    let Suspended { core, site, request, state, .. } = suspended;
    let MissingPurges { mut child, cursor } = missing;
    let edge = &core.edge;
    let has_caught_up = catch_up(edge, &cursor).await;
    if let Some(ShieldProtocol { counters, .. }) = &edge.shield_protocol {
        let counter = if has_caught_up { &counters.caught_up } else { &counters.bypassed };
        core.meters.shield.increment(counter);
    }
    child.is_behind = !has_caught_up;
    match accept_edge(core, &edge.sites.load(), request.method(), state, child) {
        Ok(current) => *site = Arc::clone(current),
        Err(rejection) => return Break(*rejection),
    }
    Continue(Phase::Prepare)
}

async fn wait_for_access_rule(suspended: &mut Suspended, mut check: PendingDecision) -> Resumption {
    let Suspended { core, site, request, state, progress, edits } = suspended;
    let progress = progress.as_mut().expect("only the access phase waits for a rule");
    let effects = loop {
        match check.await {
            AccessDecision::Wait(next) => check = next,
            AccessDecision::Allow(effects) => break effects,
            AccessDecision::Granted(grant) => break grant.apply(request.headers_mut()),
            AccessDecision::Respond(rejection) => {
                // Release the request's permits now, not when the rejection is sent.
                drop(progress.effects.take_permits());
                edits.add_access(core, site, progress, request.method(), &state.visitor);
                return Break(rejection);
            }
        }
    };
    progress.complete_step(effects);
    Continue(Phase::CheckAccess)
}

async fn wait_for_miss_auth(suspended: &mut Suspended, plan: FetchPlan) -> Resumption {
    let Suspended { core, site, request, state, progress, edits } = suspended;
    // Boxed, so that the other waits do not pay for the size of a request to the service.
    let check = Box::pin(forward_auth::check_miss(core, site, request, state, progress.as_ref()));
    match check.await {
        Ok(grant) => {
            state.miss_auth = None;
            edits.add_forwarding(grant.effects);
            Continue(Phase::CheckMiss(plan))
        }
        Err(rejection) => Break(*rejection),
    }
}

async fn wait_for_disk(suspended: &mut Suspended, read: DiskRead) -> Phase {
    let Suspended { core, site, request, state, .. } = suspended;
    let DiskRead { key, disk, prefix, may_be_moving } = read;
    if let Some(prefix) = prefix {
        disk_read::read_prefix(core, site, state.plan.rules(), &prefix).await;
    }
    let found = match disk {
        DiskLookup::Pending(pending) => {
            disk_read::wait_for_read(core, site, state.plan.rules(), &pending).await
        }
        DiskLookup::Miss | DiskLookup::Ready(_) => {
            disk_read::read_variants(core, site, state.plan.rules(), &key).await
        }
    };
    let prefix = found.as_ref().and_then(|found| {
        let view = RequestView { method: request.method(), headers: request.headers() };
        match core.edge.store.select(key.as_str(), found, view.headers, core.now()) {
            Lookup::Found(stored) => {
                disk_read::find_unread_prefix(core, site, state.recipient(), &view, &stored)
            }
            Lookup::UriMiss | Lookup::VaryMiss => None,
        }
    });
    if let Some(prefix) = prefix {
        disk_read::read_prefix(core, site, state.plan.rules(), &prefix).await;
    }
    if may_be_moving && found.is_none() {
        Box::pin(sibling::search(core, site, &key, false)).await;
    }
    Phase::LookUpAfterDisk(key, found)
}
