//! `/v1/cluster-backup`: the part of a backup from which `meridian init --restore` rebuilds a cluster.

use std::sync::Arc;

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_control_node::identity::Revocations;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_node::tokens::parse_bearer;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::Endpoint;
use meridian_control_wire::join::{ClusterBackup, JoinRole};
use meridian_control_wire::problem::ErrorCode;

use crate::api::admin::joins::{
    OPERATE, authorize_owner, leader_route, list_replicas, require_joins,
};
use crate::api::consistency::store_error;
use crate::api::route::{Call, Route};
use crate::joins::backup::ClusterState;
use crate::joins::directory::read_text;
use crate::joins::roster::{JoinError, Roster};
use crate::joins::{REVOKED, ROSTER, internal_error};

pub(in crate::api) const CLUSTER: Route = leader_route(
    Endpoint::get(
        "/v1/cluster-backup",
        "Returns the CA, the tokens and the nodes, encrypted; the token needs all scopes except edge",
    )
    .access(OPERATE)
    .returns::<ClusterBackup>(),
    "cluster_backup",
    |call| Box::pin(export_cluster(call)),
);

async fn export_cluster(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    parse_bearer(request.headers())?;
    // Check for `[join]` before the scopes, so that a `config` token backs up a cluster without it
    // and gets no warning.
    let joins = require_joins(context)?;
    let by = authorize_owner(context, request.headers())?;
    let keyring = context.keyring.as_ref().ok_or_else(|| {
        let detail = "the secrets of the cluster can only be backed up with an encryption_key_file";
        ApiError::new(ErrorCode::InvalidValue, detail)
    })?;
    let store = context.store(DataClass::Config);
    store.catch_up().await.map_err(store_error)?;
    let roster = joins.read::<Roster>(store).await?.into_backup(sys::wall().as_secs());
    let revoked: Revocations = joins.read(store).await?;
    let registers = [(ROSTER, joins.encode(&roster)?), (REVOKED, joins.encode(&revoked)?)];
    let joins = Arc::clone(joins);
    let files = sys::blocking(move || {
        let file = read_text(&joins.directory.config(JoinRole::Control));
        Ok::<_, JoinError>((
            joins.read_secrets(JoinRole::Control, &[])?,
            file.map_err(internal_error)?,
        ))
    });
    let (secrets, control_file) = files.await.map_err(internal_error)??;
    let state = ClusterState {
        secrets,
        control_file,
        replicas: list_replicas(context)?,
        registers: registers.map(|(key, value)| (key.to_owned(), value)).into(),
        edges: context.registry.table().list_registrations(),
    };
    let encrypted = state.encrypt(keyring).map_err(internal_error)?;
    tracing::info!(token = by, "cluster secrets backed up");
    Ok(json(StatusCode::OK, &ClusterBackup { encrypted }))
}
