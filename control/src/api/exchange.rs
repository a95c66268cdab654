//! `/ap/...`: calls between replicas in `ap` mode.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use meridian_control_node::response::{ApiResponse, from_bytes};
use meridian_control_node::sys;
use meridian_control_replication::ap::exchange::{ExchangeError, MAX_MESSAGE_SIZE};
use meridian_control_replication::ap::message::Message;
use meridian_control_replication::net::replica_secret::authenticate_replica;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;

use crate::api::route::Call;

/// The types of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExchangeKind {
    /// Exchange the entries that either side lacks.
    Delta,
    /// Copy the complete log.
    FullCopy,
}

/// Handles a request from another replica.
pub(super) async fn handle_exchange(
    call: Call<'_>,
    kind: ExchangeKind,
) -> Result<ApiResponse, ApiError> {
    let Call { context, request, client_ip, .. } = call;
    let Some(store) = &context.ap else {
        let detail = "this replica has no data in ap mode: see [consistency]";
        return Err(ApiError::new(ErrorCode::NotOffered, detail));
    };
    authenticate_replica(store.exchange.secret.as_ref(), request.headers(), client_ip)?;
    let exchange = &store.exchange;
    let bytes = match kind {
        ExchangeKind::FullCopy => {
            let log = Arc::clone(&store.log);
            let copy = move || {
                let mut bytes = Vec::new();
                log.write_copy(&mut bytes).map(|()| bytes)
            };
            let copied = sys::blocking(copy).await;
            let copied = copied.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            Bytes::from(copied.map_err(|error| internal_error(&error))?)
        }
        ExchangeKind::Delta => {
            let timeout = context.config.limits.call_timeout.get();
            let links = &context.peers.links;
            let key = "the size of an exchange";
            let body =
                links.receive_body(request.into_body(), MAX_MESSAGE_SIZE, key, timeout).await?;
            let bad = |reason: String| {
                ApiError::new(ErrorCode::BadRequest, format!("invalid body: {reason}"))
            };
            let message = Message::parse(&body).map_err(|error| bad(error.to_string()))?;
            let peer_vector = message.head.has.clone();
            exchange
                .apply_message(message.head, message.lines)
                .await
                .map_err(|error| exchange_error(&error))?;
            exchange
                .build_message(peer_vector)
                .await
                .map_err(|error| exchange_error(&error))?
                .to_bytes()
        }
    };
    Ok(from_bytes(StatusCode::OK, HeaderValue::from_static("application/octet-stream"), bytes))
}

fn exchange_error(error: &ExchangeError) -> ApiError {
    match error {
        ExchangeError::Apply(gap) => ApiError::new(ErrorCode::BadRequest, gap.to_string()),
        ExchangeError::Newer { .. } => ApiError::new(ErrorCode::NotOffered, error.to_string()),
        error => internal_error(error),
    }
}

fn internal_error(error: &impl std::error::Error) -> ApiError {
    tracing::warn!(%error, "cannot answer another replica");
    ApiError::new(ErrorCode::Internal, "this replica cannot read or write its log")
}
