//! `prometheus.json`: the metrics endpoints of the running nodes, for Prometheus's
//! `file_sd_configs`.
//!
//! Prometheus rereads the file when it changes, so it follows added and removed edges.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::plan::{Node, NodeKind};

/// The content of the file.
pub(crate) fn format_targets<'n>(nodes: impl Iterator<Item = &'n Node>) -> String {
    let nodes = nodes.filter(|node| node.kind != NodeKind::Console); // it has no metrics
    let targets: Vec<Value> = nodes.map(scrape_target).collect();
    format!("{:#}\n", Value::from(targets))
}

fn scrape_target(node: &Node) -> Value {
    let mut labels =
        BTreeMap::from([("instance", node.name.as_str()), ("role", node.kind.subcommand())]);
    labels.extend(node.place.map(|place| ("region", place.code)));
    json!({ "targets": [node.health.to_string()], "labels": labels })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use meridian_config::places::find_place;
    use serde_json::{Value, json};

    use super::format_targets;
    use crate::plan::{Node, NodeKind};

    #[test]
    fn names_admin_listeners() {
        let node = |name: &str, kind, region, health| Node {
            name: name.parse().unwrap(),
            kind,
            place: find_place(region),
            listen: SocketAddr::from(([127, 0, 0, 1], 1)),
            health: SocketAddr::from(([127, 0, 0, 1], health)),
            config: String::new(),
            drain_timeout: Duration::ZERO,
        };
        let nodes = [
            node("front", NodeKind::Front, "", 81),
            node("fra-1", NodeKind::Edge, "fra", 88),
            node("console", NodeKind::Console, "", 89),
        ];
        let read: Value = serde_json::from_str(&format_targets(nodes.iter())).unwrap();
        let wanted = json!([
            { "targets": ["127.0.0.1:81"], "labels": { "instance": "front", "role": "front" } },
            {
                "targets": ["127.0.0.1:88"],
                "labels": { "instance": "fra-1", "region": "fra", "role": "edge" }
            },
        ]);
        assert_eq!(read, wanted);
    }
}
