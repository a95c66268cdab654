//! A proposed site that an edge evaluates against live traffic, in shadow mode.
//!
//! `PUT`, `GET` and `DELETE /v1/trials/{name}` at its admin listener, where `name` is the site. All
//! three respond with a [`TrialReport`]. A site has one trial at a time; another `id` gets 409.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Starts a trial. Repeating it with the same `id` changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TrialOrder")]
pub struct TrialRequest {
    /// Chosen by the caller.
    pub id: String,
    /// The proposed site, as the JSON that `site put` stores. Its function is not run.
    pub site: serde_json::Value,
    /// How long to run; at most one hour.
    pub seconds: u64,
}

/// What a trial has seen so far.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrialReport {
    /// As in the order.
    pub id: String,
    /// Its time has not ended.
    pub running: bool,
    /// Requests that were evaluated.
    pub requests: u64,
    /// Requests that were left out because the trial could not keep up.
    pub skipped: u64,
    /// The result for the current site, starting with an empty cache.
    pub current: TrialCounts,
    /// The result for the proposed site, starting with an empty cache.
    pub proposed: TrialCounts,
    /// Requests that the proposed site would have answered with a different cached response.
    pub conflicts: u64,
    /// The first of them, one for each path.
    pub examples: Vec<Conflict>,
    /// The inputs in which the requests of any conflict differed.
    #[serde(default)]
    pub inputs: BTreeSet<String>,
}

/// What one version of a site would have done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrialCounts {
    /// Answered from the cache.
    pub hits: u64,
    /// Refused by a rule.
    pub refused: u64,
    /// Redirected by a rule.
    pub redirected: u64,
}

/// Two requests whose responses differed, and that would share a cache key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Conflict {
    /// Host and path.
    pub url: String,
    /// The inputs in which the requests differed, with the prefixes of [`crate::traffic`].
    pub inputs: Vec<String>,
    /// Set if the page also differs between identical requests, so that the conflict proves
    /// nothing: the text before the first difference, without words that may be secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub difference: Option<String>,
}
