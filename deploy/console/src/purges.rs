//! `POST /v1/purges`: purges what a user has typed, read as `meridian purge` reads it.

use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::purge::{PurgeReceipt, PurgeSpec};
use meridian_control_wire::typed_selector::{SelectorKind, TypedSelector, read_typed_selector};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::nodes::Nodes;
use crate::sites::loss::check_purge;
use crate::sites::stored::call_control;

/// The purge form.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TypedPurge {
    /// What `text` is.
    kind: SelectorKind,
    /// The selector, as it was typed.
    #[serde(default)]
    text: String,
    /// Only marks the responses as stale.
    #[serde(default)]
    soft: bool,
}

/// An accepted purge, after the wait for all edges.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TypedPurgeResult {
    /// The receipt of the control plane.
    #[serde(flatten)]
    receipt: PurgeReceipt,
    /// How the purge differs from what the user may expect.
    note: Option<String>,
}

pub(crate) async fn send_purge(
    nodes: &Nodes,
    typed: TypedPurge,
    is_forced: bool,
) -> Result<TypedPurgeResult, Problem> {
    let TypedSelector { selectors, note } = read_typed_selector(typed.kind, &typed.text)
        .map_err(|rule| Problem::new(Code::BadRequest, rule))?;
    let spec = PurgeSpec::new(selectors, typed.soft);
    if !is_forced {
        check_purge(nodes, &spec).await?;
    }
    let response =
        call_control(nodes, Request::post("/v1/purges?ack=effective"), Some(json!(spec))).await?;
    let receipt = PurgeReceipt::deserialize(response.unwrap_or_default().body)
        .map_err(|error| Problem::new(Code::Unreachable, error.to_string()))?;
    Ok(TypedPurgeResult { receipt, note })
}
