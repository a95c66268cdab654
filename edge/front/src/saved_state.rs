//! What the replicas last reported, in the `state` directory, so that a start does not need them.
//!
//! The files have the formats of the API, which all versions read. Errors are only logged, since a
//! replica can replace their content.

use std::{fs, io};

use meridian_config::atomic_file::{OWNER_ONLY, write_without_sync};
use meridian_control_node::sys;
use meridian_control_wire::front_tls::LocalHosts;
use meridian_control_wire::{EdgeState, Edges};
use serde_json::{Value, json};

use crate::state::FrontState;

const EDGES_FILE: &str = "edges.json";
const HOSTS_FILE: &str = "local-hosts.json";

/// Keeps the earlier list if no edge is healthy, since a start could not use this one.
pub(crate) async fn save_edges(front: &FrontState) {
    let mut edges = front.view.load().edges.clone();
    if edges.iter().all(|edge| edge.state != EdgeState::Healthy) {
        return;
    }
    for edge in &mut edges {
        edge.active_requests = 0; // or a full edge would stay full
    }
    write_file(front, EDGES_FILE, json!(Edges { edges, ..Edges::default() })).await;
}

pub(crate) async fn save_local_hosts(front: &FrontState, hosts: &LocalHosts) {
    write_file(front, HOSTS_FILE, json!(hosts)).await;
}

pub(crate) async fn load_state(front: &FrontState) {
    // Hosts come first, because the first edge starts the listeners.
    if let Some((tls, _)) = &front.tls
        && let Some(LocalHosts { hosts }) =
            read_file(front, HOSTS_FILE, serde_json::from_value).await
    {
        tls.certs.set_local_hosts(hosts.into_iter().collect());
    }
    if let Some(mut saved) = read_file::<Edges>(front, EDGES_FILE, serde_json::from_value).await {
        for edge in &mut saved.edges {
            edge.heard_ms_ago = None;
        }
        front.apply_edges(saved, None);
    }
}

async fn write_file(front: &FrontState, name: &'static str, content: Value) {
    let Some(dir) = front.config.state.clone() else { return };
    let write = move || -> io::Result<()> {
        fs::create_dir_all(&dir)?;
        // A sync would delay the next poll.
        write_without_sync(&dir.join(name), content.to_string().as_bytes(), OWNER_ONLY)
    };
    if let Ok(Err(error)) = sys::blocking(write).await {
        tracing::warn!(file = name, %error, "cannot save the state");
    }
}

async fn read_file<T: Send + 'static>(
    front: &FrontState,
    name: &'static str,
    parse: fn(Value) -> serde_json::Result<T>,
) -> Option<T> {
    let file = front.config.state.as_ref()?.join(name);
    let read = move || -> io::Result<T> { Ok(parse(serde_json::from_slice(&fs::read(file)?)?)?) };
    match sys::blocking(read).await.ok()? {
        Ok(saved) => Some(saved),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(file = name, %error, "cannot read the saved state");
            None
        }
    }
}
