//! What the certificate of a caller, or its absence, means for an endpoint. Tokens and secrets are checked by
//! the handlers, except those that `require_read_token` demands for reads.
//!
//! # Invariants
//! - The replica that receives a read checks it, and so does the leader if it is forwarded. The certificate of the
//!   forwarding replica does not authorize its client.

pub(super) mod site_tokens;

use http::HeaderMap;
use meridian_config::shared::Scope;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::identity::{IN_CLEAR_TEXT, Identity};
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::tokens::{Fingerprint, bearer};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::endpoint::{Access, Endpoint};
use meridian_control_wire::problem::ErrorCode;

use crate::api::forward::FORWARDED;
use crate::api::route::Route;
use crate::context::Context;

/// Refuses a caller with a certificate of a role that does not use this endpoint. A strict replica also refuses
/// nodes without a certificate, and tokens in clear text from other machines.
pub(super) fn check(
    identity: &Identity,
    endpoint: &Endpoint,
    connection: &Connection,
) -> Result<(), Refusal> {
    let refused = |detail: String| Err(Refusal::new(ErrorCode::Forbidden, detail));
    match nodes_that_use(endpoint.access) {
        Some(roles) => identity
            .admit(connection.handshake(), roles)
            .or_else(|stranger| refused(stranger.to_string())),
        None if endpoint.access.is_empty() => Ok(()),
        None if identity.takes_tokens(connection.handshake(), connection.from()) => Ok(()),
        None => refused(IN_CLEAR_TEXT.to_owned()),
    }
}

/// The roles of the nodes that use an endpoint; `None`: people and their programs do, too.
fn nodes_that_use(access: &[Access]) -> Option<&'static [NodeRole]> {
    match access {
        [Access::Replica] => Some(&[NodeRole::Control]),
        [Access::Seal | Access::Front] => Some(&[NodeRole::Front]),
        // Replicas pass requests of edges on.
        [Access::Edge | Access::Token(Scope::Edge)] => Some(&[NodeRole::Edge, NodeRole::Control]),
        _ => None,
    }
}

/// Refuses a read without the token that the configuration requires.
pub(super) fn authorize_read(
    context: &Context,
    route: &Route,
    headers: &HeaderMap,
    connection: &Connection,
) -> Result<(), Refusal> {
    if !context.config.require_read_token
        || !route.endpoint.is_plain_read()
        || is_node_read(context, route, headers, connection)
    {
        return Ok(());
    }
    if !context.identity.takes_tokens(connection.handshake(), connection.from()) {
        return Err(Refusal::new(ErrorCode::Forbidden, IN_CLEAR_TEXT));
    }
    // A token may follow up on its own kind of change, as `meridian purge --wait` does.
    let own = match route.resource {
        "purge" => Some(Scope::Purge),
        "seed" => Some(Scope::Publish),
        "config" => Some(Scope::Config),
        _ => None,
    };
    if own.is_none_or(|scope| context.tokens.grant(headers, scope).is_err()) {
        context.tokens.authorize(headers, Scope::Read)?;
    }
    Ok(())
}

/// Whether a front door or another replica reads what it needs for its work.
fn is_node_read(
    context: &Context,
    route: &Route,
    headers: &HeaderMap,
    connection: &Connection,
) -> bool {
    let role = connection.handshake().and_then(|handshake| NodeRole::of(&handshake.peer_names));
    let has_secret = || {
        let both = context.replica_secret.as_ref().zip(bearer(headers).ok());
        both.is_some_and(|(secret, shown)| Fingerprint::of(secret.expose()).fits(shown))
    };
    match route.resource {
        "edges" | "tls_hosts" => role == Some(NodeRole::Front),
        "observations" | "status" => {
            !headers.contains_key(FORWARDED) && (role == Some(NodeRole::Control) || has_secret())
        }
        _ => false,
    }
}
