//! Updates of stored responses by a 304 and by answers to HEAD (RFC 9111 §3.2, §4.3.4, §4.3.5).

use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};

async fn ask(edge: &EdgeProcess, method: Method, path: &str, fields: &[(&str, &str)]) -> Reply {
    Client::request(method, &format!("{}{path}", edge.url()), fields, "".into()).await
}

#[tokio::test]
async fn head_freshens_or_outdates_stored_responses() {
    type Fields = &'static [(&'static str, &'static str)];
    let rows: [(&str, u16, Fields, bool); 7] = [
        ("/same", 200, &[("etag", "\"1\""), ("content-length", "4")], true),
        ("/weak", 200, &[("etag", "W/\"1\"")], true),
        ("/silent", 200, &[], true),
        ("/tag", 200, &[("etag", "\"2\"")], false),
        ("/length", 200, &[("etag", "\"1\""), ("content-length", "5")], false),
        ("/gone", 410, &[("etag", "\"1\"")], false),
        ("/fails", 503, &[("etag", "\"1\"")], false),
    ];
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (path, code, fields, updated) in rows {
        origin.script_fn(path, move |seen: &ReceivedRequest| {
            if seen.method == Method::HEAD {
                let answer = status(code).header("cache-control", "max-age=60").header("x-n", "2");
                return fields.iter().fold(answer, |answer, (n, v)| answer.header(n, v));
            }
            ok("body")
                .header("cache-control", "max-age=0")
                .header("etag", "\"1\"")
                .header("x-n", "1")
        });
        edge.get(path).await;
        let head = ask(&edge, Method::HEAD, path, &[("accept", "text/html")]).await;
        // A stored response replaces an error, as for GET.
        let want = if code >= 500 { (200, Some("1")) } else { (code, Some("2")) };
        assert_eq!((head.status.as_u16(), head.header("x-n")), want, "{path}");
        assert!(head.cache_status().starts_with("fra-1; fwd=stale"), "{}", head.cache_status());
        let after = edge.get(path).await;
        assert_eq!(after.is_hit(), updated, "{path}: {}", after.cache_status());
        assert_eq!(after.header("x-n"), Some(if updated { "2" } else { "1" }), "{path}");
        assert_eq!((after.text(), after.header("content-length")), ("body", Some("4")), "{path}");
    }
}

#[tokio::test]
async fn head_is_forwarded_if_nothing_is_stored() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("body").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for round in 1..=2 {
        let head = ask(&edge, Method::HEAD, "/a", &[]).await;
        assert_eq!(head.cache_status(), "fra-1; fwd=uri-miss; fwd-status=200");
        assert_eq!((head.header("content-length"), head.body.len()), (Some("4"), 0));
        assert_eq!(origin.requests("/a").len(), round);
    }
    assert!(!edge.get("/a").await.is_hit(), "a HEAD brings no body to store");
    assert!(ask(&edge, Method::HEAD, "/a", &[]).await.is_hit());
}

#[tokio::test]
async fn private_head_requests_do_not_update_the_store() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let age = if seen.method == Method::HEAD { "max-age=60" } else { "max-age=0" };
        let reported = seen.header("x-forwarded-host").unwrap_or("nobody").to_owned();
        ok("body").header("cache-control", age).header("etag", "\"1\"").header("x-told", &reported)
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    // The origin does not learn a host that is outside the cache key.
    for (field, updates) in
        [(("authorization", "Basic eDp5"), false), (("host", "evil.example"), true)]
    {
        ask(&edge, Method::HEAD, "/a", &[field]).await;
        let after = edge.get("/a").await;
        assert_eq!(after.is_hit(), updates, "{field:?}: {}", after.cache_status());
        assert_ne!(after.header("x-told"), Some("evil.example"));
    }
}

#[tokio::test]
async fn a_304_freshens_all_selected_responses() {
    let origin = ScriptedOrigin::start().await;
    // The selecting field changes: both responses are stored, and a request with both fields
    // selects both.
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let (vary, tag) = match seen.header("x-one") {
            Some(_) => ("x-one", "\"same\""),
            None => ("x-two", "\"same\""),
        };
        let answer = match seen.header("if-none-match") {
            Some(_) => status(304).header("cache-control", "max-age=60"),
            None => ok("body").header("cache-control", "max-age=0").header("vary", vary),
        };
        answer.header("etag", tag)
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    ask(&edge, Method::GET, "/a", &[("x-one", "1")]).await;
    ask(&edge, Method::GET, "/a", &[("x-two", "1")]).await;
    ask(&edge, Method::GET, "/a", &[("x-two", "9")]).await;
    let both = [("x-one", "1"), ("x-two", "1")];
    let reply = ask(&edge, Method::GET, "/a", &both).await;
    assert!(reply.cache_status().contains("fwd-status=304"), "{}", reply.cache_status());
    let rows = [(("x-one", "1"), true), (("x-two", "1"), true), (("x-two", "9"), false)];
    for (field, fresh) in rows {
        let reply = ask(&edge, Method::GET, "/a", &[field]).await;
        assert_eq!(reply.is_hit(), fresh, "{field:?}: {}", reply.cache_status());
    }
}

#[tokio::test]
async fn a_304_can_change_the_selecting_fields() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let answer = match seen.header("if-none-match") {
            Some(_) => status(304).header("cache-control", "max-age=60").header("vary", "x-two"),
            None => ok("body").header("cache-control", "max-age=0"),
        };
        answer.header("etag", "\"1\"")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let with = async |value| ask(&edge, Method::GET, "/a", &[("x-two", value)]).await;
    with("1").await;
    let validated = with("2").await;
    assert_eq!(validated.header("vary"), Some("x-two"), "in the very answer");
    assert!(with("2").await.is_hit());
    let explained = Client::get(&format!("{}/v1/explain?url=/a", edge.admin())).await.json();
    assert_eq!(explained["stored"].as_array().unwrap().len(), 1, "{explained:#}");
    let other = with("1").await;
    assert!(other.cache_status().starts_with("fra-1; fwd=vary-miss"), "{}", other.cache_status());
}

#[tokio::test]
async fn client_conditions_are_not_forwarded() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let answer = match seen.header("if-none-match") {
            Some("\"1\"") => status(304),
            Some(other) => panic!("the client's own: {other}"),
            None => ok("body"),
        };
        answer.header("cache-control", "max-age=0").header("etag", "\"1\"")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (condition, want) in [("\"2\"", 200), ("\"1\"", 304), ("\"2\"", 200), ("*", 304)] {
        let reply = ask(&edge, Method::GET, "/a", &[("if-none-match", condition)]).await;
        assert_eq!(reply.status, want, "{condition}");
    }
}
