//! What survives an origin outage: [`last_resort`] copies, the [`report`], a [`rehearsal`], and [`error_pages`].
//! Also the [`entry_states`] of a cached response, its [`withdrawal`], and the [`fallback`] after a failure.

mod cookieless;
mod encodings;
mod entry_states;
mod error_pages;
mod fallback;
mod hang;
mod last_resort;
mod notices;
mod rehearsal;
mod report;
mod withdrawal;

use std::path::Path;

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::edge::disk::Disk;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::origin::{Script, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::rules::rules;

type Headers<'a> = &'a [(&'a str, &'a str)];

const LAST_RESORT: &str = "[[rule]]\nlast_resort = '1d'";

/// Sets the site's rules. Without a breaker and cached errors, one failure does not affect the next request.
fn configure(text: &'static str) -> impl Fn(&mut Edge) {
    move |edge| {
        rules(text)(edge);
        edge.origin[0].breaker.enabled = Some(false);
        edge.origin[0].retry.pause = HumanDuration::millis(1);
        edge.site[0].negative = Some(Default::default());
        edge.site[0].failure_ttl = Some(HumanDuration::secs(0));
    }
}

fn add_disk(edge: &mut Edge) {
    let disk = Disk::new("disk".into());
    edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
}

async fn wait_for_disk(edge: &EdgeProcess, urls: u32) {
    eventually("the disk has the responses", WAIT_TIMEOUT, async || {
        let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
        (status["disk"]["state"] == "on" && edge.metric("edge_disk_urls").await == f64::from(urls))
            .then_some(())
    })
    .await;
}

/// A shield, and an edge that uses it.
async fn start_tiers(origin: &ScriptedOrigin, text: &'static str) -> [EdgeProcess; 2] {
    let secret = tempfile::NamedTempFile::new().unwrap();
    start_tiers_with(origin, secret.path(), text, |_| {}).await
}

/// `secret` is a file that outlasts restarts. `change` applies to the child.
async fn start_tiers_with(
    origin: &ScriptedOrigin,
    secret: &Path,
    text: &'static str,
    change: impl FnOnce(&mut Edge),
) -> [EdgeProcess; 2] {
    std::fs::write(secret, "a-secret-of-all-the-nodes").unwrap();
    let table = format!("secret_file = {secret:?}");
    let shield = EdgeProcess::with_protocol(ClientProtocol::ClearText, &origin.address(), |edge| {
        configure(text)(edge);
        edge.name = "iad-1".parse().unwrap();
        edge.shield = Some(toml::from_str(&table).unwrap());
    })
    .await;
    let edge = EdgeProcess::with_protocol(ClientProtocol::ClearText, &origin.address(), |edge| {
        configure(text)(edge);
        edge.peers.insert("iad-1".parse().unwrap(), shield.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'iad-1'\nconnect_timeout = '1m'").unwrap());
        edge.shield = Some(toml::from_str(&format!("nodes = ['iad-1']\n{table}")).unwrap());
        change(edge);
    })
    .await;
    [shield, edge]
}

fn page(body: &str, headers: Headers<'_>) -> Script {
    headers.iter().fold(ok(body.to_owned()), |page, (name, value)| page.header(name, value))
}

async fn get_with(edge: &EdgeProcess, path: &str, headers: Headers<'_>) -> Reply {
    Client::get_with(&format!("{}{path}", edge.url()), headers).await
}

async fn post(edge: &EdgeProcess, route: &str, body: Value) -> Reply {
    let (url, headers) =
        (format!("{}{route}", edge.admin()), [("content-type", "application/json")]);
    Client::request(Method::POST, &url, &headers, body.to_string().into()).await
}

async fn purge(edge: &EdgeProcess, order: Value) {
    let reply = post(edge, "/v1/purges", order).await;
    assert!(reply.status.is_success(), "{reply:?}");
}

async fn sign_mark(edge: &EdgeProcess) -> String {
    post(edge, "/v1/rehearsals", json!({ "url": "/" })).await.json()["mark"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn is_copy(reply: &Reply) -> bool {
    reply.cache_status().contains("detail=last-resort")
}
