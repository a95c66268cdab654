//! Tags of an origin's responses, with which purges find them at an edge and behind a shield;
//! invalid tags are reported.

use http::Method;
use meridian_config::edge::RangeFill;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use serde_json::{Value, json};

use crate::caching::origin_file::{File, bytes};
use crate::caching::purges::{Followed, followed};
use crate::caching::shield::{Tiers, tiers};

/// What an edge reports about the stored response for `path`.
async fn explained(edge: &EdgeProcess, path: &str) -> Value {
    let reported = Client::get(&format!("{}/v1/explain?url={path}", edge.admin())).await;
    reported.json()["stored"][0].clone()
}

fn says(origin: &ScriptedOrigin, path: &str, field: &str, value: &[u8]) {
    let answer = ok("a").header("cache-control", "max-age=60");
    origin.script(path, answer.header_bytes(field, value));
}

#[tokio::test]
async fn each_valid_tag_can_be_purged() {
    let Followed { origin, replica, edge, .. } = followed(|_| {}).await;
    let long = "x".repeat(1_024);
    let longer = format!("{long}, {long}y, a\tb, c");
    let lines: [(&str, &[u8], &[&str]); 7] = [
        ("cache-tag", "sale,été".as_bytes(), &["sale", "été"]),
        ("cache-tag", b"\xe9t\xe9,sale", &["été", "sale"]), // ISO-8859-1
        ("cache-tag", b" new arrivals , Sale", &["new arrivals", "Sale"]),
        ("cache-tag", longer.as_bytes(), &[&long, "c"]),
        ("surrogate-key", "日本 a,b".as_bytes(), &["日本", "a,b", "a", "b"]),
        ("surrogate-key", b"shop, p-1, last", &["shop,", "shop", "p-1,", "p-1", "last"]),
        ("surrogate-key", b"a\tb", &["a", "b"]),
    ];
    for (n, (field, value, tags)) in lines.into_iter().enumerate() {
        let path = format!("/{n}");
        says(&origin, &path, field, value);
        edge.get(&path).await;
        assert_eq!(explained(&edge, &path).await["tags"], json!(tags), "{path}");
        for (m, tag) in tags.iter().enumerate() {
            assert!(edge.get(&path).await.is_hit(), "{path} is stored");
            let selector = json!({"tag": format!(" {tag} ")}).to_string();
            replica.purged(&format!("{n}-{m}"), &selector, false).await;
            assert!(!edge.get(&path).await.is_hit(), "{path} is purged by {tag:?}");
        }
    }
}

#[tokio::test]
async fn explain_lists_invalid_tags_with_reasons() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let line = format!("a, {}, b\tc, d\u{85}e", "x".repeat(1_025));
    says(&origin, "/a", "cache-tag", line.as_bytes());
    edge.get("/a").await;
    let stored = explained(&edge, "/a").await;
    assert_eq!(stored["tags"], json!(["a"]));
    let rule = "a tag must not contain control characters";
    let want = json!([
        {"value": "x".repeat(64), "reason": "too-long",
            "detail": "a tag must be at most 1024 bytes, this one has 1025"},
        {"value": "b\tc", "reason": "control-character", "detail": rule},
        {"value": "d\u{85}e", "reason": "control-character", "detail": rule},
    ]);
    assert_eq!(stored["refused_tags"], want);
}

#[tokio::test]
async fn edges_behind_a_shield_have_the_same_tags() {
    let Tiers { origin, shield, child, above, below, .. } = &tiers(|_| {}).await;
    let lines: [(&str, &[u8], &[&str]); 3] = [
        ("cache-tag", "sale,été".as_bytes(), &["sale", "été"]),
        ("cache-tag", b"\xe9t\xe9, new arrivals", &["été", "new arrivals"]),
        ("surrogate-key", "日本 a,b".as_bytes(), &["日本", "a,b", "a", "b"]),
    ];
    for (n, (field, value, tags)) in lines.into_iter().enumerate() {
        let path = format!("/{n}");
        says(origin, &path, field, value);
        for is_stored in [false, true] {
            if is_stored {
                shield.get(&path).await;
            }
            child.get(&path).await;
            for edge in [shield, child] {
                let reported = explained(edge, &path).await;
                assert_eq!(
                    reported["tags"],
                    json!(tags),
                    "{path}, stored at the shield: {is_stored}"
                );
            }
            assert!(child.get(&path).await.is_hit(), "{path}");
            let selector = json!({"tag": tags[n % 2]}).to_string();
            for replica in [above, below] {
                replica.purged(&format!("{n}-{is_stored}"), &selector, false).await;
            }
            assert!(!child.get(&path).await.is_hit(), "{path} is purged by {selector}");
            for replica in [above, below] {
                replica.purged(&format!("{n}-{is_stored}-all"), r#"{"all":true}"#, false).await;
            }
        }
    }
}

#[tokio::test]
async fn combined_parts_keep_all_tags() {
    let passes = |edge: &mut meridian_config::edge::Edge| {
        edge.site[0].range_fill = Some(RangeFill::Pass);
    };
    let Tiers { origin, shield, child, below, .. } = &tiers(passes).await;
    let file = File::at(origin, "/a", bytes(1_000, 0), "\"v\"");
    let range = async |edge: &EdgeProcess, range: &str| {
        Client::get_with(&format!("{}/a", edge.url()), &[("range", range)]).await
    };
    for (tag, part) in [("first", "0-99"), ("second", "100-199"), ("third", "200-299")] {
        file.says("surrogate-key", tag);
        file.says("cache-groups", &format!("\"{tag} group\""));
        range(shield, &format!("bytes={part}")).await;
    }
    assert_eq!(explained(shield, "/a").await["tags"], json!(["third", "second", "first"]));
    range(child, "bytes=0-299").await;
    let again = range(child, "bytes=0-299").await;
    assert!(again.is_hit(), "{again:?}");
    below.purged("p", r#"{"tag":"first"}"#, false).await;
    assert!(!range(child, "bytes=0-299").await.is_hit(), "a part of it had that tag");

    let answer = ok("").header("cache-group-invalidation", "\"first group\"");
    origin.script("/change", answer);
    let stored = async || range(shield, "bytes=0-99").await.cache_status().contains("; hit");
    assert!(stored().await);
    Client::request(Method::POST, &format!("{}/change", shield.url()), &[], "x".into()).await;
    assert!(!stored().await, "a part of it was in that group");
}
