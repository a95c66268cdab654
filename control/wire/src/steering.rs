//! `GET /v1/steer`: which edge a client is sent to, and why.

use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::base_url::BaseUrl;

/// The edge for a client at one place.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Steering {
    /// The place as the request names it.
    pub from: String,
    /// Where that is.
    pub location: Location,
    /// `null` if no edge can accept clients.
    pub edge: Option<ChosenEdge>,
    /// Every edge, the best first.
    pub ranking: Vec<RankedEdge>,
}

/// The edge that the client is sent to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChosenEdge {
    /// Its name.
    pub name: NodeName,
    /// Where clients reach it.
    pub url: BaseUrl,
    /// Its region.
    pub region: Region,
}

/// One edge in the ranking.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RankedEdge {
    /// Its name.
    pub edge: NodeName,
    /// Its region.
    pub region: Region,
    /// Where clients reach it.
    pub url: BaseUrl,
    /// The great circle between its region and the client.
    pub distance_km: f64,
    /// The round trip between its region and the client.
    pub rtt_ms: f64,
    /// How the round trip is known.
    pub basis: RoundTripBasis,
    /// Whether it can accept clients.
    pub usable: bool,
    /// Why it has this position.
    pub reason: String,
}

/// How a round trip is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RoundTripBasis {
    /// Measured between two places of the built-in table.
    #[serde(rename = "round-trip table")]
    Table,
    /// Estimated from the distance.
    #[serde(rename = "great circle")]
    GreatCircle,
}
