//! The last known edges in the `state` directory, for a start without the control plane.
//!
//! The file has the format of `GET /v1/edges`, which all versions read. Errors are only logged,
//! since a replica can replace its content.

use std::{fs, io};

use meridian_config::atomic_file::{OWNER_ONLY, write_without_sync};
use meridian_control_node::sys;
use meridian_control_wire::Edges;

use crate::state::FrontState;

const FILE: &str = "edges.json";

pub(crate) async fn save_edges(front: &FrontState) {
    let Some(dir) = front.config.state.clone() else { return };
    let mut edges = front.view.load().edges.clone();
    for edge in &mut edges {
        edge.active_requests = 0; // or a full edge would stay full
    }
    let write = move || -> io::Result<()> {
        let json = serde_json::to_vec(&Edges { edges, ..Edges::default() })?;
        fs::create_dir_all(&dir)?;
        // A sync would delay the next poll.
        write_without_sync(&dir.join(FILE), &json, OWNER_ONLY)
    };
    if let Ok(Err(error)) = sys::blocking(write).await {
        tracing::warn!(%error, "cannot save the list of edges");
    }
}

pub(crate) async fn load_edges(front: &FrontState) {
    let Some(file) = front.config.state.as_ref().map(|dir| dir.join(FILE)) else { return };
    let read = move || -> io::Result<Edges> { Ok(serde_json::from_slice(&fs::read(file)?)?) };
    match sys::blocking(read).await {
        Ok(Ok(saved)) => front.apply_edges(saved, None),
        Ok(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot read the saved list of edges");
        }
        _ => {}
    }
}
