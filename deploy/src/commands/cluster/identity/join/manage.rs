//! `meridian invite` and `meridian node`.

use std::io::ErrorKind;
use std::num::NonZeroU32;
use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_wire::join::{InviteRequest, InviteResponse, NodeView, Nodes};
use meridian_control_wire::{Intent, IntentRequest};
use serde_json::json;
use tokio::time::sleep;

use crate::cli::join::{InviteArgs, NodeCommand, NodeNameArgs, NodesArgs};
use crate::cli::target::TargetArgs;
use crate::client::error::ClientError;
use crate::commands::node::run::runtime;
use crate::error::{CommandError, error_chain};
use crate::output::{Format, print_notice, write_result};
use crate::table::Table;
use crate::target::Target;

/// How long a call is retried. Long enough for a replica to start, or for several elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The first retry delay. It doubles, so that many nodes that start together do not keep a replica
/// overloaded.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// Repeats a call while the control plane is unavailable.
pub(crate) async fn retry_call<T>(
    mut call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let deadline = sys::now() + RETRY_TIMEOUT;
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        match call().await {
            // A failed TLS handshake.
            Err(ClientError::Unreachable { url, source })
                if source.kind() == ErrorKind::InvalidData =>
            {
                return Err(ClientError::Tls { url, reason: source.to_string() });
            }
            Err(error) if error.is_retryable() && sys::now() < deadline => {
                let backoff = backoff.next_delay();
                if backoff == MIN_BACKOFF {
                    print_notice(&format!(
                        "retrying for {RETRY_TIMEOUT:?}: {}",
                        error_chain(&error)
                    ));
                }
                sleep(sys::jittered(backoff)).await;
            }
            outcome => return outcome,
        }
    }
}

/// Creates an invitation, and prints the `meridian join` command. Everything else goes to standard
/// error, so the output can be piped to `ssh`.
pub(crate) fn invite_node(args: &InviteArgs) -> Result<(), CommandError> {
    let valid_seconds =
        NonZeroU32::new(args.expires.get().as_secs().try_into().unwrap_or(u32::MAX));
    let valid_seconds = valid_seconds
        .ok_or_else(|| CommandError::Usage("--expires must be at least 1s".to_owned()))?;
    let region = args.region.clone();
    let name = args.name.clone();
    let request = InviteRequest {
        role: args.role,
        region,
        name,
        uses: args.uses,
        valid_seconds,
        shield: args.shield,
    };
    let control = Target::find(&args.target)?.control;
    let invited: InviteResponse = runtime(1)?
        .block_on(retry_call(async || control.post("/v1/invitations", &request).await))?;
    write_result(
        &invited,
        Format::from_flag(args.target.json),
        |InviteResponse { id, url, token, expires }| {
            print_notice(&format!(
                "{id} is valid until {expires} (uses: {}). Run this on the new host:",
                args.uses
            ));
            format!(
                "echo {} | meridian join {} --token-file - --run",
                quote_word(token.expose()),
                quote_word(url)
            )
        },
    )
}

fn quote_word(word: &str) -> String {
    if word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-./:".contains(&byte)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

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
