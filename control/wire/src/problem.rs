//! The body of an error: `application/problem+json` (RFC 9457) with a `code`.
//!
//! # Invariants
//! - Each code has one status, so that clients can use either.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// The media type of a [`Problem`].
pub const PROBLEM_JSON: &str = "application/problem+json";

/// The body of an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// `about:blank`: status and code suffice (RFC 9457 §4.2.1).
    #[serde(rename = "type")]
    pub kind: String,
    /// The status in words.
    pub title: String,
    /// The status.
    pub status: u16,
    /// Machine-readable error code.
    pub code: ErrorCode,
    /// Human-readable description: the value and the rule that it violates.
    pub detail: String,
    /// All violated rules, if several were checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub violations: Vec<RuleViolation>,
}

/// A violated rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Broken")]
pub struct RuleViolation {
    /// Position in the value, such as `query.keep[0]`; empty for the whole value.
    pub key: String,
    /// The actual value, shortened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The rule.
    pub rule: String,
}

impl Problem {
    /// An error with this code and a human-readable `detail`.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self {
            kind: "about:blank".to_owned(),
            title: code.title().to_owned(),
            status: code.status(),
            code,
            detail: detail.into(),
            violations: Vec::new(),
        }
    }
}

/// Declares each error code once: variant, string token, HTTP status, title.
macro_rules! error_codes {
    ($($(#[$doc:meta])* $name:ident = $token:literal, $status:literal, $title:literal;)*) => {
        /// Machine-readable error code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum ErrorCode {
            $($(#[$doc])* #[serde(rename = $token)] $name,)*
            /// An unknown code from a later version; rely on the status instead.
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl ErrorCode {
            /// Every code that this version knows.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The token in the body, in logs and metrics.
            pub const fn token(self) -> &'static str {
                match self {
                    $(Self::$name => $token,)*
                    Self::Unknown => "unknown",
                }
            }

            /// The HTTP status for this code.
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$name => $status,)*
                    Self::Unknown => 500,
                }
            }

            /// The `title` of a problem with this code.
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$name => $title,)*
                    Self::Unknown => "Unknown",
                }
            }
        }
    };
}

error_codes! {
    /// The request is not well-formed, or a value in it breaks a rule.
    BadRequest = "bad_request", 400, "Bad Request";
    /// The token is missing or unknown.
    Unauthorized = "unauthorized", 401, "Unauthorized";
    /// The edge is not registered here, and should register again.
    UnknownEdge = "unknown_edge", 401, "Unknown Edge";
    /// The token lacks the scope, or the secret is not this edge's latest.
    Forbidden = "forbidden", 403, "Forbidden";
    /// A web page may have sent this request: its `Host` or `Origin` does not belong to a loopback
    /// listener.
    ForeignRequest = "foreign_request", 403, "Forbidden";
    /// The resource does not exist.
    NotFound = "not_found", 404, "Not Found";
    /// The resource does not support the method.
    MethodNotAllowed = "method_not_allowed", 405, "Method Not Allowed";
    /// The request did not arrive in time.
    RequestTimeout = "request_timeout", 408, "Request Timeout";
    /// The history no longer reaches back that far.
    CursorCompacted = "cursor_compacted", 410, "Gone";
    /// The revision of the register does not match `If-Match`.
    RevConflict = "rev_conflict", 412, "Precondition Failed";
    /// The request's body exceeds the limit.
    TooLarge = "too_large", 413, "Content Too Large";
    /// The value breaks rules; `violations` lists them.
    InvalidValue = "invalid_value", 422, "Unprocessable Content";
    /// This `Idempotency-Key` was used with a different request.
    IdempotencyMismatch = "idempotency_mismatch", 422, "Unprocessable Content";
    /// The request's head exceeds the limit.
    HeadTooLarge = "head_too_large", 431, "Request Header Fields Too Large";
    /// An internal error.
    Internal = "internal", 500, "Internal Server Error";
    /// This version or configuration does not support the request.
    NotOffered = "not_offered", 501, "Not Offered";
    /// The message was meant for another node or cluster.
    Misdirected = "misdirected", 421, "Misdirected Request";
    /// The request has already passed this node: nodes forward it in a loop.
    LoopDetected = "loop_detected", 508, "Loop Detected";
    /// The next node could not be reached, or closed the connection.
    UpstreamUnreachable = "upstream_unreachable", 502, "Bad Gateway";
    /// The next node sent an invalid response.
    UpstreamBadAnswer = "upstream_bad_answer", 502, "Bad Gateway";
    /// The next node did not answer in time.
    UpstreamTimeout = "upstream_timeout", 504, "Gateway Timeout";
    /// It is unknown whether the request took effect; repeating it is safe.
    OutcomeUnknown = "outcome_unknown", 504, "Outcome Unknown";
    /// The request took effect on fewer disks than requested; repeating it is safe.
    DurabilityShort = "durability_short", 504, "Durability Short";
    /// No majority of replicas is reachable; nothing was changed.
    NoQuorum = "no_quorum", 503, "No Quorum";
    /// A limit is reached; try again later.
    Overloaded = "overloaded", 503, "Service Unavailable";
    /// The disk is full; nothing was changed.
    DiskFull = "disk_full", 503, "Disk Full";
    /// The limit of registered edges is reached.
    RegisterFull = "register_full", 503, "Service Unavailable";
    /// No edge can take clients.
    NoEdge = "no_edge", 503, "Service Unavailable";
    /// The node is running, but not ready.
    NotReady = "not_ready", 503, "Service Unavailable";
}

/// The schema allows any string, because edges and later versions have other codes.
impl JsonSchema for ErrorCode {
    fn schema_name() -> Cow<'static, str> {
        "ErrorCode".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        let known: Vec<&str> = Self::ALL.iter().map(|code| code.token()).collect();
        json_schema!({
            "description": "Machine-readable error code. For an unknown code use the status",
            "type": "string",
            "examples": known,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, Problem};

    #[test]
    fn codes_round_trip() {
        for code in ErrorCode::ALL {
            let text = serde_json::to_string(code).unwrap();
            assert_eq!(text, format!("{:?}", code.token()));
            assert_eq!(serde_json::from_str::<ErrorCode>(&text).unwrap(), *code);
        }
    }

    #[test]
    fn unknown_codes_are_accepted() {
        let text = r#"{"type":"about:blank","title":"X","status":507,"code":"moon","detail":""}"#;
        let read: Problem = serde_json::from_str(text).unwrap();
        assert_eq!((read.code, read.status), (ErrorCode::Unknown, 507));
    }
}
