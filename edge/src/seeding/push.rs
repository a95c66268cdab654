//! Stores responses that publishers upload: content that the origin does not have yet.
//!
//! `PUT /v1/stored?url=URL` on the admin listener. The request body becomes the body of the
//! response, as do the header fields that describe a representation or its caching.
//!
//! # Invariants
//! - An upload is judged like a response of the origin: by the rules of its site, its own fields,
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
use meridian_control_wire::seed::{Digest, Moment, SeedOutcome, SeedUrl};
use meridian_edge_rules::decide::Lookup;
use meridian_edge_rules::exchange::{Exchange, ResponseView};
use meridian_edge_rules::verdict::Source;

use crate::fetch;
use crate::purge::epochs::Mark;
use crate::purge::tags::labels;
use crate::respond::negotiate;
use crate::seeding::pull::{CODINGS, Puller, aimed, digest, later, never};
use crate::state::seed_queue::Push;
use crate::state::{Core, Edge};
use crate::store::body::StoredBody;
use crate::upstream::peer_edges::FILL;

/// The expected hash of the body (RFC 9530 §3).
const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");

/// Request fields that become response fields. All others belong to the request.
const KEPT: [&str; 19] = [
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

/// Prefixes of further such fields.
const KEPT_GROUPS: [&str; 2] = ["access-control-", "cross-origin-"];

/// Reads the query and the header fields.
///
/// # Errors
/// The rule that one of them breaks.
pub(crate) fn announced(
    edge: &Edge,
    parameters: &[(String, String)],
    fields: &HeaderMap,
) -> Result<Push, String> {
    let (stamp, began) = (edge.epochs.stamp(), edge.clock.now());
    let since = began.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (mut url, mut pin) = (None, None);
    for (name, value) in parameters {
        match name.as_str() {
            "url" => url = Some(SeedUrl::new(value.clone())?),
            "pin_until" => {
                let until: Moment = value.parse().map_err(|rule| format!("pin_until {rule}"))?;
                pin = Some(until.after(since));
            }
            _ => return Err(format!("{name:?} is unknown: use url and pin_until")),
        }
    }
    let url = url.ok_or("url is missing: PUT /v1/stored?url=/path")?;
    let sha256 = fields.get(REPR_DIGEST).map(sha256_of).transpose()?;
    let made = match fields.get(FILL) {
        None => stamp.epoch(),
        Some(place) => {
            let place = place.to_str().ok().and_then(|text| text.parse::<Cursor>().ok());
            let known = place.and_then(|place| edge.cursors.stamp_of(&place));
            known.ok_or(
                "meridian-fill-cursor is not a known position: GET /v1/store returns the current \
                 one",
            )?
        }
    };
    let fields = kept(fields);
    let (url, body) = (SeedUrl { sha256, ..url }, Bytes::new());
    Ok(Push { url, fields, body, began, stamp, made, pin })
}

fn kept(fields: &HeaderMap) -> HeaderMap {
    let is_kept = |name: &HeaderName| {
        let name = name.as_str();
        KEPT.contains(&name) || KEPT_GROUPS.iter().any(|group| name.starts_with(group))
    };
    let kept = fields.iter().filter(|(name, _)| is_kept(name));
    kept.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The `sha-256` of a `Repr-Digest`: a dictionary of byte sequences (RFC 8941 §3.2, §3.3.5).
fn sha256_of(field: &HeaderValue) -> Result<Digest, String> {
    let members = field.to_str().unwrap_or_default().split(',');
    let mut coded =
        members.filter_map(|member| member.trim().strip_prefix("sha-256=:")?.strip_suffix(':'));
    let bytes = coded.next_back().and_then(|coded| STANDARD.decode(coded).ok());
    let bytes = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    bytes.map(Digest).ok_or_else(|| "repr-digest must contain sha-256=:BASE64:".to_owned())
}

/// Stores it, or says why not.
pub(crate) async fn keep(core: &Arc<Core>, push: Push) -> SeedOutcome {
    match kept_by(core, push).await {
        Ok(stored) | Err(stored) => stored,
    }
}

async fn kept_by(core: &Arc<Core>, push: Push) -> Result<SeedOutcome, SeedOutcome> {
    let Push { url, fields, body, began, stamp, made, pin } = push;
    let (target, mut request, site) = aimed(core, &url)?;
    // Encoded content is for clients that accept its encodings.
    for codings in fields.get_all(CONTENT_ENCODING) {
        request.append(ACCEPT_ENCODING, codings.clone());
    }
    let (bytes, body) = (
        body.len() as u64,
        StoredBody::kept(&[body], &core.edge.memory_files, &core.edge.memory).await,
    );
    let sha256 = digest(body.clone()).await.map_err(|error| later(error.to_string()))?;
    if url.sha256.is_some_and(|wanted| wanted != sha256) {
        return Err(never(format!("its sha256 is {sha256}, not the one in repr-digest")));
    }
    let pin = pin.map(|span| core.mono() + span);
    let puller = Puller { core, site: &site, target: &target, pin, anew: true };
    let (client, key) = puller.placed(&request)?;
    let response = ResponseView { status: StatusCode::OK, headers: &fields };
    let times = Exchange { sent: began, received: core.now(), is_age_sure: false };
    let verdict =
        puller.build_context(&client).site_request().judge(Source::Get, &response, &times);
    let draft = verdict.new.map_err(|why| never(format!("it may not be cached: {why}")))?;
    let mut head = draft.finish(|| fields.clone());
    let surrogate = fetch::storing::prepare(&site, &mut head, &times);
    let labels = labels(&core.edge.epochs, || key.resource(), &surrogate, &head.headers);
    let mark = Mark::new(made.min(stamp.epoch()), labels);
    let whole = fetch::storing::whole(&site, &key, head, &surrogate, body, mark);
    core.estimate(key.as_str(), || whole.weight());
    let stored = core.edge.store.commit(&core.issue_ticket(&key), whole, &client.headers);
    if !matches!(
        core.edge.store.lookup(key.as_str(), &client.headers, core.now()),
        Lookup::Found(_)
    ) {
        return Err(never(
            "it was purged meanwhile, or the cache is full of more popular responses",
        ));
    }
    for coding in CODINGS {
        request.insert(ACCEPT_ENCODING, HeaderValue::from_static(coding));
        negotiate::prepare(core, &site, &request, Some(&stored));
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
            assert_eq!(kept(&fields).contains_key(name), want, "{name}");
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
            let got = sha256_of(&HeaderValue::from_str(&text).unwrap());
            assert_eq!(got.is_ok(), want, "{text}: {got:?}");
        }
    }
}
