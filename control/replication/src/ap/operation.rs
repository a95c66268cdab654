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

use crate::ap::siblings::StableWrite;
use crate::ap::vector::{Dot, Vector, replica_disk_id};
use crate::command::IdempotencyKey;
use crate::version;

/// An operation as logged by the replica that accepted it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    pub(crate) dot: Dot,
    /// Name of the token that requested the change.
    pub(crate) by: String,
    /// Milliseconds since 1970, for display.
    pub(crate) at_ms: u64,
    pub(crate) what: Mutation,
}

/// The change that an operation makes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mutation {
    Purge(Operation),
    Write {
        key: String,
        /// `None` deletes the register.
        #[serde(
            default,
            deserialize_with = "crate::command::present",
            skip_serializing_if = "Option::is_none"
        )]
        value: Option<Value>,
        seen: Vector,
        rank: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fork: Option<Arc<StableWrite>>,
    },
    /// Registers an edge, replacing its registrations in `seen`.
    Enrol {
        registration: Box<Registration>,
        secret: Fingerprint,
        seen: Vector,
    },
    /// Removes the registrations of an edge that are in `seen`.
    Remove {
        edge: NodeName,
        seen: Vector,
    },
    /// Drains a region, or cancels the drain requests in `seen`.
    Drain {
        region: Region,
        drained: bool,
        seen: Vector,
    },
    /// A change that is stored elsewhere and that edges do not need.
    Other,
}

impl Mutation {
    /// The format version needed to read this mutation: see `version`.
    pub(crate) fn required_version(&self) -> u64 {
        match self {
            Self::Purge(operation) => version::find_purge_version(operation.except_immutable),
            Self::Write { .. }
            | Self::Enrol { .. }
            | Self::Remove { .. }
            | Self::Drain { .. }
            | Self::Other => version::BASE_VERSION,
        }
    }
}

impl LogRecord {
    /// Serialises the record as JSON, without a newline.
    pub(crate) fn to_line(&self) -> Bytes {
        serde_json::to_vec(self).expect("cannot fail: keys are strings").into()
    }

    /// Parses a line.
    pub(crate) fn parse(line: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(line)
    }
}

/// A running hash of a replica's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct HashChain([u8; 32]);

impl HashChain {
    /// Adds a line.
    pub(crate) fn append(self, line: &[u8]) -> Self {
        Self(Sha256::new().chain_update(self.0).chain_update(line).finalize().into())
    }

    /// A short form, sufficient for comparisons.
    pub(crate) fn to_short_hex(self) -> String {
        hex::encode(self.0.first_chunk::<8>().unwrap_or(&[0; 8]))
    }
}

/// Prefix of the id of a purge that has an idempotency key.
const KEYED_PREFIX: char = 'k';

/// The id of a purge with `key`.
pub(crate) fn keyed_id(key: &IdempotencyKey) -> String {
    let name = key.key.first_chunk::<16>();
    let request = key.fingerprint.first_chunk::<8>();
    let name = name.unwrap_or(&[0; 16]);
    let request = request.unwrap_or(&[0; 8]);
    format!("{KEYED_PREFIX}{}-{}", hex::encode(name), hex::encode(request))
}

/// The part of a purge id that identifies its idempotency key, if it has one.
pub fn parse_key_part(id: &str) -> Option<&str> {
    let (key, request) = id.strip_prefix(KEYED_PREFIX)?.split_once('-')?;
    (key.len() == 32 && request.len() == 16).then_some(key)
}

/// The id of a purge without a key: its sequence number and the disk ID of its replica.
pub(crate) fn plain_id(dot: &Dot) -> String {
    format!("{:x}-{}", dot.n, replica_disk_id(&dot.at))
}

/// The sequence number and the disk ID in `id`, if the purge had no key.
pub(crate) fn parse_plain_id(id: &str) -> Option<(u64, &str)> {
    let (n, disk_id) = id.split_once('-')?;
    Some((u64::from_str_radix(n, 16).ok()?, disk_id))
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::operation::{MAX_ID, Operation};
    use meridian_control_wire::selector::Selector;
    use serde_json::json;

    use super::{
        HashChain, LogRecord, Mutation, keyed_id, parse_key_part, parse_plain_id, plain_id,
    };
    use crate::ap::vector::{Dot, Vector};
    use crate::command::IdempotencyKey;

    fn dot() -> Dot {
        Dot { at: "control-1.00000000000000ff".to_owned(), n: 300 }
    }

    #[test]
    fn operations_round_trip() {
        let purge = Operation {
            id: "a".to_owned(),
            selectors: vec![Selector::All],
            soft: false,
            except_immutable: false,
            site: None,
            at_ms: 1,
            retry_window_ms: 2,
        };
        let write = |value| Mutation::Write {
            key: "a".to_owned(),
            value,
            seen: Vector::default(),
            rank: 1,
            fork: None,
        };
        for what in [Mutation::Purge(purge), write(Some(json!(null))), write(None)] {
            let logged = LogRecord { dot: dot(), by: "ci".to_owned(), at_ms: 7, what };
            assert_eq!(LogRecord::parse(&logged.to_line()).unwrap(), logged);
        }
    }

    #[test]
    fn ids_distinguish_keys_requests_and_dots() {
        let id =
            |key, order| keyed_id(&IdempotencyKey { key: [key; 32], fingerprint: [order; 32] });
        assert_eq!(id(1, 2), id(1, 2));
        assert_eq!(parse_key_part(&id(1, 2)), parse_key_part(&id(1, 3)));
        assert_ne!(id(1, 2), id(1, 3));
        assert_ne!(parse_key_part(&id(1, 2)), parse_key_part(&id(2, 2)));
        let plain = plain_id(&dot());
        assert_eq!(
            (parse_plain_id(&plain), parse_key_part(&plain)),
            (Some((300, "00000000000000ff")), None)
        );
        assert!(id(1, 2).len() <= MAX_ID && plain.len() <= MAX_ID);
        assert_eq!(parse_plain_id(&id(1, 2)), None);
    }

    #[test]
    fn chains_detect_changed_or_reordered_lines() {
        let chain = |lines: &[&str]| {
            lines.iter().fold(HashChain::default(), |chain, line| chain.append(line.as_bytes()))
        };
        assert_eq!(chain(&["a", "b"]), chain(&["a", "b"]));
        assert_ne!(chain(&["a", "b"]), chain(&["b", "a"]));
        assert_ne!(chain(&["a", "b"]).to_short_hex(), chain(&["a", "c"]).to_short_hex());
    }
}
