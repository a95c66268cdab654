//! Configuration registers: keys, values, revisions. Pure state.
//!
//! # Invariants
//! - The revision is the number of the entry that wrote the value, so that no two values of a key
//!   share one.
//! - A deleted register keeps its revision as a tombstone, so that edges learn of the deletion. At
//!   the limit, the oldest tombstone is evicted first.
//! - The tombstone of an ACME challenge is evicted by the next new register, even below the limit:
//!   each ACME order leaves some. Edges learn of the deletion from the log, or drop what a snapshot
//!   does not have.

use std::sync::Arc;

use meridian_control_tls::site_tls::CHALLENGE_PREFIX;

use crate::command::{CommandRejection, Condition, Revision};
use crate::shared_map::SharedMap;
use crate::store::is_sent_to_edges;

/// The registers of a replica. Clones share their entries.
#[derive(Debug, Clone, Default)]
pub struct Registers {
    all: SharedMap<String, Arc<Revision>>,
    /// The keys of deleted registers by revision, so that finding the oldest needs no scan.
    deleted: SharedMap<(u64, String), ()>,
}

impl Registers {
    /// The value of `key`, unless it is deleted.
    pub(crate) fn get_live(&self, key: &str) -> Option<&Arc<Revision>> {
        self.all.get(key).filter(|revision| revision.value.is_some())
    }

    /// Checks whether `key` may change, and returns the tombstone to evict for it, if any.
    pub fn check_change(
        &self,
        key: &str,
        condition: &Condition,
        max: usize,
    ) -> Result<Option<String>, CommandRejection> {
        let found = self.get_live(key).map(|revision| revision.seq);
        let is_met = match (condition, found) {
            (Condition::Any, _) | (Condition::Exists, Some(_)) | (Condition::Absent, None) => true,
            (Condition::Revisions(wanted), Some(found)) => wanted.contains(&found),
            (Condition::Exists | Condition::Revisions(_), None) | (Condition::Absent, Some(_)) => {
                false
            }
        };
        if !is_met {
            return Err(CommandRejection::Conflict { found });
        }
        if self.all.get(key).is_some() {
            return Ok(None);
        }
        // Tombstones of ACME challenges are evicted first, even below the limit.
        let proofs = self.all.iter_from(CHALLENGE_PREFIX);
        let proof = oldest_removed(proofs.take_while(|(key, _)| key.starts_with(CHALLENGE_PREFIX)));
        if proof.is_some() || self.all.len() < max {
            return Ok(proof);
        }
        self.deleted
            .iter()
            .next()
            .map(|((_, key), ())| Some(key.clone()))
            .ok_or(CommandRejection::Full)
    }

    /// Sets a register; also used after a restart.
    pub fn put(&mut self, key: String, revision: Arc<Revision>) {
        self.remove(&key);
        if revision.value.is_none() {
            self.deleted.insert((revision.seq, key.clone()), ());
        }
        self.all.insert(key, revision);
    }

    /// Removes the tombstone of a deleted register.
    pub(crate) fn remove(&mut self, key: &str) {
        if let Some(revision) = self.all.get(key) {
            self.deleted.remove(&(revision.seq, key.to_owned()));
            self.all.remove(key);
        }
    }

    /// Existing registers with this key prefix.
    pub(crate) fn iter_prefix(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = (&String, &Arc<Revision>)> {
        let from = self.all.iter_from(prefix);
        let matching = from.take_while(move |(key, _)| key.starts_with(prefix));
        matching.filter(|(_, revision)| revision.value.is_some())
    }

    /// The registers that are sent to edges and were last changed at or before `upto`.
    pub(crate) fn sites(&self, upto: u64) -> impl Iterator<Item = (&String, &Arc<Revision>)> {
        self.all.iter().filter(move |(key, revision)| is_sent_to_edges(key) && revision.seq <= upto)
    }
}

/// The key of the oldest tombstone among `registers`.
fn oldest_removed<'r>(
    registers: impl Iterator<Item = (&'r String, &'r Arc<Revision>)>,
) -> Option<String> {
    let removed = registers.filter(|(_, revision)| revision.value.is_none());
    removed.min_by_key(|(_, revision)| revision.seq).map(|(key, _)| key.clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::Registers;
    use crate::command::{CommandRejection, Condition, Revision};

    fn put(registers: &mut Registers, key: &str, seq: u64, there: bool) {
        let value = there.then(|| json!(seq));
        registers.put(key.to_owned(), Arc::new(Revision { value, seq }));
    }

    #[test]
    fn checks_conditions_against_the_register() {
        let mut registers = Registers::default();
        put(&mut registers, "a", 3, true);
        put(&mut registers, "gone", 4, false);
        let denied = |found| Err(CommandRejection::Conflict { found });
        let rows = [
            ("a", Condition::Any, Ok(None)),
            ("a", Condition::Exists, Ok(None)),
            ("a", Condition::Absent, denied(Some(3))),
            ("a", Condition::Revisions(vec![1, 3]), Ok(None)),
            ("a", Condition::Revisions(vec![1]), denied(Some(3))),
            ("gone", Condition::Any, Ok(None)),
            ("gone", Condition::Exists, denied(None)),
            ("gone", Condition::Absent, Ok(None)),
            ("gone", Condition::Revisions(vec![4]), denied(None)),
            ("new", Condition::Absent, Ok(None)),
        ];
        for (key, condition, want) in rows {
            assert_eq!(registers.check_change(key, &condition, 10), want, "{key} {condition:?}");
        }
    }

    #[test]
    fn finds_registers_by_prefix() {
        let mut registers = Registers::default();
        for (key, there) in [("a", true), ("b/1", true), ("b/2", false), ("b/3", true), ("c", true)]
        {
            put(&mut registers, key, 3, there);
        }
        let keys: Vec<_> = registers.iter_prefix("b/").map(|(key, _)| key.as_str()).collect();
        assert_eq!(keys, ["b/1", "b/3"]);
    }

    #[test]
    fn forgets_the_oldest_deleted_register() {
        let mut registers = Registers::default();
        put(&mut registers, "a", 3, true);
        assert_eq!(registers.check_change("b", &Condition::Any, 2), Ok(None));
        assert_eq!(registers.check_change("b", &Condition::Any, 1), Err(CommandRejection::Full));
        assert_eq!(registers.check_change("a", &Condition::Any, 1), Ok(None));
        put(&mut registers, "x", 9, false);
        put(&mut registers, "y", 8, false);
        assert_eq!(registers.check_change("b", &Condition::Any, 3), Ok(Some("y".to_owned())));
        put(&mut registers, "y", 10, true);
        assert_eq!(registers.check_change("b", &Condition::Any, 3), Ok(Some("x".to_owned())));
        registers.remove("x");
        assert_eq!(registers.check_change("b", &Condition::Any, 2), Err(CommandRejection::Full));
    }

    #[test]
    fn removed_proofs_make_room_first() {
        let mut registers = Registers::default();
        for (key, seq, there) in [
            ("site/a", 3, false),
            ("tls/proof/a", 6, false),
            ("tls/proof/b", 5, false),
            ("tls/proof/c", 4, true),
            ("tls/tickets", 2, false),
        ] {
            put(&mut registers, key, seq, there);
        }
        for most in [5, 99] {
            let gone = registers.check_change("tls/proof/d", &Condition::Any, most);
            assert_eq!(gone, Ok(Some("tls/proof/b".to_owned())), "{most}");
        }
        assert_eq!(registers.check_change("tls/proof/a", &Condition::Any, 5), Ok(None));
    }
}
