//! Responses that are not stored: the reasons, and the clients that get them.

use std::sync::Arc;

use http::Response;
use meridian_edge_rules::storable::NotStorable;
use meridian_edge_rules::time::Now;

use crate::collapse::flight::FetchResult;
use crate::fetch::diagnosis::note_not_stored;
use crate::fetch::task::Fetch;
use crate::store::not_stored::{Reason, Refusal};
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;

/// Why a response is not stored: HTTP or a rule forbids it, a stale response replaces it, it does
/// not fit, or it varies by a field that only the edge sets.
pub(crate) fn reason(by: Option<NotStorable>, refused: bool, too_large: Option<Reason>) -> Reason {
    match by {
        Some(why) => Reason(why.token()),
        None if refused => Reason::SERVER_ERROR,
        None => too_large.unwrap_or(Reason::VARY_BY_EDGE),
    }
}

/// Gives a response of unknown age at the shield to the leader only. The next one may have a known
/// age, so later requests still share fetches.
pub(crate) fn leave_unknown(task: &Fetch, response: Response<UpstreamBody>, received: Now) {
    let Fetch { context, key, lead, .. } = task;
    context.core.edge.not_stored.note(key, Reason::UNKNOWN_AGE, received.mono);
    note_not_stored(context, Reason::UNKNOWN_AGE);
    let _first = lead.flight.not_stored.set(Reason::UNKNOWN_AGE);
    lead.flight.leave(response);
    lead.flight.land(FetchResult::Private);
}

/// Gives a response that is not stored for this reason to the leader only.
pub(crate) fn leave(
    task: &Fetch,
    upstream: &Upstream,
    response: Response<UpstreamBody>,
    why: Reason,
    received: Now,
) {
    let Fetch { context, key, lead, .. } = task;
    let edge = &context.core.edge;
    let _first = lead.flight.not_stored.set(why);
    let status = response.status();
    edge.not_stored.record(key, Refusal { why, at: received.mono, status: Some(status) });
    lead.flight.leave(response);
    if status.is_server_error() {
        let upstream = Arc::from(upstream.name.as_str());
        lead.flight.land(FetchResult::Refused { upstream, status });
    } else {
        edge.collapse.keep_apart(key, received.mono);
        lead.flight.land(FetchResult::Private);
    }
}
