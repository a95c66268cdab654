//! Caches recently verified credentials, so that their next request needs no password hashing.
//!
//! # Invariants
//! - An entry is a keyed digest of user, password and hash. So a changed hash takes effect
//!   immediately, and a memory dump does not help guessing without the key, which is generated at
//!   each start.
//! - The number of entries is limited. A full table evicts its least recently used entry.

use std::collections::HashMap;
use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use parking_lot::{Mutex, MutexGuard};

use crate::basic_auth::Credentials;

/// Number of shards, each with its own lock, because all cores use the cache.
const SHARDS: usize = 16;

/// Recently verified credentials.
pub struct CredentialCache {
    key: hmac::Key,
    shards: [Mutex<HashMap<CredentialDigest, Duration>>; SHARDS],
    /// Max entries in each shard.
    capacity: usize,
    idle: Duration,
}

/// The cache key: a keyed digest of credentials and their password hash.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CredentialDigest([u8; 32]);

impl CredentialCache {
    /// Holds up to `capacity` credentials, each until it has been unused for `idle`. `secret` must
    /// be random.
    pub fn new(secret: &[u8; 32], capacity: usize, idle: Duration) -> Self {
        let key = hmac::Key::new(HMAC_SHA256, secret);
        Self { key, shards: Default::default(), capacity: capacity.div_ceil(SHARDS), idle }
    }

    /// The cache key of `credentials` for as long as their user has this hash.
    pub fn digest(&self, credentials: &Credentials, hash: &str) -> CredentialDigest {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [credentials.user.as_bytes(), &credentials.password, hash.as_bytes()] {
            // The length prefix keeps the boundaries between the parts unambiguous.
            context.update(&part.len().to_le_bytes());
            context.update(part);
        }
        let tag = context.sign();
        CredentialDigest(tag.as_ref().first_chunk().copied().unwrap_or_default())
    }

    /// Whether the credentials are cached. A hit resets their idle time. `now` is relative to any
    /// fixed start.
    pub fn contains(&self, digest: &CredentialDigest, now: Duration) -> bool {
        let mut shard = self.shard(digest);
        let Some(used_at) = shard.get_mut(digest) else { return false };
        let is_valid = now.saturating_sub(*used_at) < self.idle;
        if is_valid {
            *used_at = now;
        } else {
            shard.remove(digest);
        }
        is_valid
    }

    /// Caches verified credentials.
    pub fn insert(&self, digest: CredentialDigest, now: Duration) {
        let mut shard = self.shard(&digest);
        if shard.len() >= self.capacity && !shard.contains_key(&digest) {
            shard.retain(|_, used_at| now.saturating_sub(*used_at) < self.idle);
        }
        if shard.len() >= self.capacity
            && !shard.contains_key(&digest)
            && let Some(oldest) =
                shard.iter().min_by_key(|(_, used_at)| **used_at).map(|(digest, _)| *digest)
        {
            shard.remove(&oldest);
        }
        shard.insert(digest, now);
    }

    fn shard(
        &self,
        CredentialDigest([first, ..]): &CredentialDigest,
    ) -> MutexGuard<'_, HashMap<CredentialDigest, Duration>> {
        let [zeroth, ..] = &self.shards;
        let shard = self.shards.get(usize::from(*first) % SHARDS).unwrap_or(zeroth);
        shard.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_secs(60);

    fn credentials(user: &str, password: &str) -> Credentials {
        Credentials { user: user.to_owned(), password: password.into() }
    }

    #[test]
    fn another_hash_takes_effect_at_once() {
        let (table, now) = (CredentialCache::new(&[7; 32], 100, IDLE), Duration::ZERO);
        let anna = credentials("anna", "geheim");
        table.insert(table.digest(&anna, "$old"), now);
        assert!(table.contains(&table.digest(&anna, "$old"), now));
        assert!(!table.contains(&table.digest(&anna, "$new"), now));
        for other in [credentials("anna", "geheim$"), credentials("annag", "eheim")] {
            assert!(!table.contains(&table.digest(&other, "$old"), now));
        }
        let elsewhere = CredentialCache::new(&[8; 32], 100, IDLE);
        assert!(elsewhere.digest(&anna, "$old") != table.digest(&anna, "$old"));
    }

    #[test]
    fn forgets_what_is_idle() {
        let (table, began) = (CredentialCache::new(&[7; 32], 100, IDLE), Duration::ZERO);
        let mark = table.digest(&credentials("anna", "geheim"), "$");
        table.insert(mark, began);
        assert!(table.contains(&mark, began + IDLE / 2));
        assert!(table.contains(&mark, began + IDLE), "its use has renewed it");
        assert!(!table.contains(&mark, began + IDLE * 2));
        assert!(!table.contains(&mark, began + IDLE), "it is gone");
    }

    #[test]
    fn keeps_the_last_used_of_ten_times_its_capacity() {
        let most = 160;
        let (table, began) = (CredentialCache::new(&[7; 32], most, IDLE), Duration::ZERO);
        let marks: Vec<CredentialDigest> = (0..10 * most)
            .map(|user| table.digest(&credentials(&user.to_string(), "x"), "$"))
            .collect();
        for (moment, mark) in marks.iter().enumerate() {
            table.insert(*mark, began + Duration::from_micros(moment as u64));
        }
        let held: usize = (0..SHARDS).map(|at| table.shards[at].lock().len()).sum();
        assert!(held <= most, "{held}");
        assert!(table.contains(marks.last().unwrap(), began + Duration::from_secs(1)));
        assert!(!table.contains(&marks[0], began + Duration::from_secs(1)));
    }
}
