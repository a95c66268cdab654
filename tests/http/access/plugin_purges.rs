//! Purges as plugins send them, at an edge with two sites.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::raw;
use meridian_tests::raw_origin::{RawOrigin, send_and_close, send_and_keep_open};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::access::fixtures::{OFFICE, PASSWORDS, cacheable, get, rule, site};
use crate::access::mismatches::Mismatches;

const PAGES: [(&str, &str, &str); 6] = [
    ("/", "xkey", "home list"),
    ("/blog/a", "x-cache-tags", "post-1,list"),
    ("/blog/b?p=2", "cache-tags", "node:2 config:system.site list"),
    ("/shop", "surrogate-key", "shop size,9"),
    ("/shoe.html", "x-magento-tags", "cat_p_1,cat_c_3"),
    ("/books/1", "cache-tags", "/books/1,/authors/7"),
];
const ALL: &str = "/ /blog/a /blog/b?p=2 /shop /shoe.html /books/1";
const BLOG: &str = "/blog/a /blog/b?p=2";

/// Requests as the source code of their senders writes them, with `;;` between lines, and the pages
/// that they purge. After `widened`, the response says that those are more than was requested.
const DIALECTS: &[(&str, &str, &str)] = &[
    ("Wagtail, Shopware", "PURGE /blog/b?p=2", "/blog/b?p=2"),
    ("MediaWiki", "PURGE http://a.example/blog/a", "/blog/a"),
    ("Proxy Cache Purge, WP Rocket", "PURGE /blog/a;;X-Purge-Method: default", "/blog/a"),
    ("Proxy Cache Purge, WP Rocket", "PURGE /blog/.*;;X-Purge-Method: regex", BLOG),
    ("Proxy Cache Purge, WP Rocket", "PURGE /.*;;X-Purge-Method: regex", ALL),
    ("Nginx Helper", "GET /purge/blog/b?p=2;;User-Agent: WordPress/6.1", "/blog/b?p=2"),
    ("Nginx Helper", "GET /purge/;;User-Agent: WordPress/6.1", "/"),
    ("Nginx Helper", "PURGE /purgeall", ALL),
    ("ngx_cache_purge", "GET /purge/blog/*", BLOG),
    ("ngx_cache_purge", "PURGE /blog/*", BLOG),
    ("ngx_cache_purge", "PURGE /staff/*", ""),
    ("Magento", "PURGE /;;X-Magento-Tags-Pattern: ((^|,)cat_p_1(,|$))", "/shoe.html"),
    (
        "Magento",
        "PURGE /;;X-Magento-Tags-Pattern: ((^|,)cat_p_11(,|$))|((^|,)cat_c_3(,|$))",
        "/shoe.html",
    ),
    ("Magento", "PURGE /;;X-Magento-Tags-Pattern: .*", ALL),
    ("Drupal", "BAN /tags;;Cache-Tags: node:1 node:2", "/blog/b?p=2"),
    ("Drupal", "BAN /;;Cache-Tags: node:1|node:2", "/blog/b?p=2"),
    ("Drupal", "BAN /;;Cache-Tags: (node:1|config:system.site)", "/blog/b?p=2"),
    ("Drupal", "BAN /;;Cache-Tags: node:[0-9]+", "widened"),
    ("Drupal", "BAN /;;Purge-Cache-Tags: node:2", "widened"),
    ("Drupal", "BAN /.*", ALL),
    ("Drupal", "URIBAN /shop", "/shop"),
    ("Shopware 6", "PURGE /;;xkey: list product-1", "/ /blog/a /blog/b?p=2"),
    ("Shopware 5", "BAN /shop;;X-Shopware-Invalidates: a1", "widened"),
    (
        "FOSHttpCache",
        r"BAN /;;X-Host: .*;;X-Url: .*;;X-Content-Type: .*;;X-Cache-Tags: (^|,)(post\-1|home)(,|$)",
        "/ /blog/a",
    ),
    ("FOSHttpCache 1", r"BAN /;;X-Cache-Tags: (post\-1|home)(,.+)?$", "/ /blog/a"),
    ("FOSHttpCache", "BAN /;;X-Cache-Tags: post", "widened"),
    ("FOSHttpCache", "BAN /;;X-Host: ^(a.example)$;;X-Url: ^/blog/;;X-Content-Type: .*", BLOG),
    ("FOSHttpCache", "BAN /;;X-Url: ^/blog/[ab]", "widened /blog/a /blog/b?p=2"),
    ("FOSHttpCache", "PURGEKEYS /;;xkey-softpurge: shop", "/shop"),
    ("FOSHttpCache for nginx", "PURGE /purge/shop", "/shop"),
    ("FOSHttpCache for Symfony", "PURGETAGS /;;X-Cache-Tags: post-1,shop", "/blog/a /shop"),
    ("FOSHttpCache for Symfony", "PURGE /;;Clear-Cache: true", ALL),
    ("FOSHttpCache for Fastly", "PURGE /shop;;Fastly-Soft-Purge: 1;;Fastly-Key: k", "/shop"),
    ("API Platform", r"BAN /;;ApiPlatform-Ban-Regex: (^|\,)/authors/7($|\,)", "/books/1"),
    (
        "API Platform",
        r"BAN /;;ApiPlatform-Ban-Regex: ((^|\,)/books($|\,))|((^|\,)/books/1($|\,))",
        "/books/1",
    ),
    ("eZ Platform", "PURGE /;;key: shop post-1", "/blog/a /shop"),
    ("Varnish Caching", "PURGE /;;X-VC-Purge-Key: secret", "/"),
    ("a VCL of its own", "PURGE /shop;;X-Purge-Key: secret", "/shop"),
    ("a VCL of its own", "PURGE /;;X-Purge-Key: shop", "widened"),
    ("a VCL of its own", "PURGE /;;Surrogate-Key: shop", "/shop"),
    ("a VCL of its own", "PURGE /;;Surrogate-Key: size,9", "/shop"),
    ("a VCL of its own", "PURGE /;;X-Purge-Tags: shop", "widened"),
    ("a VCL of its own", "BAN /ban;;X-Ban-Url: ^/blog/", "widened"),
];

async fn start() -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    for (path, name, tags) in PAGES {
        origin.script(path, cacheable("page").header(name, tags));
    }
    let text = format!(
        "purge_allow = ['10.0.0.0/24']\ntag_headers = ['Cache-Tags', 'X-Magento-Tags']\n\
         preserve_host = true\n{}",
        rule("/staff/*", PASSWORDS)
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&text)(edge);
        edge.site.push(
            toml::from_str(
                "name = 'other'\nhosts = ['other.example', 'www.other.example']\norigins = ['origin-1']\n\
                 preserve_host = true\npurge_allow = ['10.0.0.0/24']",
            )
            .unwrap(),
        );
    })
    .await;
    (origin, edge)
}

async fn send(edge: &EdgeProcess, line: &str, headers: &[(&str, &str)]) -> Reply {
    let (method, target) = line.split_once(' ').unwrap();
    Client::request(
        method.parse::<Method>().unwrap(),
        &format!("{}{target}", edge.url()),
        headers,
        "".into(),
    )
    .await
}

/// The pages of `host` that are no hits. Afterwards all are cached.
async fn list_misses(edge: &EdgeProcess, host: &str) -> Vec<&'static str> {
    let mut misses = Vec::new();
    for (path, ..) in PAGES {
        let reply = get(edge, path, &[("host", host)]).await;
        misses.extend((!reply.cache_status().contains("hit")).then_some(path));
    }
    misses
}

fn format_request(request: &str, host: &str) -> String {
    let request = format!("{request};;Host: {host};;X-Forwarded-For: {};;;;", OFFICE.1);
    request.replacen(";;", " HTTP/1.1\r\n", 1).replace(";;", "\r\n")
}

#[tokio::test]
async fn each_dialect_purges_its_pages_of_its_own_site() {
    let (origin, edge) = start().await;
    for host in ["a.example", "other.example"] {
        assert_eq!(list_misses(&edge, host).await.join(" "), ALL);
    }
    let mut wrong = Mismatches::default();
    for (sender, request, want) in DIALECTS {
        let want = if *want == "widened" { format!("widened {ALL}") } else { (*want).to_owned() };
        let text = format_request(request, "a.example");
        let reply = raw::exchange(edge.url(), text.as_bytes(), raw::is_complete_response).await;
        let mut got = Vec::from_iter(reply.contains(r#""widened":""#).then_some("widened"));
        got.extend(list_misses(&edge, "a.example").await);
        wrong.compare(
            format!("{sender}: {request}"),
            (raw::status(&reply), got.join(" ")),
            (200, want),
        );
        assert_eq!(list_misses(&edge, "other.example").await, [""; 0], "{request}");
    }
    wrong.assert_none();
    let is_page = |path: &str| PAGES.iter().any(|page| page.0.starts_with(path));
    assert!(
        origin.all_requests().iter().all(|seen| seen.method == Method::GET && is_page(&seen.path))
    );
}

#[tokio::test]
async fn a_sender_need_not_read_the_response() {
    let (_origin, edge) = start().await;
    list_misses(&edge, "a.example").await;
    let accepted = r#"edge_requests_total{site="default",cache="purged"}"#;
    for (count, (_, request, _)) in (1..).zip(DIALECTS) {
        let mut stream = TcpStream::connect(edge.address()).unwrap();
        stream.write_all(format_request(request, "a.example").as_bytes()).unwrap();
        drop(stream);
        let is_counted = async || (edge.metric(accepted).await >= f64::from(count)).then_some(());
        eventually(request, WAIT_TIMEOUT, is_counted).await;
    }
    assert_eq!(list_misses(&edge, "a.example").await.join(" "), ALL);
}

#[tokio::test]
async fn a_relayed_purge_outlasts_a_stalled_or_unavailable_replica() {
    let respond =
        |status| send_and_close(format!("HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n"));
    let receipt =
        r#"{"id":"p","position":"01","replayed":false,"edges":{"total":1,"acked":1,"pending":[]}}"#;
    let accept = format!("HTTP/1.1 202 \r\nContent-Length: {}\r\n\r\n{receipt}", receipt.len());
    let attempts = AtomicUsize::new(0);
    let replica = RawOrigin::start(move |request| {
        if !request.target().starts_with("/v1/purges") {
            return respond(503);
        }
        match attempts.fetch_add(1, Ordering::Relaxed) {
            0 => send_and_keep_open(""),
            1 => send_and_close(""),
            2 => respond(503),
            3 | 4 => send_and_close(accept.clone()), // the purge, and the wait for edges
            _ => respond(400),
        }
    })
    .await;
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let token = home.path().join("token");
    std::fs::write(&token, "0123456789abcdef").unwrap();
    let edge = EdgeProcess::start(&origin, |edge| {
        site("purge_allow = ['10.0.0.0/24']")(edge);
        edge.peers.insert("replica".parse().unwrap(), replica.address().parse().unwrap());
        let control =
            format!("replicas = ['replica']\nready_after = '100ms'\ntoken_file = {token:?}");
        edge.control = Some(toml::from_str(&control).unwrap());
    })
    .await;

    let request = format_request("PURGE /a", "a.example");
    TcpStream::connect(edge.address()).unwrap().write_all(request.as_bytes()).unwrap();
    let accepted = r#"edge_requests_total{site="default",cache="purged"}"#;
    let is_accepted = async || (edge.metric(accepted).await >= 1.0).then_some(());
    eventually("the purge is accepted", WAIT_TIMEOUT, is_accepted).await;
    // A rejection is final.
    assert_eq!(send(&edge, "PURGE /a", &[OFFICE]).await.status, 503);
    let relayed = replica.requests_for("/v1/purges");
    let keys: Vec<_> = relayed.iter().map(|sent| sent.header_values("idempotency-key")).collect();
    assert_eq!(keys.len(), 6, "{relayed:?}");
    assert!(keys[..5].iter().all(|key| *key == keys[0]) && keys[5] != keys[0], "{keys:?}");
}

#[tokio::test]
async fn a_url_is_purged_at_the_host_and_port_that_visitors_use() {
    let (_origin, edge) = start().await;
    let with_port = edge.address().replace("127.0.0.1", "other.example");
    for (visited, sent) in [
        ("a.example", "varnish:6081"),
        ("other.example", "other.example:6081"),
        (with_port.as_str(), "other.example"),
    ] {
        list_misses(&edge, visited).await;
        assert_eq!(send(&edge, "PURGE /shop", &[OFFICE, ("host", sent)]).await.status, 200);
        assert_eq!(list_misses(&edge, visited).await, ["/shop"], "{sent}");
    }
}

#[tokio::test]
async fn a_pattern_in_x_host_purges_its_hosts_or_is_refused() {
    let (_origin, edge) = start().await;
    list_misses(&edge, "other.example").await;
    let mut wrong = Mismatches::default();
    for (host, pattern, status) in [
        ("www.other.example", ".*", 200),
        ("www.other.example", r"^(www\.)?other\.example$", 200),
        ("www.other.example", r"^(other|www\.other)\.example$", 200),
        ("www.other.example", r"^(other\.example|www\.other\.example)$", 200),
        ("127.0.0.1", r"^(www\.)?other\.example$", 400),
        ("127.0.0.1", r"^(www\.)?other\.example:8080$", 400),
        ("a.example", r"^(other|a)\.example$", 400),
        ("a.example", "[o]ther.example", 400),
        ("a.example", r"\.example$", 400),
        ("a.example", "(?!a)", 400),
    ] {
        let reply =
            send(&edge, "PURGE /shop", &[OFFICE, ("host", host), ("x-host", pattern)]).await;
        wrong.compare(
            format!("{pattern} at {host}"),
            (reply.status.as_u16(), list_misses(&edge, "other.example").await),
            (status, Vec::from_iter((status == 200).then_some("/shop"))),
        );
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_url_keeps_a_host_whose_site_may_be_restored() {
    let (_origin, edge) = start().await;
    let reply = send(&edge, "PURGE /shop", &[OFFICE, ("host", "a.example:6081")]).await;
    let want = json!([{"url": "http://a.example/shop"}, {"url": "/shop"}]);
    assert_eq!(reply.json()["selectors"], want);
}

#[tokio::test]
async fn a_purge_link_is_a_page_for_strangers_and_browsers() {
    let (origin, edge) = start().await;
    origin.script("/purge/shop", cacheable("a page"));
    list_misses(&edge, "a.example").await;
    for headers in
        [&[("x-forwarded-for", "10.0.1.1")][..], &[OFFICE, ("user-agent", "Mozilla/5.0")]]
    {
        assert_eq!(get(&edge, "/purge/shop", headers).await.text(), "a page");
    }
    assert_eq!(list_misses(&edge, "a.example").await, [""; 0]);
}

#[tokio::test]
async fn strangers_and_other_sites_are_refused() {
    let (origin, edge) = start().await;
    list_misses(&edge, "a.example").await;
    for sender in ["10.0.1.1", "10.0.0.1, 192.0.2.1"] {
        assert_eq!(send(&edge, "PURGE /*", &[("x-forwarded-for", sender)]).await.status, 403);
    }
    assert_eq!(
        send(&edge, "BAN /", &[OFFICE, ("x-host", r"^(other\.example)$")]).await.status,
        400
    );
    assert_eq!(list_misses(&edge, "a.example").await, [""; 0]);
    assert_eq!(origin.all_requests().len(), PAGES.len());
}

#[tokio::test]
async fn a_proxy_on_an_allowed_machine_opens_nothing() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].purge_allow = vec!["127.0.0.1".parse().unwrap()].into()
    })
    .await;
    assert_eq!(send(&edge, "PURGE /", &[]).await.status, 200);
    assert_eq!(send(&edge, "PURGE /", &[("x-forwarded-for", "192.0.2.1")]).await.status, 403);
}
