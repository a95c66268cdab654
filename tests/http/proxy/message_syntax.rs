//! Targets, hosts, expectations, hops and limits of heads, over HTTP/1.1 and HTTP/2.

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::BodyExt;
use meridian_config::edge::Profile;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::raw;
use meridian_tests::raw_client::RawClient;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_on_http1};
use meridian_tests::wait::{WAIT_TIMEOUT, scaled};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::access::fixtures::site;
use crate::functions::{file, with};
use crate::rules::rules;

/// Sends the bytes of one request, and reads until the edge closes.
async fn reported(edge: &EdgeProcess, request: &str) -> String {
    let request = request.replacen("\r\n", "\r\nConnection: close\r\n", 1);
    raw::exchange(edge.url(), request.as_bytes(), |_| false).await
}

/// An origin that answers everything under `paths` with the received target.
async fn telling(paths: &[&str]) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for path in paths {
        let tells =
            |seen: &ReceivedRequest| ok(seen.path.clone()).header("cache-control", "max-age=60");
        origin.script_fn(path, tells);
    }
    origin
}

#[tokio::test]
async fn equivalent_targets_are_equal_for_store_and_origin() {
    keep_clients_on_http();
    let origin = telling(&["/a/b", "/a/b?", "/a/b?x=%2F", "/a%2Fb", "/a//b"]).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let own = edge.url().strip_prefix("http://").unwrap().to_owned();
    let rows = [
        ("/a/b", "/a/b"),
        ("/a/./b", "/a/b"),
        ("/a/c/../b", "/a/b"),
        ("/a/c/%2e%2E/b", "/a/b"),
        ("/../a/b", "/a/b"),
        ("/a/b#fragment", "/a/b"), // hyper removes it: neither key nor origin has one
        ("http://OTHER.example/a/b", "/a/b"),
        ("/a/b?", "/a/b?"), // an empty query differs from none
        ("/a/./b?x=%2F", "/a/b?x=%2F"),
        ("/a%2Fb", "/a%2Fb"), // an encoded slash is data
        ("/a//b", "/a//b"),
    ];
    for (target, want) in rows {
        let text = reported(&edge, &format!("GET {target} HTTP/1.1\r\nHost: {own}\r\n\r\n")).await;
        assert_eq!(raw::status(&text), 200, "{target}: {text}");
        assert_eq!(text.rsplit("\r\n\r\n").next(), Some(want), "{target}");
    }
    for path in ["/a/b", "/a/b?", "/a/b?x=%2F", "/a%2Fb", "/a//b"] {
        assert_eq!(origin.count(path), 1, "{path}: one spelling, one fetch");
    }
}

#[tokio::test]
async fn a_site_with_rules_keeps_the_escapes_that_cannot_evade_them() {
    let rows = [
        ("/pass/a?x=%2f%7E%41", "/pass/a?x=%2f%7E%41"),
        ("/pass/%c3%a4%7e?x=%2f", "/pass/%c3%a4%7e?x=%2f"),
        ("/%70ass/b?x=%2f", "/pass/b?x=%2f"),
        ("/x/%2e%2e/pass/%7E", "/pass/~"),
        ("/cached/%c3%a4%7e?x=%2f", "/cached/%c3%a4%7e?x=%2f"),
    ];
    let origin = telling(&rows.map(|(_, want)| want)).await;
    let code = file("export default { fetch: (request) => fetch(request) };");
    for has_function in [false, true] {
        let edge = EdgeProcess::start(&origin, |edge| {
            rules("[[rule]]\nwhen.path = ['/pass/*']\nbypass = true")(edge);
            if has_function {
                with(&code, "")(edge);
            }
        })
        .await;
        for (target, want) in rows {
            assert_eq!(edge.get(target).await.text(), want, "function: {has_function}");
        }
    }
}

#[tokio::test]
async fn requires_exactly_one_host() {
    let origin = telling(&["/a"]).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let rows = [
        ("GET /a HTTP/1.1\r\nHost: shop.example", 200),
        ("GET /a HTTP/1.1\r\nHost: shop.example:", 200),
        ("GET /a HTTP/1.1\r\nHost: [::1]:80", 200),
        ("GET /a HTTP/1.0", 200),
        ("GET /a HTTP/1.1\r\nHost:", 200),
        ("GET http://shop.example:81/a HTTP/1.1\r\nHost: other", 200),
        ("GET /a HTTP/1.1", 400),
        ("GET /a HTTP/1.1\r\nHost: a\r\nHost: a", 400),
        ("GET /a HTTP/1.1\r\nHost: a, b", 400),
        ("GET /a HTTP/1.1\r\nHost: a b", 400),
        ("GET /a HTTP/1.1\r\nHost: a/b", 400),
        ("GET /a HTTP/1.1\r\nHost: user@a", 400),
        ("GET /a HTTP/1.1\r\nHost: a:b", 400),
        ("GET /a HTTP/1.1\r\nHost: a:65536", 400),
        ("GET /a HTTP/1.1\r\nHost: [::1", 400),
        ("GET /a HTTP/1.1\r\nHost: a..b", 400),
        ("GET /a HTTP/1.1\r\nHost: %61", 400),
        ("GET http://user:secret@shop.example/a HTTP/1.1\r\nHost: shop.example", 400),
        ("GET http://shop.example:x/a HTTP/1.1\r\nHost: shop.example", 400),
        ("GET http://shop.example/a HTTP/1.1", 400), // RFC 9112 §3.2: even with an authority
        ("GET ftp://shop.example/a HTTP/1.1\r\nHost: shop.example", 400),
        ("GET shop.example:80 HTTP/1.1\r\nHost: shop.example", 400),
    ];
    for (head, status) in rows {
        let text = reported(&edge, &format!("{head}\r\n\r\n")).await;
        assert_eq!(raw::status(&text), status, "{head}: {text}");
    }
}

#[tokio::test]
async fn equivalent_hosts_are_equal_for_key_and_origin() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        ok(seen.header("host").unwrap().to_owned()).header("cache-control", "max-age=60")
    });
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].preserve_host = true).await;
    let one =
        ["shop.example", "SHOP.example", "shop.example.", "shop.example:80", "Shop.Example.:"];
    for host in one {
        let text = reported(&edge, &format!("GET /a HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        assert!(text.ends_with("\r\n\r\nshop.example"), "{host}: {text}");
    }
    assert_eq!(origin.count("/a"), 1);
    let text = reported(&edge, "GET /a HTTP/1.1\r\nHost: shop.example:81\r\n\r\n").await;
    assert!(text.ends_with("\r\n\r\nshop.example:81"), "another port is another host: {text}");
}

#[tokio::test]
async fn http2_hosts_must_agree() {
    keep_clients_on_http();
    let origin = telling(&["/a"]).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let own = edge.url().strip_prefix("http://").unwrap().to_owned();
    let mut client = Client::http2(edge.url()).await.unwrap();
    for (host, status) in [(own.as_str(), 200), ("other.example", 400), ("", 400), ("a b", 400)] {
        let request = Request::get("/a").header("host", host).body(Bytes::new()).unwrap();
        assert_eq!(client.send(request).await.unwrap().status, status, "{host}");
    }
}

#[tokio::test]
async fn sends_100_continue_only_when_the_body_is_needed() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| ok(seen.body.clone()));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.body_size = ByteSize::bytes(4);
        edge.site[0].hosts = vec!["shop.example".parse().unwrap()];
        edge.site[0].default = false;
    })
    .await;
    let ask = |fields: &str| format!("POST /a HTTP/1.1\r\nHost: shop.example\r\n{fields}\r\n\r\n");
    let text = reported(
        &edge,
        &ask("Content-Length: 4\r\nExpect: 100-Continue").replace("\r\n\r\n", "\r\n\r\nbody"),
    )
    .await;
    let (first, rest) = text.split_once("\r\n\r\n").unwrap();
    assert_eq!(first, "HTTP/1.1 100 Continue");
    assert_eq!(raw::status(rest), 200, "{text}");
    assert!(rest.ends_with("body"), "{text}");
    assert_eq!(origin.requests("/a")[0].header("expect"), None, "the origin need not wait");

    // Refused before the body is requested.
    let rows = [
        (ask("Content-Length: 5\r\nExpect: 100-continue"), 413),
        (ask("Content-Length: 4\r\nExpect: 100-continue").replace("shop.", "other."), 421),
        (ask("Content-Length: 4\r\nExpect: 200-ok"), 417),
        (ask("Content-Length: 4\r\nExpect: 100-continue\r\nExpect: x"), 417),
        (ask("Content-Length: 4\r\nExpect: 100-continue, x"), 417),
    ];
    for (request, status) in rows {
        let text = reported(&edge, &request).await;
        assert_eq!(raw::status(&text), status, "{request}: {text}");
        assert!(!text.contains("100 Continue"), "{request}: {text}");
    }
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn sends_100_continue_before_the_origin_answers() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| ok(seen.body.clone()));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let head = "POST /a HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n";
    let text = raw::exchange(edge.url(), head.as_bytes(), |text| text.ends_with("\r\n\r\n")).await;
    assert_eq!(text, "HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(origin.count("/a"), 0, "its body has not come");
}

#[tokio::test]
async fn with_the_profile_rfc_via_has_the_received_version() {
    keep_origins_on_http1();
    let origin = ScriptedOrigin::start().await;
    for path in ["/10", "/11", "/2"] {
        origin
            .script(path, ok("a").header("via", "1.0 inner").header("cache-control", "max-age=9"));
    }
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].profile = Profile::Rfc).await;
    reported(&edge, "GET /10 HTTP/1.0\r\nVia: 1.1 outer\r\n\r\n").await;
    reported(&edge, "GET /11 HTTP/1.1\r\nHost: h\r\nVia: 1.1 outer\r\n\r\n").await;
    let request = Request::get("/2").header("via", "1.1 outer").body(Bytes::new()).unwrap();
    Client::http2(edge.url()).await.unwrap().send(request).await.unwrap();
    for (path, own) in [("/10", "1.0 fra-1"), ("/11", "1.1 fra-1"), ("/2", "2 fra-1")] {
        let seen = &origin.requests(path)[0];
        let via: Vec<_> = seen.headers.get_all("via").iter().collect();
        assert_eq!(via, ["1.1 outer", own], "{path}");
        for _ in 0..2 {
            let reply = edge.get(path).await;
            let via: Vec<_> = reply.headers.get_all("via").iter().collect();
            assert_eq!(via, ["1.0 inner", "1.1 fra-1"], "{path}");
        }
    }
    let (old, _serving) = raw::origin(b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\na").await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), old.to_string().parse().unwrap());
    })
    .await;
    assert_eq!(edge.get("/a").await.header("via"), Some("1.0 fra-1"));
}

#[tokio::test]
async fn freshened_responses_list_each_node_once() {
    keep_origins_on_http1();
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        let answer = match seen.header("if-none-match") {
            Some(_) => status(304).header("via", "1.0 inner"),
            None => ok("a").header("via", "1.0 inner, 1.1 second"),
        };
        answer.header("etag", "\"1\"").header("cache-control", "max-age=0")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    for _ in 0..2 {
        let reply = edge.get("/a").await;
        assert!(reply.cache_status().contains("fwd-status=304"), "{}", reply.cache_status());
        let via: Vec<_> = reply.headers.get_all("via").iter().collect();
        assert_eq!(via, ["1.0 inner", "1.1 fra-1"]);
    }
}

#[tokio::test]
async fn max_forwards_limits_options_and_trace() {
    let origin = ScriptedOrigin::start().await;
    for path in ["/a", "*"] {
        origin.script_fn(path, |seen| ok(format!("{:?}", seen.headers)));
    }
    let edge = EdgeProcess::start(&origin, |edge| edge.accept.trace = true).await;
    let ask = async |line: &str, fields: &str| {
        reported(&edge, &format!("{line} HTTP/1.1\r\nHost: h\r\n{fields}\r\n")).await
    };
    for (line, fields) in [("OPTIONS *", ""), ("OPTIONS /a", "Max-Forwards: 0\r\n")] {
        let text = ask(line, fields).await;
        assert_eq!(raw::status(&text), 204, "{text}");
        assert!(text.contains("\r\nallow: GET, HEAD, POST"), "{text}");
        assert!(!text.contains("content-length"), "{text}");
    }
    let secrets = "Cookie: a=b\r\nAuthorization: Basic x\r\n";
    let text = ask("TRACE /a", &format!("Max-Forwards: 0\r\nX-Y: z\r\n{secrets}")).await;
    assert!(text.contains("\r\ncontent-type: message/http\r\n"), "{text}");
    assert!(text.contains("\r\n\r\nTRACE /a HTTP/1.1\r\n"), "{text}");
    assert!(text.contains("\r\nx-y: z\r\n") && !text.contains("Basic"), "{text}");
    assert_eq!((origin.count("/a"), origin.count("*")), (0, 0), "they ended here");

    for (line, fields, sent) in [
        ("OPTIONS /a", "Max-Forwards: 3\r\n", Some("2")),
        ("OPTIONS /a", "Max-Forwards: x\r\n", Some("x")),
        ("OPTIONS /a", "", None),
        ("TRACE /a", "Max-Forwards: 1\r\n", Some("0")),
        ("GET /a", "Max-Forwards: 0\r\n", Some("0")), // it applies only to these two
    ] {
        let before = origin.count("/a");
        ask(line, &format!("{fields}{secrets}")).await;
        let seen = origin.requests("/a").pop().unwrap();
        assert_eq!((origin.count("/a"), seen.header("max-forwards")), (before + 1, sent), "{line}");
        assert_eq!(seen.header("cookie").is_some(), line != "TRACE /a", "{line}");
    }
}

#[tokio::test]
async fn extends_forwarding_fields_of_trusted_proxies() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    for path in ["/a", "/b"] {
        origin.script_fn(path, |seen| {
            ok(seen.header("x-forwarded-proto").unwrap().to_owned())
                .header("cache-control", "max-age=60")
        });
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    })
    .await;
    let url = format!("{}/a", edge.url());
    let fields = [
        ("x-forwarded-for", "2001:db8::7, 10.1.1.1"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-host", "shop.example"),
        ("forwarded", "for=\"[2001:db8::7]\";host=\"shop.example\""),
        ("host", "edge.internal"),
    ];
    // For an answer that is not shared: all fields.
    Client::request(Method::POST, &url, &fields, Bytes::new()).await;
    let seen = origin.requests("/a").pop().unwrap();
    let rows = [
        ("x-forwarded-for", Some("2001:db8::7, 10.1.1.1, 127.0.0.1")),
        ("x-forwarded-proto", Some("https")),
        ("x-forwarded-host", Some("shop.example")),
        ("forwarded", None),
    ];
    for (name, want) in rows {
        assert_eq!(seen.header(name), want, "{name}");
    }
    // For a shared answer: no host unless it is part of the key; the scheme always is.
    assert_eq!(Client::get_with(&url, &fields).await.text(), "https");
    let seen = origin.requests("/a").pop().unwrap();
    assert_eq!(seen.header("x-forwarded-host"), None);
    assert_eq!(edge.get("/a").await.text(), "http");
    assert_eq!(Client::get_with(&url, &fields).await.text(), "https");
    assert_eq!(origin.count("/a"), 3);
}

#[tokio::test]
async fn a_byte_that_is_not_utf8_is_the_same_as_its_escape() {
    keep_clients_on_http();
    let origin = telling(&["/caf%E9?q=%E9", "/caf%E9?q=%E8"]).await;
    let closed = "[[rule]]\nwhen.path = ['/priv%E9/*']\nrespond.status = 403";
    let edge = EdgeProcess::start(&origin, site(closed)).await;
    let rows: [(&[u8], &str); 4] = [
        (b"/caf\xe9?q=\xe9", "/caf%E9?q=%E9"),
        (b"/caf%E9?q=%E9", "/caf%E9?q=%E9"),
        (b"/caf\xe9?q=\xe8", "/caf%E9?q=%E8"),
        (b"/priv\xe9/a", "403 Forbidden"),
    ];
    for (target, want) in rows {
        let head = [b"GET ", target, b" HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"].concat();
        let answer = raw::exchange(edge.url(), &head, |_| false).await;
        assert!(answer.contains(want), "{want}: {answer}");
    }
    assert_eq!(origin.all_requests().len(), 2, "both spellings have one cache key");
}

#[tokio::test]
async fn parses_and_extends_cdn_loop() {
    let origin = telling(&["/a", "/b"]).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/a").await;
    let own = origin.requests("/a")[0].header("cdn-loop").unwrap().to_owned();
    let url = format!("{}/b", edge.url());
    for line in [own.clone(), format!("x, {own}; n=1"), own.replace("; ", " ;\t")] {
        let reply = Client::get_with(&url, &[("cdn-loop", &line)]).await;
        assert_eq!(
            (reply.status.as_u16(), reply.problem_code().as_str()),
            (508, "loop_detected"),
            "{line}"
        );
    }
    let harmless = format!("x; note=\", {own}\"");
    assert_eq!(Client::get_with(&url, &[("cdn-loop", &harmless)]).await.status, 200);
    let seen = origin.requests("/b")[0].clone();
    let members: Vec<_> = seen.headers.get_all("cdn-loop").iter().collect();
    assert_eq!(members, [harmless.as_str(), own.as_str()]);
}

#[tokio::test]
async fn accepts_heads_up_to_their_limits() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.target_size = ByteSize::kib(1);
        edge.accept.max_header_size = ByteSize::kib(8);
        edge.accept.max_headers = 8.try_into().unwrap();
    })
    .await;
    let get = |target: usize, head: usize, fields: usize| {
        let mut text = format!("GET /{} HTTP/1.1\r\nHost: h\r\n", "t".repeat(target - 1));
        for n in 3..fields {
            text.push_str(&format!("X-{n}: y\r\n"));
        }
        let rest = head.saturating_sub(text.len() + "Z: \r\n\r\n".len());
        text.push_str(&format!("Z: {}\r\n\r\n", "z".repeat(rest)));
        text
    };
    // Each request has the fields Host and Z; those with `told` also have Connection.
    let rows = [
        ((1024, 0, 8), 404),
        ((1025, 0, 8), 414),
        ((1, 0, 8), 404),
        ((1, 0, 9), 431),
        ((1, 8192 - "Connection: close\r\n".len(), 8), 404),
        ((1, 8193 - "Connection: close\r\n".len(), 8), 431),
    ];
    for ((target, head, fields), status) in rows {
        let text = reported(&edge, &get(target, head, fields)).await;
        assert_eq!(raw::status(&text), status, "{target} {head} {fields}: {text}");
    }
    let mut client = Client::http2(edge.url()).await.unwrap();
    // The size is that of the same head in HTTP/1.1.
    let host = edge.url().split_once("://").unwrap().1;
    let room = 8192 - format!("GET / HTTP/1.1\r\nhost: {host}\r\nz: \r\n\r\n").len();
    for (target, size, fields, status) in [
        (1024, 0, 1, 404),
        (1025, 0, 1, 414),
        (1, 0, 8, 404),
        (1, 0, 9, 431),
        (1, room, 1, 404),
        (1, room + 1, 1, 431),
    ] {
        let mut request = Request::get(format!("/{}", "t".repeat(target - 1)));
        for _ in 1..fields {
            request = request.header("x", "y");
        }
        let request = request.header("z", "z".repeat(size)).body(Bytes::new()).unwrap();
        let reply = client.send(request).await.unwrap();
        assert_eq!(reply.status, status, "{target} {size} {fields}");
    }
}

/// A chunked answer with allowed and forbidden trailers.
const WITH_TRAILERS: &str = "Transfer-Encoding: chunked\r\nTrailer: X-Sum, Set-Cookie\r\n\r\n\
     4\r\nbody\r\n0\r\nX-Sum: 7\r\nSet-Cookie: a=b\r\n\r\n";

#[tokio::test]
async fn forwards_allowed_trailers_to_clients_that_accept_them() {
    for lifetime in ["no-store", "max-age=60"] {
        let answer = format!("HTTP/1.1 200 OK\r\nCache-Control: {lifetime}\r\n{WITH_TRAILERS}");
        let (address, _serving) = raw::origin(answer.into_bytes().leak()).await;
        let unused = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&unused, |edge| {
            edge.peers.insert("origin-1".parse().unwrap(), address.to_string().parse().unwrap());
        })
        .await;
        let taking = "GET /1 HTTP/1.1\r\nHost: h\r\nTE: trailers\r\n\r\n";
        let text = reported(&edge, taking).await;
        let want = "\r\n\r\n4\r\nbody\r\n0\r\nx-sum: 7\r\n\r\n";
        assert!(text.ends_with(want), "{lifetime}: {text}");
        let text = reported(&edge, "GET /2 HTTP/1.1\r\nHost: h\r\n\r\n").await;
        assert!(text.ends_with("\r\n\r\n4\r\nbody\r\n0\r\n\r\n"), "{lifetime}: {text}");

        let mut client = Client::http2(edge.url()).await.unwrap();
        let request = Request::get("/3").body(Bytes::new()).unwrap();
        let body =
            client.send_streaming(request).await.unwrap().into_body().collect().await.unwrap();
        let trailers = body.trailers().unwrap();
        assert_eq!(trailers.get("x-sum").unwrap(), "7", "{lifetime}");
        assert_eq!(trailers.len(), 1, "{lifetime}: {trailers:?}");

        // A stored response is complete at once, and announces no trailers.
        let text = reported(&edge, taking).await;
        let is_stored = lifetime == "max-age=60";
        assert_eq!(text.contains("fra-1; hit"), is_stored, "{text}");
        if is_stored {
            assert!(text.contains("\r\ncontent-length: 4\r\n"), "{text}");
            assert!(!text.contains("\r\ntrailer:") && text.ends_with("\r\n\r\nbody"), "{text}");
        }
    }
}

#[tokio::test]
async fn forwards_allowed_trailers_to_the_origin() {
    let (address, mut received) = raw::recording_origin(b"HTTP/1.1 204 No Content\r\n\r\n").await;
    let unused = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&unused, |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), address.to_string().parse().unwrap());
    })
    .await;
    let head = "POST /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\
                Trailer: X-Sum, X-Forwarded-For, Host\r\n\r\n";
    let trailers = "X-Sum: 7\r\nX-Forwarded-For: 6.6.6.6\r\nHost: evil\r\n\r\n";
    let text = reported(&edge, &format!("{head}4\r\nbody\r\n0\r\n{trailers}")).await;
    assert_eq!(raw::status(&text), 204, "{text}");
    let received = received.join_next().await.unwrap().unwrap();
    assert!(received.ends_with("\r\n\r\n4\r\nbody\r\n0\r\nx-sum: 7\r\n\r\n"), "{received}");
    assert!(received.contains("\r\nx-forwarded-for: 127.0.0.1\r\n"), "{received}");
}

#[tokio::test]
async fn content_length_is_absent_without_a_body_and_equal_for_head() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/none", status(204).header("cache-control", "max-age=60"));
    origin
        .script("/some", ok("body").header("cache-control", "max-age=60").header("etag", "\"1\""));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for round in ["fetched", "stored"] {
        for client in [Client::http1(edge.url()).await, Client::http2(edge.url()).await] {
            let mut client = client.unwrap();
            let reply = client.get_path("/none").await;
            assert_eq!(
                (reply.status.as_u16(), reply.header("content-length")),
                (204, None),
                "{round}"
            );
            assert_eq!(reply.header("transfer-encoding"), None, "{round}");
            assert_eq!(
                client.get_path("/some").await.header("content-length"),
                Some("4"),
                "{round}"
            );
            let head = Request::head("/some").body(Bytes::new()).unwrap();
            let reply = client.send(head).await.unwrap();
            assert_eq!(reply.header("content-length"), Some("4"), "{round}");
            assert!(reply.body.is_empty(), "{round}");
            let condition = Request::get("/some").header("if-none-match", "\"1\"");
            let reply = client.send(condition.body(Bytes::new()).unwrap()).await.unwrap();
            assert_eq!(reply.status, 304, "{round}");
            assert_eq!(reply.header("transfer-encoding"), None, "{round}");
            assert!(reply.header("content-length").is_none_or(|n| n == "4"), "{round}");
        }
    }
    assert_eq!(origin.count("/none"), 1);
}

#[tokio::test]
async fn a_get_that_never_ends_is_not_held() {
    keep_clients_on_http();
    keep_origins_on_http1();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, unused) = (listener.local_addr().unwrap(), ScriptedOrigin::start().await);
    let edge = EdgeProcess::start(&unused, |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), address.to_string().parse().unwrap());
    })
    .await;
    let mut client = RawClient::connect(edge.url()).await;
    client.send(b"GET /open HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    let (mut upstream, _) =
        timeout(scaled(WAIT_TIMEOUT), listener.accept()).await.unwrap().unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(upstream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(head.starts_with("GET /open ") && head.contains("chunked"), "{head}");
}

#[tokio::test]
async fn an_empty_body_does_not_hide_invalid_framing() {
    let origin = telling(&["/a"]).await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (coding, body, want) in [
        ("chunked", "0\r\n\r\n", 200),
        ("gzip, chunked", "0\r\n\r\n", 501),
        ("chunked, chunked", "0\r\n\r\n", 400),
        ("chunked", "x\r\n\r\n", 400),
    ] {
        let head = format!("GET /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: {coding}\r\n\r\n");
        let text = reported(&edge, &format!("{head}{body}")).await;
        assert_eq!(raw::status(&text), want, "{coding} {body:?}: {text}");
    }
}
