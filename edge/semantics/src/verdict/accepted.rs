//! A head that [`judge`](super::judge) has accepted. Its methods can restrict its use, but never
//! give it to more clients.

use std::borrow::Borrow;
use std::ops::Deref;
use std::time::{Duration, Instant};

use http::HeaderMap;

use crate::cache_meta::{Audience, Delay, LastResort, Spread};
use crate::header_edits::RuleEdits;
use crate::stored::{HeadMut, StoredHead};
use crate::vary::Vary;

/// A head that may be cached. `F` holds its headers.
#[derive(Clone, Debug)]
pub struct Storable<F = HeaderMap>(pub(super) StoredHead<F>);

/// A [`Storable`] whose headers are `None` if they will be cached exactly as received.
pub type Draft = Storable<Option<HeaderMap>>;

/// How long past its lifetime a response may be served, as in [`crate::cache_meta::CacheMeta`].
#[derive(Clone, Copy, Debug)]
pub struct StaleUse {
    pub while_revalidate: Duration,
    pub if_error: Duration,
    pub if_disconnected: Duration,
}

impl<F> Deref for Storable<F> {
    type Target = StoredHead<F>;

    fn deref(&self) -> &StoredHead<F> {
        &self.0
    }
}

impl<F> Borrow<StoredHead<F>> for Storable<F> {
    fn borrow(&self) -> &StoredHead<F> {
        &self.0
    }
}

impl<F> Storable<F> {
    /// Converts the headers to another representation.
    pub fn map_headers<G>(self, convert: impl FnOnce(F) -> G) -> Storable<G> {
        Storable(self.0.map_headers(convert))
    }

    pub fn into_head(self) -> StoredHead<F> {
        self.0
    }

    pub fn limit_audience(&mut self, max: Audience) {
        self.0.limit_audience(max);
    }

    pub fn limit_lifetime(&mut self, max: Duration) {
        self.0.lifetime = self.lifetime.min(max.into());
    }

    pub fn limit_stale_use(&mut self, max: StaleUse) {
        let head = &mut self.0;
        head.stale_while_revalidate = head.stale_while_revalidate.min(max.while_revalidate.into());
        head.stale_if_error = head.stale_if_error.min(max.if_error.into());
        head.stale_if_disconnected = head.stale_if_disconnected.min(max.if_disconnected.into());
    }

    pub fn require_validation(&mut self) {
        self.0.require_validation();
    }

    pub fn forbid_last_resort(&mut self) {
        self.0.last_resort = LastResort::Never;
    }

    pub fn keep_in_memory(&mut self) {
        self.0.spread = self.spread.max(Spread::MemoryOnly);
    }

    pub fn mark_user_headers(&mut self) {
        self.0.has_user_headers = true;
    }

    /// See [`StoredHead::require_guest`].
    pub fn require_guest(&mut self) -> Option<()> {
        self.0.require_guest()
    }

    pub fn mark_hot_copy(&mut self) {
        self.0.is_hot_copy = true;
    }

    pub fn mark_superseded(&mut self) {
        self.0.is_superseded = true;
    }

    /// For a response that first arrived at another edge.
    pub fn set_arrival(&mut self, arrived: Instant, initial_age: Duration) {
        self.0.arrived = arrived;
        self.0.initial_age = initial_age.into();
        self.assume_slow_origin();
    }

    /// For a response from another edge, whose age includes the time that the origin took.
    pub fn assume_slow_origin(&mut self) {
        self.0.delay = Delay::new(self.initial_age.get());
    }

    /// For a response whose `Vary` header does not show what selects it, such as a slice.
    pub fn set_vary(&mut self, vary: Vary) {
        self.0.vary = vary;
    }
}

impl Storable {
    pub fn edit(&mut self) -> HeadMut<'_> {
        self.0.edit()
    }

    /// Applies the changes of site rules.
    pub fn apply_edits(&mut self, edits: &RuleEdits) {
        self.0.apply_edits(edits);
    }
}

impl Draft {
    /// Converts it to a `Storable` with headers. `received` supplies the judged headers if they
    /// were left unchanged.
    pub fn finish(self, received: impl FnOnce() -> HeaderMap) -> Storable {
        Storable(self.0.finish(received))
    }
}
