//! `POST /v1/edge/{id}/limits`: the rate limit counters that the edges of a region share.
//!
//! An edge reports the requests that it has admitted to every replica, and receives from each what
//! the other edges of its region have reported there. So two edges share their counts as long as
//! any replica reaches both.

use std::collections::BTreeMap;

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Max bytes of the batches in a report or a response: edges read no response above 64 KiB.
pub const MAX_BATCH_BYTES: usize = 48 * 1024;

/// The requests that an edge admitted under rate limits, and its position in the reports of other
/// edges.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LimitReport {
    /// A random number of its process.
    pub run: u64,
    /// What this replica does not know yet, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub batches: Vec<LimitBatch>,
    /// `heard` of the last response. `None`: the edge wants only batches that are reported from now
    /// on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard: Option<BatchCursor>,
}

/// Requests that an edge admitted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct LimitBatch {
    /// Its number: the edge sends the same batch to every replica.
    pub number: u64,
    /// The requests, by rate limit (`site/limit`) and by counter key.
    pub counts: BTreeMap<String, BTreeMap<String, u32>>,
}

impl LimitBatch {
    /// An upper estimate of the batch's length as JSON.
    pub fn estimated_size(&self) -> usize {
        let counts = self.counts.values().flat_map(BTreeMap::keys).map(|key| key.len() + 16);
        let names = self.counts.keys().map(|name| name.len() + 8);
        200 + names.sum::<usize>() + counts.sum::<usize>()
    }
}

/// A position in the batches that a replica has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Heard")]
pub struct BatchCursor {
    /// A random number of the process of the replica.
    pub replica: u64,
    /// The position.
    pub place: u64,
}

/// The response: what other edges of the region have reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LimitNews")]
pub struct LimitResponse {
    /// To be sent with the next report.
    pub heard: BatchCursor,
    /// The batches, in the order in which the replica got them.
    pub told: Vec<PeerBatch>,
}

/// A batch of another edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ToldBatch")]
pub struct PeerBatch {
    /// Its name.
    pub edge: NodeName,
    /// `run` of its report.
    pub run: u64,
    /// The requests that it admitted.
    pub batch: LimitBatch,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_no_longer_than_they_say() {
        for (limits, clients) in [(0, 0), (1, 1), (1, 500), (200, 1)] {
            let counts = (0..clients).map(|n| (format!("v:{:x}", u128::MAX - n), u32::MAX));
            let counts: BTreeMap<_, _> = counts.collect();
            let counts = (0..limits).map(|n| (format!("shop/login-{n}"), counts.clone())).collect();
            let batch = LimitBatch { number: u64::MAX, counts };
            let edge = "a".repeat(63).parse().unwrap();
            let told = PeerBatch { edge, run: u64::MAX, batch };
            let length = serde_json::to_string(&told).unwrap().len();
            assert!((length..length * 2 + 200).contains(&told.batch.estimated_size()), "{length}");
        }
    }
}
