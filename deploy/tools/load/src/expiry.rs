//! Adds TTLs to a simulated cache: a request is a hit if its object is cached and still fresh.
//!
//! # Invariants
//! - As at an edge, an expired object stays cached and is revalidated. So TTLs never change what a
//!   policy evicts, except that an object without any caching header is not cached.
//! - Objects change only when they are invalidated: a revalidation is a request to the origin, but
//!   transfers no body.

use crate::policies::cache::Cache;

/// The cacheability and TTL of an object. Times are in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Freshness {
    pub(crate) is_cacheable: bool,
    pub(crate) ttl: f64,
    pub(crate) stale_while_revalidate: f64,
    /// For a slice, its file: all slices have the age of that.
    pub(crate) file: Option<u32>,
    /// It is a part of `file` that was fetched alone, and has its own age.
    pub(crate) is_seek: bool,
    /// Neither the origin nor the site is known to give it a TTL, or the origin a validator.
    pub(crate) lacks_headers: bool,
}

impl Freshness {
    pub(crate) const FOREVER: Self = Self {
        is_cacheable: true,
        ttl: f64::INFINITY,
        stale_while_revalidate: 0.0,
        file: None,
        is_seek: false,
        lacks_headers: false,
    };
    pub(crate) const NEVER: Self = Self { is_cacheable: false, ..Self::FOREVER };

    pub(crate) fn is_stored(&self) -> bool {
        self.is_cacheable && (self.ttl > 0.0 || !self.lacks_headers)
    }
}

/// The outcome of a simulated request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheOutcome {
    Hit,
    /// Expired, and served while the cache revalidates it.
    Stale,
    /// Expired, and the client waits for the revalidation.
    Expired,
    First,
    /// Evicted, or not admitted.
    Evicted,
    /// The first request after a POST or another write.
    Invalidated,
    Uncacheable,
}

/// The fetch time of an invalidated object.
const INVALIDATED: f64 = f64::NEG_INFINITY;

/// A cache that tracks the age of its objects.
pub(crate) struct ExpiringCache<'a> {
    cache: Box<dyn Cache + 'a>,
    ages: Ages<'a>,
}

impl<'a> ExpiringCache<'a> {
    pub(crate) fn new(cache: Box<dyn Cache + 'a>, freshness: &'a [Freshness]) -> Self {
        Self { cache, ages: Ages::new(freshness) }
    }

    pub(crate) fn request(&mut self, object: u32, now: f64) -> CacheOutcome {
        self.ages.request(object, now, || self.cache.access(object))
    }

    /// Like `request`, for an object that another edge owns.
    pub(crate) fn request_copy(&mut self, object: u32, now: f64) -> CacheOutcome {
        self.ages.request(object, now, || self.cache.access_copy(object))
    }

    pub(crate) fn invalidate(&mut self, object: u32) {
        self.ages.invalidate(object);
    }

    pub(crate) fn contains(&self, object: u32) -> bool {
        self.cache.contains(object)
    }

    /// Copies the object's age from `upstream`, as the `Age` header would.
    pub(crate) fn copy_age(&mut self, upstream: &ExpiringCache<'_>, object: u32) {
        let file = self.ages.freshness.get(object as usize).and_then(|freshness| freshness.file);
        for object in file.into_iter().chain([object]) {
            self.ages.set_fetch_time(
                object,
                upstream.ages.fetched_at.get(object as usize).copied().flatten(),
            );
        }
    }
}

/// The ages of the objects at one cache.
pub(crate) struct Ages<'a> {
    freshness: &'a [Freshness],
    /// When the origin last sent or revalidated each object.
    fetched_at: Vec<Option<f64>>,
}

impl<'a> Ages<'a> {
    pub(crate) fn new(freshness: &'a [Freshness]) -> Self {
        Self { freshness, fetched_at: vec![None; freshness.len()] }
    }

    pub(crate) fn invalidate(&mut self, object: u32) {
        if let Some(Some(fetched_at)) = self.fetched_at.get_mut(object as usize) {
            *fetched_at = INVALIDATED;
        }
    }

    /// `access` looks the object up in the cache. It is called only for cacheable objects.
    pub(crate) fn request(
        &mut self,
        object: u32,
        now: f64,
        access: impl FnOnce() -> bool,
    ) -> CacheOutcome {
        let freshness =
            self.freshness.get(object as usize).filter(|freshness| freshness.is_stored());
        let Some(freshness) = freshness else { return CacheOutcome::Uncacheable };
        let is_cached = access();
        let file = freshness.file.filter(|_| !freshness.is_seek).unwrap_or(object);
        let fetched_at = |object: u32| self.fetched_at.get(object as usize).copied().flatten();
        let own = fetched_at(object);
        let age = fetched_at(file).map(|fetched_at| now - fetched_at);
        let outcome = match own.and(age) {
            None => CacheOutcome::First,
            Some(_) if own == Some(INVALIDATED) => CacheOutcome::Invalidated,
            Some(_) if !is_cached => CacheOutcome::Evicted,
            Some(age) if age < freshness.ttl => return CacheOutcome::Hit,
            Some(age) if age < freshness.ttl + freshness.stale_while_revalidate => {
                CacheOutcome::Stale
            }
            Some(_) => CacheOutcome::Expired,
        };
        self.set_fetch_time(object, Some(now));
        // A further slice does not renew a fresh file.
        if age.is_none_or(|age| age >= freshness.ttl) {
            self.set_fetch_time(file, Some(now));
        }
        outcome
    }

    fn set_fetch_time(&mut self, object: u32, time: Option<f64>) {
        if let Some(fetched_at) = self.fetched_at.get_mut(object as usize) {
            *fetched_at = time;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CacheOutcome::{Evicted, Expired, First, Hit, Stale, Uncacheable};
    use super::{ExpiringCache, Freshness};
    use crate::policies::Policy;

    #[test]
    fn each_request_has_one_outcome() {
        let minute = Freshness { ttl: 60.0, stale_while_revalidate: 10.0, ..Freshness::FOREVER };
        let reuse = [minute, Freshness::NEVER, Freshness::FOREVER];
        let mut cache = ExpiringCache::new(Policy::Lru.build_cache(1, &[1; 3]), &reuse);
        let rows = [
            (0, 0.0, First),
            (1, 1.0, Uncacheable),
            (0, 59.0, Hit), // the uncacheable object took no memory
            (0, 60.0, Stale),
            (0, 119.0, Hit),
            (0, 130.0, Expired),
            (2, 131.0, First),
            (0, 132.0, Evicted),
            (0, 191.0, Hit),
        ];
        for (object, now, want) in rows {
            assert_eq!(cache.request(object, now), want, "at {now}");
        }
    }
}
