//! Turns the response head of an upstream into one that the edge can cache or forward.

use std::time::Instant;

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, Response, StatusCode, Version, header};
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_base::message::unkeyed_input::vary_by_origin;
use meridian_edge_semantics::derived::find_client_tag;
use meridian_edge_semantics::hop_by_hop::remove_hop_by_hop;
use meridian_edge_semantics::partial::is_mislabeled_part;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::exchange::ConnectionLease;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::remove_internal;

use crate::downstream::tunnel::{OriginEnd, is_upgrade_to};
use crate::fetch::affinity::offer_cookie;
use crate::fetch::attempts::{Attempts, UncertainAge};
use crate::fetch::origin_path::OriginPath;
use crate::fetch::request_head::Purpose;
use crate::state::Core;

impl Attempts<'_> {
    /// Converts an upstream response to the edge's own HTTP version, and cleans its headers.
    pub(super) fn process_response(
        &self,
        upstream: &Upstream,
        response: Response<()>,
        lease: ConnectionLease,
        need: Option<&Cursor>,
        now: Instant,
    ) -> Result<Response<UpstreamBody>, FetchError> {
        let core = self.core;
        let (mut head, ()) = response.into_parts();
        if upstream.is_shield {
            self.read_hop(&mut head, upstream, need, now)?;
        }
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            return match self.purpose {
                Purpose::Upgrade(protocol) if is_upgrade_to(&head.headers, protocol) => {
                    Ok(build_upgrade_response(core, head, OriginEnd::new(lease)))
                }
                _ => {
                    let upstream = upstream.name.clone();
                    let reason = "it switched protocols unasked";
                    Err(FetchError::HttpProtocolError { upstream, reason })
                }
            };
        }
        let kinds = HeaderKinds::classify(&head.headers);
        // Reject `X-Accel-Redirect` unless a proxy such as nginx is in front. Any other client
        // would get an empty response with an internal path.
        if kinds.contains(HeaderKinds::ACCEL_REDIRECT) && !self.is_behind_proxy() {
            return Err(FetchError::InternalRedirect { upstream: upstream.name.clone() });
        }
        let received = std::mem::replace(&mut head.version, Version::HTTP_11); // RFC 9110 §2.5
        if kinds.contains(HeaderKinds::HOP_BY_HOP) {
            remove_hop_by_hop(&mut head.headers);
        }
        if kinds.contains(HeaderKinds::INTERNAL) {
            remove_internal(&mut head.headers);
        }
        // Distrust the age of a response from another proxy, which may not have sent `Age`.
        if !upstream.is_shield && kinds.contains(HeaderKinds::PROXIED) {
            head.extensions.insert(UncertainAge);
        }
        // Set `Server` as the origin server does, so that rules can tell a default TTL from an
        // application's.
        if upstream.directory.is_some() {
            head.headers.insert(header::SERVER, HeaderValue::from_static("meridian-origin"));
        }
        if matches!(self.purpose, Purpose::Part(..))
            && head.status == StatusCode::OK
            && is_mislabeled_part(&head.headers)
        {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        self.restore_etag(&mut head);
        if let Some(path) = OriginPath::for_origin(self.site, self.client, upstream) {
            path.map_links(&self.find_target(upstream), &mut head.headers);
        }
        offer_cookie(
            self.site,
            self.client,
            &self.context.withheld,
            upstream,
            &mut head.extensions,
        );
        if kinds.contains(HeaderKinds::CORS) {
            vary_by_origin(&mut head.headers);
        }
        core.edge.via.add(&mut head.headers, received);
        let body = UpstreamBody::new(lease, upstream, &mut head.headers, now);
        Ok(Response::from_parts(head, body))
    }

    /// Whether the request came from a trusted proxy, also by way of other nodes: those add no
    /// address to `X-Forwarded-For`.
    fn is_behind_proxy(&self) -> bool {
        let client = self.client;
        self.core.edge.is_trusted_proxy(client.address)
            || client.trusted && client.headers.contains_key("x-forwarded-for")
    }

    /// A 304 to a client's own condition confirms the encoding that the client has (RFC 9111
    /// §4.3.4).
    fn restore_etag(&self, head: &mut Parts) {
        if head.status == StatusCode::NOT_MODIFIED
            && self.purpose.keeps_conditions()
            && let Some(tag) = Validators::from_headers(&head.headers).etag
            && let Some(client_tag) = find_client_tag(&self.client.headers, &tag)
        {
            head.headers.insert(header::ETAG, client_tag.to_value());
        }
    }
}

/// The head of a 101 for the client, with the origin's end of the tunnel.
fn build_upgrade_response(
    core: &Core,
    mut head: Parts,
    origin_end: OriginEnd,
) -> Response<UpstreamBody> {
    let protocol = head.headers.get(header::UPGRADE).cloned();
    let received = std::mem::replace(&mut head.version, Version::HTTP_11);
    remove_hop_by_hop(&mut head.headers);
    core.edge.via.add(&mut head.headers, received);
    if let Some(protocol) = protocol {
        head.headers.insert(header::UPGRADE, protocol);
    }
    head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    head.extensions.insert(origin_end);
    Response::from_parts(head, UpstreamBody::Complete(Bytes::new()))
}
