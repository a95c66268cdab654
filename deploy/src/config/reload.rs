//! `meridian reload`: has a running node take over its changed configuration file.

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
use crate::error::CommandError;
use crate::output::{Format, write_result};
use crate::run::runtime;
use crate::running;
use crate::service_manager::local;
use crate::target::{TOKEN_VARIABLE, Target};

/// Large tables of countries take seconds.
const LONGEST: Duration = Duration::from_secs(60);

/// A node to ask.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) token: Option<String>,
}

/// What a node has answered.
#[derive(Debug, Serialize)]
struct Reloaded {
    node: String,
    #[serde(flatten)]
    receipt: ReloadReceipt,
}

pub(crate) fn reload(args: &ReloadArgs) -> Result<(), CommandError> {
    let nodes = match &args.node {
        Some(node) => vec![named(node)?],
        None => of_cluster(&args.dir)?,
    };
    let reloaded = runtime(1)?.block_on(async {
        let mut reloaded = Vec::new();
        for Node { name, url, token } in nodes {
            let client = Client::new(&url, token)?.within(LONGEST);
            let receipt = client.post("/v1/reload", &json!({})).await?;
            reloaded.push(Reloaded { node: name, receipt });
        }
        Ok::<_, CommandError>(reloaded)
    })?;
    write_result(&reloaded, Format::of(args.json), |all| {
        all.iter().map(described).collect::<Vec<_>>().join("\n")
    })
}

/// The node with this configuration file, or at this address.
pub(super) fn named(node: &str) -> Result<Node, CommandError> {
    let token = env::var(TOKEN_VARIABLE).ok();
    let is_address = node.contains("://") || node.contains(':') && !Path::new(node).exists();
    if is_address {
        let url = if node.contains("://") { node.to_owned() } else { format!("http://{node}") };
        return Ok(Node { name: node.to_owned(), url, token });
    }
    // All that is wrong with the file is said here, even if the node does not run.
    let (name, listener) = match load_any(Path::new(node))? {
        AnyRole::Edge(edge) => (edge.name, edge.admin),
        AnyRole::Origin(origin) => (origin.name, origin.admin),
        AnyRole::Control(control) => (control.name, control.listen),
        AnyRole::Front(front) => (front.name, front.admin),
    };
    Ok(Node { name: name.to_string(), url: local(listener), token })
}

/// The replicas, origins and edges of the `up` in this folder.
fn of_cluster(dir: &Path) -> Result<Vec<Node>, CommandError> {
    let dir = running::folder(dir)?;
    let cluster = Cluster::read(&dir)?;
    let target = Target::of(cluster.clone(), dir)?;
    let replicas = cluster.controls.into_iter().map(|one| (one.name, one.url));
    let origins = cluster.origins.into_iter().filter_map(|one| Some((one.name, one.admin?)));
    let edges = cluster.edges.into_iter().map(|one| (one.name, one.admin));
    let nodes = replicas.chain(origins).chain(edges).map(|(name, url)| Node {
        name: name.to_string(),
        url,
        token: target.token.clone(),
    });
    Ok(nodes.collect())
}

fn described(Reloaded { node, receipt }: &Reloaded) -> String {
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

    use super::{Reloaded, described, named};

    #[test]
    fn tells_addresses_from_files() {
        let rows = [
            ("127.0.0.1:9081", "http://127.0.0.1:9081"),
            ("localhost:9081", "http://localhost:9081"),
            ("https://fra-1:9081", "https://fra-1:9081"),
        ];
        for (node, url) in rows {
            assert_eq!(named(node).unwrap().url, url);
        }
        let missing = named("no-such-edge.toml").err().unwrap().to_string();
        assert!(missing.starts_with("no-such-edge.toml: "), "{missing}");
    }

    #[test]
    fn names_what_needs_a_restart() {
        let said = |applied: &[&str], needs: &[&str]| {
            let all = |keys: &[&str]| keys.iter().map(ToString::to_string).collect();
            let receipt = ReloadReceipt { applied: all(applied), needs_restart: all(needs) };
            described(&Reloaded { node: "e".to_owned(), receipt })
        };
        assert_eq!(said(&[], &[]), "e: nothing has changed");
        assert_eq!(said(&["site.a", "watch"], &[]), "e: changed site.a, watch");
        assert_eq!(
            said(&[], &["disk"]),
            "e: no change has taken effect yet\ne: needs a restart for disk"
        );
    }
}
