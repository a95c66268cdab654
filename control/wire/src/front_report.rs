//! What a front door knows about visitors. It is part of its status and of its polls, so replicas
//! can pass it on where nobody knows the addresses of front doors.

use std::collections::BTreeMap;

use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The header of a poll that has a [`FrontReport`] as JSON.
pub const FRONT_REPORT: &str = "meridian-front-report";
/// The period that [`FrontReport::failures`] covers.
pub const FAILURE_SECONDS: u64 = 30;

/// What visitors get at a front door.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrontReport {
    /// Its name.
    pub name: NodeName,
    /// Milliseconds between its polls.
    pub poll_ms: u64,
    /// Whether it has an edge that it can send visitors to.
    pub has_edge: bool,
    /// The region that gets all visitors because their locations are unknown; absent if no other
    /// region could get any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sole_region: Option<Region>,
    /// The 5xx responses that it has made itself in the last 30 seconds, by seconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<u64, u64>,
}

/// The last report of a front door at one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrontContact {
    /// The report.
    pub report: FrontReport,
    /// Milliseconds since it arrived.
    pub heard_ms_ago: u64,
    /// Whether the front door still polls this replica.
    pub is_polling: bool,
}
