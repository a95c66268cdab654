//! Error responses of the API.
//!
//! # Invariants
//! - An error has exactly one code, which the body, the metric and the log share.

use http::header::ALLOW;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use meridian_control_node::problem;
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::tokens::Denied;
use meridian_control_wire::problem::{ErrorCode, Problem, RuleViolation};

/// The reason and the details of an error response.
#[derive(Debug)]
pub struct ApiError {
    /// The body.
    pub problem: Box<Problem>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl ApiError {
    /// An error with a human-readable message.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self { problem: Box::new(Problem::new(code, detail)), headers: Vec::new() }
    }

    /// The error for a method that the resource does not support (RFC 9110 §15.5.6).
    pub fn method_not_allowed(method: &Method, allowed: &'static str) -> Self {
        let detail = format!("{method} is not allowed here, only {allowed}");
        let error = Self::new(ErrorCode::MethodNotAllowed, detail);
        error.with_header(ALLOW, HeaderValue::from_static(allowed))
    }

    /// Adds the violated rules.
    pub fn with_violations(mut self, violations: Vec<RuleViolation>) -> Self {
        self.problem.violations = violations;
        self
    }

    /// Adds a response header.
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// The error code.
    pub fn code(&self) -> ErrorCode {
        self.problem.code
    }

    /// The response for the client.
    pub fn into_response(self) -> ApiResponse {
        let status =
            StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = problem::response(status, &self.problem).map(Body::from);
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NoToken | Denied::UnknownToken => ErrorCode::Unauthorized,
            Denied::MissingScope { .. } | Denied::OtherSite { .. } => ErrorCode::Forbidden,
        };
        Self::new(code, denied.to_string())
    }
}
