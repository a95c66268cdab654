//! `/v1/regions`: the state of regions, and drains.

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::units::Region;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_replication::command::CommandRejection;
use meridian_control_replication::store::OperationError;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{IntentRequest, Regions};

use crate::api::consistency::store_error;
use crate::api::input::read_json;
use crate::api::route::Call;
use crate::context::Context;

/// `GET /v1/regions`.
pub(super) fn list_regions(context: &Context) -> ApiResponse {
    let regions = context.registry.table().regions(sys::now());
    json(StatusCode::OK, &Regions { regions })
}

/// `PUT /v1/regions/{r}/intent`: returns the region when the change is durable.
pub(super) async fn set_intent(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name: label, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let unknown = || ApiError::new(ErrorCode::NotFound, format!("unknown region {label}"));
    let region: Region = label.parse().map_err(|_rule: String| unknown())?;
    let params: IntentRequest = read_json(context, request).await?;
    let result =
        context.registry.set_intent(context.store(DataClass::Health), region, params.state).await;
    let view = result.map_err(|error| match error {
        OperationError::Rejected(CommandRejection::UnknownRegion) => unknown(),
        other => store_error(other),
    })?;
    tracing::info!(token, region = label, intent = params.state.as_str(), "region intent set");
    Ok(json(StatusCode::OK, &view))
}
