//! Remembers when each problem was first seen, as nodes report only the present. No I/O.

use std::collections::{BTreeMap, BTreeSet};

/// A problem that is missing for less than this, in seconds, has not ended: a poll may have failed.
const GRACE: u64 = 3;
/// After a longer pause between observations, the start of a new problem is not known.
const MAX_PAUSE: u64 = 15;

/// The code and the subject of a problem.
pub(super) type Key = (String, String);

/// The start of a problem, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Onset {
    pub(super) since: u64,
    /// Otherwise it may have started earlier.
    pub(super) is_exact: bool,
}

#[derive(Debug, Default)]
pub(super) struct Onsets {
    /// Each with the time when it was last seen.
    known: BTreeMap<Key, (Onset, u64)>,
    current: BTreeSet<Key>,
    watched_since: u64,
    observed_at: u64,
    /// Grows whenever the set of problems changes.
    pub(super) generation: u64,
}

impl Onsets {
    pub(super) fn observe(&mut self, keys: BTreeSet<Key>, now: u64) {
        if now.saturating_sub(std::mem::replace(&mut self.observed_at, now)) > MAX_PAUSE {
            self.watched_since = now;
        }
        let onset = Onset { since: now, is_exact: now > self.watched_since + GRACE };
        for key in &keys {
            self.known.entry(key.clone()).or_insert((onset, now)).1 = now;
        }
        self.known.retain(|_, (_, seen)| now < *seen + GRACE);
        self.generation += u64::from(keys != self.current);
        self.current = keys;
    }

    pub(super) fn find(&self, key: &Key) -> Option<Onset> {
        self.known.get(key).map(|(onset, _)| *onset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_keeps_its_start_until_it_ends() {
        let key = Key::default();
        let mut onsets = Onsets::default();
        for (now, is_present, want) in [
            (100, true, Some((100, false))),
            (101, false, Some((100, false))),
            (102, true, Some((100, false))),
            (110, false, None),
            (111, true, Some((111, true))),
        ] {
            onsets.observe(is_present.then(|| key.clone()).into_iter().collect(), now);
            assert_eq!(onsets.find(&key).map(|it| (it.since, it.is_exact)), want, "{now}");
        }
    }
}
