//! `GET /v1/steer`: which edge a client is sent to, and why. `GET /v1/query-policies`: what
//! that choice needs to know about sites.

use meridian_config::query::Query;
use meridian_config::shared::Location;
use meridian_config::site_rule::When;
use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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

/// Max size of [`QueryPolicies`] as JSON: enough for 10,000 sites with a preset.
pub const MAX_POLICIES_SIZE: usize = 8 << 20;

/// `GET /v1/query-policies`: which query parameters are in the cache keys of each site. An edge
/// reports them, and replicas pass them on to front doors.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueryPolicies {
    /// All sites, with their presets expanded.
    pub sites: Vec<SiteQuery>,
}

/// The query parameters in the cache keys of one site.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SiteQuery {
    /// The name of the site.
    pub name: String,
    /// Its `hosts`.
    pub hosts: Vec<String>,
    /// Whether it is the site for all other hosts.
    pub default: bool,
    /// Its `query`.
    #[schemars(with = "Value")]
    pub query: Query,
    /// Its rules that have a `query`. The last one that matches applies.
    pub rules: Vec<RuleQuery>,
    /// The names of the parameters of its signed URLs, which are in no key.
    pub signatures: Vec<String>,
}

/// A rule with its own `query`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RuleQuery {
    /// Its conditions, which are about the path only.
    #[schemars(with = "Value")]
    pub when: When,
    /// Its exceptions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub unless: Option<When>,
    /// Its `query`.
    #[schemars(with = "Value")]
    pub query: Query,
}
