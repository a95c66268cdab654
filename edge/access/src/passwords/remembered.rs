//! Credentials that were right a short time ago: their next request needs no hash.
//!
//! # Invariants
//! - What is kept is a keyed digest of the user, the password and the hash: another hash takes effect at once, and
//!   a copy of the memory does not help to guess without the key, which is made at each start.
//! - The number of entries is limited. Of a full table, the one that was idle for longest leaves.

use std::collections::HashMap;
use std::time::Duration;

use aws_lc_rs::hmac::{self, HMAC_SHA256};
use parking_lot::{Mutex, MutexGuard};

use crate::passwords::Credentials;

/// Parts of the table, each with its own lock: all cores look at it.
const SHARDS: usize = 16;

/// The checked credentials.
pub struct Remembered {
    key: hmac::Key,
    shards: [Mutex<HashMap<Mark, Duration>>; SHARDS],
    /// Entries in each shard.
    most: usize,
    idle: Duration,
}

/// What credentials and their hash are known by.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Mark([u8; 32]);

impl Remembered {
    /// For `most` credentials, each until it was not used for the time `idle`. `secret` is random.
    pub fn new(secret: &[u8; 32], most: usize, idle: Duration) -> Self {
        let key = hmac::Key::new(HMAC_SHA256, secret);
        Self { key, shards: Default::default(), most: most.div_ceil(SHARDS), idle }
    }

    /// What `credentials` are known by, as long as their user has this hash.
    pub fn mark(&self, credentials: &Credentials, hash: &str) -> Mark {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [credentials.user.as_bytes(), &credentials.password, hash.as_bytes()] {
            context.update(&part.len().to_le_bytes());
            context.update(part);
        }
        let digest = context.sign();
        Mark(digest.as_ref().first_chunk().copied().unwrap_or_default())
    }

    /// Whether they were right. Then they are kept for longer. `now`: since any moment.
    pub fn knows(&self, mark: &Mark, now: Duration) -> bool {
        let mut shard = self.shard(mark);
        let Some(used) = shard.get_mut(mark) else { return false };
        let is_known = now.saturating_sub(*used) < self.idle;
        if is_known {
            *used = now;
        } else {
            shard.remove(mark);
        }
        is_known
    }

    /// Keeps credentials that are right.
    pub fn keep(&self, mark: Mark, now: Duration) {
        let mut shard = self.shard(&mark);
        if shard.len() >= self.most && !shard.contains_key(&mark) {
            shard.retain(|_, used| now.saturating_sub(*used) < self.idle);
        }
        if shard.len() >= self.most
            && !shard.contains_key(&mark)
            && let Some(oldest) = shard.iter().min_by_key(|(_, used)| **used).map(|(mark, _)| *mark)
        {
            shard.remove(&oldest);
        }
        shard.insert(mark, now);
    }

    fn shard(&self, Mark([first, ..]): &Mark) -> MutexGuard<'_, HashMap<Mark, Duration>> {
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
        let (table, now) = (Remembered::new(&[7; 32], 100, IDLE), Duration::ZERO);
        let anna = credentials("anna", "geheim");
        table.keep(table.mark(&anna, "$old"), now);
        assert!(table.knows(&table.mark(&anna, "$old"), now));
        assert!(!table.knows(&table.mark(&anna, "$new"), now));
        for other in [credentials("anna", "geheim$"), credentials("annag", "eheim")] {
            assert!(!table.knows(&table.mark(&other, "$old"), now));
        }
        let elsewhere = Remembered::new(&[8; 32], 100, IDLE);
        assert!(elsewhere.mark(&anna, "$old") != table.mark(&anna, "$old"));
    }

    #[test]
    fn forgets_what_is_idle() {
        let (table, began) = (Remembered::new(&[7; 32], 100, IDLE), Duration::ZERO);
        let mark = table.mark(&credentials("anna", "geheim"), "$");
        table.keep(mark, began);
        assert!(table.knows(&mark, began + IDLE / 2));
        assert!(table.knows(&mark, began + IDLE), "its use has renewed it");
        assert!(!table.knows(&mark, began + IDLE * 2));
        assert!(!table.knows(&mark, began + IDLE), "it is gone");
    }

    #[test]
    fn keeps_the_last_used_of_ten_times_its_capacity() {
        let most = 160;
        let (table, began) = (Remembered::new(&[7; 32], most, IDLE), Duration::ZERO);
        let marks: Vec<Mark> = (0..10 * most)
            .map(|user| table.mark(&credentials(&user.to_string(), "x"), "$"))
            .collect();
        for (moment, mark) in marks.iter().enumerate() {
            table.keep(*mark, began + Duration::from_micros(moment as u64));
        }
        let held: usize = (0..SHARDS).map(|at| table.shards[at].lock().len()).sum();
        assert!(held <= most, "{held}");
        assert!(table.knows(marks.last().unwrap(), began + Duration::from_secs(1)));
        assert!(!table.knows(&marks[0], began + Duration::from_secs(1)));
    }
}
