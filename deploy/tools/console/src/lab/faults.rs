//! Faults that an experiment injects at the origin, in addition to the existing ones.

use std::time::Duration;

use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_report::cluster::Node;
use serde_json::{Value, json};

use crate::lab::cluster::{LabCluster, NodeResponse};
use crate::lab::undo::UndoAction;

const PATH: &str = "/v1/faults";
const TIMEOUT: Duration = Duration::from_secs(5);

/// Injects faults at the origin, and remembers the previous ones to restore them.
#[derive(Debug)]
pub(crate) struct Faults {
    origin: Node,
    saved: Vec<Value>,
}

impl Faults {
    pub(crate) async fn save(cluster: &LabCluster, origin: &Node) -> Result<Self, Problem> {
        let response = cluster.call_api(origin, Request::get(PATH), None, TIMEOUT).await;
        let saved = response.body.get("faults").and_then(Value::as_array).cloned();
        let saved = saved.ok_or_else(|| to_problem(origin, &response))?;
        Ok(Self { origin: origin.clone(), saved })
    }

    /// Injects `faults` ahead of the saved ones, because the first match wins.
    pub(crate) async fn set(&self, cluster: &LabCluster, faults: &[Value]) -> Result<(), Problem> {
        let all: Vec<&Value> = faults.iter().chain(&self.saved).collect();
        let body = json!({ "faults": all });
        let response =
            cluster.call_api(&self.origin, Request::put(PATH), Some(&body), TIMEOUT).await;
        if response.is_success() { Ok(()) } else { Err(to_problem(&self.origin, &response)) }
    }

    pub(crate) fn undo_action(&self) -> UndoAction {
        let node = self.origin.name.clone();
        let path = PATH.to_owned();
        UndoAction::Put { node, path, body: json!({ "faults": self.saved }) }
    }

    pub(crate) async fn restore(&self, cluster: &LabCluster) -> Result<(), Problem> {
        self.set(cluster, &[]).await
    }
}

fn to_problem(origin: &Node, response: &NodeResponse) -> Problem {
    Problem::new(
        Code::Conflict,
        format!("{} sets no faults: {}", origin.name, response.describe_error()),
    )
}
