//! The record format of the purge journal: see [`crate::purge::journal`].
//!
//! # Invariants
//! - Record kinds and their fields are only appended, and with a new [`VERSION`]. A test has a
//!   fixture of each version.

use std::collections::BTreeMap;

use meridian_control_wire::cursor::Cursor;
use serde::{Deserialize, Serialize};

use crate::purge::epochs::PersistedEpochs;

/// The newest version that this program reads, and the one that it writes. Version 2 has the records
/// of version 1, but selectors that a reader of version 1 would overlook, such as those of purges
/// that keep immutable responses.
const VERSION: u32 = 2;

/// Selectors in one record of a snapshot.
const SELECTORS_PER_RECORD: usize = 1_000;

/// A point in time on both clocks, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PersistedTimestamp {
    /// Time since boot.
    pub(crate) since_boot: u64,
    /// Time since the Unix epoch.
    pub(crate) wall: u64,
}

/// A journal record. It is valid only together with all records before it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The first record of a journal, with the seed of all hashes.
    Begin { version: u32, seed: u64 },
    /// A purge, or selectors of a snapshot.
    Purge(PersistedEpochs),
    /// The preceding records cover the stream up to this cursor.
    Cursor(String),
    /// Number of starts with this disk, and of local purges, which no stream resends.
    Counts { starts: u64, own_purges: u64 },
    /// All purges acknowledged by this time were applied.
    Complete(PersistedTimestamp),
    /// The value of a register, as JSON; `None`: it was removed.
    Told { key: String, value: Option<String> },
    /// The fingerprint of a site's cache key rules, or of one of its hosts and origins; `None`: it
    /// was removed.
    Keys { site: String, rules: Option<u64> },
}

impl Record {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("cannot fail for plain data")
    }
}

/// Everything in the journal except the purges.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct JournalMeta {
    pub(crate) starts: u64,
    pub(crate) local_purges: u64,
    pub(crate) cursor: Option<Cursor>,
    pub(crate) synced_at: Option<PersistedTimestamp>,
    /// Registers for edges, as JSON.
    pub(crate) registers: BTreeMap<String, String>,
    /// The fingerprints of each site's cache key rules, and of its hosts and origins.
    pub(crate) key_rules: BTreeMap<String, u64>,
}

/// The state that the previous process left in the journal.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct JournalState {
    pub(crate) seed: u64,
    pub(crate) epochs: PersistedEpochs,
    pub(crate) meta: JournalMeta,
}

/// Why the journal records cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("a newer release wrote it, in version {0}")]
    NewerVersion(u32),
    #[error("record {0} has an unknown format")]
    UnknownFormat(usize),
}

impl JournalState {
    /// Replays the records. `None` if there are none.
    pub(crate) fn from_records(records: &[Vec<u8>]) -> Result<Option<Self>, RecordError> {
        let Some((first, rest)) = records.split_first() else { return Ok(None) };
        let seed = match postcard::from_bytes(first) {
            Ok(Record::Begin { version: 1..=VERSION, seed }) => seed,
            Ok(Record::Begin { version, .. }) => return Err(RecordError::NewerVersion(version)),
            Ok(_) | Err(_) => return Err(RecordError::UnknownFormat(0)),
        };
        let mut state =
            Self { seed, epochs: PersistedEpochs::default(), meta: JournalMeta::default() };
        for (number, record) in (1..).zip(rest) {
            let unknown = |_| RecordError::UnknownFormat(number);
            state.apply(postcard::from_bytes(record).map_err(unknown)?);
        }
        Ok(Some(state))
    }

    fn apply(&mut self, record: Record) {
        let meta = &mut self.meta;
        match record {
            Record::Begin { .. } => {}
            Record::Purge(purge) => self.epochs.merge(purge),
            Record::Cursor(cursor) => meta.cursor = cursor.parse().ok(),
            Record::Counts { starts, own_purges } => {
                (meta.starts, meta.local_purges) = (starts, own_purges);
            }
            Record::Complete(timestamp) => meta.synced_at = Some(timestamp),
            Record::Told { key, value: Some(value) } => drop(meta.registers.insert(key, value)),
            Record::Told { key, value: None } => drop(meta.registers.remove(&key)),
            Record::Keys { site, rules: Some(rules) } => drop(meta.key_rules.insert(site, rules)),
            Record::Keys { site, rules: None } => drop(meta.key_rules.remove(&site)),
        }
    }

    /// Encodes the state as a snapshot.
    pub(crate) fn into_records(self) -> Vec<Vec<u8>> {
        let Self { seed, epochs: PersistedEpochs { epoch, all, selectors }, meta } = self;
        let JournalMeta { starts, local_purges, cursor, synced_at, registers, key_rules } = meta;
        let mut records = vec![
            Record::Begin { version: VERSION, seed }.encode(),
            Record::Counts { starts, own_purges: local_purges }.encode(),
            Record::Purge(PersistedEpochs { epoch, all, selectors: Vec::new() }).encode(),
        ];
        let batch = selectors.chunks(SELECTORS_PER_RECORD);
        let batch = batch.map(|batch| PersistedEpochs { epoch, all, selectors: batch.to_vec() });
        records.extend(batch.map(|batch| Record::Purge(batch).encode()));
        let registers =
            registers.into_iter().map(|(key, value)| Record::Told { key, value: Some(value) });
        let key_rules =
            key_rules.into_iter().map(|(site, rules)| Record::Keys { site, rules: Some(rules) });
        let cursor = cursor.map(|cursor| Record::Cursor(cursor.to_string()));
        let meta = registers.chain(key_rules).chain(synced_at.map(Record::Complete)).chain(cursor);
        records.extend(meta.map(|record| record.encode()));
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::purge::epochs::{EpochLimits, Epochs};
    use crate::purge::selector::{PurgeStrength, Resource, Selector};

    const LIMITS: EpochLimits = EpochLimits { selectors: 10_000, shards: 4 };

    fn memory() -> JournalState {
        let epochs = Epochs::new(LIMITS, 7);
        let url = Resource { site: "shop", host: "", target: "/a" };
        epochs.apply([Selector::Url(url), Selector::Tag("red")], PurgeStrength::Hard);
        epochs.apply([Selector::Prefix { site: None, path: "/img/" }], PurgeStrength::Soft);
        epochs.apply([Selector::All], PurgeStrength::Soft);
        let meta = JournalMeta {
            starts: 3,
            local_purges: 17,
            cursor: Some("c3".parse().unwrap()),
            synced_at: Some(PersistedTimestamp { since_boot: 5, wall: 1_800_000_000_000 }),
            registers: BTreeMap::from([("site/a".to_owned(), "{}".to_owned())]),
            key_rules: BTreeMap::from([("a".to_owned(), u64::MAX)]),
        };
        let mut epochs = epochs.snapshot();
        epochs.selectors.sort_unstable_by_key(|(hash, _)| *hash);
        JournalState { seed: 7, epochs, meta }
    }

    #[test]
    fn snapshots_say_everything() {
        let memory = memory();
        assert_eq!(JournalState::from_records(&memory.clone().into_records()), Ok(Some(memory)));
        assert_eq!(JournalState::from_records(&[]), Ok(None));
    }

    #[test]
    fn later_records_replace_earlier_ones() {
        let mut records = memory().into_records();
        for record in [
            Record::Told { key: "site/a".to_owned(), value: None },
            Record::Keys { site: "a".to_owned(), rules: None },
            Record::Counts { starts: 3, own_purges: 18 },
            Record::Cursor("c4".to_owned()),
        ] {
            records.push(record.encode());
        }
        let JournalMeta { local_purges, cursor, registers, key_rules, .. } =
            JournalState::from_records(&records).unwrap().unwrap().meta;
        assert_eq!(
            (local_purges, cursor, registers.len(), key_rules.len()),
            (18, "c4".parse().ok(), 0, 0)
        );
    }

    #[test]
    fn reads_journals_of_every_version() {
        let hex = |record: &Vec<u8>| record.iter().map(|byte| format!("{byte:02x}")).collect();
        let found: Vec<String> = memory().into_records().iter().map(hex).collect();
        // Never change these: add a list for each new version.
        let version_1 = [
            "000107",
            "030311",
            "0103000300",
            "0103000303eefad0c4d3808fd55901000198f6c7c6d6e6dc9ec40100bd9fd9f4bdabcdb18a0101000000cae1d1a5b4b4\
             bd9e9901000200010105",
            "0506736974652f6101027b7d",
            "06016101ffffffffffffffffff01",
            "040580a0f1c2b134",
            "02026333",
        ];
        let mut version_2 = version_1;
        version_2[0] = "000207";
        assert_eq!(found, version_2);
        let records = version_1.map(|record| {
            let byte = |at| u8::from_str_radix(&record[at..at + 2], 16).unwrap();
            (0..record.len()).step_by(2).map(byte).collect::<Vec<u8>>()
        });
        assert_eq!(JournalState::from_records(&records), Ok(Some(memory())));
        let newer = Record::Begin { version: VERSION + 1, seed: 7 }.encode();
        assert_eq!(
            JournalState::from_records(&[newer]),
            Err(RecordError::NewerVersion(VERSION + 1))
        );
        assert_eq!(JournalState::from_records(&[vec![99]]), Err(RecordError::UnknownFormat(0)));
    }
}
