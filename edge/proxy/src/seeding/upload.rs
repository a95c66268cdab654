//! Stores responses that publishers upload: content that the origin does not have yet.
//!
//! `PUT /v1/stored?url=URL` on the admin listener. The request body becomes the response body, and
//! the headers that describe a representation or its caching become response headers.
//!
//! # Invariants
//! - An upload is judged like a response of the origin: by the rules of its site, its own headers,
//!   and purges.
//! - A purge applies to an upload if it is newer than the cursor in `Meridian-Fill-Cursor`, or
//!   without one, than the request. So content from before a purge is not stored after it.
//! - An upload with an incomplete body, or one that does not match `Repr-Digest`, is not stored.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::StatusCode;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderName, HeaderValue};
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::seed::{Digest, SeedOutcome, SeedUrl, Timestamp};
use meridian_edge_cache::purge::epochs::PurgeMark;
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::hop_response::FILL_CURSOR;

use crate::fetch;
use crate::respond::negotiate;
use crate::seeding::prefetch::{
    ACCEPT_ENCODINGS, Prefetcher, hash_body, permanent_failure, resolve_seed_url, transient_failure,
};
use crate::state::seed_queue::SeedUpload;
use crate::state::{Core, Edge};

/// The expected hash of the body (RFC 9530 §3).
const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// Request headers that become response headers. All others belong to the request.
const RESPONSE_HEADERS: [&str; 19] = [
    "cache-control",
    "cache-tag",
    "cdn-cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-location",
    "content-security-policy",
    "content-type",
    "etag",
    "expires",
    "last-modified",
    "link",
    "referrer-policy",
    "surrogate-control",
    "surrogate-key",
    "timing-allow-origin",
    "vary",
    "x-content-type-options",
];

/// Prefixes of further request headers that become response headers.
const RESPONSE_HEADER_PREFIXES: [&str; 2] = ["access-control-", "cross-origin-"];

/// Parses the query and the headers of an upload.
///
/// # Errors
/// If one of them is invalid.
pub fn parse_upload(
    edge: &Edge,
    parameters: &[(String, String)],
    headers: &HeaderMap,
) -> Result<SeedUpload, String> {
    let stamp = edge.epochs.stamp();
    let started_at = edge.clock.now();
    let unix_time = started_at.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut url = None;
    let mut pin = None;
    for (name, value) in parameters {
        match name.as_str() {
            "url" => url = Some(SeedUrl::new(value.clone())?),
            "pin_until" => {
                let until: Timestamp =
                    value.parse().map_err(|reason| format!("pin_until {reason}"))?;
                pin = Some(until.remaining(unix_time));
            }
            _ => return Err(format!("{name:?} is unknown: use url and pin_until")),
        }
    }
    let url = url.ok_or("url is missing: PUT /v1/stored?url=/path")?;
    let sha256 = headers.get(REPR_DIGEST).map(parse_repr_digest).transpose()?;
    let content_epoch = match headers.get(FILL_CURSOR) {
        None => stamp.epoch(),
        Some(cursor) => {
            let cursor = cursor.to_str().ok().and_then(|text| text.parse::<Cursor>().ok());
            let epoch = cursor.and_then(|cursor| edge.cursors.stamp_for_cursor(&cursor));
            epoch.ok_or(
                "meridian-fill-cursor is not a known position: GET /v1/store returns the current \
                 one",
            )?
        }
    };
    let headers = select_response_headers(headers);
    let url = SeedUrl { sha256, ..url };
    let body = Bytes::new();
    Ok(SeedUpload { url, headers, body, started_at, stamp, epoch: content_epoch, pin })
}

fn select_response_headers(headers: &HeaderMap) -> HeaderMap {
    let is_response_header = |name: &HeaderName| {
        let name = name.as_str();
        RESPONSE_HEADERS.contains(&name)
            || RESPONSE_HEADER_PREFIXES.iter().any(|group| name.starts_with(group))
    };
    let selected = headers.iter().filter(|(name, _)| is_response_header(name));
    selected.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The `sha-256` of a `Repr-Digest`: a dictionary of byte sequences (RFC 8941 §3.2, §3.3.5).
fn parse_repr_digest(header: &HeaderValue) -> Result<Digest, String> {
    let members = header.to_str().unwrap_or_default().split(',');
    let mut encoded =
        members.filter_map(|member| member.trim().strip_prefix("sha-256=:")?.strip_suffix(':'));
    let bytes = encoded.next_back().and_then(|encoded| STANDARD.decode(encoded).ok());
    let bytes = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    bytes.map(Digest).ok_or_else(|| "repr-digest must contain sha-256=:BASE64:".to_owned())
}

/// Stores an upload, or returns why it was not stored.
pub async fn store_upload(core: &Arc<Core>, upload: SeedUpload) -> SeedOutcome {
    match try_store_upload(core, upload).await {
        Ok(stored) | Err(stored) => stored,
    }
}

async fn try_store_upload(
    core: &Arc<Core>,
    upload: SeedUpload,
) -> Result<SeedOutcome, SeedOutcome> {
    let SeedUpload { url, headers, body, started_at, stamp, epoch: content_epoch, pin } = upload;
    let (target, mut request, site) = resolve_seed_url(core, &url)?;
    // Encoded content is for clients that accept its encodings.
    for codings in headers.get_all(CONTENT_ENCODING) {
        request.append(ACCEPT_ENCODING, codings.clone());
    }
    let bytes = body.len() as u64;
    let body = StoredBody::from_chunks(&[body], &core.edge.memory_files, &core.edge.memory).await;
    let sha256 =
        hash_body(body.clone()).await.map_err(|error| transient_failure(error.to_string()))?;
    if url.sha256.is_some_and(|expected| expected != sha256) {
        return Err(permanent_failure(format!(
            "its sha256 is {sha256}, not the one in repr-digest"
        )));
    }
    let pin = pin.map(|duration| core.mono() + duration);
    let fetcher = Prefetcher { pin, ..Prefetcher::new(core, &site, &target) };
    let (client, key) = fetcher.prepare_request(&request)?;
    let response = ResponseView { status: StatusCode::OK, headers: &headers };
    let times = ExchangeTimes { sent: started_at, received: core.now(), is_age_reliable: false };
    let verdict =
        fetcher.build_context(&client).site_request().judge(Source::Get, &response, &times);
    let draft = verdict
        .new
        .map_err(|reason| permanent_failure(format!("it may not be cached: {reason}")))?;
    let mut head = draft.finish(|| headers.clone());
    let surrogate = fetch::storing::prepare_head(&site, head.edit(), &times);
    let labels = hash_labels(&core.edge.epochs, || key.resource(), &surrogate, &head);
    let mark = PurgeMark::new(content_epoch.min(stamp.epoch()), labels);
    let entry = fetch::storing::build_entry(&site, &key, head, &surrogate, body, mark);
    core.record_for_estimate(key.as_str(), || entry.weight());
    let stored = core.edge.store.commit(&core.issue_ticket(&key), entry, &client.headers);
    if !matches!(
        core.edge.store.lookup(key.as_str(), &client.headers, core.now()),
        Lookup::Found(_)
    ) {
        return Err(permanent_failure(
            "it was purged meanwhile, or the cache is full of more popular responses",
        ));
    }
    for coding in ACCEPT_ENCODINGS {
        request.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
        negotiate::precompress(core, &site, &request, Some(&stored));
    }
    Ok(SeedOutcome::Stored { fetched: false, bytes, sha256 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_fields_are_not_stored() {
        let names = [
            ("content-type", true),
            ("cache-control", true),
            ("access-control-allow-origin", true),
            ("surrogate-key", true),
            ("content-length", false),
            ("authorization", false),
            ("cookie", false),
            ("user-agent", false),
            ("x-request-id", false),
            ("meridian-fill-cursor", false),
        ];
        for (name, want) in names {
            let mut fields = HeaderMap::new();
            fields.insert(name, HeaderValue::from_static("x"));
            assert_eq!(select_response_headers(&fields).contains_key(name), want, "{name}");
        }
    }

    #[test]
    fn reads_sha256_from_repr_digest() {
        let sum = STANDARD.encode([7; 32]);
        let rows = [
            (format!("sha-256=:{sum}:"), true),
            (format!("sha-512=:AAAA:, sha-256=:{sum}:"), true),
            (format!("sha-256={sum}"), false),
            ("sha-256=:AAAA:".to_owned(), false),
            ("sha-256=::".to_owned(), false),
            (String::new(), false),
        ];
        for (text, want) in rows {
            let got = parse_repr_digest(&HeaderValue::from_str(&text).unwrap());
            assert_eq!(got.is_ok(), want, "{text}: {got:?}");
        }
    }
}
