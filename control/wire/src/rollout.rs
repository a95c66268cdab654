//! Staged rollouts of a site: `/v1/sites/{name}/rollout`, what edges receive, and what they report.

use std::num::NonZeroU64;

use meridian_config::units::{HumanDuration, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Prefix of the configuration keys with rollouts. It sorts after `site/`, so a new edge gets the site first.
pub const ROLLOUT_PREFIX: &str = "site_rollout/";
/// The stage with all regions that no other stage names.
pub const REST_STAGE: &str = "rest";
/// Max running rollouts, each of which adds to every heartbeat.
pub const MAX_ROLLOUTS: usize = 32;

/// `POST /v1/sites/{name}/rollout`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RolloutOrder")]
pub struct RolloutRequest {
    /// The new site.
    pub value: Value,
    /// Regions in order. The remaining ones follow as the stage `rest`.
    pub stages: Vec<Region>,
    /// The min duration of each stage; default: `2m`.
    #[schemars(with = "Option<String>")]
    pub hold: Option<HumanDuration>,
    /// By how much a share of requests may rise, from 0 to 1; default: 0.02.
    pub tolerate: Option<f64>,
    /// The min requests of each stage; default: 200.
    pub min_requests: Option<NonZeroU64>,
    /// Starts only if this is the newest revision of the site.
    pub from: Option<u64>,
}

/// `POST /v1/sites/{name}/rollout/promote`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "PromoteOrder")]
pub struct PromoteRequest {
    /// Promotes only this rollout.
    pub id: Option<u64>,
    /// Promotes only this stage, so that a repeated request skips none.
    pub stage: Option<usize>,
    /// Skips all remaining stages.
    #[serde(default)]
    pub all: bool,
}

/// `POST /v1/sites/{name}/rollout/abort`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AbortOrder")]
pub struct AbortRequest {
    /// Aborts only this rollout.
    pub id: Option<u64>,
}

/// Whether a rollout runs, or how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    /// Some regions use the new site.
    Running,
    /// All regions use it.
    Done,
    /// A stage has failed.
    RolledBack,
    /// An operator or another change of the site has ended it.
    Aborted,
}

/// The settings and the progress of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    /// Distinguishes it from other rollouts of the site.
    pub id: u64,
    /// Whether it runs.
    pub state: RolloutState,
    /// The name of the token.
    pub by: String,
    /// RFC 3339, UTC.
    pub started_at: String,
    /// Regions in order. The last stage includes all others.
    pub stages: Vec<Region>,
    /// The index of the stage that it has reached.
    pub stage: usize,
    /// The min duration of each stage.
    #[schemars(with = "String")]
    pub hold: HumanDuration,
    /// By how much a share of requests may rise.
    pub tolerate: f64,
    /// The min requests of each stage.
    pub min_requests: u64,
    /// What it waits for, or why it ended.
    pub reason: String,
}

impl Rollout {
    /// The index of the last stage.
    pub fn last_stage(&self) -> usize {
        self.stages.len().saturating_sub(1)
    }

    /// The index of the stage that includes `region`.
    pub fn find_stage(&self, region: &Region) -> usize {
        self.stages.iter().position(|stage| stage == region).unwrap_or(self.last_stage())
    }

    /// Whether `region` has got the new site.
    pub fn has_reached(&self, region: &Region) -> bool {
        self.find_stage(region) <= self.stage
    }
}

/// `GET /v1/sites/{name}/rollout`: the running or last rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The name of the site.
    pub site: String,
    /// Its settings and progress.
    #[serde(flatten)]
    pub rollout: Rollout,
    /// The change as the hunks of a unified diff, while it runs.
    pub diff: String,
    /// The traffic of the site, while it runs.
    pub regions: Vec<RolloutRegion>,
}

/// The traffic of a site in one region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutRegion {
    /// The region.
    pub region: Region,
    /// Whether the rollout has reached it.
    pub staged: bool,
    /// In the minutes before the rollout.
    pub before: RolloutCounts,
    /// Since the current stage began.
    pub now: RolloutCounts,
}

/// Responses to the clients of a site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutCounts {
    /// All of them.
    pub requests: u64,
    /// Those with a 4xx status.
    pub client_errors: u64,
    /// Those with a 5xx status.
    pub server_errors: u64,
    /// Those that needed a request to a shield or an origin.
    pub forwarded: u64,
}

impl RolloutCounts {
    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The growth since `earlier`; everything if the counters have restarted.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        if self.requests < earlier.requests {
            self
        } else {
            self.combine(earlier, u64::saturating_sub)
        }
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            client_errors: with(self.client_errors, other.client_errors),
            server_errors: with(self.server_errors, other.server_errors),
            forwarded: with(self.forwarded, other.forwarded),
        }
    }
}

/// The value of `site_rollout/<name>`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredRollout {
    /// Its settings and progress.
    pub rollout: Rollout,
    /// The new site, with encrypted secrets; `None` once the rollout has ended.
    pub value: Option<Value>,
    /// The log position of `site/<name>` at the start; `None`: the control plane had no such site.
    pub base: Option<u64>,
    /// All edges get the new site, so they may use their shields again.
    pub uses_shields: bool,
    /// The final write of `site/<name>` has begun, so it is too late to abort.
    pub is_finishing: bool,
}

/// A running rollout in the heartbeat of an edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutReport {
    /// The name of the site.
    pub site: String,
    /// The id of the rollout.
    pub id: u64,
    /// The stage that the edge knows of.
    pub stage: usize,
    /// In the minutes before the rollout.
    pub before: RolloutCounts,
    /// Since that stage began.
    pub now: RolloutCounts,
    /// Why the edge rejects the new site.
    pub rejection: Option<String>,
}
