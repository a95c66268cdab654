//! Entity-tags of compressed forms (RFC 9110 §8.8.3): the origin sees only its own tags, and
//! clients those of their copies.

use bytes::Bytes;
use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};

use crate::caching::compression::{coded, page};
use crate::rules::rules;

/// Without the store: the origin evaluates each condition.
const PAST: &str = "[[rule]]\nname = 'past'\nbypass = true";

async fn ask(edge: &EdgeProcess, method: &Method, fields: &[(&str, &str)]) -> Reply {
    let url = format!("{}/a", edge.url());
    Client::request(method.clone(), &url, fields, Bytes::new()).await
}

/// An origin whose page has the tag "v1", with conditions.
async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let names = |name| seen.header(name).map(|list| list.contains("\"v1\"") || list == "*");
        match (names("if-match"), names("if-none-match")) {
            (Some(false), _) => status(412),
            (_, Some(true)) => status(304).header("etag", "\"v1\""),
            _ => page(),
        }
    });
    origin
}

/// The tag of each compressed form of the page.
async fn tags(edge: &EdgeProcess) -> Vec<String> {
    let mut tags = Vec::new();
    for coding in ["gzip", "br", "zstd"] {
        let reply = coded(edge, "/a", coding, coding).await;
        tags.push(reply.header("etag").unwrap().to_owned());
    }
    tags
}

#[tokio::test]
async fn the_origin_gets_its_own_tags() {
    let origin = origin().await;
    let store = EdgeProcess::start(&origin, |_| {}).await;
    // Another edge with an empty store.
    let past = EdgeProcess::start(&origin, rules(PAST)).await;
    let tags = tags(&store).await;
    let [gzip, br, zstd] = &tags[..] else { panic!("{tags:?}") };
    let rows = [
        (gzip.clone(), "\"v1\""),
        (br.clone(), "\"v1\""),
        (zstd.clone(), "\"v1\""),
        (format!("W/{gzip}"), "W/\"v1\""),
        (format!("\"v0\", {gzip}, {br}, \"v1\""), "\"v0\", \"v1\""),
        (format!("{zstd}, W/{br}"), "\"v1\", W/\"v1\""),
        ("*".to_owned(), "*"),
        ("\"v1-gzip\",  \"v1-gzip-0123456789abcdef\"".to_owned(), ""), // a tag of the origin itself
    ];
    let writing = [Method::PUT, Method::PATCH, Method::DELETE, Method::POST];
    let reading = [Method::GET, Method::HEAD];
    for (edge, methods) in [(&past, &reading[..]), (&past, &writing), (&store, &writing)] {
        for method in methods {
            for (said, want) in &rows {
                let want = if want.is_empty() { said } else { *want };
                for name in ["if-match", "if-none-match"] {
                    let reply = ask(edge, method, &[(name, said)]).await;
                    let seen = origin.requests("/a").pop().unwrap();
                    assert_eq!(&seen.method, method);
                    assert_eq!(seen.header(name), Some(want), "{method} {name}: {said}");
                    let fails = name == "if-match" && !want.contains("\"v1\"") && want != "*";
                    assert_eq!(reply.status == 412, fails, "{method} {name}: {said}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_304_has_the_tag_of_the_clients_form() {
    let origin = origin().await;
    let store = EdgeProcess::start(&origin, |_| {}).await;
    let past = EdgeProcess::start(&origin, rules(PAST)).await;
    for tag in tags(&store).await.iter().map(String::as_str).chain(["\"v1\""]) {
        for method in [Method::GET, Method::HEAD] {
            let reply = ask(&past, &method, &[("if-none-match", tag)]).await;
            assert_eq!((reply.status.as_u16(), reply.header("etag")), (304, Some(tag)), "{method}");
        }
    }
}

#[tokio::test]
async fn partial_forms_are_not_continued_with_other_bytes() {
    let origin = origin().await;
    let store = EdgeProcess::start(&origin, |_| {}).await;
    let past = EdgeProcess::start(&origin, rules(PAST)).await;
    for (tag, goes_on) in
        tags(&store).await.iter().map(|tag| (tag.as_str(), false)).chain([("\"v1\"", true)])
    {
        ask(&past, &Method::GET, &[("range", "bytes=9-"), ("if-range", tag)]).await;
        let seen = origin.requests("/a").pop().unwrap();
        let want = if goes_on { (Some("bytes=9-"), Some(tag)) } else { (None, None) };
        assert_eq!((seen.header("range"), seen.header("if-range")), want, "{tag}");
    }
}

#[tokio::test]
async fn similar_tags_of_the_origin_stay_unchanged() {
    let origin = ScriptedOrigin::start().await;
    let own = "\"v1-gzip-0123456789abcdef\"";
    origin.script("/a", ok("a").header("cache-control", "max-age=60").header("etag", own));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let reported = edge.get("/a").await;
    assert_eq!(reported.header("etag"), Some(own));
    ask(&edge, &Method::PUT, &[("if-match", own)]).await;
    assert_eq!(origin.requests("/a").pop().unwrap().header("if-match"), Some(own));
}
