//! The edge states that individual replicas observe. The majority decides the effective state.

use std::collections::BTreeMap;

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::node_problem::NodeProblem;

/// State of an edge, by its heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EdgeState {
    /// It has sent heartbeats for long enough.
    Healthy,
    /// Its last heartbeat is too old, it has not resumed them for long enough, or it cannot reach an
    /// origin that another edge reaches.
    Unhealthy,
}

impl EdgeState {
    /// Its name in JSON, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// `GET /v1/observations`: the heartbeats that reach one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Observations {
    /// The observing replica.
    pub observer: NodeName,
    /// By name of the edge. An edge is absent if the replica does not know its state yet.
    pub edges: BTreeMap<NodeName, Observation>,
    /// A summary of the problems of the observing replica.
    #[serde(default)]
    pub problems: Vec<NodeProblem>,
}

/// One edge, as observed by one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Observation {
    /// Its state as seen by this replica.
    pub state: EdgeState,
    /// Milliseconds since its last heartbeat there.
    pub heard_ms_ago: u64,
}

/// How many observers a response about edges relies on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Observers {
    /// The answering replica, and those that reported to it recently.
    pub heard: u32,
    /// All replicas.
    pub all: u32,
}

impl Observers {
    /// Whether the observers are a majority, which is required to change the state of an edge.
    pub const fn is_majority(self) -> bool {
        self.heard.saturating_mul(2) > self.all
    }
}

#[cfg(test)]
mod tests {
    use super::{Observations, Observers};

    #[test]
    fn observations_have_a_fixed_format() {
        let golden = r#"{"observer":"control-1","edges":{"fra-1":{"state":"healthy","heard_ms_ago":7}},"problems":[]}"#;
        let read: Observations = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), golden);
    }

    #[test]
    fn a_majority_is_enough() {
        for (heard, all, want) in [(1, 1, true), (1, 2, false), (2, 3, true), (2, 4, false)] {
            assert_eq!(Observers { heard, all }.is_majority(), want, "{heard} of {all}");
        }
    }
}
