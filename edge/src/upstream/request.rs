//! A request on its way to an origin.

use http::Method;
use http::header::{self, HeaderName, HeaderValue};
use meridian_control_node::connection_auth::authenticates_connection;
use meridian_control_node::http1::writer::parse_names;
use meridian_control_node::trailers::is_grpc;

use crate::http::request_body::RequestBody;
use crate::upstream::http1::Wire;
use crate::upstream::pin_key::PinKey;

/// The header fields of a request in sending order. They are written once and hardly ever searched,
/// so a map would cost more than it saves.
pub(crate) type FieldLines = Vec<(HeaderName, HeaderValue)>;

/// See the module.
#[derive(Debug)]
pub(crate) struct OriginRequest {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) fields: FieldLines,
    pub(crate) body: RequestBody,
    /// Set if it may use and leave a pinned connection.
    pub(crate) pin: Option<PinKey>,
}

impl OriginRequest {
    /// A GET for `target`.
    pub(crate) fn get(target: String, fields: FieldLines) -> Self {
        Self { method: Method::GET, target, fields, body: RequestBody::Empty, pin: None }
    }

    /// Its `Authorization` values.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &HeaderValue> {
        let lines = self.fields.iter().filter(|(name, _)| *name == header::AUTHORIZATION);
        lines.map(|(_, value)| value)
    }

    /// Whether its credentials authenticate the connection that carries it.
    pub(crate) fn has_connection_auth(&self) -> bool {
        self.credentials().any(authenticates_connection)
    }

    /// Whether it asks for another protocol than HTTP.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.fields.iter().any(|(name, _)| *name == header::UPGRADE)
    }

    /// Begins a gRPC call, if it is one, and returns `true`. Both sides may be silent even before the response headers.
    /// Only for an upstream that can serve it: clients could otherwise evade `accept.min_rate` with any origin.
    pub(crate) fn begin_grpc_call(&self) -> bool {
        let is_call = || {
            self.fields.iter().any(|(name, value)| *name == header::CONTENT_TYPE && is_grpc(value))
        };
        self.body
            .open_ended()
            .filter(|_| is_call())
            .inspect(|upload| upload.make_stream())
            .is_some()
    }

    /// Starts to send it over `wire`. It keeps its head, and gives its body away.
    pub(crate) fn begin(&mut self, wire: &mut Wire) {
        let body = std::mem::replace(&mut self.body, RequestBody::Empty);
        wire.begin(&self.method, &self.target, self.lines(), body);
    }

    fn lines(&self) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
        self.fields.iter().map(|(name, value)| (name, value))
    }

    /// The announced trailers; others are not sent.
    pub(crate) fn trailers(&self) -> Vec<HeaderName> {
        let lines = self.lines().filter(|(name, _)| **name == header::TRAILER);
        lines.flat_map(|(_, line)| parse_names(line)).collect()
    }
}

/// Sets a field to a single value.
pub(crate) fn set(fields: &mut FieldLines, name: &HeaderName, value: HeaderValue) {
    remove(fields, name);
    fields.push((name.clone(), value));
}

/// Removes a field.
pub(crate) fn remove(fields: &mut FieldLines, name: &HeaderName) {
    fields.retain(|(other, _)| other != name);
}
