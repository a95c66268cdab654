//! Errors of the client, and whether a retry or another replica may help.

use std::io;
use std::time::Duration;

use http::{Method, StatusCode};

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The URL is invalid.
    #[error("{url}: {rule}")]
    Url {
        url: String,
        /// The rule it violates.
        rule: String,
    },
    /// The connection failed.
    #[error("{url} does not accept connections (is it running?)")]
    Unreachable {
        url: String,
        /// The system error.
        source: io::Error,
    },
    /// There is no TLS with the server.
    #[error("{url} cannot be used: {reason}")]
    Unproven {
        url: String,
        /// Why not.
        reason: String,
    },
    /// The time limit was exceeded.
    #[error("{url} did not answer within {limit:?}")]
    Timeout { url: String, limit: Duration },
    /// The response was incomplete or invalid.
    #[error("{url} sent an incomplete or invalid response")]
    Broken {
        url: String,
        /// The HTTP error.
        source: hyper::Error,
    },
    /// The response is too long, or has an unexpected format.
    #[error("{url} sent an unusable response: {reason}")]
    Unusable { url: String, reason: String },
    /// The response is an error.
    #[error("{url} answered {status}: {}{}{}",
        with_code(detail, code.as_deref()), hint(*status), lines(violations))]
    Refused {
        url: String,
        status: StatusCode,
        /// The code of the problem (RFC 9457), if it is one.
        code: Option<String>,
        /// The message for people.
        detail: String,
        /// The violations, each with its key and value.
        violations: Vec<String>,
    },
}

impl ClientError {
    /// Whether a retry may succeed: the node was unreachable, or could not complete the request.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Timeout { .. } | Self::Broken { .. } => true,
            Self::Refused { status, code, .. } => {
                let passing = [
                    StatusCode::BAD_GATEWAY,
                    StatusCode::SERVICE_UNAVAILABLE,
                    StatusCode::GATEWAY_TIMEOUT,
                ];
                passing.contains(status) || code.as_deref() == Some("idempotency_in_flight")
            }
            Self::Url { .. } | Self::Unproven { .. } | Self::Unusable { .. } => false,
        }
    }

    /// Whether the requested resource does not exist.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused { status: StatusCode::NOT_FOUND, .. })
    }

    /// Whether the replica has no quorum.
    pub(super) fn is_of_minority(&self) -> bool {
        matches!(self, Self::Refused { code: Some(code), .. } if code == "no_quorum")
    }

    /// Whether another replica may answer instead: this one has certainly changed nothing.
    pub(super) fn others_may_answer(&self, method: &Method) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Unproven { .. } => true,
            Self::Timeout { .. } | Self::Broken { .. } => *method == Method::GET,
            Self::Refused { .. } => self.is_of_minority(),
            Self::Url { .. } | Self::Unusable { .. } => false,
        }
    }

    /// Whether the request may have taken effect despite the error.
    pub(crate) fn may_have_happened(&self) -> bool {
        match self {
            Self::Timeout { .. } | Self::Broken { .. } | Self::Unusable { .. } => true,
            Self::Refused { status, .. } => status.is_server_error(),
            Self::Url { .. } | Self::Unreachable { .. } | Self::Unproven { .. } => false,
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

/// What to do if the token is missing or wrong.
fn hint(status: StatusCode) -> &'static str {
    if status == StatusCode::UNAUTHORIZED {
        "; put a token of this cluster into the environment variable MERIDIAN_TOKEN"
    } else {
        ""
    }
}

fn lines(violations: &[String]) -> String {
    violations.iter().map(|violation| format!("\n  {violation}")).collect()
}
