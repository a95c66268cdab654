//! The headers that requests to the APIs have in common.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{HeaderName, Request};

/// The consistency that a read requires, or the durability of a write.
pub const CONSISTENCY: HeaderName = HeaderName::from_static("consistency");

/// Extension methods for the request builder of `http`.
pub trait BuilderExt {
    /// Adds the header if there is a value.
    #[must_use]
    fn optional_header(self, name: HeaderName, value: Option<&str>) -> Self;

    /// Adds `Authorization` if there is a token.
    #[must_use]
    fn bearer_auth(self, token: Option<&str>) -> Self;

    /// Finishes the request with a body that is serialized JSON.
    ///
    /// # Errors
    /// If the target or a header is invalid.
    fn json_body(self, body: Bytes) -> http::Result<Request<Bytes>>;
}

impl BuilderExt for Builder {
    fn optional_header(self, name: HeaderName, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    fn bearer_auth(self, token: Option<&str>) -> Self {
        self.optional_header(AUTHORIZATION, token.map(|token| format!("Bearer {token}")).as_deref())
    }

    fn json_body(self, body: Bytes) -> http::Result<Request<Bytes>> {
        self.header(CONTENT_TYPE, "application/json").body(body)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::Request;

    use super::{BuilderExt, CONSISTENCY};

    #[test]
    fn adds_only_headers_with_a_value() {
        let builder = Request::post("/").bearer_auth(Some("a")).optional_header(CONSISTENCY, None);
        let request = builder.json_body(Bytes::new()).unwrap();
        assert_eq!(request.headers().len(), 2);
        assert_eq!(request.headers()["authorization"], "Bearer a");
        assert_eq!(request.headers()["content-type"], "application/json");
        assert!(Request::get("/").bearer_auth(Some("a\n")).body(()).is_err());
    }
}
