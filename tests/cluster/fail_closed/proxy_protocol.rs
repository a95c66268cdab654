//! `proxy_protocol`: behind a trusted load balancer, a client cannot choose its address.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::raw_origin::{RawOrigin, ok_response};

use crate::fail_closed::{edit_node, restart_front};

const OF_BALANCER: &str = "PROXY TCP4 192.0.2.7 127.0.0.1 4711 80\r\n";
const OF_CLIENT: &str = "PROXY TCP4 10.0.0.1 127.0.0.1 4711 80\r\n";

async fn start_origin() -> RawOrigin {
    RawOrigin::start(|request| {
        ok_response(
            "Cache-Control: no-store\r\n",
            &request.header_values("x-forwarded-for").concat(),
        )
    })
    .await
}

/// The client address that the origin sees for a connection that begins with `start`; `None`: it is refused.
async fn address_after(url: &str, start: &str) -> Option<String> {
    let mut client = RawClient::connect(url).await;
    client.send(format!("{start}GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).await;
    let RawEvent::Response(answer) = client.next_event().await else { return None };
    (answer.status == 200).then(|| answer.text())
}

async fn assert_header_is_required(url: &str) {
    assert_eq!(address_after(url, OF_BALANCER).await.as_deref(), Some("192.0.2.7"));
    assert_eq!(address_after(url, "").await, None);
    assert_eq!(address_after(url, &format!("{OF_BALANCER}{OF_CLIENT}")).await, None);
}

async fn start_edge(origin: &RawOrigin, trusted: &str, mode: &str) -> EdgeProcess {
    let accept = format!("trusted_proxies = ['{trusted}']\nproxy_protocol = '{mode}'");
    EdgeProcess::in_front_of(&origin.address(), |edge| {
        edge.accept = toml::from_str(&accept).unwrap()
    })
    .await
}

#[tokio::test]
async fn an_edge_requires_the_header_from_trusted_proxies_only() {
    let origin = start_origin().await;
    let edge = start_edge(&origin, "127.0.0.1", "required").await;
    assert_header_is_required(edge.url()).await;
    assert_eq!(Client::get(&format!("{}/healthz", edge.admin())).await.status, 200);

    let edge = start_edge(&origin, "192.0.2.1", "required").await;
    assert_eq!(address_after(edge.url(), "").await.as_deref(), Some("127.0.0.1"));
    assert_eq!(address_after(edge.url(), OF_CLIENT).await, None);
}

#[tokio::test]
async fn an_edge_accepts_no_header_if_the_protocol_is_off() {
    let origin = start_origin().await;
    let edge = start_edge(&origin, "127.0.0.1", "off").await;
    assert_eq!(address_after(edge.url(), "").await.as_deref(), Some("127.0.0.1"));
    assert_eq!(address_after(edge.url(), OF_CLIENT).await, None);
}

#[tokio::test]
async fn a_front_door_requires_the_header() {
    let origin = start_origin().await;
    let url = format!("http://{}", origin.address());
    let cluster = Cluster::start(&[&url, "--regions", "fra", "--replicas", "1"]).await;
    edit_node(&cluster, "front", |front| {
        front.extend(toml::toml! { trusted_proxies = ["127.0.0.1"] proxy_protocol = "required" });
    });
    restart_front(&cluster).await;
    assert_header_is_required(&cluster.file().site).await;
}
