//! Selects the representation of a cached response for a request: the original, or an encoding
//! created from it (RFC 9110 §12.5.3). Also queues the creation of encodings for later requests.
//!
//! If `If-None-Match` names a representation that the client has, the response is about that one. A
//! `Range` refers to the unencoded representation, which exists from the start and does not change,
//! unless `If-Range` or `If-Match` names another. An `If-Range` with a date never matches a
//! response with several representations, since they share the date.

use std::borrow::Cow;
use std::ptr;

use http::{HeaderMap, Method, StatusCode, header};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::encoder::CompressionSettings;
use meridian_edge_cache::store::encodings::Encodings;
use meridian_edge_cache::store::header_lines::{HeaderFormat, HeaderLines, pack_head, unpack_head};
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::coding::{AcceptEncoding, Coding, EncodingChoice, choose_encoding};
use meridian_edge_semantics::derived::{
    ClientCopy, derive_encoded, find_client_copy, forbids_transformation,
    has_edited_coding_headers, vary_by_coding, vary_by_dictionary,
};
use meridian_edge_semantics::dictionary::{USE_AS_DICTIONARY, add_id, set_pattern};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::stored::{HeadMut, StoredHead};
use meridian_edge_semantics::validate::{EntityTag, is_named_by_if_match};

use crate::downstream::request_state::Recipient;
use crate::site::Site;
use crate::state::Core;

/// The head and body that a request gets.
#[derive(Debug)]
pub(crate) struct Representation<'a, B, F: Clone> {
    pub(crate) head: Cow<'a, StoredHead<F>>,
    pub(crate) body: B,
    /// Whether the edge may serve ranges of this representation.
    pub(crate) allows_ranges: bool,
}

/// The representation of `stored` for `request`. `None`: the client accepts none.
pub(crate) fn select_cached<'a>(
    core: &Core,
    site: &Site,
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    stored: &'a CacheObject,
) -> Option<Representation<'a, &'a StoredBody, HeaderLines>> {
    let Recipient::Edge(_) = recipient else {
        return select_for_client(core, site, request, stored);
    };
    // Prefer the original body if the other edge compresses it itself, after its own edits or for
    // its own deltas.
    let is_edited = has_edited_coding_headers(stored.head()) && stored.encodings().is_some();
    if is_edited || stored.is_dictionary() {
        if let Some(Representation { head, allows_ranges, .. }) =
            select_arriving(request, stored.head(), true)
        {
            return Some(Representation { head, body: stored.body(), allows_ranges });
        }
        if is_edited {
            return Some(original(stored.head(), stored.body()));
        }
    }
    select_for_client(core, site, request, stored)
}

/// Like `select_cached`, for a request that is not from another edge.
pub(crate) fn select_for_client<'a>(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    stored: &'a CacheObject,
) -> Option<Representation<'a, &'a StoredBody, HeaderLines>> {
    match (stored.encodings(), &site.compression) {
        (Some(encodings), Some(settings)) => {
            select_encoding(core, settings, request, stored, encodings)
        }
        (None, _) | (_, None) => Some(original(stored.head(), stored.body())),
    }
}

/// Selects the representation of a response that is still arriving, for which only the original
/// exists.
pub(crate) fn select_arriving<'a, F: HeaderFormat>(
    request: &RequestView<'_>,
    head: &'a StoredHead<F>,
    has_encodings: bool,
) -> Option<Representation<'a, (), F>> {
    let identity = original(head, ());
    if !has_encodings {
        return Some(identity);
    }
    let accepted = AcceptEncoding::from_headers(request.headers);
    match find_client_copy(request, head, accepted) {
        Some(ClientCopy::Identity) => Some(identity),
        Some(ClientCopy::Coded(coding, tag)) => Some(for_not_modified(head, coding, tag, ())),
        None if accepted.accepts_identity() => {
            Some(Representation { allows_ranges: !has_date_if_range(request.headers), ..identity })
        }
        None => None,
    }
}

/// Whether `request` gets a gzip stream of a compressible response, until a compressed copy exists.
pub(crate) fn accepts_gzip_stream(site: &Site, request: &RequestView<'_>) -> bool {
    let Some(settings) = &site.compression else { return false };
    let accepted = AcceptEncoding::from_headers(request.headers);
    if !accepted.accepts(Coding::Gzip) || !accepted.accepts_identity() {
        return false;
    }
    if *request.method != Method::GET || request.headers.contains_key(header::RANGE) {
        return false;
    }
    let gzip = allowed_codings(settings, request.headers).filter(|coding| *coding == Coding::Gzip);
    matches!(choose_encoding(accepted, gzip), EncodingChoice::Coded(_))
}

/// Whether the `selected` body of `stored` is compressed while it is sent to a client.
#[inline]
pub(crate) fn needs_gzip_stream(
    site: &Site,
    request: &RequestView<'_>,
    stored: &CacheObject,
    selected: &StoredBody,
) -> bool {
    stored.encodings().is_some_and(|encodings| !encodings.bodies().is_incompressible())
        && ptr::eq(selected, stored.body())
        && accepts_gzip_stream(site, request)
}

/// Whether the edge may create encodings of a response of `site` once it is stored. If so, the
/// response varies by `Accept-Encoding`.
pub(crate) fn vary_if_compressible(
    site: &Site,
    status: StatusCode,
    headers: &mut HeaderMap,
    length: Option<u64>,
) -> bool {
    let settings = site.compression.as_ref();
    let is_compressible =
        settings.is_some_and(|settings| settings.applies_to(status, headers, length));
    if is_compressible {
        vary_by_coding(headers);
    }
    is_compressible
}

/// An empty set of encodings for a response that is about to be cached, if it is compressible and
/// complete.
pub(crate) fn init_encodings(
    site: &Site,
    key: &CacheKey,
    head: HeadMut<'_>,
    body: &StoredBody,
) -> Option<Encodings<StoredBody>> {
    let is_compressible =
        vary_if_compressible(site, head.meta.status, head.headers, Some(body.len()));
    (is_compressible && body.is_complete()).then(|| {
        announce_dictionary(site, key, head.headers);
        Encodings::new(key.clone(), body.clone())
    })
}

/// Makes a compressible response a dictionary for its other versions, if a rule or the origin names
/// them (RFC 9842).
pub(crate) fn announce_dictionary(site: &Site, key: &CacheKey, headers: &mut HeaderMap) {
    let resource = key.resource();
    if let Some(parts) = site.rules.find_delta_pattern(resource.target) {
        set_pattern(headers, &parts);
    }
    if headers.contains_key(USE_AS_DICTIONARY)
        && site.config.compression.max_deltas() > 0
        && resource
            .split_targets()
            .last()
            .is_some_and(|client_url| add_id(headers, client_url.target))
    {
        vary_by_dictionary(headers);
    }
}

/// Queues the creation of the best encoding of `stored` for requests with these headers.
pub(crate) fn precompress(
    core: &Core,
    site: &Site,
    request: &HeaderMap,
    stored: Option<&CacheObject>,
) {
    if let (Some(encodings), Some(settings)) =
        (stored.and_then(CacheObject::encodings), &site.compression)
    {
        queue_encoding(
            core,
            settings,
            encodings,
            choose_encoding(
                AcceptEncoding::from_headers(request),
                allowed_codings(settings, request),
            ),
        );
    }
}

/// Whether `request` would get an encoding of `stored` that does not exist yet.
pub(crate) fn lacks_encoding(site: &Site, request: &HeaderMap, stored: &CacheObject) -> bool {
    let (Some(encodings), Some(settings)) = (stored.encodings(), &site.compression) else {
        return false;
    };
    let best =
        choose_encoding(AcceptEncoding::from_headers(request), allowed_codings(settings, request));
    matches!(best, EncodingChoice::Coded(coding) if encodings.bodies().get(coding).is_none())
}

/// The representation that upstream sent.
pub(crate) fn original<B, F: Clone>(head: &StoredHead<F>, body: B) -> Representation<'_, B, F> {
    Representation { head: Cow::Borrowed(head), body, allows_ranges: true }
}

/// The head of an encoding that the client has but the edge does not. Only usable for a 304.
fn for_not_modified<B, F: HeaderFormat>(
    head: &StoredHead<F>,
    coding: Coding,
    tag: EntityTag,
    body: B,
) -> Representation<'_, B, F> {
    let head = pack_head(&derive_encoded(&unpack_head(head), coding, Some(tag), 0));
    Representation { head: Cow::Owned(head), body, allows_ranges: false }
}

fn select_encoding<'a>(
    core: &Core,
    settings: &CompressionSettings,
    request: &RequestView<'_>,
    stored: &'a CacheObject,
    encodings: &'a Encodings<StoredBody>,
) -> Option<Representation<'a, &'a StoredBody, HeaderLines>> {
    let headers = request.headers;
    let identity = original(stored.head(), stored.body());
    let coded = |coding| {
        let (head, body) = encodings.get(stored.head(), coding)?;
        Some(Representation { head: Cow::Borrowed(head), body, allows_ranges: true })
    };
    let accepted = AcceptEncoding::from_headers(headers);
    match find_client_copy(request, stored.head(), accepted) {
        Some(ClientCopy::Identity) => return Some(identity),
        Some(ClientCopy::Coded(coding, tag)) => {
            let same = |candidate: &Representation<'_, _, _>| {
                candidate.head.validators.etag.as_ref() == Some(&tag)
            };
            let available = coded(coding).filter(same);
            return available
                .or_else(|| Some(for_not_modified(stored.head(), coding, tag, stored.body())));
        }
        None => {}
    }
    if *request.method == Method::GET && headers.contains_key(header::RANGE) {
        let if_range = headers.get(header::IF_RANGE);
        if if_range.is_some() || headers.contains_key(header::IF_MATCH) {
            let tag = if_range.and_then(|value| EntityTag::parse(value.as_bytes()));
            let is_named = |candidate: &Representation<'_, _, _>| {
                let ours = &candidate.head.validators;
                ours.etag.as_ref().zip(tag.as_ref()).is_some_and(|(own, tag)| own.strong_eq(tag))
                    || is_named_by_if_match(headers, ours)
            };
            if accepted.accepts_identity() && is_named(&identity) {
                return Some(identity);
            }
            let wanted = Coding::ALL.into_iter().filter(|coding| accepted.accepts(*coding));
            if let Some(selected) = wanted.filter_map(coded).find(is_named) {
                return Some(selected);
            }
        }
        if if_range.is_none() && accepted.accepts_identity() {
            return Some(identity);
        }
    }
    queue_encoding(
        core,
        settings,
        encodings,
        choose_encoding(accepted, allowed_codings(settings, headers)),
    );
    let available = allowed_codings(settings, headers)
        .filter(|coding| encodings.bodies().get(*coding).is_some());
    let selected = match choose_encoding(accepted, available) {
        EncodingChoice::Identity => identity,
        EncodingChoice::Coded(coding) => coded(coding).unwrap_or(identity),
        EncodingChoice::NotAcceptable => return None,
    };
    Some(Representation { allows_ranges: !has_date_if_range(headers), ..selected })
}

/// The encodings allowed for a request: none if it forbids transformations.
fn allowed_codings(
    settings: &CompressionSettings,
    request: &HeaderMap,
) -> impl Iterator<Item = Coding> {
    let forbidden = forbids_transformation(request, &header::CACHE_CONTROL);
    settings.codings.iter().copied().filter(move |_| !forbidden)
}

fn queue_encoding(
    core: &Core,
    settings: &CompressionSettings,
    encodings: &Encodings<StoredBody>,
    choice: EncodingChoice,
) {
    if let EncodingChoice::Coded(coding) = choice
        && encodings.bodies().get(coding).is_none()
    {
        core.edge.compressor.schedule(encodings.bodies(), coding, settings.levels);
    }
}

/// Whether `If-Range` is present and is anything other than a single entity tag.
fn has_date_if_range(request: &HeaderMap) -> bool {
    let value = request.get(header::IF_RANGE);
    value.is_some_and(|value| EntityTag::parse(value.as_bytes()).is_none())
}
