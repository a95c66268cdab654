//! A purge in the log and in the stream to edges, and the messages that edges send back.

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::cursor::{Cursor, is_url_safe};
use crate::selector::{Selector, check_batch};

/// Max length of an operation id, in bytes.
pub const MAX_ID: usize = 64;

/// A purge. It is immutable, so its ID identifies its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Its id: 1 to [`MAX_ID`] URL-safe characters. In `ap` mode, an idempotency key that is
    /// used again after it has expired gives the same id: see `retry_window_ms`.
    #[serde(deserialize_with = "id")]
    pub id: String,
    /// The responses to purge; at least one selector.
    #[serde(deserialize_with = "selectors")]
    pub selectors: Vec<Selector>,
    /// A soft purge: cached responses become stale instead of being dropped.
    #[serde(default)]
    pub soft: bool,
    /// It keeps immutable responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
    /// The name of the site that it is limited to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// When it was accepted, in milliseconds since 1970.
    pub at_ms: u64,
    /// An operation with the same id is a retry at another replica only if their `at_ms` differ by
    /// at most this. Otherwise both must be applied.
    #[serde(default, skip_serializing_if = "is_none")]
    pub retry_window_ms: u64,
}

/// `POST /v1/edge/{id}/ack`: the edge's position in the stream. Answered by 204.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ack {
    /// Everything up to it is applied.
    pub cursor: Cursor,
    /// Number of purges that the edge has applied.
    pub epoch: u64,
    /// Operations that it has applied since it started.
    pub applied_operations: u64,
}

/// The response to a ping, 200.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pong {
    /// The log position when the ping arrived. Once the edge has reached it, its knowledge is no
    /// older than the ping.
    pub cursor: Cursor,
    /// For `fail_closed` routes, if the edge has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// Additional age of possibly missing changes from other replicas, in milliseconds; the highest
    /// number means unknown.
    #[serde(default, skip_serializing_if = "is_none")]
    pub stale_ms: u64,
    /// There are seeds to fetch: the edge should request them.
    #[serde(default)]
    pub seeds: bool,
    /// The replica has counted the ping as a heartbeat, so it needs no other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counted: bool,
    /// The leader, if the ping was forwarded to it. The edge should send the next one there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeName>,
    /// The `ETag` of `GET /v1/edge/{id}/peers`, without its quotes. Absent if both lists are empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<String>,
    /// An origin that an edge cannot reach. Every edge should probe it, and report the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe_origin: Option<String>,
    /// The edge should get no clients: it is drained, or only other edges reach its origin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
}

/// Whether the number is the default, 0, and can be omitted.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks so")]
fn is_none(number: &u64) -> bool {
    *number == 0
}

/// How long an edge may assume that it knows every purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lease {
    /// Identifies the leader that granted it; the next ping repeats it.
    pub by: u64,
    /// Measured from when the edge sent the ping; valid once it has applied the cursor of the same
    /// response.
    pub ms: u64,
}

fn id<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    if (1..=MAX_ID).contains(&text.len()) && is_url_safe(&text) {
        Ok(text)
    } else {
        Err(de::Error::custom(format!("id must be 1 to {MAX_ID} URL-safe characters")))
    }
}

/// Reads selectors within the limits of one operation.
pub(crate) fn selectors<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Selector>, D::Error> {
    let selectors = Vec::deserialize(from)?;
    check_batch(&selectors).map_err(de::Error::custom)?;
    Ok(selectors)
}

#[cfg(test)]
mod tests {
    use super::Operation;

    #[test]
    fn operations_have_a_fixed_format_and_limits() {
        let golden = r#"{"id":"k-1","selectors":[{"tag":"a"},{"all":true}],"soft":true,"at_ms":7}"#;
        let read: Operation = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
        for (from, to) in [("k-1", ""), ("k-1", "a/b"), (r#"{"tag":"a"},{"all":true}"#, "")] {
            let text = golden.replacen(from, to, 1);
            assert!(serde_json::from_str::<Operation>(&text).is_err(), "{text}");
        }
        let id = |n: usize| golden.replacen("k-1", &"x".repeat(n), 1);
        assert!(serde_json::from_str::<Operation>(&id(super::MAX_ID)).is_ok());
        assert!(serde_json::from_str::<Operation>(&id(super::MAX_ID + 1)).is_err());
    }
}
