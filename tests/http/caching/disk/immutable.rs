//! Purges that keep immutable responses, in memory and on disk.

use bytes::Bytes;
use http::Method;
use meridian_config::edge::{Edge, RangeFill};
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::caching::disk::{keep, known, start};
use crate::caching::origin_file::{File, bytes};

const PLAIN: &str = "max-age=3600";
const IMMUTABLE: &str = "max-age=3600, immutable";
const SCRIPT: &str = "text/javascript";

fn respond(code: u16, content_type: &str, cache_control: &str) -> Script {
    status(code)
        .body("old")
        .header("content-type", content_type)
        .header("cache-control", cache_control)
}

async fn purge(edge: &EdgeProcess, order: Value) {
    let url = format!("{}/v1/purges", edge.admin());
    let reply = Client::request(Method::POST, &url, &[], Bytes::from(order.to_string())).await;
    assert_eq!(reply.status, 200, "{order}: {}", reply.text());
}

fn add_rules(edge: &mut Edge) {
    let rules = [
        format!("when.path = ['/a/by-rule']\nresponse_set = ['Cache-Control: {IMMUTABLE}']"),
        format!("when.path = ['/a/overruled']\nresponse_set = ['Cache-Control: {PLAIN}']"),
        "when.path = ['/a/browser']\nbrowser_ttl = '1h'".to_owned(),
    ];
    edge.site[0].rule = rules.iter().map(|rule| toml::from_str(rule).unwrap()).collect();
}

#[tokio::test]
async fn only_immutable_files_stay() {
    let (origin, edge, _folder) = start(add_rules).await;
    let rows = [
        ("/a/chunk", respond(200, SCRIPT, IMMUTABLE), true),
        ("/a/tagged", respond(200, SCRIPT, IMMUTABLE).header("surrogate-key", "t"), true),
        ("/a/by-rule", respond(200, SCRIPT, PLAIN), true),
        ("/a/browser", respond(200, SCRIPT, IMMUTABLE), true),
        ("/a/overruled", respond(200, SCRIPT, IMMUTABLE), false),
        ("/a/plain", respond(200, SCRIPT, PLAIN), false),
        ("/a/page", respond(200, "text/html", IMMUTABLE), false),
        ("/a/missing", respond(404, SCRIPT, IMMUTABLE), false),
        ("/a/moved", respond(301, SCRIPT, IMMUTABLE).header("location", "/b"), false),
    ];
    for (path, script, _) in &rows {
        origin.script(path, script.clone());
    }
    for mut order in [json!({"all": true}), json!({"host": "127.0.0.1"}), json!({"prefix": "/a/"})]
    {
        for (path, ..) in &rows {
            edge.get(path).await;
            assert!(edge.get(path).await.is_hit(), "{path} is cached");
        }
        order["except_immutable"] = json!(true);
        purge(&edge, order.clone()).await;
        for (path, _, is_kept) in &rows {
            assert_eq!(edge.get(path).await.is_hit(), *is_kept, "{path} after {order}");
        }
    }
}

#[tokio::test]
async fn the_disk_keeps_the_same_files_and_a_plain_purge_stays_in_force() {
    let (origin, mut edge, _folder) = start(add_rules).await;
    let paths = ["/a/chunk", "/a/by-rule", "/a/plain", "/before/chunk", "/after/chunk"];
    for (path, control) in paths.into_iter().zip([IMMUTABLE, PLAIN, PLAIN, IMMUTABLE, IMMUTABLE]) {
        origin.script(path, respond(200, SCRIPT, control));
    }
    keep(&edge, &paths).await;
    edge.restart(Signal::TERM).await; // now they are only on disk
    for order in [
        json!({"prefix": "/before/"}),
        json!({"prefix": "/before/", "except_immutable": true}),
        json!({"all": true, "except_immutable": true}),
        json!({"prefix": "/after/", "except_immutable": true}),
        json!({"prefix": "/after/"}),
    ] {
        purge(&edge, order).await;
    }
    // The second start reads the snapshot that the first one has written.
    edge.restart(Signal::KILL).await;
    edge.restart(Signal::KILL).await;
    known(&edge, 2).await;
    for (path, is_kept) in paths.into_iter().zip([true, true, false, false, false]) {
        assert_eq!(edge.get(path).await.is_hit(), is_kept, "{path}");
    }
}

#[tokio::test]
async fn slices_stay_or_go_with_their_file() {
    let (origin, mut edge, _folder) = start(|edge| {
        edge.site[0].range_fill = Some(RangeFill::Slices);
        edge.site[0].slice_size = ByteSize::kib(64);
    })
    .await;
    let (old, new) = (bytes(3 << 16, 1), bytes(3 << 16, 2));
    for (path, control) in [("/kept", IMMUTABLE), ("/purged", PLAIN)] {
        let file = File::at(&origin, path, old.clone(), "\"v\"");
        file.says("content-type", "video/mp4");
        file.says("cache-control", control);
        assert_eq!(edge.get_with(path, &[("range", "bytes=0-196607")]).await.body, old);
        // The validator is unchanged, so only the content shows an old slice.
        file.becomes(new.clone(), "\"v\"");
    }
    known(&edge, 8).await;
    edge.restart(Signal::TERM).await;
    known(&edge, 8).await;
    purge(&edge, json!({"all": true, "except_immutable": true})).await;
    assert!(edge.get("/kept").await.body == old && edge.get("/purged").await.body == new);
}

#[tokio::test]
async fn a_page_in_flight_does_not_undo_the_purge() {
    let (origin, edge, _folder) = start(|_| {}).await;
    let gate = Gate::closed();
    origin.script("/", respond(200, "text/html", PLAIN).wait_for(&gate));
    let release = async {
        let has_request = async || (origin.count("/") == 1).then_some(());
        eventually("the fetch has begun", WAIT_TIMEOUT, has_request).await;
        origin.script("/", respond(200, "text/html", PLAIN).body("new"));
        purge(&edge, json!({"all": true, "except_immutable": true})).await;
        gate.open();
    };
    let (early, ()) = tokio::join!(edge.get("/"), release);
    assert_eq!((early.text(), edge.get("/").await.text()), ("old", "new"));
}
