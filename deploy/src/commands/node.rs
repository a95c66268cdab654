//! `meridian node`: lists, drains and removes the nodes of a cluster.

mod majority;

use std::time::Duration;

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::join::{JoinRole, NodeView, Nodes};
use meridian_control_wire::{EdgeState, EdgeView, Edges, Intent, IntentRequest};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::args::TargetArgs;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::retry::retry_call;
use meridian_support::runtime::runtime;
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::join::{NodeCommand, NodeNameArgs, NodeRemoveArgs, NodesArgs};

/// How long a removal waits for the cache of an edge to move.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it waits for the replicas to notice that an edge has stopped.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn manage_nodes(args: &NodesArgs) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        match &args.command {
            NodeCommand::List(target) => list_nodes(target).await,
            NodeCommand::Drain(args) => set_intent(args, Intent::Drained).await,
            NodeCommand::Undrain(args) => set_intent(args, Intent::Active).await,
            NodeCommand::Remove(args) => remove_node(args).await,
            NodeCommand::WaitToStop { replica, all } => majority::wait_to_stop(replica, all).await,
        }
    })
}

async fn list_nodes(target: &TargetArgs) -> Result<(), CommandError> {
    let nodes: Nodes = Target::discover(target)?.control.get("/v1/nodes").await?;
    write_result(&nodes, Format::from_flag(target.json), |nodes| {
        let mut table = Table::default()
            .text_col("name")
            .text_col("role")
            .text_col("state")
            .text_col("expires");
        for NodeView { name, role, state, expires, .. } in &nodes.nodes {
            table.add_row(
                [name.as_str(), role.as_str(), state, expires.as_deref().unwrap_or("-")]
                    .map(str::to_owned),
            );
        }
        table.to_string()
    })
}

async fn set_intent(args: &NodeNameArgs, state: Intent) -> Result<(), CommandError> {
    let control = Target::find(&args.target)?.control;
    let name = &args.name;
    put_intent(&control, name, state).await?;
    if state == Intent::Drained
        && let Ok(edges) = list_edges(&control).await
        && !edges.iter().any(|edge| edge.name != *name && edge.is_usable())
    {
        print_notice(&format!(
            "warning: no active edge is left for clients. Undo this with `meridian node undrain {name}`"
        ));
    }
    write_result(
        &json!({"name": name, "intent": state}),
        Format::from_flag(args.target.json),
        |_| match state {
            Intent::Drained => format!("{name} is drained: front doors send it no new requests"),
            Intent::Active => format!("{name} is active, unless its region is drained"),
        },
    )
}

async fn put_intent(control: &Client, name: &NodeName, state: Intent) -> Result<(), ClientError> {
    let path = format!("/v1/edges/{name}/intent");
    let request = json!(IntentRequest { state });
    retry_call(async || control.put(&path, &request).await).await.map(drop)
}

async fn list_edges(control: &Client) -> Result<Vec<EdgeView>, ClientError> {
    let listed: Edges = retry_call(async || control.get_edge_state("/v1/edges").await).await?;
    Ok(listed.edges)
}

/// The edge `name`, if it runs and another edge can take its cache. Otherwise warns.
fn find_sender<'a>(edges: &'a [EdgeView], name: &NodeName) -> Option<&'a EdgeView> {
    let edge = edges.iter().find(|edge| edge.name == *name)?;
    if edge.state != EdgeState::Healthy {
        warn_of_loss(&format!("{name} is stopped or unhealthy"));
        return None;
    }
    let is_sibling = |other: &EdgeView| {
        other.shield && edge.shield || other.region == edge.region && other.peer_url.is_some()
    };
    let has_successor = edges.iter().any(|it| it.name != *name && it.is_usable() && is_sibling(it));
    if !has_successor {
        warn_of_loss(&format!("no active edge shares a cache with {name}"));
        return None;
    }
    Some(edge)
}

fn warn_of_loss(cause: &str) {
    print_notice(&format!("warning: {cause}, so the cache is not moved"));
}

/// Drains `name` and waits until its cache has moved, because other edges refuse a revoked one.
async fn move_cache(control: &Client, name: &NodeName) -> Result<(), CommandError> {
    if find_sender(&list_edges(control).await?, name).is_none() {
        return Ok(());
    }
    put_intent(control, name, Intent::Drained).await?;
    print_notice(&format!("{name} is drained: waiting until its cache has moved"));
    let drained_at = sys::now();
    loop {
        let waited = sys::now().saturating_duration_since(drained_at);
        let edges = list_edges(control).await?;
        let Some(edge) = find_sender(&edges, name) else { return Ok(()) };
        // An older heartbeat may be about an earlier drain, or from before an upgrade.
        let is_current = edge.heard_ms_ago.is_some_and(|ago| Duration::from_millis(ago) < waited);
        if is_current && edge.handed_over == Some(true) {
            return Ok(());
        }
        if is_current && edge.handed_over.is_none() {
            warn_of_loss(&format!(
                "handovers are off or unsupported at {name} or at the other edges"
            ));
            return Ok(());
        }
        if waited > HANDOVER_TIMEOUT {
            return Err(CommandError::Failed(format!(
                "{name} is drained but not removed: its cache has not moved yet. See `meridian status` \
                 and repeat the command, or add --force to lose those pages"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// An edge that was killed a moment ago is still listed as healthy.
async fn wait_for_silence(control: &Client, name: &NodeName) -> Result<(), ClientError> {
    let deadline = sys::now() + SILENCE_TIMEOUT;
    let is_running = |edge: &EdgeView| edge.name == *name && edge.state == EdgeState::Healthy;
    while sys::now() < deadline && list_edges(control).await?.iter().any(is_running) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn remove_node(args: &NodeRemoveArgs) -> Result<(), CommandError> {
    let NodeNameArgs { name, target } = &args.node;
    let control = Target::find(target)?.control;
    let Nodes { nodes } = retry_call(async || control.get("/v1/nodes").await).await?;
    let is_from_init = nodes.iter().any(|node| node.joined.is_some());
    let is_edge = nodes.iter().any(|node| node.name == *name && node.role == JoinRole::Edge);
    if is_edge && !is_from_init {
        // A cluster that is not from `meridian init` removes only an edge that has stopped, which
        // has no cache to move.
        wait_for_silence(&control, name).await?;
    } else if is_edge && !args.force {
        move_cache(&control, name).await?;
    }
    let path = format!("/v1/nodes/{name}");
    let mut may_be_removed = false;
    let remove = async || match control.delete_if(&path, None).await {
        // An earlier attempt may have removed the node although its response was lost.
        Err(error) if error.is_not_found() && may_be_removed => Ok(()),
        outcome => outcome.inspect_err(|error| may_be_removed |= error.may_have_applied()),
    };
    retry_call(remove).await?;
    write_result(&json!({"removed": name}), Format::from_flag(target.json), |_| {
        if is_edge && !is_from_init {
            return format!("removed {name}: purges no longer wait for it");
        }
        format!(
            "removed {name}\nIf it is a node, stop it and delete its directory. It still has the \
             shared secrets: if it was compromised, see `meridian help start/cluster`."
        )
    })
}
