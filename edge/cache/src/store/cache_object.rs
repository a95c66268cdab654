//! One stored response: its head, body, compressed encodings and purge mark.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use http::HeaderMap;
use meridian_edge_semantics::dictionary::USE_AS_DICTIONARY;
use meridian_edge_semantics::partial::may_combine;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::validate::Validators;

use crate::purge::epochs::PurgeMark;
use crate::store::body::StoredBody;
use crate::store::encodings::{EncodedBodies, Encodings};
use crate::store::header_lines::{HeaderLines, intern_head};
use crate::store::key::{CacheKey, is_subkey};
use crate::store::lower_tier::CopyState;

/// Memory of a stored response in addition to its bytes: the structures here and those of the
/// table.
const OVERHEAD: usize = 340;

/// A response that replaces a popular one is written to the lower tier immediately if it is fresh
/// for longer than this, or small. Others are written when they are evicted, which saves writes.
const LONG_TTL: Duration = Duration::from_secs(60);
pub(super) const SMALL_WEIGHT: u32 = 64 << 10;
/// Max body size of a last-resort copy that is cached only for an outage, or written to disk early
/// for one.
pub const MAX_LAST_RESORT_SIZE: u64 = 8 << 20;

/// A stored response. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CacheObject(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    head: StoredHead<HeaderLines>,
    body: StoredBody,
    mark: PurgeMark,
    /// Compressed encodings, if the response may be compressed.
    encodings: Option<Box<Encodings<StoredBody>>>,
    is_dictionary: bool,
    /// A [`CopyState`].
    copy_state: AtomicU8,
    /// See [`crate::store::withdrawal`].
    is_withdrawn: AtomicBool,
    weight: u32,
}

impl AsRef<StoredHead<HeaderLines>> for CacheObject {
    fn as_ref(&self) -> &StoredHead<HeaderLines> {
        &self.0.head
    }
}

impl CacheObject {
    /// Creates a response that will not be cached. For one that will, use
    /// [`crate::store::commit::NewEntry`].
    ///
    /// `surrogate` holds the headers `Surrogate-Key`, `Cache-Tag` and `Surrogate-Control`, which
    /// are not sent to clients.
    pub fn new(
        key: &CacheKey,
        head: &StoredHead,
        surrogate: &HeaderMap,
        body: StoredBody,
        mark: PurgeMark,
    ) -> Self {
        let head = head
            .clone_with_headers(|headers| HeaderLines::from_maps(key.as_str(), headers, surrogate));
        Self::from_parts(head, body, mark)
    }

    pub(crate) fn from_parts(
        mut head: StoredHead<HeaderLines>,
        body: StoredBody,
        mark: PurgeMark,
    ) -> Self {
        let head_weight = intern_head(&mut head) + mark.tags().weight();
        let bytes = OVERHEAD + head_weight + usize::try_from(body.weight()).unwrap_or(usize::MAX);
        let weight = u32::try_from(bytes).unwrap_or(u32::MAX);
        let copy_state = AtomicU8::new(CopyState::Missing as u8);
        Self(Arc::new(Inner {
            head,
            body,
            mark,
            encodings: None,
            is_dictionary: false,
            copy_state,
            is_withdrawn: AtomicBool::new(false),
            weight,
        }))
    }

    /// Adds the encodings. Call it before the response is shared.
    pub fn with_encodings(mut self, encodings: Option<Encodings<StoredBody>>) -> Self {
        if let Some(inner) = Arc::get_mut(&mut self.0) {
            inner.is_dictionary =
                encodings.is_some() && inner.head.headers.contains(&USE_AS_DICTIONARY);
            inner.encodings = encodings.map(Box::new);
        }
        self
    }

    /// A copy of the response with `change` applied to its head.
    fn with_head(&self, change: impl FnOnce(&mut StoredHead<HeaderLines>)) -> Self {
        let mut head = self.head().clone();
        change(&mut head);
        let mark = PurgeMark::new(self.mark().stamp(), self.mark().tags().clone());
        let changed = Self::from_parts(head, self.body().clone(), mark);
        changed.0.is_withdrawn.store(self.is_withdrawn(), Ordering::Relaxed);
        changed.with_encodings(self.encodings().map(Encodings::for_new_head))
    }

    /// The response as if it had arrived `age` earlier.
    pub(crate) fn with_added_age(&self, age: Duration) -> Self {
        self.with_head(|head| head.initial_age = head.initial_age.get().saturating_add(age).into())
    }

    /// The response after a soft purge: its lifetime is over, but stale use is still allowed.
    pub(crate) fn to_outdated(&self, now: Now) -> Self {
        let outdated = self.with_head(|head| head.end_lifetime(now));
        if self.copy_state() != CopyState::Missing {
            outdated.set_copy_state(CopyState::Stale);
        }
        outdated
    }

    /// The response after a newer, uncached one has superseded it: it is served only on errors.
    /// `None` if it is already in that state.
    pub(super) fn to_superseded(&self, now: Now) -> Option<Self> {
        // The new object starts as `CopyState::Missing`, so the disk replaces or drops its record.
        self.head().is_latest().then(|| self.with_head(|head| head.supersede(now)))
    }

    /// A copy that must be validated before any use. Requests get it in place of a withdrawn
    /// response.
    #[cold]
    pub(super) fn for_validation_only(&self) -> Self {
        self.with_head(StoredHead::withhold)
    }

    pub fn is_withdrawn(&self) -> bool {
        self.0.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Sets the flag in place, so requests that already hold the response see the change.
    pub(super) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.0.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        self.set_copy_state(CopyState::Missing);
    }

    /// Marks this as a refresh of `previous`, with a new head. The old copy on disk can stay if it
    /// is stale by now, has the same `Vary` and tags, and allows no more stale use than this one.
    pub(crate) fn mark_refresh_of(self, previous: &Self, now: Now) -> Self {
        let old = previous.head();
        let is_compatible = old.is_as_strict_as(self.head())
            && previous.mark().tags() == self.mark().tags()
            && !previous.is_due_for_disk(now);
        if previous.copy_state() != CopyState::Missing && old.ttl(now) <= 0 && is_compatible {
            self.set_copy_state(CopyState::Stale);
        }
        self
    }

    /// Whether a last-resort copy must be rewritten to disk. Its record ages even while 304s
    /// confirm it, so it is rewritten once in each tenth of its `last_resort` time.
    fn is_due_for_disk(&self, now: Now) -> bool {
        let period = self.head().last_resort_limit().as_millis() / 10;
        let wall = now.wall.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let resident = now.mono.saturating_duration_since(self.head().arrived).as_millis();
        self.is_small_last_resort()
            && wall.checked_rem(period).is_none_or(|elapsed| elapsed < resident)
    }

    fn is_small_last_resort(&self) -> bool {
        self.head().has_last_resort() && self.body().len() <= MAX_LAST_RESORT_SIZE
    }

    /// The state of its copy in the lower tier.
    pub(crate) fn copy_state(&self) -> CopyState {
        self.0.copy_state.load(Ordering::Relaxed).into()
    }

    pub(crate) fn set_copy_state(&self, copy_state: CopyState) {
        self.0.copy_state.store(copy_state as u8, Ordering::Relaxed);
    }

    pub(super) fn is_write_through(&self) -> bool {
        let head = self.head();
        let min_ttl = LONG_TTL;
        self.weight() <= SMALL_WEIGHT
            || self.is_small_last_resort()
            || is_subkey(self.key()) // a slice outlives the TTL of its head
            || head.lifetime.get().saturating_sub(head.initial_age.get()) > min_ttl
    }

    pub fn key(&self) -> &str {
        str::from_utf8(self.head().headers.key()).unwrap_or_default()
    }

    pub fn mark(&self) -> &PurgeMark {
        &self.0.mark
    }

    pub fn head(&self) -> &StoredHead<HeaderLines> {
        &self.0.head
    }

    /// Whether bytes of a file with these validators and this length belong to this file.
    pub fn is_same_version(&self, validators: &Validators, length: u64) -> bool {
        self.body().len() == length && may_combine(&self.head().validators, validators)
    }

    /// Whether this slice, or head of a sliced file, belongs to the version of `file`.
    pub fn has_version_of(&self, file: &Self) -> bool {
        let head = self.head();
        // Slices that earlier releases wrote to disk lack the length of their file.
        let length = head.headers.parse_content_length().unwrap_or_else(|| file.body().len());
        file.is_same_version(&head.validators, length)
    }

    /// Whether it has a `Content-Length` header.
    pub fn has_content_length(&self) -> bool {
        self.head().headers.has_content_length()
    }

    /// Whether the response may have deltas, and serve as the dictionary for deltas of other
    /// responses.
    pub fn is_dictionary(&self) -> bool {
        self.0.is_dictionary
    }

    pub fn surrogate(&self) -> HeaderMap {
        self.head().headers.surrogate()
    }

    pub fn body(&self) -> &StoredBody {
        &self.0.body
    }

    pub fn encodings(&self) -> Option<&Encodings<StoredBody>> {
        self.0.encodings.as_deref()
    }

    /// The current memory use in bytes, including encodings.
    pub fn weight(&self) -> u32 {
        let Some(encodings) = &self.0.encodings else { return self.0.weight };
        let heads = self.head().headers.max_len() + OVERHEAD;
        let encoded = encodings.bodies().iter().map(|(_, body)| {
            let bytes = usize::try_from(body.length).unwrap_or(usize::MAX);
            u32::try_from(bytes.saturating_add(heads)).unwrap_or(u32::MAX)
        });
        let deltas = u32::try_from(encodings.bodies().deltas_weight()).unwrap_or(u32::MAX);
        encoded.fold(self.0.weight.saturating_add(deltas), u32::saturating_add)
    }

    pub(super) fn has_bodies(&self, bodies: &Arc<EncodedBodies<StoredBody>>) -> bool {
        self.encodings().is_some_and(|encodings| Arc::ptr_eq(encodings.bodies(), bodies))
    }
}

/// The variants that a request can select, and the outage copy.
#[inline]
pub fn split_outage_copy(variants: &[CacheObject]) -> (&[CacheObject], Option<&CacheObject>) {
    match variants {
        [others @ .., last] if last.head().is_outage_copy() => (others, Some(last)),
        all => (all, None),
    }
}
