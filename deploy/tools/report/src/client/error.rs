//! Errors of the client, and whether a retry or another replica may help.

use std::io;
use std::time::Duration;

use http::{Method, StatusCode};
use meridian_control_tls::node_role::NodeRole;

use crate::text::round_durations;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The URL is invalid.
    #[error("{url}: {rule}")]
    Url {
        url: String,
        /// The rule it violates.
        rule: String,
    },
    /// The connection failed.
    #[error("{url} does not accept connections (is it running?): {source}")]
    Unreachable {
        url: String,
        /// The system error.
        source: io::Error,
    },
    /// The TLS handshake failed.
    #[error("{url} cannot be used: {reason}")]
    Tls {
        url: String,
        /// Why it failed.
        reason: String,
    },
    /// The call timed out.
    #[error("{url} did not answer within {}", round_durations(&format!("{limit:?}")))]
    Timeout { url: String, limit: Duration },
    /// The response was incomplete or invalid.
    #[error("{url} sent an incomplete or invalid response: {source}")]
    Protocol {
        url: String,
        /// The HTTP error.
        source: hyper::Error,
    },
    /// The response is too long, or has an unexpected format.
    #[error("{url} sent an unusable response: {reason}")]
    InvalidBody { url: String, reason: String },
    /// The response has an error status.
    #[error("{url} answered {status}: {}{}{}",
        with_code(detail, code.as_deref()), auth_hint(*status, *role), format_violations(violations))]
    Rejected {
        url: String,
        role: NodeRole,
        status: StatusCode,
        /// The `code` of the body, if that is a problem document (RFC 9457).
        code: Option<String>,
        /// The human-readable message.
        detail: String,
        /// The violations, each with its key and value.
        violations: Vec<String>,
    },
}

impl ClientError {
    /// Whether a retry may succeed: the node was unreachable, or could not complete the request.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Timeout { .. } | Self::Protocol { .. } => true,
            Self::Rejected { status, code, .. } => {
                let transient = [
                    StatusCode::BAD_GATEWAY,
                    StatusCode::SERVICE_UNAVAILABLE,
                    StatusCode::GATEWAY_TIMEOUT,
                ];
                transient.contains(status) || code.as_deref() == Some("idempotency_in_flight")
            }
            Self::Url { .. } | Self::Tls { .. } | Self::InvalidBody { .. } => false,
        }
    }

    /// Whether the requested resource does not exist.
    pub fn is_not_found(&self) -> bool {
        self.status() == Some(StatusCode::NOT_FOUND)
    }

    /// The status of the response, if there was one.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Rejected { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// Whether the replica has no quorum.
    pub fn is_no_quorum(&self) -> bool {
        matches!(self, Self::Rejected { code: Some(code), .. } if code == "no_quorum")
    }

    /// Whether the request may be sent to another replica, because this one has certainly changed
    /// nothing.
    pub(super) fn allows_failover(&self, method: &Method) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Tls { .. } => true,
            Self::Timeout { .. } | Self::Protocol { .. } => *method == Method::GET,
            Self::Rejected { .. } => self.is_no_quorum(),
            Self::Url { .. } | Self::InvalidBody { .. } => false,
        }
    }

    /// Whether the request may have taken effect despite the error.
    pub fn may_have_applied(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::Protocol { .. } | Self::InvalidBody { .. } => true,
            Self::Rejected { status: StatusCode::NOT_IMPLEMENTED, .. } => false,
            Self::Rejected { status, .. } => status.is_server_error() && !self.is_no_quorum(),
            Self::Url { .. } | Self::Unreachable { .. } | Self::Tls { .. } => false,
        }
    }
}

fn with_code(detail: &str, code: Option<&str>) -> String {
    match (detail, code) {
        ("", None) => "no details".to_owned(),
        ("", Some(code)) => code.to_owned(),
        (detail, None) => detail.to_owned(),
        (detail, Some(code)) => format!("{detail} ({code})"),
    }
}

/// A hint for a missing or wrong token; empty for other statuses.
fn auth_hint(status: StatusCode, role: NodeRole) -> &'static str {
    match (status, role) {
        (StatusCode::UNAUTHORIZED, NodeRole::Edge) => {
            "; set MERIDIAN_ADMIN_TOKEN to a token of the edge that differs from MERIDIAN_TOKEN, or \
             run this on its machine as its account"
        }
        (StatusCode::UNAUTHORIZED, _) => {
            "; put a token of this cluster into the environment variable MERIDIAN_TOKEN"
        }
        _ => "",
    }
}

fn format_violations(violations: &[String]) -> String {
    violations.iter().map(|violation| format!("\n  {violation}")).collect()
}
