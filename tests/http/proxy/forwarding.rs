//! Fields between client, edge and origin (RFC 9110 §7, RFC 8586), and requests that must
//! not reach an origin.

mod trusted_proxies;

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use meridian_tests::client::Client;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::raw;
use meridian_tests::variant::{
    keep_clients_on_http, keep_origins_direct, keep_origins_on_http1, origin_url,
};

use crate::access::fixtures::{get, start_shielded};

#[tokio::test]
async fn the_edge_identifies_the_client_to_the_origin() {
    keep_origins_on_http1();
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script("/a?x=%2F", ok("a"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let fields = [
        ("x-forwarded-for", "6.6.6.6"),
        ("forwarded", "for=6.6.6.6"),
        ("x-forwarded-host", "evil.example"),
        ("x-original-url", "/admin"),
        ("x-http-method-override", "DELETE"),
        ("meridian-need-cursor", "abc"),
        ("connection", "x-hop"),
        ("x-hop", "1"),
        ("te", "trailers"),
        ("via", "1.0 before"),
        ("accept", "text/html"),
    ];
    let reply = Client::get_with(&format!("{}/a?x=%2f", edge.url()), &fields).await;
    let seen = &origin.requests("/a?x=%2f")[0];
    let rows: [(&str, Option<&str>); 13] = [
        ("host", Some(&origin.address())),
        ("x-forwarded-for", Some("127.0.0.1")),
        ("x-forwarded-proto", Some("http")),
        ("x-forwarded-host", None),
        ("forwarded", None),
        ("x-original-url", None),
        ("x-http-method-override", None),
        ("meridian-need-cursor", None),
        ("x-hop", None),
        ("te", Some("trailers")),
        ("connection", Some("te")),
        ("via", None),
        ("accept", Some("text/html")),
    ];
    for (name, want) in rows {
        assert_eq!(seen.header(name), want, "{name}");
    }
    assert!(seen.header("cdn-loop").unwrap().starts_with("fra-1; id="));
    assert_eq!(reply.header("via"), Some("1.1 fra-1"));
}

#[tokio::test]
async fn shared_fetches_use_no_private_fields() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        "/a",
        ok("a").header("cache-control", "public, max-age=0").header("etag", "\"ours\""),
    );
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    let fields = [
        ("if-none-match", "\"theirs\""),
        ("if-modified-since", date),
        ("if-match", "\"theirs\""),
        ("if-unmodified-since", date),
        ("if-range", "\"theirs\""),
        ("range", "bytes=0-0"),
        ("trailer", "x"),
        ("accept-encoding", "gzip;q=0.1"),
        ("max-forwards", "3"),
        ("cookie", "_ga=b"),
    ];
    // First without a stored validator, then with one.
    for ours in [None, Some("\"ours\"")] {
        assert_eq!(Client::get_with(&format!("{}/a", edge.url()), &fields).await.status, 412);
        let seen = origin.requests("/a").pop().unwrap();
        assert_eq!(seen.header("if-none-match"), ours);
        for (name, _) in &fields[1..7] {
            assert_eq!(seen.header(name), None, "{name}");
        }
        let twice = seen.headers.keys().find(|name| seen.headers.get_all(*name).iter().count() > 1);
        assert_eq!(twice, None, "{:?}", seen.headers);
    }
    assert_eq!(origin.count("/a"), 2);
}

#[tokio::test]
async fn preserved_hosts_are_part_of_the_key() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        ok(seen.header("host").unwrap().to_owned()).header("cache-control", "max-age=60")
    });
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].preserve_host = true).await;
    for _ in 0..2 {
        for host in ["one.example", "two.example"] {
            let url = format!("{}/a", edge.url());
            assert_eq!(Client::get_with(&url, &[("host", host)]).await.text(), host);
        }
    }
    assert_eq!(origin.count("/a"), 2);
}

#[tokio::test]
async fn forms_have_the_clients_host_and_stored_pages_the_default_one() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| ok(seen.header("host").unwrap().to_owned()));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].default_host = Some("www.example:8080".parse().unwrap());
    })
    .await;
    let (url, fields) = (format!("{}/a", edge.url()), [("host", "127.0.0.1:1")]);
    assert_eq!(Client::get_with(&url, &fields).await.text(), "www.example:8080");
    let posted = Client::request(Method::POST, &url, &fields, "x".into()).await;
    assert_eq!(posted.text(), "127.0.0.1:1");
}

#[tokio::test]
async fn explain_of_a_path_finds_what_is_stored_for_the_default_host() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].preserve_host = true;
        edge.site[0].default_host = Some("www.example:8080".parse().unwrap());
    })
    .await;
    Client::get_with(&format!("{}/a", edge.url()), &[("host", "www.example:8080")]).await;
    // A visitor of another host has other responses, also if that is an IP address.
    for (url, stored) in [("/a", 1), ("http://127.0.0.1:1/a", 0), ("http://b.example/a", 0)] {
        let explained = Client::get(&format!("{}/v1/explain?url={url}", edge.admin())).await.json();
        assert_eq!(explained["stored"].as_array().unwrap().len(), stored, "{url}: {explained:#}");
    }
}

#[tokio::test]
async fn quotes_and_angle_brackets_in_a_query_reach_the_origin_escaped() {
    let (origin, escaped) = (ScriptedOrigin::start().await, "/a?q=%22%3Cb%3E%22");
    origin.script(escaped, ok("a"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (method, fields) in [("GET", ""), ("GET", "Connection: x-nothing\r\n"), ("DELETE", "")] {
        let request = format!("{method} /a?q=\"<b>\" HTTP/1.1\r\nHost: h\r\n{fields}\r\n");
        let text = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
        assert_eq!(raw::status(&text), 200, "{request}: {text}");
    }
    assert_eq!(origin.count(escaped), 3);
}

#[tokio::test]
async fn only_trusted_proxies_may_name_their_client_before_the_request() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| ok(seen.header("x-forwarded-for").unwrap().to_owned()));
    let request = b"PROXY TCP4 192.0.2.7 127.0.0.1 12345 80\r\nGET /a HTTP/1.1\r\nHost: h\r\n\r\n";
    for (trusted, status, client) in [(true, 200, "192.0.2.7"), (false, 400, "")] {
        let edge = EdgeProcess::start(&origin, |edge| {
            edge.accept.trusted_proxies =
                if trusted { vec!["127.0.0.0/8".parse().unwrap()] } else { Vec::new() }.into();
        })
        .await;
        let text = raw::exchange(edge.url(), request, raw::is_complete_response).await;
        assert_eq!(raw::status(&text), status, "{text}");
        assert!(text.ends_with(client), "{text}");
        assert_eq!(edge.get("/a").await.text(), "127.0.0.1", "a connection without such a header");
    }
}

#[tokio::test]
async fn unknown_hosts_are_misdirected() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].default = false;
        edge.site[0].hosts = vec!["shop.example".parse().unwrap()];
    })
    .await;
    let url = format!("{}/a", edge.url());
    for host in ["shop.example", "SHOP.example:8080", "shop.example."] {
        assert_eq!(Client::get_with(&url, &[("host", host)]).await.status, 200, "{host}");
    }
    let reply = Client::get_with(&url, &[("host", "other.example")]).await;
    assert_eq!((reply.status.as_u16(), reply.problem_code().as_str()), (421, "misdirected"));
    let absolute = "GET http://shop.example/a HTTP/1.1\r\nHost: other.example\r\n\r\n";
    let text = raw::exchange(edge.url(), absolute.as_bytes(), raw::is_complete_response).await;
    assert_eq!(raw::status(&text), 200, "the target's authority wins (RFC 9112 §3.2.2): {text}");
}

#[tokio::test]
async fn detects_forwarding_loops() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let own = edge.listen.to_string().parse().unwrap();
        edge.peers.insert("origin-1".parse().unwrap(), own);
    })
    .await;
    let reply = edge.get("/a").await;
    assert_eq!((reply.status.as_u16(), reply.problem_code().as_str()), (508, "loop_detected"));
    assert!(edge.process().is_running());
}

#[tokio::test]
async fn forwards_complete_bodies_up_to_the_limit() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", status(201).body("made"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.body_size = meridian_config::units::ByteSize::kib(64);
    })
    .await;
    let url = format!("{}/a", edge.url());
    let reply = Client::request(Method::POST, &url, &[], vec![b'x'; 64 << 10].into()).await;
    assert_eq!((reply.status.as_u16(), reply.text()), (201, "made"));
    assert_eq!(origin.requests("/a")[0].body.len(), 64 << 10);
    let reply = Client::request(Method::PUT, &url, &[], vec![b'x'; (64 << 10) + 1].into()).await;
    assert_eq!((reply.status.as_u16(), reply.problem_code().as_str()), (413, "too_large"));
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn unsafe_methods_are_forwarded_and_never_stored() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::OPTIONS] {
        let path = format!("/{method}");
        let fresh = [("cache-control", "max-age=600"), ("content-location", path.as_str())];
        let done =
            fresh.into_iter().fold(ok("done"), |done, (name, value)| done.header(name, value));
        origin.script(&path, done);
        let url = format!("{}{path}", edge.url());
        for times in 1..=2 {
            let body = format!("{method} {times}");
            let reply = Client::request(method.clone(), &url, &[], body.clone().into()).await;
            assert_eq!((reply.status.as_u16(), reply.text()), (200, "done"), "{method}");
            let reported = reply.cache_status();
            assert!(reported.starts_with("fra-1; fwd=method"), "{method}: {reported}");
            let seen = origin.requests(&path);
            let last = &seen[times - 1];
            assert_eq!(
                (seen.len(), &last.method, &last.body[..]),
                (times, &method, body.as_bytes())
            );
        }
    }
}

#[tokio::test]
async fn get_requests_with_a_body_are_never_stored() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for round in 1..=2 {
        let url = format!("{}/a", edge.url());
        let reply = Client::request(Method::GET, &url, &[], "fat".into()).await;
        assert_eq!(reply.cache_status(), "fra-1; fwd=bypass; fwd-status=200");
        assert_eq!(origin.count("/a"), round);
    }
}

#[tokio::test]
async fn http2_shares_the_port() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let mut edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = Client::http2(edge.url()).await.unwrap();
    assert!(client.get_path("/a").await.cache_status().starts_with("fra-1; fwd=uri-miss"));
    for _ in 0..10 {
        let reply = client.get_path("/a").await;
        assert!(reply.cache_status().starts_with("fra-1; hit"), "{}", reply.cache_status());
        assert_eq!(reply.text(), "a");
    }
    assert_eq!(origin.count("/a"), 1);
    edge.process().signal(Signal::TERM);
    let ended = edge.process().wait().await;
    assert_eq!(ended.status.code(), Some(0), "the open connection ends in good order");
    drop(client);
}

#[tokio::test]
async fn hop_by_hop_fields_select_no_variant() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen| {
        ok(seen.header("accept-language").unwrap_or("any").to_owned())
            .header("cache-control", "max-age=60")
            .header("vary", "accept-language")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let url = format!("{}/a", edge.url());
    // The origin does not see the field, so its answer is not a German variant.
    let hidden = [("accept-language", "de"), ("connection", "accept-language")];
    assert_eq!(Client::get_with(&url, &hidden).await.text(), "any");
    assert_eq!(Client::get_with(&url, &[("accept-language", "de")]).await.text(), "de");
}

#[tokio::test]
async fn joins_http2_cookies() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let mut edge = EdgeProcess::start(&origin, |_| {}).await;
    let mut client = Client::http2(edge.url()).await.unwrap();
    let request = Request::get("/a").header("cookie", "a=1").header("cookie", "b=2");
    client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
    let seen = &origin.requests("/a")[0];
    let cookies: Vec<_> = seen.headers.get_all("cookie").iter().collect();
    assert_eq!(cookies, ["a=1; b=2"], "RFC 9113 §8.2.3");
    edge.process().signal(Signal::TERM);
    edge.process().wait().await; // the client receives GOAWAY and leaves
}

#[tokio::test]
async fn refuses_targets_without_a_path() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let rows = [
        ("GET shop.example HTTP/1.1", 400, "bad_request"),
        ("GET * HTTP/1.1", 400, "bad_request"),
        ("CONNECT shop.example:443 HTTP/1.1", 501, "not_offered"),
    ];
    for (line, status, code) in rows {
        let request = format!("{line}\r\nHost: shop.example\r\n\r\n");
        let text = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
        assert_eq!(raw::status(&text), status, "{line}: {text}");
        assert!(text.contains(&format!("\"code\":\"{code}\"")), "{line}: {text}");
    }
    assert_eq!(origin.count("/"), 0);
}

#[tokio::test]
async fn cuts_uploads_at_the_limit_without_blaming_the_origin() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.body_size = meridian_config::units::ByteSize::kib(64);
    })
    .await;
    let part = format!("8000\r\n{}\r\n", "x".repeat(0x8000));
    let head = "POST /a HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
    let request = format!("{head}{}", part.repeat(3));
    let text = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;
    assert_eq!(raw::status(&text), 413, "{text}");
    assert!(text.contains("\"code\":\"too_large\""), "{text}");
    edge.process().signal(Signal::TERM);
    let ended = edge.process().wait().await;
    assert!(!ended.stderr.contains("started to fail"), "{}", ended.stderr);
}

#[tokio::test]
async fn converts_versions_and_framing_of_answers() {
    keep_origins_on_http1();
    let rows: [(&[u8], u16, &str); 6] = [
        (b"HTTP/1.0 200 OK\r\nContent-Length: 4\r\n\r\nbody", 200, "body"),
        (b"HTTP/1.0 200 OK\r\n\r\nbody", 200, "4\r\nbody"),
        (
            b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n\
              4\r\nbody\r\n0\r\n\r\n",
            200,
            "4\r\nbody", // RFC 9112 §6.3: the length is ignored and removed
        ),
        (b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n", 502, "http_protocol_error"),
        (b"HTTP/1.1 304 Not Modified\r\n\r\n", 502, "http_protocol_error"),
        (b"HTTP/9.9 200 OK\r\n\r\n", 502, "http_protocol_error"),
    ];
    for (answer, status, body) in rows {
        for lifetime in ["", "Cache-Control: max-age=60\r\n"] {
            let shown =
                String::from_utf8_lossy(answer).replacen("\r\n", &format!("\r\n{lifetime}"), 1);
            let answer = shown.clone().into_bytes().leak();
            let unused = ScriptedOrigin::start().await;
            let (address, _serving) = raw::origin(answer).await;
            let edge = EdgeProcess::start(&unused, |edge| {
                let address = address.to_string().parse().unwrap();
                edge.peers.insert("origin-1".parse().unwrap(), address);
            })
            .await;
            let request = b"GET /a HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
            let text = raw::exchange(edge.url(), request, |_| false).await;
            assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{shown}: {text}");
            assert!(text.contains(body), "{shown}: {text}");
        }
    }
}

#[tokio::test]
async fn hosts_outside_the_key_cannot_poison_the_cache() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    for path in ["/links", "/varies"] {
        origin.script_fn(path, move |seen| {
            let reported = seen.header("x-forwarded-host").unwrap_or("nobody").to_owned();
            let vary = if seen.path == "/varies" { "X-Forwarded-Proto" } else { "Accept" };
            ok(reported).header("cache-control", "max-age=60").header("vary", vary)
        });
    }
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let links = format!("{}/links", edge.url());
    assert_eq!(Client::get_with(&links, &[("host", "evil.example")]).await.text(), "nobody");
    let url = "http://shop.example:8080".parse().ok();
    let named = EdgeProcess::start(&origin, |edge| edge.public_url = url).await;
    assert_eq!(
        named.get_with("/links", &[("host", "evil.example")]).await.text(),
        "shop.example:8080"
    );
    for round in 1..=2 {
        edge.get("/varies").await;
        assert_eq!(origin.count("/varies"), round, "what varies by the edge's words is not shared");
    }
}

#[tokio::test]
async fn a_port_cannot_poison_the_cache() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    for path in ["/forged", "/own"] {
        origin.script_fn(path, |seen| {
            ok(seen.header("x-forwarded-host").unwrap().to_owned())
                .header("cache-control", "max-age=60")
        });
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].hosts = vec!["shop.example".parse().unwrap()]
    })
    .await;
    for host in ["shop.example:666", "shop.example"] {
        assert_eq!(edge.get_with("/forged", &[("host", host)]).await.text(), host);
    }
    let own = edge.address().replace("127.0.0.1", "shop.example");
    assert_eq!(edge.get_with("/own", &[("host", &own)]).await.text(), own);
}

#[tokio::test]
async fn refuses_unsupported_methods() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let url = format!("{}/a", edge.url());
    let reply = Client::request(Method::TRACE, &url, &[], "".into()).await;
    assert_eq!((reply.status.as_u16(), reply.problem_code().as_str()), (405, "method_not_allowed"));
    assert!(reply.header("allow").is_some());
    assert_eq!(origin.count("/a"), 0);
}

#[tokio::test]
async fn links_to_the_origin_lead_to_where_the_client_came_in() {
    keep_origins_direct();
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let own = origin.url();
    let elsewhere = [own.replace("http:", "https:"), "http://other.example/a".to_owned()];
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (name, code) in [("location", 302), ("content-location", 200), ("refresh", 200)] {
        let prefix = if name == "refresh" { "0; url=" } else { "" };
        let own = (format!("{own}/login?next=/"), "/login?next=/".to_owned());
        let rows = elsewhere.clone().map(|link| (link.clone(), link)).into_iter().chain([own]);
        for (n, (link, want)) in rows.enumerate() {
            let path = format!("/{name}-{n}");
            let answer = status(code).header(name, &format!("{prefix}{link}"));
            origin.script(&path, answer.header("cache-control", "max-age=60"));
            let want = format!("{prefix}{want}");
            for from in ["fetched", "stored"] {
                let reply = edge.get(&path).await;
                assert_eq!(reply.header(name), Some(&*want), "{from} {path}");
            }
            assert_eq!(origin.count(&path), 1, "{path} is stored");
        }
    }
}

/// As nginx redirects a directory.
#[tokio::test]
async fn links_with_the_clients_host_and_the_origins_port_stay_in_the_cdn() {
    keep_origins_direct();
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let port = origin.address().rsplit_once(':').unwrap().1.to_owned();
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].preserve_host = true).await;
    let rows = [
        (format!("http://shop.example:{port}/dir/"), Some("/dir/")),
        (format!("https://shop.example:{port}/dir/"), None),
        (format!("http://other.example:{port}/dir/"), None),
        ("http://shop.example:1/dir/".to_owned(), None),
        ("http://shop.example/dir/".to_owned(), None),
    ];
    for (n, (link, want)) in rows.iter().enumerate() {
        let path = format!("/{n}");
        let answer = status(301).header("location", link);
        origin.script(&path, answer.header("cache-control", "max-age=60"));
        for from in ["fetched", "stored"] {
            let reply = edge.get_with(&path, &[("host", "shop.example")]).await;
            assert_eq!(reply.header("location"), Some(want.unwrap_or(link)), "{from} {link}");
        }
    }
}

/// As nginx behind `docker run -p 8001:80` redirects a directory.
#[tokio::test]
async fn links_to_an_alias_of_the_origin_stay_in_the_cdn() {
    keep_origins_direct();
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].preserve_host = true;
        edge.site[0].origin_aliases = vec!["http://localhost:80".parse().unwrap()];
    })
    .await;
    let rows = [
        ("http://localhost/docs/", Some("/docs/")),
        ("http://shop.example/docs/", Some("/docs/")),
        ("http://localhost:81/docs/", None),
        ("https://localhost/docs/", None),
        ("http://other.example/docs/", None),
    ];
    for (n, (link, want)) in rows.into_iter().enumerate() {
        let path = format!("/{n}");
        let answer = status(301).header("location", link);
        origin.script(&path, answer.header("cache-control", "max-age=60"));
        for from in ["fetched", "stored"] {
            let reply = edge.get_with(&path, &[("host", "shop.example:8080")]).await;
            assert_eq!(reply.header("location"), Some(want.unwrap_or(link)), "{from} {link}");
        }
    }
}

/// The origin of a redirect that Spring's `ForwardedHeaderFilter` builds: `Forwarded` takes
/// precedence, and a forwarded scheme discards the port of `Host`.
fn find_spring_origin(seen: &ReceivedRequest) -> String {
    let name = seen.header("host").unwrap().split(':').next().unwrap();
    if let Some(forwarded) = seen.header("forwarded") {
        let host = forwarded.split_once("host=").map_or(name, |(_, host)| host.trim_matches('"'));
        return format!("http://{host}");
    }
    let scheme = seen.header("x-forwarded-proto").unwrap();
    let host = seen.header("x-forwarded-host").unwrap_or(name);
    match seen.header("x-forwarded-port") {
        Some(port) => format!("{scheme}://{}:{port}", host.split(':').next().unwrap()),
        None => format!("{scheme}://{host}"),
    }
}

#[tokio::test]
async fn redirects_of_spring_keep_their_port() {
    keep_clients_on_http();
    keep_origins_direct();
    keep_origins_on_http1();
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/", |seen| {
        status(302).header("location", &format!("{}/login", find_spring_origin(seen)))
    });
    // Without `preserve_host`, the origin names itself, and the edge reduces that to a path.
    let rows = [("preserve_host = true", "http://shop.example:8080/login"), ("", "/login")];
    for (setting, want) in rows {
        let [edge, shield] = start_shielded(&origin, setting).await;
        for node in [&edge, &shield] {
            let reply = get(node, "/", &[("host", "shop.example:8080")]).await;
            assert_eq!(reply.header("location"), Some(want), "{setting}");
        }
    }
}

#[tokio::test]
async fn nginx_compresses_for_edges_and_shields() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/", |seen| ok(if seen.header("via").is_none() { "gzip" } else { "plain" }));
    let [edge, shield] = start_shielded(&origin, "").await;
    for node in [&edge, &shield] {
        // The client is a trusted proxy, which may have passed on what its own client sent.
        let claims = [("via", "1.1 outer"), ("forwarded", "for=6.6.6.6;host=evil.example")];
        assert_eq!(get(node, "/", &claims).await.text(), "gzip");
        assert_eq!(origin.requests("/").pop().unwrap().header("forwarded"), None);
    }
}

#[tokio::test]
async fn a_rule_adds_forwarded_and_via() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let rule = r#"[[rule]]
        request_set = ['Forwarded: for=$forwarded_for;proto=$scheme;host="$host"', 'Via: 1.1 cdn']"#;
    let [edge, _shield] = start_shielded(&origin, rule).await;
    for (address, node) in [("192.0.2.7", "192.0.2.7"), ("2001:db8::7", "\"[2001:db8::7]\"")] {
        let path = format!("/{address}");
        let claims = [("x-forwarded-for", address), ("forwarded", "for=6.6.6.6"), ("via", "2 a")];
        get(&edge, &path, &[&claims[..], &[("host", "shop.example:81")]].concat()).await;
        let seen = origin.requests(&path).pop().unwrap();
        let forwarded = format!("for={node};proto=http;host=\"shop.example:81\"");
        for (name, want) in [("forwarded", forwarded.as_str()), ("via", "1.1 cdn")] {
            assert_eq!(Vec::from_iter(seen.headers.get_all(name)), [want]);
        }
    }
}

#[tokio::test]
async fn an_internal_redirect_reaches_only_a_trusted_proxy() {
    let origin = ScriptedOrigin::start().await;
    let file = ok("").header("x-accel-redirect", "/protected/a.pdf");
    origin.script_default(file.header("cache-control", "max-age=60"));
    origin.script("/page", ok("page"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for n in 0..30 {
        let reply = edge.get_with(&format!("/{n}"), &[("x-forwarded-for", "192.0.2.1")]).await;
        assert!(reply.status == 502 && reply.text().contains("keep nginx behind"), "{reply:?}");
        assert!(!format!("{reply:?}").contains("protected"), "{reply:?}");
    }
    assert_eq!(edge.get("/page").await.text(), "page", "the origin has not failed");

    let edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await;
    assert_eq!(edge.get("/0").await.header("x-accel-redirect"), Some("/protected/a.pdf"));
}

#[tokio::test]
async fn an_origin_that_insists_on_its_own_host_sends_no_client_in_a_circle() {
    let origin = ScriptedOrigin::start().await;
    let own = format!("{}/a?b", origin_url(&origin));
    let answer = status(301).header("location", &own).header("cache-control", "max-age=60");
    origin.script("/a?b", answer);
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for from in ["fetched", "stored"] {
        assert_eq!(edge.get("/a?b").await.header("location"), Some(&*own), "{from}");
    }
    // After a form the same page is the next one.
    let url = format!("{}/a?b", edge.url());
    let posted = Client::request(Method::POST, &url, &[], "x".into()).await;
    assert_eq!(posted.header("location"), Some("/a?b"));
}

#[tokio::test]
async fn a_path_of_the_origin_cannot_become_another_host() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        "/a",
        status(302).header("location", &format!("{}//evil.example", origin_url(&origin))),
    );
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    assert_eq!(edge.get("/a").await.header("location"), Some("/.//evil.example"));
}

#[tokio::test]
async fn a_browser_gets_a_page_when_the_origin_is_gone_and_a_program_json() {
    keep_origins_direct();
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let closed = reserve_port();
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.peers.insert(
            "origin-1".parse().unwrap(),
            bound_address(&closed).to_string().parse().unwrap(),
        );
    })
    .await;
    let rows = [
        ("text/html,application/xhtml+xml,*/*;q=0.8", "text/html; charset=utf-8", "not available"),
        ("*/*", "application/problem+json", "\"code\""),
    ];
    for (accept, content_type, part) in rows {
        let reply = Client::get_with(&format!("{}/a", edge.url()), &[("accept", accept)]).await;
        assert_eq!(reply.status, StatusCode::BAD_GATEWAY);
        assert_eq!(reply.header("content-type"), Some(content_type));
        assert!(reply.text().contains(part), "{}", reply.text());
        let cause = reply.header("proxy-status").unwrap();
        assert!(cause.contains("error=connection_refused"), "{cause}");
        let is_technical =
            ["origin", "upstream", "meridian"].iter().any(|it| reply.text().contains(it));
        assert_eq!(is_technical, accept == "*/*", "{}", reply.text());
    }
}
