//! Defaults for uploads and WebSocket, and the key that a response and the log name when a limit applies.

use http::Method;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::raw;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const WEBSOCKET: &str =
    "GET /a HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";

/// Waits until the log names `key` as the cause of a limit.
pub(crate) async fn wait_for_key(edge: &mut EdgeProcess, key: &str) {
    let field = format!("key=\"{key}\"");
    eventually(format!("the log has {field}"), WAIT_TIMEOUT, async || {
        edge.process().stderr().contains(&field).then_some(())
    })
    .await;
}

/// The keys that the status of the node at `admin` reports as reached.
pub(crate) async fn list_reached_limits(admin: &str) -> Vec<String> {
    let status = Client::get(&format!("{admin}/v1/status")).await.json();
    let problems = status["problems"].as_array().into_iter().flatten();
    let reached = problems.filter(|problem| problem["code"] == "limit_reached");
    reached.map(|problem| problem["subject"].as_str().unwrap().to_owned()).collect()
}

async fn assert_names_key(edge: &mut EdgeProcess, request: &str, status: u16, key: &str) {
    let text = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
    assert!(raw::status(&text) == status && text.contains(key), "{key}: {text}");
    wait_for_key(edge, key).await;
    assert!(list_reached_limits(edge.admin()).await.is_empty(), "one client is no problem");
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    origin
}

fn create_function() -> tempfile::NamedTempFile {
    let file = tempfile::Builder::new().suffix(".js").tempfile().unwrap();
    let code = "export default { fetch: (request) => fetch(request) }";
    std::fs::write(file.path(), code).unwrap();
    file
}

#[tokio::test]
async fn large_uploads_pass_by_default() {
    const LENGTH: usize = (64 << 20) + 1;
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let url = format!("{}/a", edge.url());
    let reply = Client::request(Method::PUT, &url, &[], vec![0_u8; LENGTH].into()).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(origin.requests("/a").pop().unwrap().body.len(), LENGTH);
}

#[tokio::test]
async fn limits_name_their_key() {
    let origin = start_origin().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.body_size = ByteSize::bytes(4);
        edge.site[0].upgrade.clear();
    })
    .await;
    let upload = "PUT /a HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";
    let long_target = format!("GET /{} HTTP/1.1\r\nHost: h\r\n\r\n", "a".repeat(9_000));
    let rows = [
        (upload, 413, "accept.body_size"),
        (long_target.as_str(), 414, "accept.target_size"),
        ("TRACE /a HTTP/1.1\r\nHost: h\r\n\r\n", 405, "accept.trace"),
        (WEBSOCKET, 200, "site.upgrade"),
    ];
    for (request, status, key) in rows {
        assert_names_key(&mut edge, request, status, key).await;
    }
    assert_eq!(origin.requests("/a").pop().unwrap().header("upgrade"), None);
}

#[tokio::test]
async fn a_function_that_prevents_a_websocket_is_named() {
    let (origin, file) = (start_origin().await, create_function());
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let function = format!("file = {:?}", file.path());
        edge.site[0].function = Some(toml::from_str(&function).unwrap());
    })
    .await;
    let has_head = |text: &str| text.contains("\r\n\r\n");
    let text = raw::exchange(edge.url(), WEBSOCKET.as_bytes(), has_head).await;
    assert!(text.contains("site.function.when"), "{text}");
    wait_for_key(&mut edge, "site.function.when").await;
}
