//! Seeds through the API of an edge without a control plane.

use http::Method;
use serde_json::Value;

use crate::client::Client;
use crate::wait::{WAIT_TIMEOUT, eventually};

/// Starts a seed at the listener `admin`, and returns its URL.
pub async fn start_seed(admin: &str, order: &Value) -> String {
    let url = format!("{admin}/v1/seeds");
    let headers = [("content-type", "application/json")];
    let reply = Client::request(Method::POST, &url, &headers, order.to_string().into()).await;
    assert_eq!(reply.status, 202, "{order}: {}", reply.text());
    format!("{url}/{}", reply.json()["id"].as_str().unwrap())
}

/// The result of the seed at `url`.
pub async fn wait_for_seed(url: &str) -> Value {
    eventually("the seed has ended", WAIT_TIMEOUT, async || {
        Some(Client::get(url).await.json()).filter(|seed| seed["state"] != "running")
    })
    .await
}

/// Starts a seed at the listener `admin`, and returns its result.
pub async fn run_seed(admin: &str, order: &Value) -> Value {
    wait_for_seed(&start_seed(admin, order).await).await
}
