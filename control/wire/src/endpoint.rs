//! Description of an API endpoint: its request, its response, and its path.

use meridian_config::shared::Scope;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// An endpoint as clients see it. Servers route by it, and [`crate::openapi`] documents it.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint {
    /// The method; `GET` includes `HEAD` unless the response is a stream.
    pub method: &'static str,
    /// The path, with at most one parameter in braces. `{key}` and `{path}` may hold slashes.
    pub path: &'static str,
    /// A one-line description of the endpoint.
    pub summary: &'static str,
    /// The callers that may use the endpoint; empty for everyone.
    pub access: &'static [Access],
    /// Query parameters and headers.
    pub parameters: &'static [Parameter],
    /// The body of a request.
    pub request: Option<Content>,
    /// The success statuses, which share one kind of body.
    pub statuses: &'static [u16],
    /// The body of a successful response.
    pub response: Option<Content>,
}

/// Who may call an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Callers with a token of this scope.
    Token(Scope),
    /// A registered edge, with its own secret.
    Edge,
    /// Another control replica, with the shared secret.
    Replica,
    /// A front door, with a token derived from its `encryption_key_file`.
    EncryptionKey,
    /// A front door, by its certificate. If nodes have no certificates, anyone in their network.
    Front,
    /// A new node, with the token of an invitation.
    Invitation,
    /// Callers with the console's key, which is the last part of the console's URL.
    ConsoleKey,
}

/// A query parameter or a header.
#[derive(Debug, Clone, Copy)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Whether it is a query parameter or a header.
    pub location: Location,
    /// Whether a request without it is rejected.
    pub required: bool,
    /// The description for the API documentation.
    pub description: &'static str,
}

/// Where a parameter is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// In the query.
    Query,
    /// In a header.
    Header,
}

/// A body.
#[derive(Debug, Clone, Copy)]
pub struct Content {
    /// Its media type.
    pub media_type: &'static str,
    /// Its schema, if it is JSON.
    pub schema: Option<SchemaFn>,
}

/// Writes the schema of a type.
pub type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The media type of server-sent events.
const EVENT_STREAM: &str = "text/event-stream";

impl Parameter {
    /// An optional query parameter.
    pub const fn query(name: &'static str, description: &'static str) -> Self {
        Self { name, location: Location::Query, required: false, description }
    }

    /// An optional header.
    pub const fn header(name: &'static str, description: &'static str) -> Self {
        Self { name, location: Location::Header, required: false, description }
    }

    /// Makes the parameter required.
    #[must_use]
    pub const fn required(self) -> Self {
        Self { required: true, ..self }
    }
}

impl Endpoint {
    /// A read-only endpoint for everyone.
    pub const fn get(path: &'static str, summary: &'static str) -> Self {
        Self {
            method: "GET",
            path,
            summary,
            access: &[],
            parameters: &[],
            request: None,
            statuses: &[200],
            response: None,
        }
    }

    /// An endpoint with side effects, for the callers in `access`.
    pub const fn change(
        method: &'static str,
        path: &'static str,
        access: &'static [Access],
        summary: &'static str,
    ) -> Self {
        Self { method, access, ..Self::get(path, summary) }
    }

    /// Restricts the callers to `access`.
    #[must_use]
    pub const fn access(self, access: &'static [Access]) -> Self {
        Self { access, ..self }
    }

    /// Adds parameters.
    #[must_use]
    pub const fn parameters(self, parameters: &'static [Parameter]) -> Self {
        Self { parameters, ..self }
    }

    /// Adds a JSON request body.
    #[must_use]
    pub const fn takes<T: JsonSchema>(self) -> Self {
        Self { request: Some(Content::json::<T>()), ..self }
    }

    /// Adds a request body that is not JSON.
    #[must_use]
    pub const fn takes_content(self, media_type: &'static str) -> Self {
        Self { request: Some(Content { media_type, schema: None }), ..self }
    }

    /// Adds a JSON response body.
    #[must_use]
    pub const fn returns<T: JsonSchema>(self) -> Self {
        Self { response: Some(Content::json::<T>()), ..self }
    }

    /// Adds a response body that is not JSON.
    #[must_use]
    pub const fn returns_content(self, media_type: &'static str) -> Self {
        Self { response: Some(Content { media_type, schema: None }), ..self }
    }

    /// Sets the success statuses.
    #[must_use]
    pub const fn statuses(self, statuses: &'static [u16]) -> Self {
        Self { statuses, ..self }
    }

    /// Matches `path`, and returns the value of the path parameter, or an empty string if the
    /// endpoint has none. `None` if the path does not match. Paths are not percent-decoded, as no
    /// name in the API needs escaping.
    pub fn match_path<'p>(&self, path: &'p str) -> Option<&'p str> {
        let Some((before, rest)) = self.path.split_once('{') else {
            return (path == self.path).then_some("");
        };
        let (name, after) = rest.split_once('}')?;
        let value = path.strip_prefix(before)?.strip_suffix(after)?;
        (matches!(name, "key" | "path") || !value.contains('/')).then_some(value)
    }

    /// Whether it is a read for the scope `read`. Health checks need no token.
    pub fn is_plain_read(&self) -> bool {
        self.method == "GET"
            && matches!(self.access, [] | [Access::Front])
            && !matches!(self.path, "/healthz" | "/readyz" | "/v1/ca")
    }

    /// Whether it is a read that needs a token only with `require_read_token`: metrics, and the
    /// topology, which nodes without a certificate read from each other.
    pub fn is_open_read(&self) -> bool {
        self.is_plain_read()
            && matches!(
                self.path,
                "/metrics"
                    | "/v1/edges"
                    | "/v1/observations"
                    | "/v1/query-policies"
                    | "/v1/tls/hosts"
            )
    }

    /// This endpoint of an edge or a replica, with the token that a read needs by default.
    #[must_use]
    pub fn with_read_access(self) -> Self {
        if !self.is_plain_read() || self.is_open_read() {
            return self;
        }
        self.access(&[Access::Token(Scope::Read)])
    }

    /// The methods that it supports.
    pub fn methods(&self) -> &'static [&'static str] {
        let is_stream = self.response.is_some_and(|content| content.media_type == EVENT_STREAM);
        match self.method {
            "GET" if is_stream => &["GET"],
            "GET" => &["GET", "HEAD"],
            "POST" => &["POST"],
            "PUT" => &["PUT"],
            "DELETE" => &["DELETE"],
            _ => &[],
        }
    }
}

/// The route of a request.
#[derive(Debug)]
pub enum RouteMatch<'r, 'p, R> {
    /// The route, and the parameter in the path.
    Route(&'r R, &'p str),
    /// The path exists, but only with the methods in the `Allow` value.
    MethodNotAllowed(&'r R, String),
    /// No route has this path.
    NotFound,
}

impl<'r, 'p, R: AsRef<Endpoint>> RouteMatch<'r, 'p, R> {
    /// Finds the route of a request. Routes with the same path must be adjacent.
    pub fn find(routes: &'r [R], method: &str, path: &'p str) -> Self {
        let mut other = None;
        let mut allowed: Vec<&str> = Vec::new();
        for route in routes {
            let endpoint = route.as_ref();
            let Some(name) = endpoint.match_path(path) else { continue };
            if endpoint.methods().contains(&method) {
                return Self::Route(route, name);
            }
            allowed.extend(endpoint.methods());
            other = other.or(Some(route));
        }
        match other {
            Some(route) => Self::MethodNotAllowed(route, allowed.join(", ")),
            None => Self::NotFound,
        }
    }
}

impl Content {
    const fn json<T: JsonSchema>() -> Self {
        Self { media_type: "application/json", schema: Some(SchemaGenerator::subschema_for::<T>) }
    }
}

#[cfg(test)]
mod tests {
    use super::Endpoint;

    #[test]
    fn paths_match_their_endpoint() {
        let rows = [
            ("/v1/edges", "/v1/edges", Some("")),
            ("/v1/edges", "/v1/edges/", None),
            ("/v1/edges/{id}", "/v1/edges/fra-1", Some("fra-1")),
            ("/v1/edges/{id}", "/v1/edges/", Some("")),
            ("/v1/edges/{id}", "/v1/edges", None),
            ("/v1/edges/{id}", "/v1/edges/fra-1/explain", None),
            ("/v1/edges/{id}/explain", "/v1/edges/fra-1/explain", Some("fra-1")),
            ("/v1/edges/{id}/explain", "/v1/edges/fra-1/explain/x", None),
            ("/v1/edges/{id}/explain", "/v1/edges/explain", None),
            ("/v1/config/{key}", "/v1/config/site/shop", Some("site/shop")),
            ("/v1/config/{key}", "/v1/config", None),
            ("/v1/conflicts/{key}/resolve", "/v1/conflicts/site/shop/resolve", Some("site/shop")),
            ("/v1/conflicts/{key}/resolve", "/v1/conflicts/a", None),
            ("/v1/edges", "//v1/edges", None),
            ("/v1/edges", "", None),
        ];
        for (of, path, want) in rows {
            assert_eq!(Endpoint::get(of, "").match_path(path), want, "{of} in {path}");
        }
    }
}
