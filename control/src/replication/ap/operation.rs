//! Operations of AP replicas, as JSON lines.
//!
//! A line never changes: disk, messages and hashes use the same bytes.
//!
//! # Invariants
//! - The id of a purge with a key is derived from the key and the request. Equal requests with one
//!   key thus share a purge on every replica, and different requests are detected.
//! - The hash chain of a replica's operations is equal everywhere, unless a log is damaged.

use std::sync::Arc;

use bytes::Bytes;
use meridian_config::hex;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::Registration;
use meridian_control_wire::operation::Operation;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::replication::ap::siblings::Settled;
use crate::replication::ap::vector::{Dot, Vector, life_of};
use crate::replication::command::RepeatKey;
use crate::replication::version;

/// An operation as logged by the replica that accepted it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Logged {
    pub(crate) dot: Dot,
    /// Name of the token.
    pub(crate) by: String,
    /// Milliseconds since 1970, for display.
    pub(crate) at_ms: u64,
    pub(crate) what: Done,
}

/// The change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Done {
    Purge(Operation),
    Write {
        key: String,
        /// `None` deletes the register.
        #[serde(
            default,
            deserialize_with = "crate::replication::command::present",
            skip_serializing_if = "Option::is_none"
        )]
        value: Option<Value>,
        seen: Vector,
        rank: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fork: Option<Arc<Settled>>,
    },
    /// Registers an edge, replacing what was known about it.
    Enrol {
        registration: Box<Registration>,
        secret: Fingerprint,
        seen: Vector,
    },
    /// Removes what was known about an edge.
    Remove {
        edge: NodeName,
        seen: Vector,
    },
    /// Drains a region, or cancels the known orders to drain it.
    Drain {
        region: Region,
        drained: bool,
        seen: Vector,
    },
    /// A change that is stored elsewhere and that edges do not need.
    Other,
}

impl Done {
    /// The version that reads it: see `version`.
    pub(crate) fn needs(&self) -> u64 {
        match self {
            Self::Purge(operation) => {
                version::of_purge(&operation.selectors, operation.site.as_deref())
            }
            Self::Write { key, value, .. } => version::of_value(key, value.as_ref()),
            Self::Enrol { .. } | Self::Remove { .. } | Self::Drain { .. } | Self::Other => {
                version::FIRST
            }
        }
    }
}

impl Logged {
    /// Serialises it without a line end.
    pub(crate) fn line(&self) -> Bytes {
        serde_json::to_vec(self).expect("cannot fail: keys are strings").into()
    }

    /// Parses a line.
    pub(crate) fn read(line: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

/// A running hash of a replica's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Chain([u8; 32]);

impl Chain {
    /// Adds a line.
    pub(crate) fn then(self, line: &[u8]) -> Self {
        Self(Sha256::new().chain_update(self.0).chain_update(line).finalize().into())
    }

    /// A short form, sufficient for comparisons.
    pub(crate) fn short(self) -> String {
        hex::encode(self.0.first_chunk::<8>().unwrap_or(&[0; 8]))
    }
}

/// First character of the ids of purges with a key.
const KEYED: char = 'k';

/// The id of a purge with `key`.
pub(crate) fn keyed_id(key: &RepeatKey) -> String {
    let (name, order) = (key.key.first_chunk::<16>(), key.fingerprint.first_chunk::<8>());
    let (name, order) = (name.unwrap_or(&[0; 16]), order.unwrap_or(&[0; 8]));
    format!("{KEYED}{}-{}", hex::encode(name), hex::encode(order))
}

/// The part of an id that identifies the key, if there is one.
pub(crate) fn key_in(id: &str) -> Option<&str> {
    let (key, order) = id.strip_prefix(KEYED)?.split_once('-')?;
    (key.len() == 32 && order.len() == 16).then_some(key)
}

/// The id of a purge without a key: its number and the disk of its replica.
pub(crate) fn plain_id(dot: &Dot) -> String {
    format!("{:x}-{}", dot.n, life_of(&dot.at))
}

/// Number and disk in `id`, if the purge had no key.
pub(crate) fn place_in(id: &str) -> Option<(u64, &str)> {
    let (n, life) = id.split_once('-')?;
    Some((u64::from_str_radix(n, 16).ok()?, life))
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::operation::{MAX_ID, Operation};
    use meridian_control_wire::selector::Selector;
    use serde_json::json;

    use super::{Chain, Done, Logged, key_in, keyed_id, place_in, plain_id};
    use crate::replication::ap::vector::{Dot, Vector};
    use crate::replication::command::RepeatKey;

    fn dot() -> Dot {
        Dot { at: "control-1.00000000000000ff".to_owned(), n: 300 }
    }

    #[test]
    fn operations_round_trip() {
        let purge = Operation {
            id: "a".to_owned(),
            selectors: vec![Selector::All],
            soft: false,
            site: None,
            at_ms: 1,
        };
        let write = |value| Done::Write {
            key: "a".to_owned(),
            value,
            seen: Vector::default(),
            rank: 1,
            fork: None,
        };
        for what in [Done::Purge(purge), write(Some(json!(null))), write(None)] {
            let logged = Logged { dot: dot(), by: "ci".to_owned(), at_ms: 7, what };
            assert_eq!(Logged::read(&logged.line()).unwrap(), logged);
        }
    }

    #[test]
    fn ids_distinguish_keys_requests_and_dots() {
        let id = |key, order| keyed_id(&RepeatKey { key: [key; 32], fingerprint: [order; 32] });
        assert_eq!(id(1, 2), id(1, 2));
        assert_eq!(key_in(&id(1, 2)), key_in(&id(1, 3)));
        assert_ne!(id(1, 2), id(1, 3));
        assert_ne!(key_in(&id(1, 2)), key_in(&id(2, 2)));
        let plain = plain_id(&dot());
        assert_eq!((place_in(&plain), key_in(&plain)), (Some((300, "00000000000000ff")), None));
        assert!(id(1, 2).len() <= MAX_ID && plain.len() <= MAX_ID);
        assert_eq!(place_in(&id(1, 2)), None);
    }

    #[test]
    fn chains_detect_changed_or_reordered_lines() {
        let chain = |lines: &[&str]| {
            lines.iter().fold(Chain::default(), |chain, line| chain.then(line.as_bytes()))
        };
        assert_eq!(chain(&["a", "b"]), chain(&["a", "b"]));
        assert_ne!(chain(&["a", "b"]), chain(&["b", "a"]));
        assert_ne!(chain(&["a", "b"]).short(), chain(&["a", "c"]).short());
    }
}
