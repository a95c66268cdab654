//! Selection of variants (RFC 9111 §4.1).

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok};
use meridian_tests::variant::keep_clients_on_http;

const ALLOWED: &str = "access-control-allow-origin";

#[tokio::test]
async fn vary_separates_variants() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        ok(seen.header("accept-language").unwrap_or("none").to_owned())
            .header("cache-control", "max-age=60")
            .header("vary", "Accept-Language")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for _ in 0..2 {
        for language in ["de", "fr"] {
            let reply = edge.get_with("/a", &[("accept-language", language)]).await;
            assert_eq!(reply.text(), language);
        }
        assert_eq!(edge.get_with("/a", &[]).await.text(), "none");
    }
    assert_eq!(origin.count("/a"), 3);
    let other = edge.get_with("/a", &[("accept-language", "it")]).await;
    assert!(other.cache_status().starts_with("fra-1; fwd=vary-miss"), "{}", other.cache_status());
}

#[tokio::test]
async fn responses_without_vary_do_not_hide_matching_variants() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let answer = ok("image").header("cache-control", "max-age=60");
        match seen.header("origin") {
            Some(from) => answer.header("vary", "Origin").header(ALLOWED, from),
            None => answer,
        }
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let (shop, blog) = ([("origin", "https://shop")], [("origin", "https://blog")]);
    for (fields, allowed) in [(&shop[..], Some("https://shop")), (&blog, Some("https://blog"))] {
        assert_eq!(edge.get_with("/a", fields).await.header(ALLOWED), allowed);
    }
    for round in 0..2 {
        assert_eq!(edge.get("/a").await.header(ALLOWED), None, "{round}");
        assert_eq!(
            edge.get_with("/a", &shop).await.header(ALLOWED),
            Some("https://shop"),
            "{round}"
        );
        assert_eq!(
            edge.get_with("/a", &blog).await.header(ALLOWED),
            Some("https://blog"),
            "{round}"
        );
    }
    assert_eq!(origin.count("/a"), 3);
}

#[tokio::test]
async fn origins_may_stop_varying() {
    let origin = ScriptedOrigin::start().await;
    let old = ok("old").header("cache-control", "max-age=60").header("age", "60");
    origin.script("/a", old.header("vary", "X-Plan").header("etag", "\"1\""));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get_with("/a", &[("x-plan", "free")]).await;
    origin.script("/a", ok("new").header("cache-control", "max-age=60"));
    for _ in 0..3 {
        assert_eq!(edge.get_with("/a", &[("x-plan", "free")]).await.text(), "new");
    }
    assert_eq!(origin.count("/a"), 2);
}

#[tokio::test]
async fn coded_content_never_reaches_clients_that_refuse_it() {
    let origin = ScriptedOrigin::start().await;
    let fresh = |body: &'static str| ok(body).header("cache-control", "max-age=60");
    let coded = move || fresh("coded").header("content-encoding", "gzip");
    origin.script_fn("/heeds", move |seen: &ReceivedRequest| {
        let accepts = seen.header("accept-encoding").is_some_and(|said| said.contains("gzip"));
        if accepts { coded() } else { fresh("plain") }
    });
    origin.script("/ignores", coded());
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let accepting = async |path, codings| {
        let reply = edge.get_with(path, &[("accept-encoding", codings)]).await;
        (reply.text().to_owned(), reply.cache_status().starts_with("fra-1; hit"))
    };
    let rows = [
        // Accept-Encoding, body, from the store
        ("gzip", "coded", false),
        ("gzip, br", "coded", true),
        ("identity", "plain", false),
        ("gzip;q=0, br", "plain", true),
        ("", "plain", true),
        ("gzip", "coded", true),
    ];
    for (codings, body, is_hit) in rows {
        assert_eq!(accepting("/heeds", codings).await, (body.to_owned(), is_hit), "{codings:?}");
    }
    // The origin always sends a coding: a client that refuses it gets it from the origin first,
    // then from the store.
    for (codings, is_hit) in [("gzip", false), ("identity", false), ("identity", true)] {
        assert_eq!(accepting("/ignores", codings).await.1, is_hit, "{codings:?}");
    }
}

#[tokio::test]
async fn seeded_coded_content_is_only_for_clients_that_accept_it() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("plain").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let target = format!("{}/v1/stored?url=/a", edge.admin());
    let fields = [("cache-control", "max-age=60"), ("content-encoding", "gzip")];
    let put = Client::request(Method::PUT, &target, &fields, "coded".into()).await;
    assert_eq!(put.status, 201, "{put:?}");
    for (codings, body) in [("gzip, br", "coded"), ("identity", "plain"), ("gzip", "coded")] {
        let reply = edge.get_with("/a", &[("accept-encoding", codings)]).await;
        assert_eq!(reply.text(), body, "{codings}");
    }
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn equivalent_accept_encoding_shares_variants() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        ok(seen.header("accept-encoding").unwrap_or("none").to_owned())
            .header("cache-control", "max-age=60")
            .header("vary", "Accept-Encoding")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for spelling in ["gzip, br", "br, gzip", "gzip;q=1.0, br;q=0.9, deflate"] {
        assert_eq!(edge.get_with("/a", &[("accept-encoding", spelling)]).await.text(), "gzip, br");
    }
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn limits_the_number_of_variants() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60").header("vary", "X-User"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.cache.max_variants = 4.try_into().unwrap();
    })
    .await;
    for n in 0..20 {
        edge.get_with("/a", &[("x-user", &n.to_string())]).await;
    }
    let explained = Client::get(&format!("{}/v1/explain?url=/a", edge.admin())).await.json();
    assert_eq!(explained["stored"].as_array().unwrap().len(), 4);
    let newest = edge.get_with("/a", &[("x-user", "19")]).await;
    assert!(newest.cache_status().starts_with("fra-1; hit"), "{}", newest.cache_status());
}

#[tokio::test]
async fn applies_the_sites_query_rules() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].query.sort = true;
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
    })
    .await;
    edge.get("/a?b=2&a=1&utm_source=x").await;
    assert!(edge.get("/a?a=1&b=2").await.cache_status().starts_with("fra-1; hit"));
    assert!(edge.get("/a?a=1&b=3").await.cache_status().starts_with("fra-1; fwd=uri-miss"));
}
