//! The headers that only requests to a peer or a shield have.

use http::HeaderValue;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::{FETCH, PEER, PEER_CLIENT, REHEARSAL, VISITOR};

use crate::downstream::client_request::ClientRequest;
use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::site::Site;
use crate::state::{Core, RequestSource};

/// Adds them to the request of `client` for the edge `upstream`, which must have applied the purges
/// up to `required`.
pub(super) fn add_all(
    headers: &mut RequestHeaderLines,
    core: &Core,
    site: &Site,
    client: &ClientRequest,
    upstream: &Upstream,
    required: Option<&Cursor>,
) {
    let Some(protocol) = &core.edge.shield_protocol else { return };
    let client_targets = client.client_targets.as_deref();
    let function_key = client.function_key.as_deref();
    protocol.add_shield_headers(headers, &site.name, required, client_targets, function_key);
    headers.extend(site.stage.as_ref().map(|stage| stage.to_header()));
    let visitor = client.visitor.format().and_then(|text| text.try_into().ok());
    headers.extend(visitor.map(|visitor| (VISITOR, visitor)));
    if upstream.is_peer() {
        headers.push(&PEER, &FETCH);
        let address = HeaderValue::try_from(client.address.to_string()).ok();
        headers.extend(address.map(|address| (PEER_CLIENT, address)));
    }
    let yes = HeaderValue::from_static("yes");
    match core.source {
        RequestSource::Rehearsal => headers.set(&REHEARSAL, &yes),
        RequestSource::Console => headers.set(&UNCOUNTED, &yes),
        _ if upstream.is_peer() => headers.set(&UNCOUNTED, &COUNTED_BY_PEER),
        RequestSource::Client | RequestSource::Seeding | RequestSource::Peer => {}
    }
}
