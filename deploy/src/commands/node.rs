//! `meridian node`: lists, drains and removes the nodes of a cluster.

use meridian_control_wire::join::{NodeView, Nodes};
use meridian_control_wire::{Intent, IntentRequest};
use serde_json::json;

use crate::cli::join::{NodeCommand, NodeNameArgs, NodesArgs};
use crate::cli::target::TargetArgs;
use crate::client::retry::retry_call;
use crate::commands::run::runtime;
use crate::error::CommandError;
use crate::output::{Format, write_result};
use crate::table::Table;
use crate::target::Target;

pub(crate) fn manage_nodes(args: &NodesArgs) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        match &args.command {
            NodeCommand::List(target) => list_nodes(target).await,
            NodeCommand::Drain(args) => set_intent(args, Intent::Drained).await,
            NodeCommand::Undrain(args) => set_intent(args, Intent::Active).await,
            NodeCommand::Remove(args) => remove_node(args).await,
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
    let path = format!("/v1/edges/{name}/intent");
    let request = json!(IntentRequest { state });
    retry_call(async || control.put(&path, &request).await).await?;
    write_result(
        &json!({"name": name, "intent": state}),
        Format::from_flag(args.target.json),
        |_| match state {
            Intent::Drained => format!("{name} is drained: front doors send it no new requests"),
            Intent::Active => format!("{name} is active, unless its region is drained"),
        },
    )
}

async fn remove_node(args: &NodeNameArgs) -> Result<(), CommandError> {
    let control = Target::find(&args.target)?.control;
    let name = &args.name;
    let path = format!("/v1/nodes/{name}");
    let mut may_be_removed = false;
    let remove = async || match control.delete_if(&path, None).await {
        // An earlier attempt may have removed the node although its response was lost.
        Err(error) if error.is_not_found() && may_be_removed => Ok(()),
        outcome => outcome.inspect_err(|error| may_be_removed |= error.may_have_applied()),
    };
    retry_call(remove).await?;
    write_result(&json!({"removed": name}), Format::from_flag(args.target.json), |_| {
        format!(
            "removed {name}\nIf it is a node, stop it and delete its directory. It still has the \
             shared secrets: if it was compromised, see `meridian help start/cluster`."
        )
    })
}
