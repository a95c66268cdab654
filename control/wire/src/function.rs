//! `GET /v1/functions/{name}` of an edge: the status and the log of a site's function.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The function of a site at one edge.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FunctionView {
    /// The name of the edge.
    pub edge: String,
    /// The version that most clients get: `sha256:` and the hash of its code. `null`: none has
    /// arrived yet.
    pub version: Option<String>,
    /// Versions that some clients of this edge get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub canaries: Vec<String>,
    /// The file of the edge that it comes from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// Code that is not in use, although the control plane or the file has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<RejectedCode>,
    /// What each version has done since the start of the edge, the newest last.
    pub versions: Vec<FunctionCounts>,
}

/// Code that an edge does not use.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RefusedCode")]
pub struct RejectedCode {
    /// Its name.
    pub version: String,
    /// Why it cannot be loaded. `null`: it has not arrived yet.
    pub message: Option<String>,
    /// The line of the error, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// Its column in bytes, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<u32>,
}

/// What a version has done.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FunctionCounts {
    /// Its name.
    pub version: String,
    /// Requests that it answered.
    pub answered: u64,
    /// Requests that it did not answer, for any reason.
    pub failed: u64,
    /// Its processor time.
    pub cpu_seconds: f64,
}

/// The last lines that a function has logged at one edge.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FunctionLog {
    /// The oldest first.
    pub lines: Vec<FunctionLogLine>,
    /// The number of the next line.
    pub next: u64,
}

/// A line of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FunctionLine")]
pub struct FunctionLogLine {
    /// When, in milliseconds since 1970.
    pub at_unix_ms: u64,
    /// The beginning of the hash of its code.
    pub version: String,
    /// The logged text.
    pub text: String,
}
