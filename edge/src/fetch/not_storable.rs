//! Responses that are not stored: the reasons, and the clients that get them.

use std::sync::Arc;

use http::{Response, StatusCode};
use meridian_edge_rules::time::Now;

use crate::collapse::flight::FetchResult;
use crate::fetch::diagnosis::note_not_stored;
use crate::fetch::task::Fetch;
use crate::store::Stored;
use crate::store::not_stored::{Reason, Refusal};
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;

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
    let status = response.status();
    record_refusal(task, why, status, received);
    task.remember_server_error(&response);
    lead.flight.leave(response);
    if status.is_server_error() {
        let upstream = Arc::from(upstream.name.as_str());
        lead.flight.land(FetchResult::Refused { upstream, status });
        lead.flight.release_failed_response();
    } else {
        context.core.edge.collapse.keep_apart(key, received.mono);
        lead.flight.land(FetchResult::Private);
    }
}

/// The same for a cached body with the headers of a 304.
pub(super) fn leave_confirmed(task: &Fetch, personal: Stored, why: Reason, received: Now) {
    let Fetch { context, key, lead, .. } = task;
    record_refusal(task, why, personal.head().status, received);
    note_not_stored(context, why);
    context.core.edge.collapse.keep_apart(key, received.mono);
    lead.flight.land(FetchResult::ValidatedForLeader(personal));
}

fn record_refusal(task: &Fetch, why: Reason, status: StatusCode, received: Now) {
    let _first = task.lead.flight.not_stored.set(why);
    let refusal = Refusal { why, at: received.mono, status: Some(status) };
    task.context.core.edge.not_stored.record(&task.key, refusal);
}
