//! What heals an experiment, in a file: a console that was killed is started again, and heals it then.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use meridian_control_node::problem::{Code, Problem};
use meridian_links::order::LinkChange;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cuts;
use crate::lab::stage::request;
use crate::nodes::Nodes;

/// Time limit of an answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// A request that heals.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Remedy {
    /// An order to the links between nodes.
    Links(LinkChange),
    /// `PUT` to the API of a node.
    Put { node: String, path: String, body: Value },
}

impl Remedy {
    /// Sends it.
    pub(crate) async fn apply(&self, nodes: &Nodes) -> Result<(), Problem> {
        let (name, path, body) = match self {
            Self::Links(change) => return cuts::change(nodes, change).await.map(|_changed| ()),
            Self::Put { node, path, body } => (node, path, body),
        };
        let gone = || Problem::new(Code::NotFound, format!("no node {name}"));
        let node = nodes.named(name).ok_or_else(gone)?;
        let order = request(Method::PUT, path, &[], Some(body))?;
        let answer = nodes.send(&node, order, PATIENCE).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        Err(Problem::new(Code::Conflict, format!("{name} answers {}", answer.status())))
    }
}

/// The file, if there is a place for it.
#[derive(Debug)]
pub(crate) struct Remedies(pub(crate) Option<PathBuf>);

impl Remedies {
    /// Writes down what would heal an experiment.
    pub(crate) fn keep(&self, remedies: &[Remedy]) {
        let Some(file) = &self.0 else { return };
        let text = serde_json::to_vec(remedies).map_err(io::Error::from);
        if let Err(error) = text.and_then(|text| fs::write(file, text)) {
            tracing::warn!(%error, file = %file.display(), "cannot record how to undo an experiment");
        }
    }

    /// What an earlier console has written down, and not healed.
    pub(crate) fn kept(&self) -> Vec<Remedy> {
        let text = self.0.as_ref().and_then(|file| fs::read(file).ok());
        text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    /// All is healed.
    pub(crate) fn forget(&self) {
        let Some(file) = &self.0 else { return };
        match fs::remove_file(file) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, file = %file.display(), "cannot remove the undo record of an experiment");
            }
            _ => {}
        }
    }
}
