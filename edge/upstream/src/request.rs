//! A request on its way to an origin.

use std::borrow::Cow;
use std::time::Instant;

use http::Method;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::request_body_memory::BodyMemory;
use meridian_edge_http::connection_auth::authenticates_connection;
use meridian_edge_http::trailers::is_rpc_stream;

use crate::http1::Http1Connection;
use crate::idempotency::is_repeatable;
use crate::pin_key::PinKey;
use crate::request_headers::RequestHeaderLines;

#[derive(Debug)]
pub struct OriginRequest<'a> {
    pub method: Method,
    /// Path and query.
    pub target: Cow<'a, str>,
    pub headers: RequestHeaderLines,
    pub body: RequestBody,
    /// Set if the request may use a pinned connection, and pin its own afterwards.
    pub pin: Option<PinKey>,
    /// Memory for the start of a streamed body. Without it, such a body is never resent.
    pub body_memory: Option<&'a BodyMemory>,
    /// Whether another origin gets the request if this one does not take it.
    pub has_alternative: bool,
    /// Whether an `Idempotency-Key` makes the request repeatable.
    pub trusts_idempotency_key: bool,
    /// The time of the last purge, if the response may be cached. A connection from before it is not
    /// used: it may lead to the process that a deployment has just replaced.
    pub purged_at: Option<Instant>,
}

impl<'a> OriginRequest<'a> {
    pub fn new(
        method: Method,
        target: Cow<'a, str>,
        headers: RequestHeaderLines,
        body: RequestBody,
    ) -> Self {
        Self {
            method,
            target,
            headers,
            body,
            pin: None,
            body_memory: None,
            has_alternative: false,
            trusts_idempotency_key: false,
            purged_at: None,
        }
    }

    /// A GET for `target`.
    pub fn get(target: &'a str, headers: RequestHeaderLines) -> Self {
        Self::new(Method::GET, target.into(), headers, RequestBody::Empty)
    }

    /// The `Authorization` header values.
    pub fn credentials(&self) -> impl Iterator<Item = &[u8]> {
        self.headers.get_all("authorization")
    }

    /// Whether the credentials authenticate the whole connection (NTLM, Negotiate).
    pub(crate) fn has_connection_auth(&self) -> bool {
        self.credentials().any(authenticates_connection)
    }

    /// Whether the request asks for a protocol upgrade.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.headers.get("upgrade").is_some()
    }

    pub(crate) fn is_rpc_stream(&self) -> bool {
        self.headers.get_all("content-type").any(is_rpc_stream)
    }

    /// Whether the request is repeatable and its body can be replayed.
    pub(crate) fn may_repeat(&self) -> bool {
        let names = self.headers.filter_by_kind(HeaderKinds::REPEAT).map(|(name, _)| name);
        is_repeatable(&self.method, names, self.trusts_idempotency_key)
            && self.body.try_clone().is_some()
    }

    /// If this is a gRPC or Connect call, marks its upload as a stream and returns `true`. Both sides may then
    /// be idle even before the response headers. Only call it for an upstream that can serve gRPC:
    /// otherwise clients could evade `accept.min_rate` with any origin.
    pub(crate) fn begin_grpc_call(&self) -> bool {
        self.body
            .open_ended_rate()
            .filter(|_| self.is_rpc_stream())
            .inspect(|upload| upload.mark_as_stream())
            .is_some()
    }

    /// Starts to send the request over `conn`. Consumes the body, and keeps the head.
    pub(crate) fn start_sending(&mut self, conn: &mut Http1Connection) {
        let body = std::mem::replace(&mut self.body, RequestBody::Empty);
        let lines = self.headers.as_bytes();
        let write = |head: &mut Vec<u8>| head.extend_from_slice(lines);
        conn.start_request_with(&self.method, &self.target, lines.len(), write, body);
    }
}
