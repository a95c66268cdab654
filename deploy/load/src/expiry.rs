//! Adds TTLs to a simulated cache: a request is a hit if its object is stored and still fresh.
//!
//! # Invariants
//! - As at an edge, an expired object stays stored and is revalidated. So TTLs never change what a
//!   policy evicts.
//! - Objects do not change: a revalidation is a request to the origin, but transfers no body.

use crate::policies::cache::Cache;

/// How a cache may reuse an object. Times are in seconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Reuse {
    pub(crate) is_cacheable: bool,
    pub(crate) ttl: f64,
    pub(crate) stale_while_revalidate: f64,
}

impl Reuse {
    pub(crate) const FOREVER: Self =
        Self { is_cacheable: true, ttl: f64::INFINITY, stale_while_revalidate: 0.0 };
    pub(crate) const NEVER: Self = Self { is_cacheable: false, ..Self::FOREVER };
}

/// What a cache does with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Hit,
    /// Expired, and served while the cache revalidates it.
    Stale,
    /// Expired, and the client waits for the revalidation.
    Expired,
    First,
    /// Evicted, or not admitted.
    Evicted,
    Uncacheable,
}

/// A cache that knows the age of its objects.
pub(crate) struct ExpiringCache<'a> {
    cache: Box<dyn Cache + 'a>,
    reuse: &'a [Reuse],
    /// When the origin last sent or confirmed each object.
    fetched: Vec<Option<f64>>,
}

impl<'a> ExpiringCache<'a> {
    pub(crate) fn new(cache: Box<dyn Cache + 'a>, reuse: &'a [Reuse]) -> Self {
        Self { cache, reuse, fetched: vec![None; reuse.len()] }
    }

    pub(crate) fn request(&mut self, object: u32, now: f64) -> Outcome {
        let reuse = self.reuse.get(object as usize).filter(|reuse| reuse.is_cacheable);
        let Some((reuse, fetched)) = reuse.zip(self.fetched.get_mut(object as usize)) else {
            return Outcome::Uncacheable;
        };
        let is_stored = self.cache.ask(object);
        let outcome = match fetched.map(|fetched| now - fetched) {
            None => Outcome::First,
            Some(_) if !is_stored => Outcome::Evicted,
            Some(age) if age < reuse.ttl => return Outcome::Hit,
            Some(age) if age < reuse.ttl + reuse.stale_while_revalidate => Outcome::Stale,
            Some(_) => Outcome::Expired,
        };
        *fetched = Some(now);
        outcome
    }

    /// Gives an object the age that it has at `shield`, as the `Age` header does.
    pub(crate) fn copy_age(&mut self, shield: &Self, object: u32) {
        let at = object as usize;
        if let Some((own, theirs)) = self.fetched.get_mut(at).zip(shield.fetched.get(at)) {
            *own = *theirs;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Evicted, Expired, First, Hit, Stale, Uncacheable};
    use super::{ExpiringCache, Reuse};
    use crate::policies::Policy;

    #[test]
    fn each_request_has_one_outcome() {
        let minute = Reuse { ttl: 60.0, stale_while_revalidate: 10.0, ..Reuse::FOREVER };
        let reuse = [minute, Reuse::NEVER, Reuse::FOREVER];
        let mut cache = ExpiringCache::new(Policy::Lru.cache(1, &[1; 3]), &reuse);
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
