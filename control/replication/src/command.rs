//! Commands and their results: the same in every engine, on disk and between replicas.
//!
//! Engines decide the order and the durability. `machine` executes commands.
//!
//! # Invariants
//! - A batch holds every input except the state: time, random numbers and limits. Equal states that
//!   apply equal batches stay equal.

use std::fmt;
use std::sync::Arc;

use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::{EdgeState, Intent, Registration};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::version;

/// Commands that become durable together: one entry of a replicated log, one sync.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// Time of the proposal on the proposer's `SteadyClock`, in milliseconds since 1970; used to
    /// expire idempotency keys. Applied time never goes back: an earlier value is treated as the
    /// latest one applied.
    pub(crate) at_ms: u64,
    /// Wall-clock time for display, which may go back. `None` in batches that earlier releases stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) date_ms: Option<u64>,
    /// The proposer's configured limits.
    pub(crate) bounds: StateLimits,
    pub(crate) orders: Vec<Command>,
    /// The format version that every member can read from now on; 0 if unchanged. See `version`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) agreed: u64,
}

/// Size limits of the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateLimits {
    /// Max entries in the log.
    pub(crate) keep: u32,
    /// Max total size of the log entries, in bytes. Absent in batches that earlier releases stored.
    #[serde(default = "any_size")]
    pub(crate) keep_size: u64,
    /// Max selectors kept from compacted purges.
    pub(crate) folded: u32,
    /// Max idempotency keys.
    pub(crate) keys: u32,
    /// Lifetime of an idempotency key, in milliseconds.
    pub(crate) key_expiry_ms: u64,
    pub(crate) registers: u32,
    pub(crate) edges: u32,
}

/// A change of the state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    Purge {
        request: PurgeRequest,
        /// Random; distinguishes the purge's id from those of other histories.
        nonce: u64,
    },
    Change(RegisterChange),
    Edge(EdgeChange),
    /// Begins a new incarnation: see `incarnations`.
    Begin {
        /// Seed of the incarnation id: from the clock and a random number, so never used before.
        life: u64,
        /// The id to give the cluster, if it has none yet.
        cluster: [u8; 16],
    },
}

impl Command {
    /// The format version needed to read this command.
    pub(crate) fn required_version(&self) -> u64 {
        match self {
            Self::Purge { request, .. } => {
                version::find_purge_version(request.order.except_immutable)
            }
            Self::Change(_) | Self::Edge(_) | Self::Begin { .. } => version::BASE_VERSION,
        }
    }
}

/// A purge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredPurge", into = "StoredPurge")]
pub struct PurgeRequest {
    pub order: PurgeSpec,
    /// Name of the token that requested the purge.
    pub by: String,
    pub key: Option<IdempotencyKey>,
}

/// A [`PurgeRequest`] in a log. `order` is read like the request of a client, who can limit only tags
/// to a site, so the site of any other purge is stored beside it. So is `except_immutable`, which
/// etcd can deliver to a replica that would reject it in `order`. A replica that ignores them purges more.
#[derive(Serialize, Deserialize)]
struct StoredPurge {
    order: PurgeSpec,
    by: String,
    key: Option<IdempotencyKey>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    except_immutable: bool,
}

impl From<PurgeRequest> for StoredPurge {
    fn from(PurgeRequest { mut order, by, key }: PurgeRequest) -> Self {
        let site = if order.check().is_ok() { None } else { order.site.take() };
        let except_immutable = std::mem::take(&mut order.except_immutable);
        Self { order, by, key, site, except_immutable }
    }
}

impl From<StoredPurge> for PurgeRequest {
    fn from(StoredPurge { mut order, by, key, site, except_immutable }: StoredPurge) -> Self {
        order.site = order.site.or(site);
        order.except_immutable = except_immutable;
        Self { order, by, key }
    }
}

/// An `Idempotency-Key`, and the request that it was first used with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// Hash of the key.
    pub key: [u8; 32],
    /// Hash of the request.
    pub fingerprint: [u8; 32],
}

/// A change of a register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegisterChange {
    pub key: String,
    /// `None` deletes the register. `null` is a normal value.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    pub condition: Condition,
    /// Name of the token that requested the change.
    pub by: String,
}

/// A condition for the change (RFC 9110 §13.1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Unconditional.
    Any,
    /// The register exists.
    Exists,
    /// The register does not exist.
    Absent,
    /// The register's revision is one of these.
    Revisions(Vec<u64>),
}

/// A change of the registered edges, or of an operator's intent for a region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EdgeChange {
    /// Registers an edge. A known edge keeps its state, so that registering again does not make it
    /// healthy.
    Enrol { registration: Box<Registration>, secret: Fingerprint },
    /// Removes the edge with this name, if it exists.
    Remove(NodeName),
    /// Sets the operator's intent for a region.
    Intend {
        region: Region,
        intent: Intent,
        /// Allows the change even if the region has no edge yet, because the proposer knows its
        /// location.
        #[serde(default)]
        ahead: bool,
    },
    /// Records the states of edges, and removes edges whose heartbeats have expired.
    Keep {
        states: Vec<EdgeRecord>,
        /// Edges to remove, each with the fingerprint of its secret, so that one that has
        /// registered again stays.
        expired: Vec<(NodeName, Fingerprint)>,
    },
}

/// The state of an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeRecord {
    pub name: NodeName,
    pub state: EdgeState,
    /// Last heartbeat: milliseconds since 1970.
    pub heard_at_ms: u64,
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Purged(AcceptedPurge),
    Changed(Arc<Revision>),
    /// Whether the name was already registered.
    Enrolled {
        known: bool,
    },
    /// `None` if the edge did not exist.
    Removed(Option<Box<Registration>>),
    Intended,
    /// The edges that were removed because their heartbeats expired.
    Kept(Vec<NodeName>),
    Begun,
    Refused(CommandRejection),
}

/// An accepted purge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedPurge {
    pub id: String,
    pub seq: u64,
    /// Whether this is a replay of an earlier request with the same idempotency key.
    pub replayed: bool,
}

/// The value of a register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Revision {
    /// `None` if it was deleted. `null` is a normal value.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// The number of the log entry that wrote the value.
    pub seq: u64,
}

/// Why a command has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum CommandRejection {
    /// The idempotency key was used with another request.
    #[error("this Idempotency-Key was used with a different request")]
    Mismatch,
    /// The condition does not match.
    #[error("the key has {}", match found {
        Some(revision) => format!("revision {revision}"),
        None => "no value".to_owned(),
    })]
    Conflict {
        /// The current revision.
        found: Option<u64>,
    },
    /// The register exists, but the condition requires that it does not.
    #[error("the configuration key already exists")]
    There,
    /// The register does not exist.
    #[error("configuration key not found")]
    Absent,
    /// There are too many registers.
    #[error("limit of journal.max_registers reached")]
    Full,
    /// There are too many edges.
    #[error("limit of limits.max_edges reached")]
    EdgesFull,
    /// The region is unknown.
    #[error("unknown region")]
    UnknownRegion,
}

fn any_size() -> u64 {
    u64::MAX
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Keeps an explicit `null` as a value; only an absent field becomes `None`.
pub(crate) fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} orders of {}", self.orders.len(), self.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_node::tokens::Fingerprint;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use serde_json::json;

    use super::{
        AcceptedPurge, Batch, Command, CommandRejection, Condition, EdgeChange, EdgeRecord,
        IdempotencyKey, Outcome, PurgeRequest, PurgeSpec, RegisterChange, Revision, StateLimits,
    };

    fn comes_back<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T) {
        let text = serde_json::to_string(value).unwrap();
        assert_eq!(&serde_json::from_str::<T>(&text).unwrap(), value, "{text}");
    }

    fn orders() -> Vec<Command> {
        let registration = json!({"name": "fra-1", "region": "fra", "city": "", "url": "http://a",
            "location": [50.0, 8.5], "admin": "http://b"});
        let registration = serde_json::from_value(registration).unwrap();
        let secret = Fingerprint::from_secret("0123456789abcdef");
        let purge: PurgeSpec = serde_json::from_value(json!({"tag": "a", "soft": true})).unwrap();
        let key = Some(IdempotencyKey { key: [1; 32], fingerprint: [2; 32] });
        let name = || "fra-1".parse().unwrap();
        let record = EdgeRecord {
            name: name(),
            state: meridian_control_wire::EdgeState::Healthy,
            heard_at_ms: 5,
        };
        let intent = meridian_control_wire::Intent::Drained;
        let change = |condition| {
            let (key, value) = ("site/a".to_owned(), Some(json!({"a": [1, null]})));
            Command::Change(RegisterChange { key, value, condition, by: "ops".to_owned() })
        };
        let value = |value| {
            let (key, condition) = ("a".to_owned(), Condition::Any);
            Command::Change(RegisterChange { key, value, condition, by: "ops".to_owned() })
        };
        vec![
            Command::Purge {
                request: PurgeRequest { order: purge, by: "ci".to_owned(), key },
                nonce: u64::MAX,
            },
            change(Condition::Any),
            change(Condition::Revisions(vec![1, 2])),
            value(Some(json!(null))), // null is not the same as absent
            value(None),
            Command::Edge(EdgeChange::Enrol { registration, secret }),
            Command::Edge(EdgeChange::Remove(name())),
            Command::Edge(EdgeChange::Intend {
                region: "fra".parse().unwrap(),
                intent,
                ahead: true,
            }),
            Command::Edge(EdgeChange::Keep {
                states: vec![record],
                expired: vec![(name(), secret)],
            }),
            Command::Begin { life: 7, cluster: [3; 16] },
        ]
    }

    #[test]
    fn batches_and_outcomes_round_trip() {
        let bounds = StateLimits {
            keep: 1,
            keep_size: 7,
            folded: 2,
            keys: 3,
            key_expiry_ms: 4,
            registers: 5,
            edges: 6,
        };
        let batch = Batch { at_ms: 9, date_ms: Some(8), bounds, orders: orders(), agreed: 0 };
        assert_eq!(batch.to_string(), "10 orders of 9");
        comes_back(&batch);
        assert!(!serde_json::to_string(&batch).unwrap().contains("agreed"));
        comes_back(&Batch { date_ms: None, agreed: 2, ..batch });
        let accepted = AcceptedPurge { id: "1-a".to_owned(), seq: 1, replayed: true };
        let outcomes = vec![
            Outcome::Purged(accepted),
            Outcome::Changed(Revision { value: None, seq: 4 }.into()),
            Outcome::Changed(Revision { value: Some(json!(null)), seq: 4 }.into()),
            Outcome::Enrolled { known: true },
            Outcome::Removed(None),
            Outcome::Intended,
            Outcome::Kept(vec!["fra-1".parse().unwrap()]),
            Outcome::Begun,
            Outcome::Refused(CommandRejection::Conflict { found: Some(3) }),
            Outcome::Refused(CommandRejection::EdgesFull),
            Outcome::Refused(CommandRejection::UnknownRegion),
        ];
        comes_back(&outcomes);
    }

    #[test]
    fn a_purge_that_keeps_immutable_responses_needs_a_newer_replica() {
        let order = serde_json::from_value(json!({"all": true, "except_immutable": true})).unwrap();
        let request = PurgeRequest { order, by: "ci".to_owned(), key: None };
        assert_eq!(json!(request)["order"], json!({"selectors": [{"all": true}], "soft": false}));
        comes_back(&request);
        assert_eq!(Command::Purge { request, nonce: 1 }.required_version(), 6);
    }

    #[test]
    fn the_site_of_a_purge_is_stored_where_every_release_accepts_it() {
        for (selector, pointer) in [("tag", "/order/site"), ("host", "/site")] {
            let order: PurgeSpec = serde_json::from_value(json!({selector: "a"})).unwrap();
            let order = PurgeSpec { site: Some("shop".to_owned()), ..order };
            let request = PurgeRequest { order, by: "ci".to_owned(), key: None };
            let stored = json!(request);
            assert_eq!(stored.pointer(pointer), Some(&json!("shop")), "{stored}");
            assert_eq!(serde_json::from_value::<PurgeRequest>(stored).unwrap(), request);
        }
    }
}
