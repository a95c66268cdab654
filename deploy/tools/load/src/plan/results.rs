//! The result of a plan. Its JSON format is stable within a `version`.
//!
//! # Invariants
//! - Memory is per edge; ratios refer to all requests of the row.

use serde::{Deserialize, Serialize};

use crate::format::{format_bytes, format_count};

/// The result of a plan.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Version of the format: 1.
    pub version: u32,
    /// The trace file.
    pub trace: String,
    /// What was understood of it: a heading, the columns, and what is assumed for missing ones.
    #[serde(default)]
    pub input: Vec<String>,
    /// The time that it covers; absent if it has no times.
    #[serde(default)]
    pub duration_seconds: Option<f64>,
    /// Unit of all memory values.
    pub unit: Unit,
    /// The share of objects in the sample; absent if the trace was not sampled.
    pub sampled: Option<f64>,
    /// Notes that help to interpret the results.
    pub notes: Vec<String>,
    /// All regions together, with one cache of the given memory in each.
    pub total: SimulationResult,
    /// For each policy, the memory per cache that reaches the target hit ratio.
    pub goal: Goal,
    /// Each region, if there are several.
    pub regions: Vec<RegionResult>,
    /// Results with a shield, if one was requested.
    pub shield: Option<ShieldResult>,
    /// The traffic between edges, if a region has several. All other results include their hits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region_cache: Option<RegionCacheResult>,
    /// Results by disk tier size, if sizes were requested. The first entry has no disk.
    #[serde(default)]
    pub disk: Vec<DiskResult>,
    /// The forecast for one policy and memory size.
    pub forecast: Forecast,
    /// The assumptions of the simulation.
    pub assumptions: Vec<String>,
    /// Requests of the log that are in no ratio: errors, redirects, and other methods than GET.
    #[serde(default)]
    pub other_requests: u64,
    /// Absent if no TTL or size gives a percent of hits.
    #[serde(default)]
    pub recommendation: Option<Recommendation>,
    #[serde(skip)]
    pub(crate) view: PlanView,
}

/// What only the report for people needs.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PlanView {
    pub(crate) grid: Grid,
    /// The TTL of the input, if all cacheable objects have the same.
    pub(crate) ttl_seconds: Option<u64>,
    pub(crate) edges: u8,
    /// Weaknesses of the input that can change the recommendation.
    pub(crate) doubts: Vec<String>,
}

/// Hit ratios by TTL and memory.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Grid {
    /// In ascending order of TTL.
    pub(super) columns: Vec<Column>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Column {
    /// `None`: the TTLs of the input, or no expiry if it has none.
    pub(super) ttl_seconds: Option<u64>,
    /// In ascending order of memory.
    pub(super) points: Vec<Point>,
}

/// The shortest TTL and the smallest cache that come close to the best hit ratio.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Recommendation {
    /// The minimum TTL. Absent: as in the input.
    pub ttl_seconds: Option<u64>,
    /// Memory of each cache.
    pub memory: u64,
    /// The hit ratios.
    #[serde(flatten)]
    pub ratios: HitRatios,
}

/// Predicted hit ratios with one cache per region, and the changes that would improve them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// The eviction policy.
    pub policy: String,
    /// Memory of each cache.
    pub memory: u64,
    /// The predicted hit ratios.
    #[serde(flatten)]
    pub ratios: HitRatios,
    /// Whether TTLs and times are known. If not, the ratios are upper limits.
    pub models_expiry: bool,
    /// The hit ratio that the log itself shows. Absent if it has no cache status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged_hit_ratio: Option<f64>,
    /// The likely cause, if that differs from the prediction by more than two percentage points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The hit ratio if no URL has more hits than in the log. Absent if the plan explains the log's
    /// misses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_hit_ratio: Option<f64>,
    /// The byte hit ratio if, in addition, the origin never answers a revalidation with 304. All
    /// other byte hit ratios assume that it always does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_byte_hit_ratio: Option<f64>,
    /// Causes of the misses.
    pub misses: Misses,
    /// The first of `other_ttls` that gains at least one percentage point.
    pub longer_ttl: Option<TtlPoint>,
    /// A larger cache that gains at least one percentage point.
    pub more_memory: Option<Point>,
    /// Hit ratios for each candidate minimum TTL. If no TTL is known, the candidate applies to all
    /// objects.
    pub other_ttls: Vec<TtlPoint>,
    /// For each TTL in `other_ttls`, the hit ratios by memory size.
    pub by_ttl: Vec<TtlCurve>,
}

/// Requests to the origin by cause, as shares of all requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Misses {
    /// The first request for an object at its cache.
    pub first: f64,
    /// The client waits for a revalidation.
    pub expired: f64,
    /// The client gets the expired response while it is revalidated.
    pub served_stale: f64,
    /// The object was evicted, or not admitted.
    pub evicted: f64,
    /// The site does not cache the object.
    pub uncacheable: f64,
    /// A POST, PUT, PATCH or DELETE has invalidated the object.
    #[serde(default)]
    pub invalidated: f64,
}

/// The hit ratios for one TTL.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct TtlPoint {
    /// The TTL.
    pub ttl_seconds: u64,
    /// The hit ratios.
    #[serde(flatten)]
    pub ratios: HitRatios,
}

/// The curve of one TTL.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TtlCurve {
    /// The TTL.
    pub ttl_seconds: u64,
    /// In ascending order of memory.
    pub points: Vec<Point>,
}

/// Unit of memory values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Body bytes.
    Bytes,
    /// Objects, if sizes are unknown.
    Objects,
}

impl Unit {
    pub(crate) fn format_memory(self, amount: u64) -> String {
        match self {
            Self::Bytes => format_bytes(amount),
            Self::Objects => format_count(amount, "object"),
        }
    }

    pub(crate) fn format_need(self, need: &RequiredMemory) -> String {
        need.memory.map_or_else(|| "no size".to_owned(), |size| self.format_memory(size))
    }
}

/// Simulated results for the requests of one or more caches.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SimulationResult {
    /// Number of requests.
    pub requests: u64,
    /// Number of distinct objects; estimated if sampled.
    pub objects: u64,
    /// Total size of the distinct objects.
    pub working_set: u64,
    /// Hits with unlimited memory, where nothing is evicted.
    pub unlimited: HitRatios,
    /// One curve per policy, then the bound.
    pub curves: Vec<Curve>,
}

/// Hit ratios by requests and by bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct HitRatios {
    /// Share of requests.
    pub hit_ratio: f64,
    /// Share of bytes; absent if sizes are unknown.
    pub byte_hit_ratio: Option<f64>,
}

/// The curve of one policy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Curve {
    /// The policy's name, or `bound` for the upper bound of all policies.
    pub policy: String,
    /// In ascending order of memory.
    pub points: Vec<Point>,
}

/// The hit ratios for one cache size.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// Memory of each cache.
    pub memory: u64,
    /// The hit ratios.
    #[serde(flatten)]
    pub ratios: HitRatios,
}

/// The memory needed for a hit ratio.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Goal {
    /// The target request hit ratio.
    pub hit_ratio: f64,
    /// One entry per policy, then the bound.
    pub needs: Vec<RequiredMemory>,
}

/// The memory that one policy needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredMemory {
    /// The policy's name, or `bound`.
    pub policy: String,
    /// Memory of each cache; absent if no size reaches the target.
    pub memory: Option<u64>,
}

/// One region.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionResult {
    /// The region's name.
    pub region: String,
    /// The results for its requests.
    #[serde(flatten)]
    pub outlook: SimulationResult,
}

/// Results for one disk tier size, with the policy of a Meridian edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DiskResult {
    /// Size of each cache's disk; 0: none.
    pub disk: u64,
    /// Hits of memory and disk together, in ascending order of memory.
    pub points: Vec<Point>,
}

/// Results for the edges of a region that act as one cache.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegionCacheResult {
    /// Number of edges in each region.
    pub edges: u8,
    /// The policy of the forecast.
    pub policy: String,
    /// In ascending order of memory.
    pub points: Vec<RegionCachePoint>,
}

/// Hits and traffic between edges, as shares of all requests or of their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct RegionCachePoint {
    /// Memory of each edge.
    pub memory: u64,
    /// Hits at the client's edge or at the owner.
    #[serde(flatten)]
    pub ratios: HitRatios,
    /// Hits at the client's edge.
    pub local_hit_ratio: f64,
    /// Requests that go to the owner.
    pub peer_ratio: f64,
    /// Bytes that come from the owner; absent if sizes are unknown.
    pub peer_byte_ratio: Option<f64>,
}

/// Results with a shield between the caches and the origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShieldResult {
    /// Memory of the shield.
    pub memory: u64,
    /// One curve per policy, used in both tiers.
    pub curves: Vec<ShieldCurve>,
}

/// The curve of one policy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShieldCurve {
    /// The policy's name.
    pub policy: String,
    /// In ascending order of edge memory.
    pub points: Vec<ShieldPoint>,
}

/// Hits of each tier, as shares of all requests.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ShieldPoint {
    /// Memory of each edge's cache.
    pub memory: u64,
    /// Hits at the edges.
    pub edges: HitRatios,
    /// Hits at the shield.
    pub shield: HitRatios,
}
