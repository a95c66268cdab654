//! Serves a hit. The hit of a [plain](meridian_edge_http::plain_request) request is written straight from
//! the cached bytes, also as a 304 or a single range; any other becomes a `Response`. Both have the same
//! headers.

use std::ops::Range;
use std::sync::Arc;

use http::Response;
use http::header::{self, HeaderName};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::HeaderLines;
use meridian_edge_http::http1::writer::{MAX_COPY, write_header};
use meridian_edge_http::server::direct_write::DirectWrite;
use meridian_edge_http::server::socket::HAS_SENDFILE;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::Decision;

use crate::downstream::body::Body;
use crate::downstream::disk_file::DiskSendfile;
use crate::downstream::unsent::{Unsent, UnsentBytes};
use crate::request::hit_extent::HitExtent;
use crate::request::https;
use crate::request::session::{CacheLookup, Hit};
use crate::respond::from_store::hit_outcome;
use crate::respond::negotiate::{self, Representation};
use crate::respond::private::make_head_private;
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// Writes a hit as HTTP/1.1. `None`: it needs [`serve_hit`](crate::from_cache::serve_hit), or is no hit.
pub(super) fn write_http1(core: &Core, lookup: &CacheLookup<'_>) -> Option<Hit> {
    let VerbatimHit { stored, selected, extent, age, status, outcome } =
        &find_verbatim_hit(core, lookup)?;
    let part = extent.select_bytes(selected.body.len());
    let length = part.end - part.start;
    let (copied, rest) = split_body(core, lookup, selected.body, part)?;
    let lines = &selected.head.headers;
    let mut buffer = Vec::with_capacity(lines.max_head_len() + copied.len());
    lines.write_head(&mut buffer, *age, status)?;
    extent.edit_head(&mut buffer, lines);
    lookup.header_edits.write(
        &mut buffer,
        || outcome.cache_status_values(),
        |name| extent.has_header(lines, name),
    );
    if lookup.is_private {
        make_head_private(&mut buffer);
    }
    if lookup.has_alt_svc
        && let Some(value) = https::alt_svc(&core.edge)
    {
        write_header(&mut buffer, &header::ALT_SVC, value);
    }
    buffer.extend_from_slice(b"\r\n");
    buffer.extend_from_slice(copied);
    core.record_for_estimate(lookup.key, || stored.weight());
    core.count_outcome(lookup.site, *outcome, extent.status());
    let record = core.new_record(lookup.site, *outcome);
    let written = DirectWrite::new(buffer, Unsent::new(rest, record, length));
    Some(Hit { written, status: extent.status(), age: *age, received_at: lookup.now.mono })
}

/// Splits `part` of `body` into the bytes that are copied behind the head, and the rest.
fn split_body<'b>(
    core: &Core,
    lookup: &CacheLookup<'_>,
    body: &'b StoredBody,
    part: Range<u64>,
) -> Option<(&'b [u8], UnsentBytes)> {
    let indices = usize::try_from(part.start).ok()?..usize::try_from(part.end).ok()?;
    let rest = match body {
        StoredBody::One(bytes) if indices.len() <= MAX_COPY => {
            return Some((bytes.get(indices)?, UnsentBytes::None));
        }
        _ if part.is_empty() => UnsentBytes::None,
        StoredBody::One(bytes) => UnsentBytes::Memory(bytes.slice(indices)),
        StoredBody::Many { rope, .. } if rope.chunks().len() == 1 => {
            UnsentBytes::Memory(rope.chunks().first()?.slice(indices))
        }
        StoredBody::File { file, .. } => UnsentBytes::File { file: Arc::clone(file), part },
        StoredBody::Disk(body)
            if HAS_SENDFILE
                && part == (0..body.len())
                && lookup.state.peer.connection.tls().is_none()
                && body.can_sendfile(core.edge.clock.millis()) =>
        {
            UnsentBytes::Disk(DiskSendfile::new(body.file()?))
        }
        StoredBody::Disk(_)
        | StoredBody::Many { .. }
        | StoredBody::Parts(_)
        | StoredBody::Sliced { .. } => return None,
    };
    Some((&[], rest))
}

/// Builds a hit with a pre-serialized head for HTTP/2.
pub(super) fn write_http2(core: &Core, lookup: &CacheLookup<'_>) -> Option<Response<Body>> {
    let found = find_verbatim_hit(core, lookup)?;
    let body = match (found.extent, found.selected.body) {
        (HitExtent::NotModified, _) => Body::empty(),
        (_, StoredBody::Disk(_) | StoredBody::Parts(_) | StoredBody::Sliced { .. }) => return None,
        (HitExtent::Range { range, .. }, body) => Body::from_chunks(body.slice(range)),
        (HitExtent::Full, StoredBody::One(body)) => Body::full(body.clone()),
        (HitExtent::Full, body) => Body::from_chunks(body.chunks().iter().cloned().collect()),
    };
    let lines = &found.selected.head.headers;
    let mut head = Vec::with_capacity(lines.max_head_len());
    lines.write_head(&mut head, found.age, &found.status)?;
    found.extent.edit_head(&mut head, lines);
    let mut response = Response::new(body.with_head(head));
    *response.status_mut() = found.extent.status();
    core.record_for_estimate(lookup.key, || found.stored.weight());
    Some(core.count_response(lookup.site, found.outcome, response))
}

/// A hit whose client gets the cached head, and perhaps additional headers.
struct VerbatimHit<'a> {
    stored: &'a CacheObject,
    selected: Representation<'a, &'a StoredBody, HeaderLines>,
    extent: HitExtent,
    age: u64,
    status: CacheStatus<'a>,
    outcome: Outcome,
}

/// The stored response, if it is fresh enough and the client gets it unchanged.
fn find_verbatim_hit<'a>(core: &'a Core, lookup: &'a CacheLookup<'_>) -> Option<VerbatimHit<'a>> {
    let CacheLookup { site, state, key, now, .. } = lookup;
    let Decision::Serve { stored, age, ttl, revalidate: None } = &lookup.decision else {
        return None;
    };
    if site.control_loss(state.plan.rules(), now.mono).is_some() {
        return None;
    }
    let status = site.cache_status(&core.edge.name, Some(key));
    let detail = stored.body().source().or(lookup.disk.source());
    let status = CacheStatus { hit: true, ttl: Some(*ttl), detail, ..status };
    let selected = negotiate::select_for_client(core, site, &lookup.view(), stored)?;
    let head = &*selected.head;
    let extent = if state.is_plain {
        HitExtent::Full
    } else {
        HitExtent::select(&lookup.view(), &selected)?
    };
    let has = |name: &HeaderName| extent.has_header(&head.headers, name);
    let replaces_header =
        !lookup.header_edits.is_append_only(has) || (lookup.has_alt_svc && has(&header::ALT_SVC));
    let is_rewritten = || state.plan.client_targets().is_some();
    let needs_gzip = matches!(extent, HitExtent::Full)
        && negotiate::needs_gzip_stream(site, &lookup.view(), stored, selected.body);
    if replaces_header
        || needs_gzip
        || !stored.has_content_length()
        || !head.headers.can_write_head(head, &status, is_rewritten)
    {
        return None;
    }
    Some(VerbatimHit {
        stored,
        selected,
        extent,
        age: age.as_secs(),
        status,
        outcome: hit_outcome(*ttl),
    })
}
