//! Selection of responses and their parts: variants (RFC 9111 §4.1), conditions (RFC 9110 §13),
//! ranges (RFC 9110 §14).

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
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
async fn answers_conditions_from_the_store() {
    let origin = ScriptedOrigin::start().await;
    let modified = "Mon, 03 Jan 2022 00:00:00 GMT";
    let answer = ok("body").header("cache-control", "max-age=60").header("etag", "\"v1\"");
    origin.script("/a", answer.header("last-modified", modified));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let rows = [
        ("if-none-match", "\"v1\"", 304),
        ("if-none-match", "W/\"v1\"", 304),
        ("if-none-match", "\"v0\", \"v1\"", 304),
        ("if-none-match", "*", 304),
        ("if-none-match", "\"v0\"", 200),
        ("if-modified-since", modified, 304),
        ("if-modified-since", "Sun, 03 Jan 2022 00:00:00 GMT", 304), // the date was a Monday
        ("if-modified-since", "Mon, 03 Jan 2021 00:00:00 GMT", 200),
    ];
    // The first round is a miss: the client's condition must not be forwarded.
    for round in 0..2 {
        for (name, value, want) in rows {
            let reply = edge.get_with("/a", &[(name, value)]).await;
            assert_eq!(reply.status.as_u16(), want, "{round}: {name}: {value}");
            assert_eq!(reply.header("etag"), Some("\"v1\""));
            assert_eq!(reply.body.is_empty(), want == 304);
        }
    }
    assert_eq!(origin.count("/a"), 1);
    assert!(origin.requests("/a")[0].header("if-none-match").is_none());
}

#[tokio::test]
async fn cuts_ranges_from_stored_and_arriving_bodies() {
    let origin = ScriptedOrigin::start().await;
    let answer = ok("0123456789").header("cache-control", "max-age=60").header("etag", "\"v1\"");
    origin.script("/cold", answer.clone());
    origin.script("/warm", answer);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/warm").await;

    let cold = edge.get_with("/cold", &[("range", "bytes=2-4")]).await;
    assert_eq!((cold.status.as_u16(), cold.text()), (206, "234"));
    assert!(origin.requests("/cold")[0].header("range").is_none(), "the whole is fetched");

    const BEYOND: &str = r#"{"code":"range_not_satisfiable","detail":"the body has 10 bytes","status":416,"title":"Range Not Satisfiable","type":"about:blank"}"#;
    let rows = [
        ("bytes=0-0", 206, Some("bytes 0-0/10"), "0"),
        ("bytes=-3", 206, Some("bytes 7-9/10"), "789"),
        ("bytes=8-", 206, Some("bytes 8-9/10"), "89"),
        ("bytes=5-100", 206, Some("bytes 5-9/10"), "56789"),
        ("bytes=10-", 416, Some("bytes */10"), BEYOND),
        ("bytes=5-2", 200, None, "0123456789"), // malformed: ignored (RFC 9110 §14.2)
        ("bytes=-0", 416, Some("bytes */10"), BEYOND),
        ("lines=1-2", 200, None, "0123456789"),
    ];
    for (range, status, content_range, body) in rows {
        let reply = edge.get_with("/warm", &[("range", range)]).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (status, body), "{range}");
        assert_eq!(reply.header("content-range"), content_range, "{range}");
    }
    let long = "0123456789".repeat(100);
    origin.script("/long", ok(long).header("cache-control", "max-age=60"));
    edge.get("/long").await;
    let several = edge.get_with("/long", &[("range", "bytes=0-1,998-999")]).await;
    assert_eq!(several.status, 206);
    let content_type = several.header("content-type").unwrap();
    assert!(content_type.starts_with("multipart/byteranges; boundary="), "{content_type}");
    let part = "Content-Range: bytes 998-999/1000\r\n\r\n89\r\n";
    assert!(several.text().contains(part), "{}", several.text());
    let unless = [("range", "bytes=0-1"), ("if-range", "\"v0\"")];
    assert_eq!(edge.get_with("/warm", &unless).await.status, 200);
    assert_eq!(origin.count("/warm"), 1);
}

#[tokio::test]
async fn applies_the_sites_query_rules() {
    let origin = ScriptedOrigin::start().await;
    for path in ["/a?b=2&a=1&utm_source=x", "/a?a=1&b=2", "/a?a=1&b=3"] {
        origin.script(path, ok(path).header("cache-control", "max-age=60"));
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].query.sort = true;
        edge.site[0].query.drop = vec!["utm_*".to_owned()];
    })
    .await;
    edge.get("/a?b=2&a=1&utm_source=x").await;
    assert!(edge.get("/a?a=1&b=2").await.cache_status().starts_with("fra-1; hit"));
    assert!(edge.get("/a?a=1&b=3").await.cache_status().starts_with("fra-1; fwd=uri-miss"));
}

#[tokio::test]
async fn forwards_ranges_of_private_responses() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        let answer = match seen.header("range") {
            Some(range) => {
                assert_eq!(range, "bytes=2-4");
                status(206).body("234").header("content-range", "bytes 2-4/10")
            }
            None => ok("0123456789"),
        };
        answer.header("cache-control", "private")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for _ in 0..2 {
        let part = edge.get_with("/a", &[("range", "bytes=2-4")]).await;
        assert_eq!((part.status.as_u16(), part.text()), (206, "234"));
    }
    assert_eq!(origin.count("/a"), 3, "the whole once, when nobody knew that it is private");
}
