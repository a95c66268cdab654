//! The history of releases: prepared and published ones, with their idempotency keys.
//!
//! Pure; [`crate::releases::shelf`] handles the disk.
//!
//! # Invariants
//! - A key belongs to one order: repeating it changes nothing, and a different order is refused. So
//!   a late repetition never undoes a newer switch.
//! - The release of the last switch is served, and always kept.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Limit of remembered orders and keys.
const MAX_REMEMBERED: usize = 1_000;

/// The effect of an order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Act {
    /// Prepares a release.
    Prepare,
    /// Publishes a release.
    Switch(Switch),
    /// Serves the origin's own content again.
    Withdraw(Switch),
}

/// A switch to another release or to the content, with what a purge needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switch {
    /// Number of effective switches so far.
    pub(crate) number: u64,
    /// The previous release; `None` if the content was served.
    pub(crate) before: Option<String>,
}

/// One order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReleaseChange {
    pub(crate) key: String,
    pub(crate) release: String,
    pub(crate) act: Act,
    pub(crate) at_ms: u64,
    /// Name of the token.
    pub(crate) by: String,
}

/// Author, key and time of an order.
#[derive(Debug, Clone)]
pub(crate) struct Signed {
    pub(crate) key: String,
    pub(crate) by: String,
    pub(crate) at_ms: u64,
}

/// The key was used for a different order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mismatch;

/// All orders, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    orders: Vec<ReleaseChange>,
}

impl History {
    /// The served release and its switch; `None` if the origin serves its own content.
    pub(crate) fn current(&self) -> Option<(&str, &Switch)> {
        let (release, switch) = self.last_switch()?;
        Some((release?, switch))
    }

    /// The last switch, and its release unless it led back to the content.
    fn last_switch(&self) -> Option<(Option<&str>, &Switch)> {
        self.orders.iter().rev().find_map(|order| match &order.act {
            Act::Switch(switch) => Some((Some(order.release.as_str()), switch)),
            Act::Withdraw(switch) => Some((None, switch)),
            Act::Prepare => None,
        })
    }

    /// The last order for `release`.
    pub(crate) fn last_of(&self, release: &str) -> Option<&ReleaseChange> {
        self.orders.iter().rev().find(|order| order.release == release)
    }

    /// Whether `release` was ever published, as far as remembered.
    pub(crate) fn was_served(&self, release: &str) -> bool {
        self.orders.iter().any(|order| order.release == release && order.act != Act::Prepare)
    }

    /// Records that `release` is being prepared. Returns whether it was recorded before.
    pub(crate) fn prepare(&mut self, release: &str, signed: Signed) -> Result<bool, Mismatch> {
        if let Some(order) = self.recorded(&signed.key) {
            let is_same = order.release == release && order.act == Act::Prepare;
            return if is_same { Ok(true) } else { Err(Mismatch) };
        }
        self.add(release, Act::Prepare, signed);
        Ok(false)
    }

    /// Publishes `release`, or returns to the content without one. Returns the switch, and whether
    /// it is a repetition.
    pub(crate) fn switch(
        &mut self,
        release: Option<&str>,
        signed: Signed,
    ) -> Result<(Switch, bool), Mismatch> {
        if let Some(order) = self.recorded(&signed.key) {
            return match (&order.act, release) {
                (Act::Switch(switch), Some(release)) if order.release == release => {
                    Ok((switch.clone(), true))
                }
                (Act::Withdraw(switch), None) => Ok((switch.clone(), true)),
                _ => Err(Mismatch),
            };
        }
        let switch = match self.last_switch() {
            // Nothing changes, but the purge after the first switch may be missing.
            Some((current, last)) if current == release => last.clone(),
            Some((current, last)) => {
                Switch { number: last.number + 1, before: current.map(str::to_owned) }
            }
            None => Switch { number: 1, before: None },
        };
        let act = if release.is_some() { Act::Switch } else { Act::Withdraw };
        self.add(release.unwrap_or_default(), act(switch.clone()), signed);
        Ok((switch, false))
    }

    /// The last `most` published releases, and as many that were prepared later or never published.
    pub(crate) fn kept(&self, most: usize) -> BTreeSet<&str> {
        let newest = |wanted: fn(&Act) -> bool| {
            let mut kept = BTreeSet::new();
            for order in self.orders.iter().rev().filter(|order| wanted(&order.act)) {
                if kept.len() == most {
                    break;
                }
                kept.insert(order.release.as_str());
            }
            kept
        };
        let served = newest(|act| matches!(act, Act::Switch(_)));
        let came = newest(|act| *act == Act::Prepare);
        served.union(&came).copied().collect()
    }

    fn recorded(&self, key: &str) -> Option<&ReleaseChange> {
        self.orders.iter().rev().find(|order| order.key == key)
    }

    fn add(&mut self, release: &str, act: Act, signed: Signed) {
        let Signed { key, by, at_ms } = signed;
        self.orders.push(ReleaseChange { key, release: release.to_owned(), act, at_ms, by });
        if self.orders.len() > MAX_REMEMBERED {
            // The last switch is always kept, as it names the current release.
            let last = self.orders.iter().rposition(|order| order.act != Act::Prepare);
            self.orders.remove(usize::from(last == Some(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{History, MAX_REMEMBERED, Mismatch, Signed, Switch};

    fn signed(key: &str) -> Signed {
        Signed { key: key.to_owned(), by: "test".to_owned(), at_ms: 0 }
    }

    fn switch(number: u64, before: &str) -> Switch {
        Switch { number, before: (!before.is_empty()).then(|| before.to_owned()) }
    }

    #[test]
    fn late_repetitions_do_not_undo_newer_switches() {
        let mut history = History::default();
        let rows = [
            ("a", "k1", Ok((switch(1, ""), false)), "a"),
            ("b", "k2", Ok((switch(2, "a"), false)), "b"),
            ("a", "k1", Ok((switch(1, ""), true)), "b"),
            ("b", "k3", Ok((switch(2, "a"), false)), "b"), // already published: the same switch
            ("a", "k2", Err(Mismatch), "b"),
            ("a", "k4", Ok((switch(3, "b"), false)), "a"), // a rollback
            ("b", "k3", Ok((switch(2, "a"), true)), "a"),
        ];
        for (release, key, want, current) in rows {
            assert_eq!(history.switch(Some(release), signed(key)), want, "{release} {key}");
            assert_eq!(history.current().map(|(release, _)| release), Some(current));
        }
        assert_eq!(history.prepare("a", signed("k1")), Err(Mismatch));
        assert_eq!(history.prepare("a", signed("k5")), Ok(false));
        assert_eq!(history.prepare("a", signed("k5")), Ok(true));
    }

    #[test]
    fn returns_to_the_content_and_keeps_the_release() {
        let mut history = History::default();
        history.switch(Some("a"), signed("k1")).unwrap();
        assert_eq!(history.switch(None, signed("k2")), Ok((switch(2, "a"), false)));
        assert_eq!(history.switch(None, signed("k2")), Ok((switch(2, "a"), true)));
        assert_eq!(history.switch(Some("a"), signed("k2")), Err(Mismatch));
        assert_eq!(history.current(), None);
        assert!(history.kept(1).contains("a"));
        assert_eq!(history.switch(Some("a"), signed("k3")), Ok((switch(3, ""), false)));
        assert_eq!(history.current().map(|(release, _)| release), Some("a"));
    }

    #[test]
    fn keeps_the_latest_releases_and_the_current_one() {
        let mut history = History::default();
        for release in ["a", "b", "c", "b"] {
            history
                .switch(Some(release), signed(&format!("{release}{:?}", history.current())))
                .unwrap();
        }
        for release in ["x", "y", "z"] {
            history.prepare(release, signed(release)).unwrap();
        }
        assert_eq!(Vec::from_iter(history.kept(2)), ["b", "c", "y", "z"]);
        for n in 0..2 * MAX_REMEMBERED {
            history.prepare(&n.to_string(), signed(&n.to_string())).unwrap();
        }
        assert_eq!(history.orders.len(), MAX_REMEMBERED);
        assert_eq!(history.current().map(|(release, _)| release), Some("b"));
        assert!(history.kept(2).contains("b"));
    }
}
