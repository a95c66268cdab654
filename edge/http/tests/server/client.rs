//! Which requests the pool of the API client sends on a reused connection, and which it repeats.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use meridian_control_client::client::ApiClient;
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_node::sys::{self, TcpStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

/// Longer than any step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Responds with the `number` of the connection. The first one breaks on a request for `/break`.
async fn serve_connection(mut stream: TcpStream, number: u8) {
    let mut head = Vec::new();
    while let Ok(byte) = stream.read_u8().await {
        head.push(byte);
        if head.ends_with(b"\r\n\r\n") {
            if number == 1 && String::from_utf8_lossy(&head).contains(" /break ") {
                return;
            }
            head.clear();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{number}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }
}

/// The number of the connection that answers this request, after one other request.
async fn send_second_request(pool: &Pool, method: Method, path: &str) -> Option<Bytes> {
    let listener = sys::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let client = ApiClient::plain(&listener.local_addr().unwrap().to_string());
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        for number in 1..=9 {
            connections.spawn(serve_connection(listener.accept().await.unwrap().0, number));
        }
    });
    let deadline = sys::now() + TIMEOUT;
    pool.call("server", &client, Request::new(Bytes::new()), 1, deadline).await.unwrap();
    let request = Request::builder().method(method).uri(path).body(Bytes::new()).unwrap();
    let response = pool.call("server", &client, request, 1, deadline).await;
    Some(response.ok()?.into_body())
}

#[tokio::test]
async fn reuses_and_retries_by_policy() {
    let rows = [
        (Retry::Never, Method::POST, "/", Some("1")),
        (Retry::Never, Method::GET, "/break", None),
        (Retry::SafeMethods, Method::GET, "/", Some("1")),
        (Retry::SafeMethods, Method::GET, "/break", Some("2")),
        (Retry::SafeMethods, Method::POST, "/", Some("2")),
        (Retry::Always, Method::POST, "/", Some("1")),
        (Retry::Always, Method::POST, "/break", Some("2")),
    ];
    for (retry, method, path, want) in rows {
        let got = send_second_request(&Pool::new(retry), method.clone(), path).await;
        assert_eq!(got, want.map(Bytes::from), "{retry:?}: {method} {path}");
    }
}

#[tokio::test]
async fn does_not_reuse_after_the_idle_timeout() {
    let pool = Pool::with_limits(Retry::Never, 1, Duration::ZERO);
    assert_eq!(send_second_request(&pool, Method::GET, "/").await.unwrap(), "2");
}
