//! Rules that set or remove headers of requests and responses.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

use crate::rules::{explained, rules};

#[tokio::test]
async fn single_clients_cannot_influence_shared_answers() {
    let origin = ScriptedOrigin::start().await;
    let beta = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'beta'\norigin = 'origin-2'\nresponse_set = ['X-Beta: yes']\n\
                request_set = ['X-Tenant: beta']\nrequest_remove = ['X-Secret']\n\
                when = { header = [{ name = 'x-beta' }] }";
    let address = beta.address();
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert("origin-2".parse().unwrap(), address.parse().unwrap());
        edge.origin.push(toml::from_str("name = \"origin-2\"").unwrap());
        edge.site[0].origins.push("origin-2".parse().unwrap());
        rules(text)(edge);
    })
    .await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    beta.script("/a", ok("b").header("cache-control", "max-age=60"));
    let url = format!("{}/a", edge.url());
    for is_hit in [false, true] {
        let fields = [("x-beta", "1"), ("x-secret", "s"), ("x-tenant", "mine")];
        let reply = Client::get_with(&url, &fields).await;
        assert_eq!((reply.text(), reply.header("x-beta")), ("b", Some("yes")));
        assert_eq!(reply.is_hit(), is_hit);
        let reply = edge.get("/a").await;
        assert_eq!((reply.text(), reply.header("x-beta")), ("a", None));
        assert_eq!(reply.is_hit(), is_hit);
    }
    let seen = &beta.requests("/a")[0];
    assert_eq!((seen.header("x-tenant"), seen.header("x-secret")), (Some("beta"), None));
    assert_eq!((origin.count("/a"), beta.count("/a")), (1, 1));
    // An unsafe method invalidates both.
    Client::request(Method::POST, &url, &[], "x".into()).await;
    assert!(!Client::get_with(&url, &[("x-beta", "1")]).await.is_hit());
    assert!(!edge.get("/a").await.is_hit());
}

#[tokio::test]
async fn client_lifetimes_count_from_delivery() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'r'\nbrowser_ttl = '5m'\nresponse_remove = ['Server']";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let answer = ok("a")
        .header("cache-control", "public, max-age=3600")
        .header("expires", "Thu, 01 Jan 2099 00:00:00 GMT")
        .header("etag", "\"a\"")
        .header("server", "secret")
        .header("age", "100");
    origin.script("/a", answer.clone());
    origin.script("/own", answer.header("set-cookie", "a=b"));
    for path in ["/a", "/a", "/own"] {
        let reply = edge.get(path).await;
        let age: u64 = reply.header("age").unwrap().parse().unwrap();
        let want = format!("max-age={}, public", 300 + age);
        assert!(age >= 100 && reply.header("cache-control") == Some(want.as_str()), "{reply:?}");
        assert_eq!((reply.header("expires"), reply.header("server")), (None, None));
    }
    let conditional = [("if-none-match", "\"a\"")];
    let reply = Client::get_with(&format!("{}/a", edge.url()), &conditional).await;
    assert_eq!(reply.status, 304);
    assert!(reply.header("cache-control").unwrap().starts_with("max-age=4"), "{reply:?}");
    // The edge still uses the origin's lifetime.
    let reported = explained(&edge, "/a", "a:b").await;
    assert_eq!(reported["stored"][0]["lifetime_from"], "max-age");
}

#[tokio::test]
async fn a_304_keeps_original_fields_and_rules() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'r'\nresponse_set = ['Cache-Control: no-store', 'X-A: 1']";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    origin.script_fn("/a", |seen| {
        let answer = if seen.header("if-none-match").is_some() { status(304) } else { ok("a") };
        answer.header("cache-control", "max-age=0, stale-if-error=60").header("etag", "\"a\"")
    });
    for cache_status in ["fra-1; fwd=uri-miss; fwd-status=200", "fra-1; fwd=stale; fwd-status=304"]
    {
        for _ in 0..if cache_status.contains("304") { 2 } else { 1 } {
            let reply = edge.get("/a").await;
            assert!(reply.cache_status().starts_with(cache_status), "{}", reply.cache_status());
            assert_eq!(reply.header("cache-control"), Some("no-store"));
            assert_eq!(reply.headers.get_all("x-a").iter().count(), 1);
        }
    }
}
