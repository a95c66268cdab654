//! The revisions of one site, as stored. Pure state.
//!
//! # Invariants
//! - Numbers grow. Only a merge of concurrent histories changes the number of a revision.

use meridian_control_tls::encrypted_sites::reencrypt_secrets;
use meridian_control_tls::encryption::Keyring;
use meridian_control_wire::site_history::SiteReset;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::edges::site_resets::{advance_reset, merge_resets, needs_reset};

/// The value of a history register.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Revisions {
    /// The revisions, oldest first.
    pub(crate) records: Vec<Record>,
    /// The highest revision number so far, even if that revision was too large to store.
    pub(crate) newest: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reset: Option<SiteReset>,
}

/// One revision of a site.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) revision: u64,
    pub(crate) at: Option<String>,
    pub(crate) by: Option<String>,
    pub(crate) restores: Option<u64>,
    /// The site as JSON text, which needs far less memory than a parsed `Value`. `None`: the site
    /// was removed.
    pub(crate) site: Option<String>,
}

impl Record {
    pub(crate) fn parse_value(&self) -> Option<Value> {
        serde_json::from_str(self.site.as_ref()?).ok()
    }

    /// Whether both are copies of one change. Their numbers and encryption may differ.
    fn is_same_change(&self, other: &Self) -> bool {
        self.at == other.at
            && self.by == other.by
            && (self.at.is_some() || self.revision == other.revision)
    }
}

impl Revisions {
    /// The union of stored histories.
    pub(crate) fn merge<'v>(stored: impl IntoIterator<Item = &'v Value>) -> Self {
        let mut merged = Self::default();
        for mut history in stored.into_iter().filter_map(|value| Self::deserialize(value).ok()) {
            history.records.retain(|new| !merged.records.iter().any(|old| old.is_same_change(new)));
            merged.records.append(&mut history.records);
            merged.newest = merged.newest.max(history.newest);
            merged.reset = merged.reset.into_iter().chain(history.reset).reduce(merge_resets);
        }
        merged.records.sort_by(|a, b| (a.revision, &a.at).cmp(&(b.revision, &b.at)));
        // Concurrent writers may have used the same number: make the numbers strictly increasing.
        let mut last = 0_u64;
        for record in &mut merged.records {
            last = record.revision.max(last.saturating_add(1));
            record.revision = last;
        }
        Self { newest: merged.newest.max(last), ..merged }
    }

    /// Records a reset if `site`, the next revision, loses a host or follows a removal. Edges purge
    /// the site then, but one that skips versions cannot see the cause.
    pub(crate) fn record_reset(&mut self, site: &Value, now_ms: u64) {
        let Some(last) = self.records.last() else { return };
        if needs_reset(last.parse_value().as_ref(), site) {
            self.reset = Some(advance_reset(self.reset, last.site.is_none(), now_ms));
        }
    }

    /// Drops all revisions, but keeps the reset for edges that have not received it.
    pub(crate) fn erase(&mut self, now_ms: u64) {
        let mut reset = self.reset;
        // Nothing will show later that the site was removed, so its return is recorded now.
        if self.records.last().is_some_and(|last| last.site.is_none()) {
            reset = Some(advance_reset(reset, true, now_ms));
        }
        *self = Self { reset, ..Self::default() };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.newest == 0 && self.reset.is_none()
    }

    /// Adds `record` with the next number.
    pub(crate) fn push(&mut self, record: Record) {
        self.newest = self.newest.saturating_add(1);
        self.records.push(Record { revision: self.newest, ..record });
    }

    /// The revision to restore to undo the last change. A second rollback goes further back, never
    /// to the revision that the first one undid. `None` also if that revision was too large to store.
    pub(crate) fn find_previous(&self) -> Option<u64> {
        let mut current = self.records.last()?.revision;
        for record in self.records.iter().rev() {
            if record.revision == current {
                current = record.restores.unwrap_or(current);
            } else if record.revision < current.saturating_sub(1) {
                return None;
            } else if record.revision < current {
                if record.site.is_some() {
                    return Some(record.revision);
                }
                current = record.revision;
            }
        }
        None
    }

    /// Drops the oldest records beyond `max_count` and `max_size`. A rollback needs the two newest,
    /// so large ones may fill the history up to `hard_limit`, and evict no others.
    pub(crate) fn trim(&mut self, max_count: u32, max_size: usize, hard_limit: usize) {
        let mut count = 0;
        let mut total = 0;
        let mut spare = hard_limit.saturating_sub(max_size);
        self.records.reverse();
        self.records.retain(|record| {
            let size = json!(record).to_string().len() + 1;
            if count < 2 && total + size > max_size && size <= spare {
                (count, spare) = (count + 1, spare - size);
                return true;
            }
            if size > max_size {
                return false;
            }
            (count, total) = (count + 1, total + size);
            count <= max_count && total <= max_size
        });
        self.records.reverse();
    }

    /// Encrypts all secrets with the newest key, and returns whether any has changed. A revision whose key is gone
    /// stays as it is, and a rollback to it fails.
    pub(crate) fn reencrypt(&mut self, keyring: &Keyring, site: &str) -> bool {
        let mut has_changed = false;
        for record in &mut self.records {
            if let Some(Ok(Some(value))) =
                record.parse_value().map(|value| reencrypt_secrets(keyring, site, &value))
            {
                record.site = Some(value.to_string());
                has_changed = true;
            }
        }
        has_changed
    }
}
