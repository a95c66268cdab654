//! Messages between replicas: paths, headers and bodies, for both sides.
//!
//! # Invariants
//! - Every message names its sender, its recipient and, if known, the cluster. So an address that
//!   was reassigned gives no access to another cluster.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use meridian_config::hex;
use meridian_config::units::NodeName;
use openraft::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::raft::types::TypeConfig;
use crate::raft::vote_guard::LogReport;
use crate::version;

/// The recipient's node ID.
pub(crate) const TO: HeaderName = HeaderName::from_static("meridian-to-node");

/// The sender's node ID.
pub(crate) const FROM: HeaderName = HeaderName::from_static("meridian-from-node");

/// The cluster, as 32 hexadecimal digits; absent while the sender knows none.
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("meridian-cluster");

/// Requests to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rpc {
    /// Append entries, or a heartbeat without any.
    Append,
    Vote,
    PreVote,
    /// A chunk of a snapshot.
    Snapshot,
    /// Install the received snapshot.
    Install,
    /// Take over leadership.
    Transfer,
    /// The index that a read must see.
    ReadIndex,
    /// The identity of the replica.
    Identity,
}

impl Rpc {
    const ALL: [Self; 8] = [
        Self::Append,
        Self::Vote,
        Self::PreVote,
        Self::Snapshot,
        Self::Install,
        Self::Transfer,
        Self::ReadIndex,
        Self::Identity,
    ];

    /// Path segment after `/raft/`.
    pub(crate) const fn path_segment(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Vote => "vote",
            Self::PreVote => "prevote",
            Self::Snapshot => "snapshot",
            Self::Install => "install",
            Self::Transfer => "transfer",
            Self::ReadIndex => "read-index",
            Self::Identity => "identity",
        }
    }

    /// The request with this path segment.
    pub fn from_path_segment(token: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rpc| rpc.path_segment() == token)
    }
}

/// Sender and recipient of a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Envelope<'s> {
    /// `None` for any node at this address.
    pub(crate) to: Option<u64>,
    pub(crate) from: u64,
    pub(crate) cluster: Option<[u8; 16]>,
    /// The format version needed to read the sender's state.
    pub(crate) required_version: u64,
    /// The replicas' secret.
    pub(crate) bearer: Option<&'s HeaderValue>,
}

/// A message with the body `bytes`.
pub(crate) fn build_request(
    rpc: Rpc,
    query: &str,
    envelope: Envelope<'_>,
    bytes: Bytes,
) -> Request<Bytes> {
    let mut request = Request::new(bytes);
    *request.method_mut() = http::Method::POST;
    if let Ok(target) = format!("/raft/{}{query}", rpc.path_segment()).try_into() {
        *request.uri_mut() = target;
    }
    let headers = request.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(FROM, HeaderValue::from(envelope.from));
    headers.insert(version::READS, HeaderValue::from(version::VERSION));
    headers.insert(
        version::HOLDS,
        HeaderValue::from(envelope.required_version.max(version::BASE_VERSION)),
    );
    if let Some(to) = envelope.to {
        headers.insert(TO, HeaderValue::from(to));
    }
    if let Some(cluster) = envelope.cluster
        && let Ok(value) = HeaderValue::try_from(hex::encode(&cluster))
    {
        headers.insert(CLUSTER, value);
    }
    if let Some(bearer) = envelope.bearer {
        headers.insert(AUTHORIZATION, bearer.clone());
    }
    request
}

/// The node ID in the header `name`.
pub(crate) fn parse_node_header(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

/// The response to an append message. openraft's own type has no JSON form.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// The follower lacks the entry before those of the message.
    Conflict,
    HigherVote(VoteOf<TypeConfig>),
}

/// `value` as JSON. Serialising messages cannot fail.
pub(crate) fn encode_body(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("cannot fail: keys are strings or numbers").into()
}

/// Parses a body.
pub(crate) fn decode_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(bytes)
}

/// A request to install a received snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallRequest {
    /// Random ID of the snapshot transfer.
    pub(crate) transfer: u64,
    /// Size of the snapshot, in bytes.
    pub(crate) length: u64,
    pub(crate) vote: VoteOf<TypeConfig>,
    pub(crate) meta: SnapshotMetaOf<TypeConfig>,
}

/// Freshness of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Freshness {
    /// Sees everything acknowledged before.
    ReadIndex,
    /// Like `ReadIndex`, assuming limited clock drift.
    Lease,
    /// Sees everything acknowledged more than this many milliseconds ago.
    Bounded(u64),
}

/// A request for a read index.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadIndexRequest {
    pub(crate) freshness: Freshness,
    /// How long the leader may take.
    pub(crate) patience_ms: u64,
}

/// The index that a read must see.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ReadIndexResponse {
    At {
        log: LogIdOf<TypeConfig>,
        term: u64,
    },
    /// Not the leader, or it has no majority.
    No,
}

/// The identity of a replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReplicaInfo {
    pub(crate) name: NodeName,
    pub(crate) node: u64,
    /// Whether the replica does not belong to a cluster yet.
    pub(crate) pristine: bool,
    /// The node ID of the leader, if the replica knows one.
    pub(crate) leader: Option<u64>,
    /// The newest format version that the replica can read: see `version`.
    pub(crate) reads: u64,
    /// The replica's vote and log position.
    pub(crate) held: LogReport,
}

#[cfg(test)]
mod tests {
    use super::Rpc;

    #[test]
    fn every_message_has_its_own_path() {
        for rpc in Rpc::ALL {
            assert_eq!(Rpc::from_path_segment(rpc.path_segment()), Some(rpc));
        }
        assert_eq!(Rpc::from_path_segment("other"), None);
    }
}
