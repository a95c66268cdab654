//! The phase that hands a request to the site's [function](function_call), if one
//! applies.

use meridian_edge_semantics::decide::Fwd;

use crate::function_call;
use crate::function_call::subrequest::SubrequestHandler;
use crate::request::purge_method;
use crate::request::response_future::ResponseFuture;
use crate::request::session::{Phase, Session, Step};
use crate::request::upgrade::{self, IgnoreReason};

#[inline]
pub(super) fn run_function(session: &mut Session<'_, '_>, handler: SubrequestHandler) -> Step {
    let Session { core, site, request, state, progress, edits, .. } = session;
    // Neither a function nor the rules for request headers may see a purge and its token.
    if !state.is_plain && purge_method::is_purge(&core.edge, site, request) {
        return Step::Next(Phase::InterceptPurge(Fwd::Method));
    }
    if site.function.is_none() {
        return Step::Next(Phase::LookUp);
    }
    let is_websocket = !state.is_plain && upgrade::is_websocket(request);
    let access = progress.as_ref().map(|progress| &progress.access);
    let Some(running) = function_call::handle(core, site, request, state, access, handler) else {
        return Step::Next(Phase::LookUp);
    };
    if is_websocket {
        edits.add_forwarding(upgrade::report_ignored(core, site, IgnoreReason::Function));
    }
    Step::Respond(ResponseFuture::Pending(running))
}
