//! The single entry for requests, and the loop that runs their phases.
//!
//! # Invariants
//! - Every request comes through here, whatever its protocol, so none can skip a phase.
//! - Phases never call each other, and never await: each returns a [`Step`].
//! - A plain hit needs no future and clones no `Arc` here. Only a request that waits moves to the heap.

use std::ops::ControlFlow;
use std::sync::Arc;

use http::Request;
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_http::client_body::ClientBody;

use crate::access_rules::progress::AccessContext;
use crate::downstream::request_state::RequestState;
use crate::function_call::subrequest::SubrequestFuture;
use crate::request::check_access::check_access;
use crate::request::check_miss::{check_miss, intercept_purge};
use crate::request::edge_message;
use crate::request::lookup::{look_up, look_up_after_disk};
use crate::request::prepare::{prepare_request, prepare_subrequest};
use crate::request::reject::validate_request;
use crate::request::response_edits::ResponseEdits;
use crate::request::response_future::ResponseFuture;
use crate::request::route::{Route, route_request};
use crate::request::run_function::run_function;
use crate::request::session::{Hit, HitFormat, Phase, Session, Step, Suspended, Wait};
use crate::request::start_fetch::start_fetch;
use crate::request::wait::finish_wait;
use crate::site::Site;
use crate::site::settings::EdgeSettings;
use crate::state::Core;

pub(super) enum Handled {
    /// Only for [`HitFormat::Http1`].
    Hit(Hit),
    Response(ResponseFuture),
}

impl Handled {
    #[inline]
    pub(super) fn into_response(self) -> ResponseFuture {
        match self {
            Self::Response(future) => future,
            Self::Hit(_) => unreachable!("the caller has not asked for HitFormat::Http1"),
        }
    }
}

/// Validates a request of a client or of another edge, finds its site, and runs the phases.
pub(super) fn handle_request(
    core: &Arc<Core>,
    settings: &EdgeSettings,
    request: &mut Request<ClientBody>,
    state: &mut RequestState<'_>,
    hit_format: HitFormat,
) -> Handled {
    if let Some(response) = validate_request(&core.edge, settings, request, &state.peer) {
        return Handled::Response(edge_message::handle_if_message(core, request, state, response));
    }
    let sites = core.edge.sites.load();
    let (site, wait) = match route_request(core, settings, &sites, request, state) {
        Route::Site(site) => (site, None),
        Route::AfterPurges(site, purges) => (site, Some(purges)),
        Route::Rejected(response) => return Handled::Response(ResponseFuture::ready(*response)),
    };
    // Do not serialize a hit for another edge yet, because its response has to be signed.
    let hit_format = if state.is_from_edge() { HitFormat::Response } else { hit_format };
    let progress = &mut None;
    let edits = &mut ResponseEdits::default();
    let mut session = Session { core, site, request, state, progress, edits, hit_format };
    match wait {
        None => run_phases(&mut session, Phase::Prepare),
        Some(purges) => Handled::Response(suspend(&mut session, Wait::Purges(purges))),
    }
}

/// Runs the phases from `phase` on, until the request has a response or has to wait.
fn run_phases(session: &mut Session<'_, '_>, mut phase: Phase) -> Handled {
    loop {
        let step = match phase {
            Phase::Prepare => prepare_request(session),
            Phase::CheckAccess => check_access(session),
            Phase::RunFunction => run_function(session, handle_subrequest),
            Phase::LookUp => look_up(session),
            Phase::LookUpAfterDisk(key, found) => look_up_after_disk(session, &key, found),
            Phase::InterceptPurge(reason) => intercept_purge(session, reason),
            Phase::CheckMiss(plan) => check_miss(session, plan),
            Phase::StartFetch(plan, limits) => start_fetch(session, plan, limits),
        };
        match step {
            Step::Next(next) => phase = next,
            Step::Wait(wait) => {
                session.mark_waiting();
                return Handled::Response(suspend(session, wait));
            }
            Step::Respond(mut future) => {
                if matches!(future, ResponseFuture::Pending(_)) {
                    session.mark_waiting();
                }
                session.edits.apply_to(session.core, session.site, &mut future);
                return Handled::Response(future);
            }
            Step::Hit(mut hit) => {
                // The hit was serialized with the header edits, so only the permits are left to
                // attach.
                hit.written.rest.permits = session.edits.access.take_permits();
                return Handled::Hit(hit);
            }
        }
    }
}

/// Moves the request to the heap, and resumes the loop when `wait` is over.
#[inline(never)] // keeps its large locals out of the stack frame of a hit
fn suspend(session: &mut Session<'_, '_>, wait: Wait) -> ResponseFuture {
    ResponseFuture::Pending(pin_in_place(|| {
        let mut suspended = Suspended::take(session);
        async move {
            let future = match finish_wait(&mut suspended, wait).await {
                ControlFlow::Continue(phase) => {
                    run_phases(&mut suspended.resume(), phase).into_response()
                }
                ControlFlow::Break(mut rejection) => {
                    suspended.edits.apply(&suspended.core, &suspended.site, &mut rejection);
                    ResponseFuture::ready(rejection)
                }
            };
            future.await
        }
    }))
}

/// Runs the phases for a subrequest of a function, from the access rules on.
fn handle_subrequest(
    core: &Arc<Core>,
    site: &Arc<Site>,
    mut request: Request<ClientBody>,
    mut state: RequestState<'static>,
    access: AccessContext,
) -> SubrequestFuture {
    let mut session = Session {
        core,
        site,
        request: &mut request,
        state: &mut state,
        progress: &mut None,
        edits: &mut ResponseEdits::default(),
        hit_format: HitFormat::Response,
    };
    let future = match prepare_subrequest(&mut session, access) {
        None => run_phases(&mut session, Phase::CheckAccess).into_response(),
        Some(rejection) => ResponseFuture::ready(rejection),
    };
    future.into_pending()
}
