//! `POST /v1/edge/{id}/limits`: what the edges of a region tell each other of clients that ask often.
//!
//! An edge tells every replica what it has let pass, and hears from each what the other edges of its
//! region have told there. So two edges count together as long as any replica reaches both.

use std::collections::BTreeMap;

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Most bytes of the batches in a report or an answer: edges read no answer above 64 KiB.
pub const MAX_BYTES: usize = 48 * 1024;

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
    pub heard: Option<Heard>,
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
    /// Its length as JSON, or a bit more.
    pub fn bytes(&self) -> usize {
        let counts = self.counts.values().flat_map(BTreeMap::keys).map(|who| who.len() + 16);
        let names = self.counts.keys().map(|name| name.len() + 8);
        200 + names.sum::<usize>() + counts.sum::<usize>()
    }
}

/// A position in the batches that a replica has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Heard {
    /// A random number of the process of the replica.
    pub replica: u64,
    /// The position.
    pub place: u64,
}

/// The response: what other edges of the region have reported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LimitNews {
    /// To be sent with the next report.
    pub heard: Heard,
    /// The batches, in the order in which the replica got them.
    pub told: Vec<ToldBatch>,
}

/// A batch of another edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ToldBatch {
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
            let told = ToldBatch { edge, run: u64::MAX, batch };
            let length = serde_json::to_string(&told).unwrap().len();
            assert!((length..length * 2 + 200).contains(&told.batch.bytes()), "{length}");
        }
    }
}
