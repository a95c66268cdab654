//! The one place where a request waits between its phases.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use meridian_edge_rules::decide::Lookup;
use meridian_edge_rules::exchange::RequestView;

use crate::access_rules::forward_auth;
use crate::access_rules::passage::{Passage, Waiting};
use crate::downstream::body::Body;
use crate::fetch::recall::{self, Recalled};
use crate::request::route::{accept_edge, refuse_unknown_host};
use crate::request::session::{DiskRead, FetchPlan, MissingPurges, Phase, Suspended, Wait};
use crate::upstream::peer_edges::Nodes;

/// The phase at which the request resumes, or its refusal.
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

/// If the purges do not arrive in time, the request bypasses the cache.
async fn wait_for_purges(suspended: &mut Suspended, missing: MissingPurges) -> Resumption {
    let Suspended { core, site, request, state, edits, .. } = suspended;
    let MissingPurges { child, cursor } = missing;
    let edge = &core.edge;
    // An edge without a control plane receives no purges, so waiting is useless.
    let nodes = edge.nodes.as_ref().filter(|_| edge.ready_after.is_some());
    let timeout = nodes.map_or(Duration::ZERO, |nodes| nodes.catch_up);
    let has_caught_up = edge.cursors.reaches(&cursor, timeout).await;
    if let Some(Nodes { counters, .. }) = &edge.nodes {
        let counter = if has_caught_up { &counters.caught_up } else { &counters.bypassed };
        core.meters.shield.increment(counter);
    }
    let child = if has_caught_up { child } else { child.passing() };
    let sites = edge.sites.load();
    let Some(current) = sites.named(&child.site) else {
        edits.child = Some(Arc::new(child));
        return Break(refuse_unknown_host(core, request.method()));
    };
    *site = Arc::clone(accept_edge(current, request.headers(), state, child));
    Continue(Phase::Prepare)
}

async fn wait_for_access_rule(suspended: &mut Suspended, mut check: Waiting) -> Resumption {
    let Suspended { core, site, request, state, progress, edits } = suspended;
    let progress = progress.as_mut().expect("only the access phase waits for a rule");
    let extra = loop {
        match check.await {
            Passage::Later(next) => check = next,
            Passage::Open(extra) => break extra,
            Passage::Granted(grant) => break grant.apply(request.headers_mut()),
            Passage::Answer(refusal) => {
                // Its permits end now, not when the refusal is sent.
                drop(progress.extra.take_places());
                edits.add_access(core, site, progress, request.method(), &state.visitor);
                return Break(refusal);
            }
        }
    };
    progress.complete_step(extra);
    Continue(Phase::CheckAccess)
}

async fn wait_for_miss_auth(suspended: &mut Suspended, plan: FetchPlan) -> Resumption {
    let Suspended { core, site, request, state, edits, .. } = suspended;
    // Boxed, so that the other waits do not pay for the size of a request to the service.
    let check = Box::pin(forward_auth::check_miss(core, site, request, state));
    match check.await {
        Ok(grant) => {
            state.miss_auth = None;
            edits.add_forwarding(grant.extra);
            Continue(Phase::CheckMiss(plan))
        }
        Err(refusal) => Break(*refusal),
    }
}

async fn wait_for_disk(suspended: &mut Suspended, read: DiskRead) -> Phase {
    let Suspended { core, site, request, state, .. } = suspended;
    let DiskRead { key, recalled, unread } = read;
    if let Some(unread) = unread {
        recall::prepare(core, site, state.matched, &unread).await;
    }
    let found = match recalled {
        Recalled::Soon(recall) => recall::wait(core, site, state.matched, &recall).await,
        Recalled::Nothing | Recalled::Now(_) => {
            recall::recall(core, site, state.matched, &key).await
        }
    };
    let unread = found.as_ref().and_then(|found| {
        let view = RequestView { method: request.method(), headers: request.headers() };
        match core.edge.store.select(key.as_str(), found, view.headers, core.now()) {
            Lookup::Found(stored) => recall::first_read(core, site, &view, &stored),
            Lookup::UriMiss | Lookup::VaryMiss => None,
        }
    });
    if let Some(unread) = unread {
        recall::prepare(core, site, state.matched, &unread).await;
    }
    Phase::LookUpAfterDisk(key, found)
}
