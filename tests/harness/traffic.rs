//! Reads the traffic reports of an edge, and runs trials at it.

use serde_json::{Value, json};

use crate::client::Client;

/// `GET /v1/traffic?{query}`.
pub async fn read_traffic(admin: &str, query: &str) -> Value {
    let reply = Client::get(&format!("{admin}/v1/traffic?{query}")).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

/// Asserts that each forwarded request has exactly one cause, and returns their number.
pub async fn check_causes(admin: &str) -> u64 {
    let forwarded =
        ["bypass", "method", "uri-miss", "vary-miss", "miss", "request", "stale", "partial"];
    let status = Client::get(&format!("{admin}/v1/status")).await.json();
    let requests = &status["requests"];
    let count = |value: &Value| value.as_u64().unwrap();
    let by_cause: u64 = requests["by_cause"].as_object().unwrap().values().map(count).sum();
    let by_outcome: u64 = forwarded.iter().map(|name| count(&requests["by_outcome"][name])).sum();
    assert_eq!(by_cause, by_outcome, "{requests:#}");
    by_cause
}

/// Starts a trial of ten minutes in which `proposed` replaces the site `name`.
pub async fn start_trial(admin: &str, name: &str, proposed: &Value) {
    let order = json!({ "id": "test", "site": proposed, "seconds": 600 }).to_string();
    let reply = Client::put_json(&format!("{admin}/v1/trials/{name}"), &order, None).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
}

/// The report of that trial so far.
pub async fn read_trial(admin: &str, name: &str) -> Value {
    Client::get(&format!("{admin}/v1/trials/{name}")).await.json()
}
