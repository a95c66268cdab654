//! `prometheus.json`: where the metrics of the running nodes are, as `file_sd_configs` of Prometheus reads it.
//!
//! Prometheus looks at the file again when it changes, so it follows added and removed edges.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::up::plan::{Kind, Node};

/// The content of the file.
pub(crate) fn targets<'n>(nodes: impl Iterator<Item = &'n Node>) -> String {
    let nodes = nodes.filter(|node| node.kind != Kind::Console); // it has no metrics
    let targets: Vec<Value> = nodes.map(target).collect();
    format!("{:#}\n", Value::from(targets))
}

fn target(node: &Node) -> Value {
    let mut labels = BTreeMap::from([("instance", node.name.as_str()), ("role", node.kind.word())]);
    labels.extend(node.place.map(|place| ("region", place.code)));
    json!({ "targets": [node.health.to_string()], "labels": labels })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use meridian_config::places::find_place;
    use serde_json::{Value, json};

    use super::targets;
    use crate::up::plan::{Kind, Node};

    #[test]
    fn names_admin_listeners() {
        let node = |name: &str, kind, region, health| Node {
            name: name.parse().unwrap(),
            kind,
            place: find_place(region),
            listen: SocketAddr::from(([127, 0, 0, 1], 1)),
            health: SocketAddr::from(([127, 0, 0, 1], health)),
            config: String::new(),
            drain: Duration::ZERO,
        };
        let nodes = [
            node("front", Kind::Front, "", 81),
            node("fra-1", Kind::Edge, "fra", 88),
            node("console", Kind::Console, "", 89),
        ];
        let read: Value = serde_json::from_str(&targets(nodes.iter())).unwrap();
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
