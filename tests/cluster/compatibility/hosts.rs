//! The disk cache of 0.8.0, whose keys had no host without `preserve_host`, and whose rules gave their
//! TTL to temporary redirects.

use std::fs;
use std::time::SystemTime;

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Signal;

use super::{released, unpack};
use crate::site::changes::{add_disk, wait_for_disk};

#[tokio::test]
async fn the_disk_of_0_8_0_loses_only_what_may_be_wrong() {
    let home = unpack(&released("../c5e5e84d/disk.tar.gz")).await;
    let sites = fs::read_to_string(released("../c5e5e84d/sites.toml")).unwrap();
    let sites: toml::Table = toml::from_str(&sites).unwrap();
    // A clock that is behind that of the recording makes every response stale.
    let disk = fs::metadata(home.path().join("meridian/disk")).unwrap();
    let is_fresh = disk.modified().unwrap() < SystemTime::now();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("new").header("cache-control", "max-age=3600"));
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.site = sites["site"].clone().try_into().unwrap();
        add_disk(edge, &home.path().join("meridian"));
    })
    .await;
    wait_for_disk(&edge).await;
    let get = async |edge: &EdgeProcess, host, path| edge.get_with(path, &[("host", host)]).await;
    for host in ["one.example", "preserved.example"] {
        let reply = get(&edge, host, "/page").await;
        assert!(reply.text() == format!("recorded for {host}") || !is_fresh, "{reply:?}");
    }
    for (host, path) in
        [("mixed.example", "/page"), ("blog.example", "/page"), ("one.example", "/photo.jpg")]
    {
        assert_eq!(get(&edge, host, path).await.text(), "new", "{host}{path}");
    }

    let url = format!("{}/v1/purges", edge.admin());
    let json = [("content-type", "application/json")];
    Client::request(Method::POST, &url, &json, r#"{"tag":"product-1"}"#.into()).await;
    assert_eq!(get(&edge, "one.example", "/page").await.text(), "new");
    wait_for_disk(&edge).await;
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge).await;
    assert_eq!(get(&edge, "preserved.example", "/page").await.text(), "new");
    assert!(!edge.process().stderr().contains("site=\"mixed\""), "the site is purged only once");
}
