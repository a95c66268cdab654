//! `/ap/...`: calls between replicas in `ap` mode.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Limited};
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, bytes_of};
use meridian_control_node::sys;
use meridian_control_wire::problem::ErrorCode;

use crate::api::route::Call;
use crate::net::replica_secret::of_replica;
use crate::replication::ap::exchange::ExchangeError;
use crate::replication::ap::message::Message;

/// The types of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exchange {
    /// Exchange the entries that either side lacks.
    News,
    /// Copy the whole log.
    Copy,
}

/// Answers another replica.
pub(super) async fn answer(call: Call<'_>, wanted: Exchange) -> Result<Answer, Refusal> {
    let Call { context, request, from, .. } = call;
    let Some(store) = &context.ap else {
        let detail = "this replica has no data in ap mode: see [consistency]";
        return Err(Refusal::new(ErrorCode::NotOffered, detail));
    };
    of_replica(store.exchange.secret.as_ref(), request.headers(), from)?;
    let exchange = &store.exchange;
    let bytes = match wanted {
        Exchange::Copy => {
            let log = Arc::clone(&store.log);
            let copy = move || {
                let mut bytes = Vec::new();
                log.copy(&mut bytes).map(|()| bytes)
            };
            let copied = sys::blocking(copy).await;
            let copied = copied.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            Bytes::from(copied.map_err(|error| failed(&error))?)
        }
        Exchange::News => {
            let body = Limited::new(request.into_body(), exchange.most()).collect().await;
            let bad =
                |why: String| Refusal::new(ErrorCode::BadRequest, format!("invalid body: {why}"));
            let body = body.map_err(|error| bad(error.to_string()))?.to_bytes();
            let message = Message::read(&body).map_err(|error| bad(error.to_string()))?;
            let theirs = message.head.has.clone();
            exchange.take(message.head, message.lines).await.map_err(|error| apart(&error))?;
            exchange.message(theirs).await.map_err(|error| apart(&error))?.to_bytes()
        }
    };
    Ok(bytes_of(StatusCode::OK, HeaderValue::from_static("application/octet-stream"), bytes))
}

fn apart(error: &ExchangeError) -> Refusal {
    match error {
        ExchangeError::Gap(gap) => Refusal::new(ErrorCode::BadRequest, gap.to_string()),
        ExchangeError::Newer { .. } => Refusal::new(ErrorCode::NotOffered, error.to_string()),
        error => failed(error),
    }
}

fn failed(error: &impl std::error::Error) -> Refusal {
    tracing::warn!(%error, "cannot answer another replica");
    Refusal::new(ErrorCode::Internal, "this replica cannot read or write its log")
}
