//! `meridian reload`: makes a running node reload its configuration file.

use std::env;
use std::path::Path;
use std::time::Duration;

use meridian_config::load::{AnyRole, load_any};
use meridian_control_wire::reload::ReloadReceipt;
use serde::Serialize;
use serde_json::json;

use crate::cli::reload::ReloadArgs;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::commands::node::run::runtime;
use crate::discovery;
use crate::error::CommandError;
use crate::output::{Format, write_result};
use crate::service_manager::local_url;
use crate::target::{TOKEN_VARIABLE, Target};

/// Timeout of a reload: loading large GeoIP tables takes seconds.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// A node to send the request to.
pub(super) struct NodeTarget {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) token: Option<String>,
}

/// The response of one node.
#[derive(Debug, Serialize)]
struct ReloadResult {
    node: String,
    #[serde(flatten)]
    receipt: ReloadReceipt,
}

pub(crate) fn run_reload(args: &ReloadArgs) -> Result<(), CommandError> {
    let nodes = match &args.node {
        Some(node) => vec![resolve_node(node)?],
        None => cluster_nodes(&args.dir)?,
    };
    let reloaded = runtime(1)?.block_on(async {
        let mut reloaded = Vec::new();
        for NodeTarget { name, url, token } in nodes {
            let client = Client::new(&url, token)?.with_timeout(RELOAD_TIMEOUT);
            let receipt = client.post("/v1/reload", &json!({})).await?;
            reloaded.push(ReloadResult { node: name, receipt });
        }
        Ok::<_, CommandError>(reloaded)
    })?;
    write_result(&reloaded, Format::from_flag(args.json), |all| {
        all.iter().map(format_result).collect::<Vec<_>>().join("\n")
    })
}

/// The node with this configuration file, or at this address.
pub(super) fn resolve_node(node: &str) -> Result<NodeTarget, CommandError> {
    let token = env::var(TOKEN_VARIABLE).ok();
    let is_address = node.contains("://") || node.contains(':') && !Path::new(node).exists();
    if is_address {
        let url = if node.contains("://") { node.to_owned() } else { format!("http://{node}") };
        return Ok(NodeTarget { name: node.to_owned(), url, token });
    }
    // Validates the file here, so that errors are reported even if the node is not running.
    let (name, listener) = match load_any(Path::new(node))? {
        AnyRole::Edge(edge) => (edge.name, edge.admin),
        AnyRole::Origin(origin) => (origin.name, origin.admin),
        AnyRole::Control(control) => (control.name, control.listen),
        AnyRole::Front(front) => (front.name, front.admin),
    };
    Ok(NodeTarget { name: name.to_string(), url: local_url(listener), token })
}

/// The replicas, origins and edges of the `up` in this directory.
fn cluster_nodes(dir: &Path) -> Result<Vec<NodeTarget>, CommandError> {
    let dir = discovery::find_dir(dir)?;
    let cluster = Cluster::read(&dir)?;
    let target = Target::from_cluster(cluster.clone(), dir)?;
    let replicas = cluster.controls.into_iter().map(|entry| (entry.name, entry.url));
    let origins = cluster.origins.into_iter().filter_map(|entry| Some((entry.name, entry.admin?)));
    let edges = cluster.edges.into_iter().map(|entry| (entry.name, entry.admin));
    let nodes = replicas.chain(origins).chain(edges).map(|(name, url)| NodeTarget {
        name: name.to_string(),
        url,
        token: target.token.clone(),
    });
    Ok(nodes.collect())
}

fn format_result(ReloadResult { node, receipt }: &ReloadResult) -> String {
    let ReloadReceipt { applied, needs_restart } = receipt;
    let mut lines = match applied.as_slice() {
        [] if needs_restart.is_empty() => format!("{node}: nothing has changed"),
        [] => format!("{node}: no change has taken effect yet"),
        applied => format!("{node}: changed {}", applied.join(", ")),
    };
    if !needs_restart.is_empty() {
        lines.push_str(&format!("\n{node}: needs a restart for {}", needs_restart.join(", ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::reload::ReloadReceipt;

    use super::{ReloadResult, format_result, resolve_node};

    #[test]
    fn tells_addresses_from_files() {
        let rows = [
            ("127.0.0.1:9081", "http://127.0.0.1:9081"),
            ("localhost:9081", "http://localhost:9081"),
            ("https://fra-1:9081", "https://fra-1:9081"),
        ];
        for (node, url) in rows {
            assert_eq!(resolve_node(node).unwrap().url, url);
        }
        let missing = resolve_node("no-such-edge.toml").err().unwrap().to_string();
        assert!(missing.starts_with("no-such-edge.toml: "), "{missing}");
    }

    #[test]
    fn names_what_needs_a_restart() {
        let said = |applied: &[&str], needs: &[&str]| {
            let all = |keys: &[&str]| keys.iter().map(ToString::to_string).collect();
            let receipt = ReloadReceipt { applied: all(applied), needs_restart: all(needs) };
            format_result(&ReloadResult { node: "e".to_owned(), receipt })
        };
        assert_eq!(said(&[], &[]), "e: nothing has changed");
        assert_eq!(said(&["site.a", "watch"], &[]), "e: changed site.a, watch");
        assert_eq!(
            said(&[], &["disk"]),
            "e: no change has taken effect yet\ne: needs a restart for disk"
        );
    }
}
