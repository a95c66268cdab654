//! Settings, requests and parsers of the four lessons that are both a demo and an experiment.

use std::collections::BTreeSet;

use meridian_control_wire::purge::{Delivery, PurgeSpec};
use meridian_control_wire::selector::Selector;
use serde_json::Value;

/// Keys of `[[origin]]` that cause a retry storm: three retries, no budget and no breaker.
pub const UNLIMITED_RETRIES: &str = "\
[retry]
retries = 3
budget_floor = 1000000.0
[breaker]
enabled = false
";

/// The origin's order book, whose replies get lost.
pub const ORDERS: &str = "/v1/orders";

/// A purge of one page.
pub fn build_purge(path: &str, soft: bool) -> PurgeSpec {
    PurgeSpec::new(vec![Selector::Url(path.to_owned())], soft)
}

/// The edges that have not applied a purge.
pub fn list_missing(edges: &Delivery) -> Vec<String> {
    edges.pending.iter().chain(&edges.lapsed).map(ToString::to_string).collect()
}

/// The strings in a register: one, or all that are in conflict after a partition.
pub fn list_values(register: &Value) -> BTreeSet<&str> {
    let siblings = register.get("siblings").and_then(Value::as_array).into_iter().flatten();
    siblings.chain([register]).filter_map(|entry| entry.get("value")?.as_str()).collect()
}

/// The `staleness` of a `Meridian-Consistency` header, such as `884.8ms`.
pub fn find_staleness(consistency: &str) -> Option<&str> {
    consistency.split("staleness=").nth(1)
}
