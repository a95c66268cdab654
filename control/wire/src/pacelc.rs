//! `GET /v1/pacelc`: the cost of consistency for the clients of one replica.

use meridian_config::units::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Latency, staleness and errors by level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ConsistencyCosts {
    /// The replica that measured them.
    pub replica: NodeName,
    /// Whether it reaches all other replicas now.
    pub condition: Condition,
    /// By operation, level, engine and condition.
    pub rows: Vec<CostRow>,
}

/// Whether the replicas can reach each other.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// The replica reaches all others.
    Healthy,
    /// Some replicas are down or cut off.
    Partitioned,
}

impl Condition {
    /// Its name in JSON and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Partitioned => "partitioned",
        }
    }
}

/// One operation at one level.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostRow {
    /// The operation, such as `purge` or `read config`.
    pub operation: String,
    /// The level without its parameter: `bounded` for `bounded=250ms`.
    pub level: String,
    /// `cp` or `ap`.
    pub engine: String,
    /// Whether the replicas could reach each other.
    pub condition: Condition,
    /// Since the replica started.
    pub requests: u64,
    /// Share of the latest requests that failed because replicas were unavailable, 0 to 1.
    pub error_share: f64,
    /// Median latency of the latest requests.
    pub p50_ms: f64,
    /// 99th percentile of the latency.
    pub p99_ms: f64,
    /// Median staleness; `null` if it is unknown for all responses.
    pub staleness_p50_ms: Option<f64>,
    /// 99th percentile of the staleness.
    pub staleness_p99_ms: Option<f64>,
}
