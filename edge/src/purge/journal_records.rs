//! What the journal of purges says, as bytes: see [`crate::purge::journal`].
//!
//! # Invariants
//! - Kinds of records and their fields are only added at the end, and with a new [`VERSION`]. A test keeps bytes
//!   of each version.

use std::collections::BTreeMap;

use meridian_control_wire::cursor::Cursor;
use serde::{Deserialize, Serialize};

use crate::purge::epochs::KeptEpochs;

/// The newest version that this program reads, and the one that it writes.
const VERSION: u32 = 1;

/// Selectors in one record of a snapshot.
const SELECTORS: usize = 1_000;

/// A moment on both clocks, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptMoment {
    /// Since the system has started.
    pub(crate) since_boot: u64,
    /// Since 1970.
    pub(crate) wall: u64,
}

/// A record. It counts only with all records before it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The first one of a journal: the seed of all hashes.
    Begin { version: u32, seed: u64 },
    /// A purge, or selectors of a snapshot.
    Purge(KeptEpochs),
    /// Everything up to this position of the stream is in the records before.
    Cursor(String),
    /// How often the edge has started with this disk, and its purges that no stream tells again.
    Counts { starts: u64, own_purges: u64 },
    /// All purges were known that had been acknowledged by then.
    Complete(KeptMoment),
    /// The value of a register, as JSON; `None`: it was removed.
    Told { key: String, value: Option<String> },
    /// The fingerprint of what decides the keys of a site, or one of its hosts and origins; `None`: it was removed.
    Keys { site: String, rules: Option<u64> },
}

impl Record {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("cannot fail for plain data")
    }
}

/// What the records say, without the purges themselves.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Facts {
    pub(crate) starts: u64,
    pub(crate) own_purges: u64,
    pub(crate) cursor: Option<Cursor>,
    pub(crate) complete: Option<KeptMoment>,
    /// Registers for edges, as JSON.
    pub(crate) told: BTreeMap<String, String>,
    /// The fingerprint of what decides the keys of each site, and its hosts and origins.
    pub(crate) keys: BTreeMap<String, u64>,
}

/// What the last life of the edge has left.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Memory {
    pub(crate) seed: u64,
    pub(crate) epochs: KeptEpochs,
    pub(crate) facts: Facts,
}

/// Why records cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error("a newer release wrote it, in version {0}")]
    Newer(u32),
    #[error("record {0} has an unknown format")]
    Unknown(usize),
}

impl Memory {
    /// `None` if there are no records.
    pub(crate) fn read(records: &[Vec<u8>]) -> Result<Option<Self>, Unreadable> {
        let Some((first, rest)) = records.split_first() else { return Ok(None) };
        let seed = match postcard::from_bytes(first) {
            Ok(Record::Begin { version: VERSION, seed }) => seed,
            Ok(Record::Begin { version, .. }) => return Err(Unreadable::Newer(version)),
            Ok(_) | Err(_) => return Err(Unreadable::Unknown(0)),
        };
        let mut memory = Self { seed, epochs: KeptEpochs::default(), facts: Facts::default() };
        for (number, record) in (1..).zip(rest) {
            let unknown = |_| Unreadable::Unknown(number);
            memory.learn(postcard::from_bytes(record).map_err(unknown)?);
        }
        Ok(Some(memory))
    }

    fn learn(&mut self, record: Record) {
        let facts = &mut self.facts;
        match record {
            Record::Begin { .. } => {}
            Record::Purge(purge) => self.epochs.join(purge),
            Record::Cursor(cursor) => facts.cursor = cursor.parse().ok(),
            Record::Counts { starts, own_purges } => {
                (facts.starts, facts.own_purges) = (starts, own_purges);
            }
            Record::Complete(moment) => facts.complete = Some(moment),
            Record::Told { key, value: Some(value) } => drop(facts.told.insert(key, value)),
            Record::Told { key, value: None } => drop(facts.told.remove(&key)),
            Record::Keys { site, rules: Some(rules) } => drop(facts.keys.insert(site, rules)),
            Record::Keys { site, rules: None } => drop(facts.keys.remove(&site)),
        }
    }

    /// The same as records.
    pub(crate) fn snapshot(self) -> Vec<Vec<u8>> {
        let Self { seed, epochs: KeptEpochs { number, all, selectors }, facts } = self;
        let Facts { starts, own_purges, cursor, complete, told, keys } = facts;
        let mut records = vec![
            Record::Begin { version: VERSION, seed }.bytes(),
            Record::Counts { starts, own_purges }.bytes(),
            Record::Purge(KeptEpochs { number, all, selectors: Vec::new() }).bytes(),
        ];
        let some = selectors.chunks(SELECTORS);
        let some = some.map(|some| KeptEpochs { number, all, selectors: some.to_vec() });
        records.extend(some.map(|some| Record::Purge(some).bytes()));
        let told = told.into_iter().map(|(key, value)| Record::Told { key, value: Some(value) });
        let keys = keys.into_iter().map(|(site, rules)| Record::Keys { site, rules: Some(rules) });
        let cursor = cursor.map(|cursor| Record::Cursor(cursor.to_string()));
        let facts = told.chain(keys).chain(complete.map(Record::Complete)).chain(cursor);
        records.extend(facts.map(|fact| fact.bytes()));
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::purge::epochs::{Epochs, Limits};
    use crate::purge::selector::{Resource, Selector, Strength};

    const LIMITS: Limits = Limits { selectors: 10_000, shards: 4 };

    fn memory() -> Memory {
        let epochs = Epochs::new(LIMITS, 7);
        let url = Resource { site: "shop", host: "", target: "/a" };
        epochs.apply([Selector::Url(url), Selector::Tag("red")], Strength::Hard);
        epochs.apply([Selector::Prefix { site: None, path: "/img/" }], Strength::Soft);
        epochs.apply([Selector::All], Strength::Soft);
        let facts = Facts {
            starts: 3,
            own_purges: 17,
            cursor: Some("c3".parse().unwrap()),
            complete: Some(KeptMoment { since_boot: 5, wall: 1_800_000_000_000 }),
            told: BTreeMap::from([("site/a".to_owned(), "{}".to_owned())]),
            keys: BTreeMap::from([("a".to_owned(), u64::MAX)]),
        };
        let mut epochs = epochs.kept();
        epochs.selectors.sort_unstable_by_key(|(hash, _)| *hash);
        Memory { seed: 7, epochs, facts }
    }

    #[test]
    fn snapshots_say_everything() {
        let memory = memory();
        assert_eq!(Memory::read(&memory.clone().snapshot()), Ok(Some(memory)));
        assert_eq!(Memory::read(&[]), Ok(None));
    }

    #[test]
    fn later_records_replace_earlier_ones() {
        let mut records = memory().snapshot();
        for record in [
            Record::Told { key: "site/a".to_owned(), value: None },
            Record::Keys { site: "a".to_owned(), rules: None },
            Record::Counts { starts: 3, own_purges: 18 },
            Record::Cursor("c4".to_owned()),
        ] {
            records.push(record.bytes());
        }
        let Facts { own_purges, cursor, told, keys, .. } =
            Memory::read(&records).unwrap().unwrap().facts;
        assert_eq!((own_purges, cursor, told.len(), keys.len()), (18, "c4".parse().ok(), 0, 0));
    }

    #[test]
    fn reads_journals_of_every_version() {
        let hex = |record: &Vec<u8>| record.iter().map(|byte| format!("{byte:02x}")).collect();
        let found: Vec<String> = memory().snapshot().iter().map(hex).collect();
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
        assert_eq!(found, version_1);
        let newer = Record::Begin { version: VERSION + 1, seed: 7 }.bytes();
        assert_eq!(Memory::read(&[newer]), Err(Unreadable::Newer(VERSION + 1)));
        assert_eq!(Memory::read(&[vec![99]]), Err(Unreadable::Unknown(0)));
    }
}
