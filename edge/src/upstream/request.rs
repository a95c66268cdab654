//! A request on its way to an origin.

use std::borrow::Cow;

use http::Method;
use meridian_control_node::connection_auth::authenticates_connection;
use meridian_control_node::trailers::is_grpc;

use crate::http::header_kinds::HeaderKinds;
use crate::http::request_body::RequestBody;
use crate::upstream::field_lines::FieldLines;
use crate::upstream::http1::Wire;
use crate::upstream::pin_key::PinKey;
use crate::upstream::repeat::is_repeatable;

/// See the module.
#[derive(Debug)]
pub(crate) struct OriginRequest<'a> {
    pub(crate) method: Method,
    /// Path and query.
    pub(crate) target: Cow<'a, str>,
    pub(crate) fields: FieldLines,
    pub(crate) body: RequestBody,
    /// Set if it may use and leave a pinned connection.
    pub(crate) pin: Option<PinKey>,
}

impl<'a> OriginRequest<'a> {
    /// A GET for `target`.
    pub(crate) fn get(target: &'a str, fields: FieldLines) -> Self {
        let (method, body) = (Method::GET, RequestBody::Empty);
        Self { method, target: target.into(), fields, body, pin: None }
    }

    /// Its `Authorization` values.
    pub(crate) fn credentials(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.get_all("authorization")
    }

    /// Whether its credentials authenticate the connection that carries it.
    pub(crate) fn has_connection_auth(&self) -> bool {
        self.credentials().any(authenticates_connection)
    }

    /// Whether it asks for another protocol than HTTP.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.fields.get("upgrade").is_some()
    }

    /// Whether it may be sent again, and its body can be.
    pub(crate) fn may_repeat(&self) -> bool {
        let names = self.fields.filter_by_kind(HeaderKinds::REPEAT).map(|(name, _)| name);
        is_repeatable(&self.method, names) && self.body.again().is_some()
    }

    /// Begins a gRPC call, if it is one, and returns `true`. Both sides may be silent even before the response headers.
    /// Only for an upstream that can serve it: clients could otherwise evade `accept.min_rate` with any origin.
    pub(crate) fn begin_grpc_call(&self) -> bool {
        self.body
            .open_ended()
            .filter(|_| self.fields.get_all("content-type").any(is_grpc))
            .inspect(|upload| upload.make_stream())
            .is_some()
    }

    /// Starts to send it over `wire`. It keeps its head, and gives its body away.
    pub(crate) fn begin(&mut self, wire: &mut Wire) {
        let body = std::mem::replace(&mut self.body, RequestBody::Empty);
        let lines = self.fields.as_bytes();
        let write = |head: &mut Vec<u8>| head.extend_from_slice(lines);
        wire.begin_with(&self.method, &self.target, lines.len(), write, body);
    }
}
