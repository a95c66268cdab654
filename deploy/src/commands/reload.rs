//! `meridian reload`: makes a running node reload its configuration file.

mod edges;

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;
use meridian_config::load::{AnyRole, load_any};
use meridian_config::shared::Scope;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::reload::ReloadReceipt;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::args::TargetArgs;
use meridian_support::cluster::{Cluster, ClusterError};
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::runtime::runtime;
use meridian_support::site_check::describe_dropped;
use meridian_support::target::Target;
use meridian_support::target::single_edge::{is_admin_listener, locate_listener};
use meridian_support::target::tokens::{Tokens, read_accepted_token};
use meridian_support::{cluster, discovery};
use serde::Serialize;
use serde_json::json;

use crate::cli::reload::ReloadArgs;
use crate::commands::reload::edges::reload_edges;

/// Timeout of a reload: loading large GeoIP tables takes seconds.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A node to send the request to.
pub(super) struct NodeTarget {
    pub(super) name: String,
    pub(super) client: Client,
}

/// The response of one node.
#[derive(Debug, Serialize)]
struct ReloadResult {
    node: String,
    #[serde(flatten)]
    receipt: ReloadReceipt,
}

pub(crate) fn run_reload(args: &ReloadArgs) -> Result<(), CommandError> {
    let reloaded = runtime(1)?.block_on(async {
        if let (Some(file), Some(url)) = (&args.node, &args.control) {
            let cluster =
                TargetArgs { dir: args.dir.clone(), control: Some(url.clone()), json: false };
            let target = Target::find(&cluster)?;
            let receipts =
                reload_edges(&target, Path::new(file), args.timeout.get(), args.force).await?;
            return Ok(Vec::from_iter(
                receipts.into_iter().map(|(node, receipt)| ReloadResult { node, receipt }),
            ));
        }
        let nodes = match &args.node {
            Some(node) => vec![resolve_node(node).await?],
            None => match discovery::find_dir(args.dir.as_deref(), Search::Here) {
                Err(ClusterError::SingleEdge { admin }) => vec![resolve_node(&admin).await?],
                dir => list_nodes(dir?).await?,
            },
        };
        let path = if args.force { "/v1/reload?force=true" } else { "/v1/reload" };
        let mut reloaded = Vec::new();
        for NodeTarget { name, client } in nodes {
            let receipt = client
                .with_timeout(RELOAD_TIMEOUT)
                .post(path, &json!({}))
                .await
                .inspect_err(print_token_hint)?;
            reloaded.push(ReloadResult { node: name, receipt });
        }
        Ok::<_, CommandError>(reloaded)
    })?;
    write_result(&reloaded, Format::from_flag(args.json), |all| {
        all.iter().map(format_result).collect::<Vec<_>>().join("\n")
    })
}

fn print_token_hint(error: &ClientError) {
    if matches!(error, ClientError::Rejected { status: StatusCode::UNAUTHORIZED, .. }) {
        print_notice(
            "if you have replaced its token, the node still expects the previous one: reload it \
             with SIGHUP or `systemctl reload`",
        );
    }
}

/// The node with this configuration file or directory, or at this address.
pub(super) async fn resolve_node(node: &str) -> Result<NodeTarget, CommandError> {
    let Some(url) = parse_address(node) else {
        let path = Path::new(node);
        return read_node(find_node_file(path).as_deref().unwrap_or(path));
    };
    let (client, role) = detect_role(Client::new(&url, None)?).await?;
    Ok(NodeTarget { name: node.to_owned(), client: add_env_tokens(client, role, false) })
}

/// The URL for `node`, unless it is a path.
fn parse_address(node: &str) -> Option<String> {
    if node.contains("://") {
        return Some(node.to_owned());
    }
    (node.contains(':') && !Path::new(node).exists()).then(|| format!("http://{node}"))
}

/// The configuration file in the directory of a single node.
pub(super) fn find_node_file(dir: &Path) -> Option<PathBuf> {
    let files =
        ["control.toml", "edge.toml", "front.toml", "origin.toml"].map(|name| dir.join(name));
    let mut files = files.into_iter().filter(|file| file.is_file());
    files.next().filter(|_| files.next().is_none())
}

/// Validates the file here, so that errors are reported even if the node is not running.
fn read_node(file: &Path) -> Result<NodeTarget, CommandError> {
    let config = load_any(file)?;
    let is_standalone = matches!(&config, AnyRole::Edge(edge) if edge.control.is_none());
    let (role, name, listener, identity, accepted) = match config {
        AnyRole::Edge(node) => (NodeRole::Edge, node.name, node.admin, node.identity, node.token),
        AnyRole::Origin(node) => {
            (NodeRole::Origin, node.name, node.admin, node.identity, node.token)
        }
        AnyRole::Control(node) => {
            (NodeRole::Control, node.name, node.listen, node.identity, node.token)
        }
        AnyRole::Front(node) => (NodeRole::Front, node.name, node.admin, node.identity, node.token),
    };
    // An identity that is not strict may be new in the file, and unknown to the running node.
    let (_url, client) = locate_listener(listener, identity.filter(|it| it.strict).as_ref())?;
    let client = client.with_challenge_token(read_accepted_token(&accepted, Scope::Operate));
    Ok(NodeTarget { name: name.to_string(), client: add_env_tokens(client, role, is_standalone) })
}

/// The role of the node behind `client`. Without TLS, only edges can be told from replicas.
async fn detect_role(client: Client) -> Result<(Client, NodeRole), ClientError> {
    if !client.is_https() {
        let is_edge = is_admin_listener(&client).await?;
        return Ok((client, if is_edge { NodeRole::Edge } else { NodeRole::Control }));
    }
    // The handshake succeeds only for the role in the node's certificate.
    for role in [NodeRole::Edge, NodeRole::Front, NodeRole::Origin] {
        match client.clone().with_role(role).probe("/healthz").await {
            Ok(_) => return Ok((client, role)),
            Err(ClientError::Unreachable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok((client, NodeRole::Control))
}

/// Lets `client` answer a 401 with the tokens in the environment that a node of `role` may get.
fn add_env_tokens(client: Client, role: NodeRole, is_standalone: bool) -> Client {
    let tokens = Tokens::for_named_edge(is_standalone);
    let client =
        client.with_role(role).with_challenge_token(tokens.select_for_edge(Scope::Operate));
    match role {
        NodeRole::Edge => client,
        _ => client.with_challenge_token(tokens.select_for_replica()),
    }
}

/// The replicas, origins and edges of the cluster in `dir`, or else the node whose directory it is.
async fn list_nodes(dir: PathBuf) -> Result<Vec<NodeTarget>, CommandError> {
    if let Some(file) = find_node_file(&dir).filter(|_| !dir.join(cluster::FILE).exists()) {
        return Ok(vec![read_node(&file)?]);
    }
    let cluster = Cluster::read(&dir)?;
    let target = Target::from_cluster(cluster.clone(), dir)?;
    let replicas = cluster.controls.into_iter().map(|entry| (entry.name, entry.url));
    let origins = cluster.origins.into_iter().filter_map(|entry| Some((entry.name, entry.admin?)));
    let mut nodes = Vec::new();
    for (name, url) in replicas.chain(origins) {
        let client = Client::new(&url, target.token.clone())?;
        nodes.push(NodeTarget { name: name.to_string(), client });
    }
    for edge in target.edges().await? {
        nodes
            .push(NodeTarget { name: edge.name.to_string(), client: target.edge_operator(&edge)? });
    }
    Ok(nodes)
}

fn format_result(ReloadResult { node, receipt }: &ReloadResult) -> String {
    let ReloadReceipt { applied, needs_restart, dropped } = receipt;
    let mut lines = match applied.as_slice() {
        [] if needs_restart.is_empty() => {
            format!("{node}: no setting has changed; token files were reread")
        }
        [] => format!("{node}: no change has taken effect yet"),
        applied => format!("{node}: changed {}", applied.join(", ")),
    };
    for paths in dropped {
        lines.push_str(&format!("\n{node}: dropped {}", describe_dropped([paths])));
    }
    if !needs_restart.is_empty() {
        lines.push_str(&format!("\n{node}: needs a restart for {}", needs_restart.join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::reload::ReloadReceipt;

    use super::{ReloadResult, format_result, parse_address, resolve_node};

    #[tokio::test]
    async fn tells_addresses_from_files() {
        let rows = [
            ("127.0.0.1:9081", "http://127.0.0.1:9081"),
            ("localhost:9081", "http://localhost:9081"),
            ("https://fra-1:9081", "https://fra-1:9081"),
        ];
        for (node, url) in rows {
            assert_eq!(parse_address(node).unwrap(), url);
        }
        let missing = resolve_node("no-such-edge.toml").await.err().unwrap().to_string();
        assert!(missing.starts_with("no-such-edge.toml: "), "{missing}");
    }

    #[test]
    fn names_what_needs_a_restart() {
        let said = |applied: &[&str], needs: &[&str]| {
            let all = |keys: &[&str]| keys.iter().map(ToString::to_string).collect();
            let receipt = ReloadReceipt {
                applied: all(applied),
                needs_restart: all(needs),
                dropped: Vec::new(),
            };
            format_result(&ReloadResult { node: "e".to_owned(), receipt })
        };
        assert_eq!(said(&[], &[]), "e: no setting has changed; token files were reread");
        assert_eq!(said(&["site.a", "watch"], &[]), "e: changed site.a, watch");
        assert_eq!(
            said(&[], &["disk"]),
            "e: no change has taken effect yet\ne: needs a restart for disk"
        );
    }
}
