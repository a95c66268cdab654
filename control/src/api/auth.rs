//! Authorizes callers by their client certificate, or its absence. Handlers check tokens and
//! secrets, except for those of plain reads.
//!
//! # Invariants
//! - The replica that receives a read checks it, and so does the leader if it is forwarded. The
//!   certificate of the forwarding replica does not authorize its client.

pub(super) mod site_tokens;

use http::{HeaderMap, Request};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_control_node::identity::{Identity, PLAINTEXT_TOKEN_ERROR};
use meridian_control_node::tokens::{Fingerprint, parse_bearer};
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::endpoint::{Access, Endpoint};
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::loopback::check_open_read;
use meridian_edge_http::server::connection::Connection;

use crate::api::consistency::store_error;
use crate::api::forward::FORWARDED;
use crate::api::route::Route;
use crate::context::Context;

/// Rejects a caller whose certificate has a role that may not use this endpoint. A strict replica
/// also rejects nodes without a certificate, and tokens sent in clear text from other machines.
pub(super) fn check_certificate(
    identity: &Identity,
    endpoint: &Endpoint,
    connection: &Connection,
) -> Result<(), ApiError> {
    let forbidden = |detail: String| Err(ApiError::new(ErrorCode::Forbidden, detail));
    match allowed_roles(endpoint.access) {
        Some(roles) => identity
            .authorize(connection.handshake(), roles)
            .or_else(|error| forbidden(error.to_string())),
        None if endpoint.access.is_empty() => Ok(()),
        None if identity.accepts_tokens(connection.handshake(), connection.client_ip()) => Ok(()),
        None => forbidden(PLAINTEXT_TOKEN_ERROR.to_owned()),
    }
}

/// Rejects an edge or front door that was removed, at every endpoint.
///
/// The revocations are read for each request, so a replica that has a secret or a registration also
/// applies every earlier removal.
pub(super) async fn check_revocation(
    context: &Context,
    endpoint: &Endpoint,
    connection: &Connection,
) -> Result<(), ApiError> {
    let handshake = connection.handshake();
    let role = handshake.and_then(|handshake| NodeRole::from_names(&handshake.peer_names));
    let (Some(joins), Some(NodeRole::Edge | NodeRole::Front)) = (&context.joins, role) else {
        return Ok(());
    };
    let store = context.store(DataClass::Config);
    if matches!(endpoint.access, [Access::Token(Scope::Edge)]) {
        // The leader does not see the certificate of a forwarded registration.
        store.catch_up().await.map_err(store_error)?;
    }
    joins.load_revocations(store, &context.identity).await?;
    let checked = context.identity.check_revocation(handshake);
    checked.map_err(|error| ApiError::new(ErrorCode::Forbidden, error.to_string()))
}

/// Records a caller that is an edge or a front door, to find those that the roster lacks.
pub(super) fn record_node(context: &Context, connection: &Connection) {
    if let (Some(joins), Some(handshake)) = (&context.joins, connection.handshake())
        && let Some(role @ (NodeRole::Edge | NodeRole::Front)) =
            NodeRole::from_names(&handshake.peer_names)
        && let Some(name) = handshake.peer_names.iter().find(|name| *name != role.name())
        && let Ok(name) = name.parse()
    {
        joins.seen_nodes.lock().insert(name, (role, handshake.peer_issued));
    }
}

/// The node roles that may use an endpoint. `None`: it is not limited to nodes, since operators and
/// their tools use it too.
fn allowed_roles(access: &[Access]) -> Option<&'static [NodeRole]> {
    match access {
        [Access::Replica] => Some(&[NodeRole::Control]),
        [Access::EncryptionKey | Access::Front] => Some(&[NodeRole::Front]),
        // Replicas forward requests from edges.
        [Access::Edge | Access::Token(Scope::Edge)] => Some(&[NodeRole::Edge, NodeRole::Control]),
        _ => None,
    }
}

/// Whether a read needs no token. A strict replica has no nodes without a certificate, so only its
/// metrics are open.
fn is_open(context: &Context, endpoint: &Endpoint) -> bool {
    endpoint.is_open_read()
        && !context.config.require_read_token
        && (endpoint.path == "/metrics" || !context.identity.is_strict())
}

/// Rejects a read without a token.
pub(super) fn authorize_read(
    context: &Context,
    route: &Route,
    request: &Request<ClientBody>,
    connection: &Connection,
) -> Result<(), ApiError> {
    let headers = request.headers();
    if is_open(context, &route.endpoint) {
        return check_open_read(connection.client_ip(), request)
            .map_err(|detail| ApiError::new(ErrorCode::ForeignRequest, detail));
    }
    if !route.endpoint.is_plain_read() || is_node_read(context, route, headers, connection) {
        return Ok(());
    }
    if !context.identity.accepts_tokens(connection.handshake(), connection.client_ip()) {
        return Err(ApiError::new(ErrorCode::Forbidden, PLAINTEXT_TOKEN_ERROR));
    }
    // A token that may make a kind of change may also read its result, as `meridian purge --wait`
    // does.
    let write_scope = match route.resource {
        "purge" => Some(Scope::Purge),
        "seed" => Some(Scope::Publish),
        "config" => Some(Scope::Config),
        _ => None,
    };
    if write_scope.is_none_or(|scope| context.tokens.grant(headers, scope).is_err()) {
        context.tokens.authorize(headers, Scope::Read)?;
    }
    Ok(())
}

/// Whether this is an internal read by a front door or another replica, which needs no read token.
fn is_node_read(
    context: &Context,
    route: &Route,
    headers: &HeaderMap,
    connection: &Connection,
) -> bool {
    let role =
        connection.handshake().and_then(|handshake| NodeRole::from_names(&handshake.peer_names));
    let has_secret = || {
        let secrets = context.replica_secret.as_ref().zip(parse_bearer(headers).ok());
        secrets.is_some_and(|(secret, presented)| {
            Fingerprint::from_secret(secret.expose()).matches_secret(presented)
        })
    };
    match route.resource {
        "edges" | "query_policies" | "tls_hosts" => role == Some(NodeRole::Front),
        "observations" | "status" => {
            !headers.contains_key(FORWARDED) && (role == Some(NodeRole::Control) || has_secret())
        }
        _ => false,
    }
}
