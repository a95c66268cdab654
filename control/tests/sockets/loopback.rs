//! Listeners on loopback answer local programs, but no web pages.

use std::net::SocketAddr;

use crate::harness::{Answer, Door, OPERATOR, Replica, ask, raw};
use crate::ports::reserved;

const OWN_NAMES: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

fn assert_foreign(answer: &Answer, remedy: &str) {
    assert_eq!((answer.status, answer.code().as_str()), (403, "foreign_request"));
    assert!(answer.text().contains(remedy), "{}", answer.text());
}

/// Requests `target` with valid and invalid host names, as a browser; expects `status` for the valid ones.
async fn check_names(address: SocketAddr, target: &str, status: u16, configured: &str) {
    let port = address.port();
    let program = |host: &str| ask(address, "GET", target).header("host", host);
    let get = |host: &str| program(host).header("accept-language", "en");
    for name in OWN_NAMES.into_iter().chain([configured]) {
        let host = format!("{name}:{port}");
        assert_eq!(get(&host).send().await.status, status, "{host}");
        assert_eq!(get(&host).send_h2().await.status, status, "{host} by HTTP/2");
    }
    let old = raw(address, format!("GET {target} HTTP/1.0\r\n\r\n").as_bytes()).await;
    assert!(old.contains(&format!(" {status} ")), "without Host: {old}");
    for host in [format!("evil.example:{port}"), "evil.example".to_owned()] {
        assert_foreign(&get(&host).send().await, "admin_hosts");
        assert_foreign(&get(&host).send_h2().await, "admin_hosts");
        assert_eq!(program(&host).send().await.status, status, "programs may use any name");
    }
}

#[tokio::test]
async fn operator_listeners_reject_foreign_host_names() {
    let (_reserved, among) = reserved();
    let replica = Replica::start_with(|config| {
        config.admin_hosts = vec!["control.internal".parse().unwrap()];
        config.raft.listen = Some(among);
    })
    .await;
    let door = Door::start(&[("control-1", replica.address)], |config| {
        config.admin_hosts = vec!["door.internal".parse().unwrap()];
    })
    .await;
    check_names(replica.address, "/v1/status", 200, "control.internal").await;
    check_names(among, "/v1/status", 404, "control.internal").await; // this listener has no public resources
    check_names(door.admin, "/metrics", 200, "door.internal").await;
    for address in [replica.address, door.admin] {
        let health = ask(address, "GET", "/healthz").header("accept-language", "en");
        assert_eq!(health.header("host", "shop.example").send().await.status, 200);
    }
    let client = ask(door.address, "GET", "/").header("host", "shop.example").send().await;
    assert_eq!(client.code(), "no_edge", "clients come with any name");
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn rejects_changes_from_other_web_sites() {
    let replica = Replica::start().await;
    let door = Door::start(&[("control-1", replica.address)], |_| ()).await;
    let drain = || {
        ask(replica.address, "PUT", "/v1/regions/fra/intent")
            .header("origin", "https://evil.example")
            .body(r#"{"state":"drained"}"#)
    };
    assert_foreign(&drain().send().await, "Authorization: Bearer");
    assert_eq!(drain().bearer(OPERATOR).send().await.status, 200, "with a token it may");
    for target in ["/ap/exchange", "/raft/vote"] {
        let post = ask(replica.address, "POST", target).header("sec-fetch-site", "cross-site");
        assert_foreign(&post.send().await, "Authorization: Bearer");
        // Replicas only send POST requests, to which every browser adds `Origin`.
        assert_eq!(ask(replica.address, "GET", target).send().await.header("allow"), "POST");
    }
    let post = ask(door.admin, "POST", "/readyz").header("origin", "null");
    assert_foreign(&post.send().await, "Authorization: Bearer");
    door.stop().await;
    replica.stop().await;
}
