//! Sends sites in AP mode to edges whose purges come from a CP log.
//!
//! The CP log does not contain these sites, so an edge's cursor does not cover them. Each stream
//! begins with all sites, and then sends their changes. That is simpler than exposing a combined
//! cursor to every API client.
//!
//! # Invariants
//! - Sending a site does not move an edge's cursor.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use meridian_control_replication::ap::registers::Registers;
use meridian_control_replication::ap::siblings::Register;
use meridian_control_replication::ap::store::ApStore;
use meridian_control_replication::store::is_sent_to_edges;
use meridian_control_wire::site_history::{HISTORY_PREFIX, RESET_PREFIX};
use serde_json::Value;
use tokio::sync::watch;

use crate::edges::site_resets::read_reset;

/// Sites by key; `None` for a removed one.
pub(crate) type Sites = BTreeMap<String, Option<Value>>;

/// The sites that one stream has sent.
#[derive(Debug)]
pub(crate) struct SiteTracker {
    store: Arc<ApStore>,
    last: watch::Receiver<u64>,
    sent: Registers,
}

impl SiteTracker {
    pub(crate) fn new(store: &Arc<ApStore>) -> Self {
        Self { last: store.log.watch_last(), store: Arc::clone(store), sent: Registers::default() }
    }

    /// Returns all sites, and marks them as sent.
    pub(crate) fn take_all(&mut self) -> Sites {
        self.sent = Registers::default();
        let mut sites = self.take_changes();
        // Only here: later, a site without its history is usually just the first of the two writes.
        let mut resets = Sites::new();
        for (key, current) in &sites {
            let Some(site) = key.strip_prefix("site/") else { continue };
            let histories = list_values(&self.sent, &format!("{HISTORY_PREFIX}{site}"));
            if let Some(reset) = read_reset(&histories, current.as_ref()) {
                resets.insert(format!("{RESET_PREFIX}{site}"), Some(reset));
            }
        }
        sites.extend(resets);
        sites
    }

    /// Returns the changed sites, and marks them as sent.
    pub(crate) fn take_changes(&mut self) -> Sites {
        self.last.mark_unchanged();
        let log = &self.store.log;
        let before = std::mem::replace(&mut self.sent, log.all_registers());
        find_changes(&before, &self.sent, |key, register| log.effective_value(key, register))
    }
}

/// Waits until sites may have changed. Never returns if the sites are in the log.
///
/// Cancel safe.
pub(crate) async fn wait_for_sites(tracker: &mut Option<SiteTracker>) {
    let Some(tracker) = tracker else { return pending().await };
    if tracker.last.changed().await.is_err() {
        pending::<()>().await; // the store is closed, and this task will end too
    }
}

/// The concurrent values of a register.
fn list_values<'r>(registers: &'r Registers, key: &str) -> Vec<&'r Value> {
    let Some(register) = registers.get(key) else { return Vec::new() };
    register.siblings().iter().filter_map(|write| write.value.as_ref()).collect()
}

/// The sites and resets whose effective value, which `merge` computes, differs between `before` and `now`.
fn find_changes(
    before: &Registers,
    now: &Registers,
    merge: impl Fn(&str, &Register) -> Option<Value>,
) -> Sites {
    let change = |key: &String| {
        let read = |all: &Registers| all.get(key).map(|register| merge(key, register));
        if let Some(site) = key.strip_prefix(HISTORY_PREFIX) {
            let [old, new] = [before, now].map(|all| read_reset(&list_values(all, key), None));
            return (old != new).then(|| (format!("{RESET_PREFIX}{site}"), new));
        }
        if !is_sent_to_edges(key) {
            return None;
        }
        let [old, new] = [before, now].map(read);
        (old != new).then(|| (key.clone(), new.flatten()))
    };
    now.find_changes(before).into_iter().filter_map(change).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use meridian_control_replication::ap::siblings::Write;
    use meridian_control_replication::ap::vector::{Dot, Vector};
    use serde_json::json;

    use super::*;

    fn build_write(replica: &str, value: Option<Value>) -> Arc<Write> {
        Arc::new(Write {
            dot: Dot { at: replica.to_owned(), n: 1 },
            value,
            seen: Vector::default(),
            rank: 1,
            fork: None,
            by: String::new(),
            at_ms: 0,
        })
    }

    fn write(registers: &mut Registers, name: &str, value: Option<u64>) {
        let mut register = Register::default();
        register.apply(build_write("c", value.map(|value| json!(value))));
        registers.insert(format!("site/{name}"), Arc::new(register));
    }

    #[test]
    fn concurrent_resets_are_newer_than_each() {
        let mut register = Register::default();
        let mut before = Registers::default();
        for (replica, at, want) in [("a", 9, 9), ("b", 5, 10)] {
            register.apply(build_write(replica, Some(json!({"reset": {"at": at}}))));
            let mut now = Registers::default();
            now.insert(format!("{HISTORY_PREFIX}shop"), Arc::new(register.clone()));
            let changes = find_changes(&before, &now, |_, all| all.siblings()[0].value.clone());
            assert_eq!(changes["site_reset/shop"].as_ref().unwrap()["at"], want);
            before = now;
        }
    }

    #[test]
    fn sends_changed_and_removed_sites_without_reading_the_others() {
        let merges = Cell::new(0);
        let merge = |_: &str, register: &Register| {
            merges.set(merges.get() + 1);
            register.siblings()[0].value.clone()
        };
        let mut before = Registers::default();
        (0..1_000).for_each(|n| write(&mut before, &n.to_string(), Some(1)));
        write(&mut before, "deleted", None);
        let mut now = before.clone();
        write(&mut now, "1", Some(1));
        write(&mut now, "2", Some(2));
        write(&mut now, "3", None);
        now.remove("site/4");
        write(&mut now, "new", Some(1));
        let want = [("2", Some(json!(2))), ("3", None), ("4", None), ("new", Some(json!(1)))];
        let want = Sites::from(want.map(|(name, value)| (format!("site/{name}"), value)));
        assert_eq!(find_changes(&before, &now, merge), want);
        assert_eq!(find_changes(&now, &now, merge), Sites::new());
        assert_eq!(merges.get(), 8);
        assert_eq!(find_changes(&Registers::default(), &now, merge).len(), now.len());
    }
}
