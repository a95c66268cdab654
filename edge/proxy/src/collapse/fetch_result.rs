//! What a fetch gives to the requests that wait for it. Each result carries all that they need to
//! decide whether it is for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use http::{HeaderMap, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::Tags;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::HeaderLines;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::fallback::FallbackCause;
use meridian_edge_semantics::partial::ContentRange;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::Storable;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::shield_response::ShieldFill;
use parking_lot::Mutex;

use crate::collapse::shared_body::SharedBody;

/// The result of a fetch. Requests that arrive before `shared_until` get a failure too, so that a
/// dead URL costs one attempt instead of one per request.
#[derive(Debug)]
pub(crate) enum FetchResult {
    /// A cacheable response, for each request that it matches.
    Shared(SharedResponse, Provenance),
    /// A response for the leader alone.
    ForLeader(PrivateResponse),
    /// The cached body with the headers of a 304 that may not be cached.
    ValidatedForLeader(CacheObject, Provenance),
    /// A 5xx, which only the leader gets. A follower gets a cached response in its place, or sends
    /// its own request.
    ServerError {
        response: PrivateResponse,
        status: StatusCode,
        cause: FallbackCause,
        shared_until: Option<Instant>,
    },
    /// No usable response.
    Failed { error: Arc<FetchError>, shared_until: Option<Instant> },
    /// The fetch was not needed, or was cancelled. Waiting requests repeat their lookup.
    Retry,
}

impl FetchResult {
    /// Whether a parent has sent a cached response in place of a failure.
    pub(crate) fn is_fallback(&self) -> bool {
        match self {
            Self::Shared(_, provenance) | Self::ValidatedForLeader(_, provenance) => {
                provenance.is_fallback
            }
            Self::ForLeader(response) | Self::ServerError { response, .. } => response.is_fallback,
            Self::Failed { .. } | Self::Retry => false,
        }
    }
}

#[derive(Debug)]
pub(crate) enum SharedResponse {
    /// It arrived complete.
    Complete(CacheObject),
    /// Clients read its body while it arrives.
    Arriving(Arc<ArrivingResponse>),
    /// The cached response, confirmed by a 304.
    Validated(CacheObject),
    /// The head of a file that is cached in slices, and the status of the upstream response.
    Sliced(CacheObject, StatusCode),
}

impl SharedResponse {
    /// Whether it has no TTL, so that each follower needs its own.
    pub(crate) fn needs_own_fetch(&self) -> bool {
        match self {
            Self::Arriving(arriving) => arriving.head.needs_own_fetch(),
            Self::Complete(object) | Self::Validated(object) | Self::Sliced(object, _) => {
                object.head().needs_own_fetch()
            }
        }
    }
}

/// A storable response whose body is still arriving.
#[derive(Debug)]
pub(crate) struct ArrivingResponse {
    pub(crate) head: Storable,
    pub(crate) tags: Tags,
    pub(crate) surrogate: HeaderMap, // for other edges only
    pub(crate) body: Arc<SharedBody>,
    /// Length of the arriving body, if the origin states it.
    pub(crate) length: Option<u64>,
    /// The arriving part, if it is not the complete response of `head`.
    pub(crate) part: Option<ContentRange>,
    /// Whether the edge will also serve it in other encodings.
    pub(crate) has_encodings: bool,
    /// The headers as they will be stored, if already known.
    pub(crate) header_lines: Option<HeaderLines>,
}

impl ArrivingResponse {
    /// Whether a client that needs its own fetch saves the download by waiting until this one is
    /// cached, and revalidating it.
    pub(crate) fn is_worth_revalidating(&self) -> bool {
        self.length.is_some()
            && self.part.is_none()
            && !self.head.validators.is_empty()
            && !self.body.is_spilled()
    }
}

/// What a response's head does not show: how it came about, and whether this edge keeps it.
#[derive(Debug, Clone)]
pub(crate) struct Provenance {
    /// Number of purges that it reflects: those before its fetch, or fewer if a shield had it cached.
    pub(crate) fill_stamp: u64,
    /// A parent has sent it in place of a failure.
    pub(crate) is_fallback: bool,
    pub(crate) storage: Storage,
    /// The headers that only the leader gets.
    pub(crate) personal_headers: Option<Box<HeaderMap>>,
    /// `Vary` of the cached response that the leader's request selected.
    leader_vary: Option<Vary>,
}

/// Whether the body of a response enters this edge's cache.
#[derive(Debug, Clone)]
pub(crate) enum Storage {
    Stored,
    /// It only goes to the waiting requests, because its owner has it.
    AtOwner,
    /// Only if a guest check has set this flag by the end of the body.
    IfProven(Arc<AtomicBool>),
    Forbidden(NotStored),
}

impl Provenance {
    /// For the response to a request that was forwarded as `forward` after `stamp` purges. `fill`:
    /// set if it came through a shield.
    pub(crate) fn new(
        stamp: u64,
        forward: &Forward<CacheObject>,
        fill: Option<ShieldFill>,
    ) -> Self {
        Self {
            fill_stamp: fill.map_or(stamp, |fill| stamp.min(fill.stamp())),
            is_fallback: fill.is_some_and(|fill| fill.is_fallback),
            storage: Storage::Stored,
            personal_headers: None,
            leader_vary: find_selected_vary(forward).cloned(),
        }
    }

    pub(crate) fn is_stored(&self) -> bool {
        match &self.storage {
            Storage::Stored => true,
            Storage::IfProven(is_proven) => is_proven.load(Ordering::Relaxed),
            Storage::AtOwner | Storage::Forbidden(_) => false,
        }
    }

    /// Why the response is for the leader alone, if it is.
    pub(crate) fn private_reason(&self) -> Option<NotStored> {
        if let Storage::Forbidden(reason) = self.storage { Some(reason) } else { None }
    }

    /// Whether a response with `vary` can also serve a request with these headers. A response
    /// without `Vary` cannot if the store has one whose `Vary` selects this request but not the
    /// leader's: upstream would probably respond differently to this request.
    pub(crate) fn can_serve(
        &self,
        vary: &Vary,
        request: &HeaderMap,
        forward: &Forward<CacheObject>,
    ) -> bool {
        let selected = find_selected_vary(forward);
        vary.matches(request)
            && (!vary.is_empty() || selected.is_none() || selected == self.leader_vary.as_ref())
    }
}

/// `Vary` of the cached response that the request selected.
fn find_selected_vary(forward: &Forward<CacheObject>) -> Option<&Vary> {
    let stored = forward.validate.as_ref().or(forward.stale.as_ref())?;
    Some(&stored.head().vary).filter(|vary| !vary.is_empty())
}

/// A response that one request may take. The default is empty: the leader has to ask again.
#[derive(Debug, Default)]
pub(crate) struct PrivateResponse {
    response: Mutex<Option<Response<UpstreamBody>>>,
    /// Why it is not cached.
    pub(crate) reason: Option<NotStored>,
    is_fallback: bool,
}

impl PrivateResponse {
    pub(crate) fn new(response: Response<UpstreamBody>, reason: Option<NotStored>) -> Self {
        let is_fallback = ShieldFill::from_response(&response).is_some_and(|fill| fill.is_fallback);
        Self { response: Mutex::new(Some(response)), reason, is_fallback }
    }

    pub(crate) fn take(&self) -> Option<Response<UpstreamBody>> {
        self.response.lock().take()
    }
}
