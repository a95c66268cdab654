//! Reads the traffic reports of an edge, and runs trials at it.

use serde_json::{Value, json};

use crate::client::{Client, metric};

/// `GET /v1/traffic?{query}`.
pub async fn read_traffic(admin: &str, query: &str) -> Value {
    let reply = Client::get(&format!("{admin}/v1/traffic?{query}")).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

/// Asserts that each miss of a client has exactly one cause, and returns their number.
pub async fn check_causes(admin: &str) -> u64 {
    let forwarded =
        ["bypass", "method", "uri-miss", "vary-miss", "miss", "request", "stale", "partial"];
    let status = Client::get(&format!("{admin}/v1/status")).await.json();
    let requests = &status["requests"];
    let count = |value: &Value| value.as_u64().unwrap();
    let by_cause: u64 = requests["by_cause"].as_object().unwrap().values().map(count).sum();
    let by_outcome: u64 = forwarded.iter().map(|name| count(&requests["by_outcome"][name])).sum();
    let read = async |name| metric(admin, name).await.to_string().parse::<u64>().unwrap();
    let clients = read("edge_client_requests_total").await;
    let without_cause = clients - read("edge_client_hits_total").await - by_cause;
    let local = count(&requests["total"]) - count(&requests["hits"]) - by_outcome;
    // At a shield, the outcomes include the requests of other edges.
    let for_edges = count(&requests["total"]) - clients;
    assert!(without_cause <= local && local <= without_cause + for_edges, "{requests:#}");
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
