//! `/v1/regions`: the state of regions, and drains.

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_config::units::Region;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, json};
use meridian_control_node::sys;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{IntentOrder, Regions};

use crate::api::input::body_of;
use crate::api::levels::denied;
use crate::api::route::Call;
use crate::context::Context;
use crate::replication::command::Refused;
use crate::replication::store::Denied;

/// `GET /v1/regions`.
pub(super) fn list(context: &Context) -> Answer {
    let regions = context.ledger.register().regions(sys::now());
    json(StatusCode::OK, &Regions { regions })
}

/// `PUT /v1/regions/{r}/intent`: returns the region when the change is durable.
pub(super) async fn intend(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, name: label, request, .. } = call;
    let token = context.tokens.authorize(request.headers(), Scope::Operate)?;
    let unknown = || Refusal::new(ErrorCode::NotFound, format!("unknown region {label}"));
    let region: Region = label.parse().map_err(|_rule: String| unknown())?;
    let order: IntentOrder = body_of(context, request).await?;
    let intended = context.ledger.intend(context.store(DataClass::Health), region, order.state).await;
    let view = intended.map_err(|why| match why {
        Denied::Refused(Refused::UnknownRegion) => unknown(),
        other => denied(other),
    })?;
    tracing::info!(token, region = label, intent = order.state.token(), "region intent set");
    Ok(json(StatusCode::OK, &view))
}
