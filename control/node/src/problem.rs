//! Errors as `application/problem+json` (RFC 9457) with a `code`.
//!
//! [`Problem`] is an error of the origin, of the links and of the console. Control replicas have
//! their own codes, which clients parse into a type.
//!
//! # Invariants
//! - A response has the headers that its status requires.
//! - Each code has one status, so that clients can use either.

use std::borrow::Cow;

use bytes::Bytes;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use http::{Method, Response, StatusCode};
use serde::Serialize;

use crate::tokens::Denied;

/// Machine-readable error codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The request is malformed, or a value in it is invalid.
    BadRequest,
    /// The token or key is missing or wrong.
    Unauthorized,
    /// The token does not permit this request.
    Forbidden,
    /// The request may have been sent by a web page of another origin.
    ForeignRequest,
    /// There is no such resource.
    NotFound,
    /// The name matches no node.
    UnknownNode,
    /// There is no link between the nodes.
    NoLink,
    /// The resource does not support the method.
    MethodNotAllowed,
    /// Another request with this idempotency key is in progress.
    IdempotencyInFlight,
    /// The idempotency key was used with a different request.
    IdempotencyMismatch,
    /// The request conflicts with the current state.
    Conflict,
    /// The request would lose data, and has not been confirmed.
    Unconfirmed,
    /// The request did not arrive in time.
    RequestTimeout,
    /// The body is larger than the limit.
    TooLarge,
    /// The listener does not serve this host name.
    Misdirected,
    /// An internal error; the log of this process has details.
    Internal,
    /// This node is not configured to offer the feature.
    NotOffered,
    /// Another node does not respond.
    Unreachable,
    /// A capacity limit is temporarily reached.
    Overloaded,
    /// The max number of open resources is reached.
    TooMany,
    /// The disk is full; nothing was changed.
    DiskFull,
    /// The node is not ready yet.
    NotReady,
    /// The file is being written.
    Changing,
}

impl Code {
    const fn name_and_status(self) -> (&'static str, StatusCode) {
        match self {
            Self::BadRequest => ("bad_request", StatusCode::BAD_REQUEST),
            Self::Unauthorized => ("unauthorized", StatusCode::UNAUTHORIZED),
            Self::Forbidden => ("forbidden", StatusCode::FORBIDDEN),
            Self::ForeignRequest => ("foreign_request", StatusCode::FORBIDDEN),
            Self::NotFound => ("not_found", StatusCode::NOT_FOUND),
            Self::UnknownNode => ("unknown_node", StatusCode::NOT_FOUND),
            Self::NoLink => ("no_link", StatusCode::NOT_FOUND),
            Self::MethodNotAllowed => ("method_not_allowed", StatusCode::METHOD_NOT_ALLOWED),
            Self::IdempotencyInFlight => ("idempotency_in_flight", StatusCode::CONFLICT),
            Self::IdempotencyMismatch => ("idempotency_mismatch", StatusCode::UNPROCESSABLE_ENTITY),
            Self::Conflict => ("conflict", StatusCode::CONFLICT),
            Self::Unconfirmed => ("unconfirmed", StatusCode::CONFLICT),
            Self::RequestTimeout => ("request_timeout", StatusCode::REQUEST_TIMEOUT),
            Self::TooLarge => ("too_large", StatusCode::PAYLOAD_TOO_LARGE),
            Self::Misdirected => ("misdirected", StatusCode::MISDIRECTED_REQUEST),
            Self::Internal => ("internal", StatusCode::INTERNAL_SERVER_ERROR),
            Self::NotOffered => ("not_offered", StatusCode::NOT_IMPLEMENTED),
            Self::Unreachable => ("unreachable", StatusCode::BAD_GATEWAY),
            Self::Overloaded => ("overloaded", StatusCode::SERVICE_UNAVAILABLE),
            Self::TooMany => ("too_many", StatusCode::SERVICE_UNAVAILABLE),
            Self::DiskFull => ("disk_full", StatusCode::SERVICE_UNAVAILABLE),
            Self::NotReady => ("not_ready", StatusCode::SERVICE_UNAVAILABLE),
            Self::Changing => ("changing", StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

/// An error for a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Machine-readable code.
    pub code: Code,
    /// Human-readable text: the value and the rule that it violates, or the remedy.
    pub detail: String,
    /// The `Allow` header of a 405 response.
    allowed: Option<Cow<'static, str>>,
}

impl Problem {
    /// An error with this code.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into(), allowed: None }
    }

    /// A 405 for `method`. `allowed` is the value of `Allow`.
    pub fn not_allowed(method: &Method, allowed: impl Into<Cow<'static, str>>) -> Self {
        let allowed = allowed.into();
        let detail = format!("{method} is not allowed here, only {allowed}");
        Self { allowed: Some(allowed), ..Self::new(Code::MethodNotAllowed, detail) }
    }

    pub fn to_response<B: From<Bytes>>(&self) -> Response<B> {
        let (token, status) = self.code.name_and_status();
        let mut response = response(status, &ProblemBody::new(status, token, &self.detail));
        let allowed = self.allowed.as_deref().map(HeaderValue::from_str);
        if let Some(Ok(allowed)) = allowed {
            response.headers_mut().insert(ALLOW, allowed);
        }
        response.map(B::from)
    }
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NoToken | Denied::UnknownToken => Code::Unauthorized,
            Denied::MissingScope { .. } | Denied::OtherSite { .. } => Code::Forbidden,
        };
        Self::new(code, denied.to_string())
    }
}

/// The body of an error: the members of RFC 9457 §3.1, and `code`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ProblemBody<'a> {
    /// `about:blank`: status and code suffice (RFC 9457 §4.2.1).
    #[serde(rename = "type")]
    kind: &'static str,
    title: &'a str,
    status: u16,
    code: &'a str,
    detail: &'a str,
}

impl<'a> ProblemBody<'a> {
    /// `code` is machine-readable, `detail` human-readable.
    pub fn new(status: StatusCode, code: &'a str, detail: &'a str) -> Self {
        let title = status.canonical_reason().unwrap_or("Unassigned");
        Self { kind: "about:blank", title, status: status.as_u16(), code, detail }
    }
}

/// Builds an error response. `problem` is a [`ProblemBody`], or a type that extends it.
pub fn response(status: StatusCode, problem: &impl Serialize) -> Response<Bytes> {
    let mut response = bare_response(status, problem);
    let headers = response.headers_mut();
    match status {
        // RFC 9110 §11.6.1 requires a challenge; §10.2.3: when to retry.
        StatusCode::UNAUTHORIZED => {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        StatusCode::SERVICE_UNAVAILABLE => {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        _ => {}
    }
    response
}

/// Like [`response`], without the headers that the status requires, for injected faults.
pub fn bare_response(status: StatusCode, problem: &impl Serialize) -> Response<Bytes> {
    // Serialising text and numbers cannot fail; if it did, the status would remain.
    let mut response = Response::new(serde_json::to_vec(problem).unwrap_or_default().into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::{Value, json};

    use super::{ProblemBody, response};

    #[test]
    fn problems_have_all_members_and_required_fields() {
        let rows = [
            (403, "Forbidden", None),
            (401, "Unauthorized", Some(("www-authenticate", "Bearer"))),
            (503, "Service Unavailable", Some(("retry-after", "1"))),
            (599, "Unassigned", None),
        ];
        for (status, title, field) in rows {
            let code = StatusCode::from_u16(status).unwrap();
            let response = response(code, &ProblemBody::new(code, "some_code", "what is wrong"));
            let body: Value = serde_json::from_slice(response.body()).unwrap();
            let want = json!({
                "type": "about:blank", "title": title, "status": status, "code": "some_code",
                "detail": "what is wrong",
            });
            assert_eq!((response.status(), body), (code, want));
            assert_eq!(response.headers()["content-type"], "application/problem+json");
            assert_eq!(response.headers().len(), 2 + usize::from(field.is_some()), "{status}");
            if let Some((name, value)) = field {
                assert_eq!(response.headers()[name], value);
            }
        }
    }
}
