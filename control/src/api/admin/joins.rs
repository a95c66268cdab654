//! `/v1/ca`, `/v1/invitations`, `/v1/joins`, `/v1/renewals`: how a node gets its certificate and secrets.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::{Peers, Scope};
use meridian_config::timestamp;
use meridian_control_node::response::{ApiResponse, from_bytes, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::parse_bearer;
use meridian_control_replication::command::{Condition, RegisterChange};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::Intent;
use meridian_control_wire::endpoint::{Access, Endpoint};
use meridian_control_wire::join::{
    DRAINED_PREFIX, InviteRequest, InviteResponse, JoinRequest, JoinResponse, JoinRole,
    NodeCredentials, RenewalResponse, SHIELD_ROLE,
};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::secret::Secret;
use serde_json::Value;

use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::route::{Call, Handler, Levels, Route, RouteData, ServedBy};
use crate::context::Context;
use crate::joins::directory::{generate_secret, hash_hex, read_text};
use crate::joins::roster::{ExistingNodes, JoinError, Roster};
use crate::joins::{Joins, internal_error};

const PEM: &str = "application/x-pem-file";

pub(super) const OPERATE: &[Access] = &[Access::Token(Scope::Operate)];

pub(in crate::api) const CA: Route = Route {
    served_by: ServedBy::Any,
    ..leader_route(
        Endpoint::get("/v1/ca", "Returns the certificate of the cluster's CA; never needs a token")
            .returns_content(PEM),
        "ca",
        |call| Box::pin(ready(send_ca(call.context))),
    )
};

pub(in crate::api) const INVITE: Route = leader_route(
    Endpoint::change(
        "POST",
        "/v1/invitations",
        OPERATE,
        "Invites a node; the token needs all scopes except edge",
    )
    .takes::<InviteRequest>()
    .returns::<InviteResponse>(),
    "invitations",
    |call| Box::pin(invite(call)),
);

pub(in crate::api) const JOIN: Route = leader_route(
    Endpoint::change(
        "POST",
        "/v1/joins",
        &[Access::Invitation],
        "Exchanges an invitation for a certificate and secrets",
    )
    .takes::<JoinRequest>()
    .returns::<JoinResponse>(),
    "joins",
    |call| Box::pin(join(call)),
);

pub(in crate::api) const RENEW: Route = leader_route(
    Endpoint::change(
        "POST",
        "/v1/renewals",
        &[Access::Token(Scope::Read)],
        "Renews the certificate of the node with these credentials",
    )
    .takes::<NodeCredentials>()
    .returns::<RenewalResponse>(),
    "renewals",
    |call| Box::pin(renew(call)),
);

pub(super) const fn leader_route(
    endpoint: Endpoint,
    resource: &'static str,
    handler: Handler,
) -> Route {
    Route {
        endpoint,
        resource,
        data: RouteData::Config,
        served_by: ServedBy::Leader,
        levels: Levels::None,
        handler,
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        let code = match error {
            JoinError::Store(cause) => return store_error(cause),
            JoinError::NoInvitation | JoinError::NoNode => ErrorCode::Forbidden,
            JoinError::Invalid(_) => ErrorCode::InvalidValue,
            JoinError::Internal(_) => ErrorCode::Internal,
        };
        Self::new(code, error.to_string())
    }
}

pub(super) fn require_joins(context: &Context) -> Result<&Arc<Joins>, ApiError> {
    let detail = "this replica has no [join]: nodes can only join a cluster from `meridian init`";
    context.joins.as_ref().ok_or_else(|| ApiError::new(ErrorCode::NotOffered, detail))
}

pub(super) fn list_replicas(context: &Context) -> Result<Peers, ApiError> {
    let config = &context.config;
    let mut replicas = config.peers.clone();
    replicas.retain(|name, _| config.replicas.contains(name));
    if let Some(joins) = &context.joins {
        replicas.clone_from(&joins.membership.borrow().replicas);
        if replicas.is_empty() {
            return Err(ApiError::new(ErrorCode::NotReady, "this replica is starting"));
        }
    }
    Ok(replicas)
}

async fn list_existing(context: &Context, joins: &Joins) -> Result<ExistingNodes, ApiError> {
    let store = context.store(DataClass::Config);
    store.catch_up().await.map_err(store_error)?;
    let revoked = joins.read(store).await?;
    let replicas = list_replicas(context)?;
    let edges = context.registry.table().members().into_iter().map(|(name, _)| name);
    let unlisted = joins.unlisted_nodes.lock().clone().into_iter().map(|(name, _)| name);
    let names = edges.chain(unlisted).chain(replicas.keys().cloned()).collect();
    Ok(ExistingNodes { names, replicas, revoked })
}

/// Requires a token with all scopes except `edge`, for a request that returns secrets which are
/// equivalent to them. Returns its name.
pub(super) fn authorize_owner(context: &Context, headers: &HeaderMap) -> Result<String, ApiError> {
    let by = context.tokens.authorize(headers, Scope::Operate)?;
    for scope in [Scope::Config, Scope::Purge, Scope::Publish, Scope::Read] {
        context.tokens.authorize(headers, scope)?;
    }
    Ok(by)
}

/// Drains or undrains `edge`. Returns `false`, and changes nothing, if the edge is neither
/// registered nor drained.
pub(super) async fn write_intent(
    context: &Context,
    edge: &str,
    intent: Intent,
    by: &str,
) -> Result<bool, ApiError> {
    let store = context.store(DataClass::Config);
    let key = format!("{DRAINED_PREFIX}{edge}");
    store.catch_up().await.map_err(store_error)?;
    let is_drained = store.register(&key).await.map_err(store_error)?.is_some();
    let is_known = is_drained || context.registry.table().member(edge).is_some();
    if is_known && is_drained != (intent == Intent::Drained) {
        let value = (!is_drained).then_some(Value::Bool(true));
        let change = RegisterChange { key, value, condition: Condition::Any, by: by.to_owned() };
        store.change_register(change).await.map_err(store_error)?;
    }
    Ok(is_known)
}

pub(super) fn format_time(seconds: u64) -> String {
    timestamp::format_seconds(Duration::from_secs(seconds))
}

fn send_ca(context: &Context) -> Result<ApiResponse, ApiError> {
    let certificate = require_joins(context)?.authority.certificate.clone();
    Ok(from_bytes(StatusCode::OK, HeaderValue::from_static(PEM), certificate.into()))
}

async fn invite(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let by = authorize_owner(context, request.headers())?;
    let joins = require_joins(context)?;
    let params: InviteRequest = read_json(context, request).await?;
    let existing = list_existing(context, joins).await?;
    let now = sys::wall().as_secs();
    let role = if params.shield { SHIELD_ROLE } else { params.role.as_str() };
    let address = context.peers.address(&context.config.name);
    let address = address.ok_or_else(|| internal_error("this replica is not in its [peers]"))?;
    let fingerprint = hash_hex(joins.authority.certificate.as_bytes());
    let token = Secret::new(format!("{role}.{}.{fingerprint}", generate_secret()))
        .map_err(internal_error)?;
    let store = context.store(DataClass::Config);
    let id = joins
        .update(store, &by, |roster: &mut Roster| {
            roster.invite(&params, token.expose(), &existing, now)
        })
        .await?;
    tracing::info!(token = by, %id, role, region = %params.region, uses = params.uses.get(), "node invited");
    let expires = format_time(now + u64::from(params.valid_seconds.get()));
    Ok(json(
        StatusCode::OK,
        &InviteResponse { id, url: format!("https://{address}"), token, expires },
    ))
}

async fn join(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let token = parse_bearer(request.headers())?.to_owned();
    let joins = context.joins.as_ref().ok_or(JoinError::NoInvitation)?;
    let request: JoinRequest = read_json(context, request).await?;
    let existing = list_existing(context, joins).await?;
    let now = sys::wall().as_secs();
    let joining = joins.update(context.store(DataClass::Config), "join", |roster: &mut Roster| {
        let (name, node) = roster.join(&token, &request, &existing, now)?;
        // Issued before the write, so that an invalid key does not use up the invitation.
        let certificate =
            joins.issue(&name, node.role, &request.credentials.public_key, node.issued)?;
        Ok((name, node, certificate))
    });
    let (name, node, certificate) = joining.await?;
    if !existing.names.contains(&name) {
        // A restore may have left the drain of a removed edge.
        write_intent(context, name.as_str(), Intent::Active, "join").await?;
    }
    let joins = Arc::clone(joins);
    let role = node.role;
    let reloads = context.reloads.get().cloned();
    let files = sys::blocking(move || {
        let tokens = reloads.map(|reloads| reloads.running().token).unwrap_or_default();
        let file = (role == JoinRole::Control).then(|| read_text(&joins.directory.config(role)));
        Ok::<_, JoinError>((
            joins.read_secrets(role, &tokens)?,
            file.transpose().map_err(internal_error)?,
        ))
    });
    let (secrets, control_file) = files.await.map_err(internal_error)??;
    tracing::info!(target: "event", node = %name, role = role.as_str(), "node joined");
    let networks = context.config.join.iter().flat_map(|join| &join.origin_networks);
    let origin_networks = networks.map(ToString::to_string).collect();
    let region = node.region;
    let replicas = existing.replicas;
    Ok(json(
        StatusCode::OK,
        &JoinResponse {
            name,
            region,
            certificate,
            replicas,
            secrets,
            origin_networks,
            control_file,
        },
    ))
}

async fn renew(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Read)?;
    let joins = require_joins(context)?;
    let credentials: NodeCredentials = read_json(context, request).await?;
    let store = context.store(DataClass::Config);
    let now = sys::wall().as_secs();
    let (name, node) =
        joins.update(store, &by, |roster: &mut Roster| roster.renew(&credentials, now)).await?;
    let certificate = joins.issue(&name, node.role, &credentials.public_key, node.issued)?;
    tracing::info!(node = %name, "node certificate renewed");
    Ok(json(StatusCode::OK, &RenewalResponse { certificate }))
}
