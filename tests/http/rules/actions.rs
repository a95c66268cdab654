//! Fixed responses, cookies, variables, redirect tables, upload limits, compression and `htpasswd` files.

use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{Method, Request};
use http_body_util::BodyExt;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::WAIT_TIMEOUT;
use tokio::time::timeout;

use crate::access::fixtures::{ANNA, OFFICE, PASSWORDS, cacheable, echo_header, get, rule, site};

#[tokio::test]
async fn respond_comes_after_access_rules_and_needs_no_origin() {
    let origin = ScriptedOrigin::start().await;
    let text = rule(
        "*/ping",
        "respond = { body = '{}', content_type = 'application/json' }\nresponse_set = ['X-A: 1']",
    ) + &rule("/staff/*", PASSWORDS);
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let reply = get(&edge, "/ping", &[]).await;
    let headers = ["content-type", "x-a"].map(|name| reply.header(name));
    assert_eq!((reply.text(), headers), ("{}", [Some("application/json"), Some("1")]));
    assert_eq!(get(&edge, "/staff/ping", &[]).await.status, 401);
    assert_eq!(get(&edge, "/staff/ping", &[ANNA]).await.text(), "{}");
    assert!(origin.all_requests().is_empty());
}

#[tokio::test]
async fn removed_cookies_reach_neither_the_origin_nor_the_key() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/", |seen| {
        cacheable(seen.header("cookie").unwrap_or("none")).header("vary", "cookie")
    });
    let text = "[[rule]]\ncookies = { keep = ['s*', 'lang'], remove = ['stats'] }";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    let rows = [
        ("_ga=1; sid=a; stats=1; lang=de", "sid=a; lang=de"),
        ("sid=a; _ga=2; lang=de", "sid=a; lang=de"),
        ("_ga=1", "none"),
        ("stats=2", "none"),
    ];
    for (sent, want) in rows {
        assert_eq!(get(&edge, "/", &[("cookie", sent)]).await.text(), want);
    }
    assert_eq!(origin.count("/"), 2);
}

#[tokio::test]
async fn variables_are_those_of_each_request() {
    let origin = ScriptedOrigin::start().await;
    echo_header(&origin, "/", "x-real-ip");
    let text = "[[rule]]\nrequest_set = ['X-Real-IP: $remote_addr', 'X-Id: $request_id']\n\
                response_set = ['X-You: $client_ip at $host', 'X-Cache: $upstream_cache_status', 'X-Id: $request_id']";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    let first = get(&edge, "/", &[OFFICE, ("host", "a.example"), ("x-real-ip", "forged")]).await;
    let second = get(&edge, "/", &[("x-forwarded-for", "10.0.0.2"), ("host", "b.example")]).await;
    assert_eq!(first.text(), "10.0.0.1");
    let shown =
        [&first, &second].map(|reply| ["x-you", "x-cache"].map(|name| reply.header(name).unwrap()));
    assert_eq!(shown, [["10.0.0.1 at a.example", "MISS"], ["10.0.0.2 at b.example", "HIT"]]);
    assert_eq!(first.header("x-id"), Some(origin.all_requests()[0].header("x-id").unwrap()));
    assert_ne!(first.header("x-id"), second.header("x-id"));
}

#[tokio::test]
async fn a_table_redirects_exact_urls() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    let text = "[[rule]]\nredirects = \"\"\"\nfrom,to,status\n/old,/new,301\n/über,https://b.example/\n\
                /p?id=1,/one,308\nhttp://b.example/old,/other\n\"\"\"";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    let rows = [
        ("a.example", "/old?x=1", 301, Some("/new?x=1")),
        ("a.example", "/%c3%bcber", 302, Some("https://b.example/")),
        ("a.example", "/p?id=1", 308, Some("/one")),
        ("b.example", "/old", 302, Some("/other")),
        ("a.example", "/p?id=2", 200, None),
        ("a.example", "/old/a", 200, None),
    ];
    for (host, target, status, location) in rows {
        let reply = get(&edge, target, &[("host", host)]).await;
        assert_eq!(
            (reply.status.as_u16(), reply.header("location")),
            (status, location),
            "{target}"
        );
    }
}

#[tokio::test]
async fn a_rule_raises_the_upload_limit_of_its_site() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("saved"));
    let text = format!("body_size = '1KiB'\n{}", rule("/upload", "body_size = '4KiB'"));
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    for (path, size, want) in
        [("/a", 1024, 200), ("/a", 1025, 413), ("/upload", 4096, 200), ("/upload", 4097, 413)]
    {
        let url = format!("{}{path}", edge.url());
        let reply = Client::request(Method::POST, &url, &[], vec![0; size].into()).await;
        assert_eq!(reply.status, want, "{path} {size}");
        assert!(want == 200 || reply.text().contains("body_size"), "{}", reply.text());
    }
    assert_eq!(origin.all_requests().len(), 2);
}

#[tokio::test]
async fn uncacheable_responses_are_compressed_as_they_arrive() {
    let (origin, gate, text) =
        (ScriptedOrigin::start().await, Gate::closed(), "text ".repeat(1000));
    let private =
        || ok(text.clone()).header("content-type", "text/html").header("cache-control", "private");
    origin.script("/", private().header("etag", "\"a\"").then_wait_for(&gate, "end"));
    origin.script("/plain", private().header("cache-control", "no-transform"));
    let edge = EdgeProcess::start(&origin, site("compression.uncacheable = true")).await;
    let plain = get(&edge, "/plain", &[("accept-encoding", "gzip")]).await;
    assert_eq!(plain.text(), text);

    let mut client = Client::http1(edge.url()).await.unwrap();
    let request = Request::get("/").header("accept-encoding", "gzip").body(Bytes::new()).unwrap();
    let (head, mut body) = client.send_streaming(request).await.unwrap().into_parts();
    assert_eq!(head.headers["content-encoding"], "gzip");
    let tag = head.headers["etag"].to_str().unwrap();
    assert_ne!(tag, "\"a\"");
    let (mut packed, mut unpacked) = (Vec::new(), Vec::new());
    // The first part is readable while the origin holds back the second.
    while unpacked.len() < text.len() {
        let frame = timeout(WAIT_TIMEOUT, body.frame()).await.unwrap().unwrap().unwrap();
        packed.extend(frame.into_data().unwrap());
        unpacked.clear();
        GzDecoder::new(&packed[..]).read_to_end(&mut unpacked).unwrap_err();
    }
    gate.open();
    packed.extend(body.collect().await.unwrap().to_bytes());
    let mut whole = String::new();
    GzDecoder::new(&packed[..]).read_to_string(&mut whole).unwrap();
    assert_eq!(whole, format!("{text}end"));
    assert_eq!(get(&edge, "/", &[]).await.text(), whole);
    assert_eq!(get(&edge, "/", &[("accept-encoding", "gzip")]).await.header("etag"), Some(tag));
    let url = format!("{}/", edge.url());
    for (method, name) in [(Method::PUT, "if-match"), (Method::GET, "if-none-match")] {
        Client::request(method, &url, &[(name, tag)], Bytes::new()).await;
        assert_eq!(origin.requests("/").pop().unwrap().header(name), Some("\"a\""));
    }
}

#[tokio::test]
async fn reads_an_htpasswd_file_with_the_default_hash_of_apache() {
    let (origin, file) = (ScriptedOrigin::start().await, tempfile::NamedTempFile::new().unwrap());
    origin.script_default(cacheable("page"));
    std::fs::write(file.path(), "anna:$apr1$vZ.5dLcY$bQE3FOJLG84lFJjTgDnyv1\r\n").unwrap();
    let text = rule("/*", &format!("basic_auth.htpasswd_file = {:?}", file.path()));
    let mut edge = EdgeProcess::start(&origin, site(&text)).await;
    assert_eq!(get(&edge, "/", &[ANNA]).await.status, 200);
    assert_eq!(get(&edge, "/", &[("authorization", "Basic YW5uYTp4")]).await.status, 401);
    assert!(edge.process().stderr().contains("MD5 hashes"));
}
