//! `POST /v1/purges`: purges what a user has typed, read as `meridian purge` reads it.

use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::purge::{PurgeReceipt, PurgeSpec};
use meridian_control_wire::typed_selector::{SelectorKind, TypedSelector, read_typed_selector};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::nodes::{Nodes, to_problem};
use crate::sites::loss::check_purge;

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
    let control = nodes.connect_control()?;
    let receipt = control.post("/v1/purges?ack=effective", &spec).await.map_err(to_problem)?;
    Ok(TypedPurgeResult { receipt, note })
}
