//! The trial of a site at all edges, which evaluate it on live traffic without applying it.
//!
//! # Invariants
//! - Only the caller's own trial is read or stopped. If a stop fails, the trial expires.

use meridian_control_wire::trial::{TrialReport, TrialRequest};
use serde::Deserialize;
use serde_json::json;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::edges::{Edge, call_edges};

/// Why an edge has no report.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error("it no longer has the trial; has it restarted?")]
    Gone,
    #[error(transparent)]
    Call(#[from] ClientError),
}

/// The first report of each edge.
pub async fn start_trial(
    edges: &[Edge],
    site: &str,
    request: &TrialRequest,
) -> Vec<(String, Result<TrialReport, ClientError>)> {
    let target = &format!("/v1/trials/{site}");
    let body = &json!(request);
    let calls = call_edges(edges, |edge| async move {
        let report = edge.api.put(target, body).await?;
        Ok(TrialReport { running: true, ..TrialReport::deserialize(report).unwrap_or_default() })
    });
    calls.await
}

/// The report of each edge on the trial `id`. With `stops`, it is the last one.
pub async fn poll_trial(
    edges: &[Edge],
    site: &str,
    id: &str,
    stops: bool,
) -> Vec<(String, Result<TrialReport, TrialError>)> {
    let target = format!("/v1/trials/{site}");
    call_edges(edges, |edge| poll_edge(&edge.api, &target, id, stops)).await
}

async fn poll_edge(
    edge: &Client,
    target: &str,
    id: &str,
    stops: bool,
) -> Result<TrialReport, TrialError> {
    match edge.get::<TrialReport>(target).await {
        Ok(report) if report.id != id => Err(TrialError::Gone),
        Ok(report) if stops => Ok(edge.delete(target).await.unwrap_or(report)),
        Ok(report) => Ok(report),
        Err(error) if error.is_not_found() => Err(TrialError::Gone),
        Err(error) => Err(error.into()),
    }
}
