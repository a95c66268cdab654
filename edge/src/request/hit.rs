//! Answers a hit. The hit of a [plain](crate::request::fast_path) request is written straight from the stored
//! bytes; any other becomes a `Response`. Both have the same headers.

use std::sync::Arc;
use std::time::Instant;

use http::header::{self, HeaderName};
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http1::writer::{SMALL, write_field};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::Decision;
use meridian_edge_rules::exchange::RequestView;

use crate::downstream::body::Body;
use crate::downstream::from_disk::DiskRest;
use crate::downstream::request_state::RequestState;
use crate::downstream::socket::{Rest, Written};
use crate::http::host;
use crate::range::after_disk;
use crate::request::https;
use crate::request::session::{Hit, LookupResult};
use crate::respond::from_store::{self, StoredAnswer, outcome};
use crate::respond::negotiate::{self, Form};
use crate::site::Site;
use crate::site::origin_links::restore_query;
use crate::site::outcome::Outcome;
use crate::state::Core;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::header_lines::HeaderLines;
use crate::sys::net::SENDS_FILES;

/// Writes a hit as HTTP/1.1. `None`: it needs [`build_response`], or is no hit.
pub(super) fn write_http1(core: &Core, lookup: &LookupResult<'_>) -> Option<Hit> {
    let Unchanged { stored, form, age, status, outcome } = &unchanged(core, lookup)?;
    let (copied, rest): (&[u8], _) = match form.body {
        StoredBody::One(body) if body.len() <= SMALL => (body, Rest::default()),
        StoredBody::One(body) => (&[], Rest::Bytes(body.clone())),
        StoredBody::Many { rope, .. } if rope.pieces().len() == 1 => {
            (&[], Rest::Bytes(rope.pieces().first()?.clone()))
        }
        StoredBody::File { file, .. } => (&[], Rest::File { file: Arc::clone(file), from: 0 }),
        StoredBody::Disk(body)
            if SENDS_FILES
                && !lookup.state.peer.connection.is_secured()
                && body.may_be_sent(core.edge.clock.millis()) =>
        {
            (&[], Rest::Disk(DiskRest::new(body.file()?)))
        }
        StoredBody::Disk(_)
        | StoredBody::Many { .. }
        | StoredBody::Parts(_)
        | StoredBody::Sliced { .. } => return None,
    };
    let lines = &form.head.headers;
    let mut into = Vec::with_capacity(lines.room() + copied.len());
    lines.begin(&mut into, *age, status)?;
    lookup.extra.write(&mut into, || outcome.words(), |name| lines.has(name));
    if lookup.has_alt_svc
        && let Some(value) = https::alt_svc(&core.edge)
    {
        write_field(&mut into, &header::ALT_SVC, value);
    }
    into.extend_from_slice(b"\r\n");
    into.extend_from_slice(copied);
    core.estimate(lookup.key, || stored.weight());
    core.count(lookup.site, *outcome, StatusCode::OK);
    let record = core.record(lookup.site, *outcome);
    let written = Written::new(into, rest).recorded(record, form.body.len());
    Some(Hit { written, at: lookup.now.mono })
}

/// The same for HTTP/2.
pub(super) fn write_http2(core: &Core, lookup: &LookupResult<'_>) -> Option<Response<Body>> {
    let found = unchanged(core, lookup)?;
    let body = match found.form.body {
        StoredBody::One(body) => Body::whole(body.clone()),
        body @ (StoredBody::File { .. } | StoredBody::Many { .. }) => {
            Body::pieces(body.pieces().iter().cloned().collect())
        }
        StoredBody::Disk(_) | StoredBody::Parts(_) | StoredBody::Sliced { .. } => return None,
    };
    let lines = &found.form.head.headers;
    let mut head = Vec::with_capacity(lines.room());
    lines.begin(&mut head, found.age, &found.status)?;
    core.estimate(lookup.key, || found.stored.weight());
    Some(core.counted(lookup.site, found.outcome, Response::new(body.behind(head))))
}

/// Answers any hit, also with conditions, ranges, or a stale response.
pub(super) fn build_response(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    cached: &StoredAnswer<'_>,
    now: Instant,
) -> Response<Body> {
    let view = RequestView { method: request.method(), headers: request.headers() };
    let mut response = from_store::hit(core, site, &view, cached, now);
    if response.status().is_redirection() {
        let authority = host::authority(request.uri(), view.headers);
        restore_query(site, state.matched, request.uri().query(), authority, &mut response);
    }
    if cached.stored.body().source().is_some()
        && !response.body().is_end_stream()
        && let Some(rest) =
            after_disk::elsewhere(core, site, cached.key, request, cached.stored, state)
    {
        response.body_mut().go_on_with(rest);
    }
    response
}

/// A hit whose client gets the stored head, and perhaps more fields.
struct Unchanged<'a> {
    stored: &'a Stored,
    form: Form<'a, &'a StoredBody, HeaderLines>,
    age: u64,
    status: CacheStatus<'a>,
    outcome: Outcome,
}

/// The stored response, if it is fresh enough and the client gets it unchanged.
fn unchanged<'a>(core: &'a Core, lookup: &'a LookupResult<'_>) -> Option<Unchanged<'a>> {
    let LookupResult { site, state, key, now, .. } = lookup;
    let Decision::Serve { stored, age, ttl, revalidate: None } = &lookup.decision else {
        return None;
    };
    if site.lost(state.matched, now.mono).is_some() {
        return None;
    }
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = stored.body().source().or(lookup.recalled.source());
    let status = CacheStatus { hit: true, ttl: Some(*ttl), detail, ..status };
    let form = negotiate::select_for_client(core, site, &lookup.view(), stored)?;
    let head = &*form.head;
    let has = |name: &HeaderName| head.headers.has(name);
    let loses_a_field =
        !lookup.extra.only_adds(has) || (lookup.has_alt_svc && has(&header::ALT_SVC));
    let is_rewritten = || state.seen_as.is_some();
    if loses_a_field
        || !stored.has_content_length()
        || !head.headers.suffice(head, &status, is_rewritten)
    {
        return None;
    }
    Some(Unchanged { stored, form, age: age.as_secs(), status, outcome: outcome(*ttl) })
}
