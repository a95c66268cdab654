//! How to undo the running experiment, saved in a file for the next console if this one is killed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use http::{Request, StatusCode};
use meridian_control_node::problem::{Code, Problem};
use meridian_links::change::LinkChange;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::lab::cluster::build_request;
use crate::nodes::Nodes;
use crate::partitions;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UndoAction {
    Links(LinkChange),
    /// `PUT` to the API of a node.
    Put {
        node: String,
        path: String,
        body: Value,
    },
    /// `DELETE` at the API of a node, unless there is nothing.
    Delete {
        node: String,
        path: String,
    },
}

impl UndoAction {
    pub(crate) async fn apply(&self, nodes: &Nodes) -> Result<(), Problem> {
        let (name, head, body) = match self {
            Self::Links(change) => {
                return partitions::change_links(nodes, change).await.map(|_changed| ());
            }
            Self::Put { node, path, body } => (node, Request::put(path), Some(body)),
            Self::Delete { node, path } => (node, Request::delete(path), None),
        };
        let not_found = || Problem::new(Code::NotFound, format!("no node {name}"));
        let node = nodes.find(name).ok_or_else(not_found)?;
        let request = build_request(head, body)
            .map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
        let response = nodes.send(&node, request, TIMEOUT).await?;
        let is_absent = body.is_none() && response.status() == StatusCode::NOT_FOUND;
        if response.status().is_success() || is_absent {
            return Ok(());
        }
        Err(Problem::new(Code::Conflict, format!("{name} answers {}", response.status())))
    }
}

/// Without a path, nothing is saved.
#[derive(Debug)]
pub(crate) struct UndoFile(pub(crate) Option<PathBuf>);

impl UndoFile {
    pub(crate) fn save(&self, actions: &[UndoAction]) {
        let Some(file) = &self.0 else { return };
        let text = serde_json::to_vec(actions).map_err(io::Error::from);
        if let Err(error) = text.and_then(|text| fs::write(file, text)) {
            tracing::warn!(%error, file = %file.display(), "cannot record how to undo an experiment");
        }
    }

    /// The actions that an earlier console has saved and not applied.
    pub(crate) fn load(&self) -> Vec<UndoAction> {
        let text = self.0.as_ref().and_then(|file| fs::read(file).ok());
        text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    pub(crate) fn remove(&self) {
        let Some(file) = &self.0 else { return };
        match fs::remove_file(file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, file = %file.display(), "cannot remove the undo record of an experiment");
            }
            _ => {}
        }
    }
}
