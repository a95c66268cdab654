//! `/v1/certificates/{site}/renew`: orders a certificate now.

use http::StatusCode;
use meridian_config::control::consistency::DataClass;
use meridian_config::shared::Scope;
use meridian_control_node::response::{ApiResponse, json};
use meridian_control_node::sys;
use meridian_control_replication::command::{Condition, RegisterChange};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::endpoint::{Access, Endpoint};
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::replica_status::CertificateStatus;

use crate::api::admin::joins::leader_route;
use crate::api::consistency::store_error;
use crate::api::route::{Call, Route};
use crate::certificates::forced_order::plan_forced_order;
use crate::certificates::records::{ORDER, encrypt_record};
use crate::certificates::status::{list_certificates, load_sites};

pub(in crate::api) const RENEW: Route = leader_route(
    Endpoint::change(
        "POST",
        "/v1/certificates/{site}/renew",
        &[Access::Token(Scope::Config)],
        "Starts an order for the certificate of a site, unless one is running",
    )
    .statuses(&[202])
    .returns::<CertificateStatus>(),
    "certificate_renewal",
    |call| Box::pin(renew_certificate(call)),
);

async fn renew_certificate(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, name, request, .. } = call;
    let by = context.tokens.authorize(request.headers(), Scope::Config)?;
    let keyring = context.keyring.as_ref().filter(|_| context.config.acme.is_some());
    let keyring = keyring.ok_or_else(|| {
        let detail = "this replica orders no certificates: it has no [acme]";
        ApiError::new(ErrorCode::NotOffered, detail)
    })?;
    let store = context.store(DataClass::Config);
    store.catch_up().await.map_err(store_error)?;
    let invalid = |detail: String| ApiError::new(ErrorCode::InvalidValue, detail);
    let sites = load_sites(context);
    let (order, revision) =
        plan_forced_order(&sites, name, sys::wall().as_secs()).map_err(invalid)?;
    if let Some(order) = order {
        let key = format!("{ORDER}{name}");
        let value = encrypt_record(keyring, &key, &order)
            .map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let condition = revision.map_or(Condition::Absent, |seq| Condition::Revisions(vec![seq]));
        let change = RegisterChange { key, value: Some(value), condition, by: by.clone() };
        store.change_register(change).await.map_err(store_error)?;
        tracing::info!(token = by, site = name, "certificate renewal requested");
    }
    let status = list_certificates(context).into_iter().find(|status| status.site == name);
    Ok(json(StatusCode::ACCEPTED, &status.unwrap_or_default()))
}
