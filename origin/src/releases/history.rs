//! The history of releases: prepared and published ones, with their idempotency keys.
//!
//! Does no I/O; [`crate::releases::blob_store`] handles the disk.
//!
//! # Invariants
//! - A key belongs to one change: retrying it has no effect, and a different change is rejected. So
//!   a late retry never undoes a newer switch.
//! - The release of the last switch is served, and always retained.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

/// Max number of remembered changes and keys.
const MAX_REMEMBERED: usize = 1_000;

/// The effect of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Prepares a release.
    Prepare,
    /// Publishes a release.
    Switch(Switch),
    /// Serves the origin's own content again.
    Withdraw(Switch),
}

/// A switch to another release or to the origin's own content, with the data for the purge that
/// follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Switch {
    /// Number of effective switches so far.
    pub(crate) number: u64,
    /// The previous release; `None` if the origin's own content was served.
    pub(crate) before: Option<String>,
}

/// One recorded change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReleaseChange {
    pub(crate) key: String,
    pub(crate) release: String,
    pub(crate) act: Action,
    pub(crate) at_ms: u64,
    /// Name of the token.
    pub(crate) by: String,
}

/// Author, idempotency key and time of a change.
#[derive(Debug, Clone)]
pub(crate) struct ChangeMeta {
    pub(crate) key: String,
    pub(crate) by: String,
    pub(crate) at_ms: u64,
}

/// The key was used for a different change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyMismatch;

/// All changes, the oldest first.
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

    /// The last switch and its release. The release is `None` if that switch was a withdrawal.
    fn last_switch(&self) -> Option<(Option<&str>, &Switch)> {
        self.orders.iter().rev().find_map(|change| match &change.act {
            Action::Switch(switch) => Some((Some(change.release.as_str()), switch)),
            Action::Withdraw(switch) => Some((None, switch)),
            Action::Prepare => None,
        })
    }

    /// The last change for `release`.
    pub(crate) fn last_change(&self, release: &str) -> Option<&ReleaseChange> {
        self.orders.iter().rev().find(|change| change.release == release)
    }

    /// The time of the last switch to `release`, before which all its files were verified.
    pub(crate) fn published_at(&self, release: &str) -> Option<SystemTime> {
        let mut changes = self.orders.iter().filter(|change| change.release == release);
        let switch = changes.rfind(|change| matches!(change.act, Action::Switch(_)))?;
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(switch.at_ms))
    }

    /// Whether `release` was published, according to the remembered changes.
    pub(crate) fn was_published(&self, release: &str) -> bool {
        self.orders.iter().any(|change| change.release == release && change.act != Action::Prepare)
    }

    /// Records that `release` is being prepared. Returns whether it was recorded before.
    pub(crate) fn prepare(&mut self, release: &str, meta: ChangeMeta) -> Result<bool, KeyMismatch> {
        if let Some(change) = self.find_by_key(&meta.key) {
            let is_same = change.release == release && change.act == Action::Prepare;
            return if is_same { Ok(true) } else { Err(KeyMismatch) };
        }
        self.add(release, Action::Prepare, meta);
        Ok(false)
    }

    /// Publishes `release`, or returns to the origin's own content without one. Returns the switch,
    /// and whether the request was a retry.
    pub(crate) fn switch(
        &mut self,
        release: Option<&str>,
        meta: ChangeMeta,
    ) -> Result<(Switch, bool), KeyMismatch> {
        if let Some(change) = self.find_by_key(&meta.key) {
            return match (&change.act, release) {
                (Action::Switch(switch), Some(release)) if change.release == release => {
                    Ok((switch.clone(), true))
                }
                (Action::Withdraw(switch), None) => Ok((switch.clone(), true)),
                _ => Err(KeyMismatch),
            };
        }
        let switch = match self.last_switch() {
            // Already current: return the original switch, because its purge may not have been
            // sent.
            Some((current, last)) if current == release => last.clone(),
            Some((current, last)) => {
                Switch { number: last.number + 1, before: current.map(str::to_owned) }
            }
            None => Switch { number: 1, before: None },
        };
        let action = if release.is_some() { Action::Switch } else { Action::Withdraw };
        self.add(release.unwrap_or_default(), action(switch.clone()), meta);
        Ok((switch, false))
    }

    /// The last `max` published releases and the last `max` prepared ones.
    pub(crate) fn retained(&self, max: usize) -> BTreeSet<&str> {
        let newest = |filter: fn(&Action) -> bool| {
            let mut releases = BTreeSet::new();
            for change in self.orders.iter().rev().filter(|change| filter(&change.act)) {
                if releases.len() == max {
                    break;
                }
                releases.insert(change.release.as_str());
            }
            releases
        };
        let published = newest(|action| matches!(action, Action::Switch(_)));
        let prepared = newest(|action| *action == Action::Prepare);
        published.union(&prepared).copied().collect()
    }

    fn find_by_key(&self, key: &str) -> Option<&ReleaseChange> {
        self.orders.iter().rev().find(|change| change.key == key)
    }

    fn add(&mut self, release: &str, action: Action, meta: ChangeMeta) {
        let ChangeMeta { key, by, at_ms } = meta;
        self.orders.push(ReleaseChange {
            key,
            release: release.to_owned(),
            act: action,
            at_ms,
            by,
        });
        if self.orders.len() > MAX_REMEMBERED {
            // The last switch is always kept, as it names the current release.
            let last = self.orders.iter().rposition(|change| change.act != Action::Prepare);
            self.orders.remove(usize::from(last == Some(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ChangeMeta, History, KeyMismatch, MAX_REMEMBERED, Switch};

    fn signed(key: &str) -> ChangeMeta {
        ChangeMeta { key: key.to_owned(), by: "test".to_owned(), at_ms: 0 }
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
            ("a", "k2", Err(KeyMismatch), "b"),
            ("a", "k4", Ok((switch(3, "b"), false)), "a"), // a rollback
            ("b", "k3", Ok((switch(2, "a"), true)), "a"),
        ];
        for (release, key, want, current) in rows {
            assert_eq!(history.switch(Some(release), signed(key)), want, "{release} {key}");
            assert_eq!(history.current().map(|(release, _)| release), Some(current));
        }
        assert_eq!(history.prepare("a", signed("k1")), Err(KeyMismatch));
        assert_eq!(history.prepare("a", signed("k5")), Ok(false));
        assert_eq!(history.prepare("a", signed("k5")), Ok(true));
    }

    #[test]
    fn returns_to_the_content_and_keeps_the_release() {
        let mut history = History::default();
        history.switch(Some("a"), signed("k1")).unwrap();
        assert_eq!(history.switch(None, signed("k2")), Ok((switch(2, "a"), false)));
        assert_eq!(history.switch(None, signed("k2")), Ok((switch(2, "a"), true)));
        assert_eq!(history.switch(Some("a"), signed("k2")), Err(KeyMismatch));
        assert_eq!(history.current(), None);
        assert!(history.retained(1).contains("a"));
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
        assert_eq!(Vec::from_iter(history.retained(2)), ["b", "c", "y", "z"]);
        for n in 0..2 * MAX_REMEMBERED {
            history.prepare(&n.to_string(), signed(&n.to_string())).unwrap();
        }
        assert_eq!(history.orders.len(), MAX_REMEMBERED);
        assert_eq!(history.current().map(|(release, _)| release), Some("b"));
        assert!(history.retained(2).contains("b"));
    }
}
