//! Error responses of the API.
//!
//! # Invariants
//! - An error has exactly one code, which the body, the metric and the log share.

use http::header::ALLOW;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use meridian_control_node::problem;
use meridian_control_node::response::{Answer, Body};
use meridian_control_node::tokens::Denied;
use meridian_control_wire::problem::{Broken, ErrorCode, Problem};

/// The reason and the details of an error response.
#[derive(Debug)]
pub struct Refusal {
    /// The body.
    pub problem: Box<Problem>,
    fields: Vec<(HeaderName, HeaderValue)>,
}

impl Refusal {
    /// An error with a message for people.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self { problem: Box::new(Problem::new(code, detail)), fields: Vec::new() }
    }

    /// The resource does not have this method (RFC 9110 §15.5.6).
    pub fn method(method: &Method, allowed: &'static str) -> Self {
        let detail = format!("{method} is not allowed here, only {allowed}");
        let refusal = Self::new(ErrorCode::MethodNotAllowed, detail);
        refusal.with(ALLOW, HeaderValue::from_static(allowed))
    }

    /// Adds the violated rules.
    pub fn because(mut self, violations: Vec<Broken>) -> Self {
        self.problem.violations = violations;
        self
    }

    /// Adds a header field.
    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.fields.push((name, value));
        self
    }

    /// Its code.
    pub fn code(&self) -> ErrorCode {
        self.problem.code
    }

    /// The response for the client.
    pub fn into_answer(self) -> Answer {
        let status =
            StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut answer = problem::response(status, &self.problem).map(Body::from);
        answer.headers_mut().extend(self.fields);
        answer
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NoToken | Denied::UnknownToken => ErrorCode::Unauthorized,
            Denied::MissingScope { .. } | Denied::OtherSite { .. } => ErrorCode::Forbidden,
        };
        Self::new(code, denied.to_string())
    }
}
