//! A function shares a page no more widely than the edge would, and no longer.

use std::sync::atomic::{AtomicU32, Ordering};

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use serde_json::json;

use crate::access::fixtures::{
    OFFICE, PASSWORDS, cacheable, echo_header, function, get, rule, site, start_shielded,
};
use crate::access::mismatches::Mismatches;

const ANNA: (&str, &str) = ("cookie", "session=anna");
const BERT: (&str, &str) = ("cookie", "session=bert");
const TTL: (&str, &str) = ("cache-control", "public, max-age=600");

/// Fetches its path without a prefix, which selects the key of its copy.
const COPY: &str = "
    const [, way, path] = /^(.client|.source|.text|.uncached|)(.*)/.exec(url.pathname);
    const source = new Request(new URL(path, url), request);
    const key = { '/source': source, '/text': url.href }[way] ?? request;
    const cached = await caches.default.match(key);
    if (cached) return cached;
    const response = await fetch(source, way === '/uncached' ? { cache: 'no-store' } : {});
    if (response.ok) await caches.default.put(key, response.clone());
    return response;";
const WAYS: [&str; 5] = ["", "/client", "/source", "/text", "/uncached"];

#[tokio::test]
async fn an_entry_keeps_clients_apart_like_its_source() {
    let unless_office = format!("unless.network = ['10.0.0.0/8']\n{PASSWORDS}");
    let rows: [(&str, &[(&str, &str)]); 14] = [
        ("browser_ttl = '5m'", &[]),
        ("browser_ttl = '5m'", &[("etag", "\"1\"")]),
        ("response_remove = ['Vary']", &[TTL, ("vary", "cookie")]),
        ("response_set = ['Vary: Origin']", &[TTL, ("vary", "cookie")]),
        ("response_remove = ['Set-Cookie']", &[TTL, ("set-cookie", "a=1")]),
        ("response_set = ['Cache-Control: max-age=60']", &[("cache-control", "private")]),
        ("browser_ttl = '5m'", &[TTL, ("surrogate-control", "no-store")]),
        ("request_set = ['X-Ip: $client_ip']", &[TTL, ("vary", "x-ip")]),
        ("request_set = ['X-Ip: $client_ip']\nkey_headers = ['X-Ip']", &[TTL]),
        ("bypass = true", &[TTL]),
        ("ttl = '0s'", &[TTL]),
        ("key_cookies = ['session']", &[TTL]),
        (&unless_office, &[TTL]),
        ("unless.cookie = ['session=anna']\nrespond.status = 403", &[TTL]),
    ];
    let origin = ScriptedOrigin::start().await;
    let (_file, mut text) = function(COPY);
    for (index, (setting, headers)) in rows.into_iter().enumerate() {
        let path = format!("/page{index}");
        text += &rule(&path, setting);
        origin.script_fn(&path, move |seen| {
            let page = ok(seen.header("cookie").unwrap_or_default().to_owned());
            headers.iter().fold(page, |page, (name, value)| page.header(name, value))
        });
    }
    origin.script("/public", ok("public").header(TTL.0, TTL.1));
    text.insert_str(0, "store_with_cookies = true\n");
    let [edge, _shield] = start_shielded(&origin, &text).await;
    let mut wrong = Mismatches::default();
    for way in WAYS {
        for (index, row) in rows.iter().enumerate() {
            let path = format!("{way}/page{index}");
            // The second fetch may be a hit.
            for _ in 0..2 {
                assert_eq!(get(&edge, &path, &[ANNA, OFFICE]).await.text(), ANNA.1, "{path}");
            }
            let is_shared = get(&edge, &path, &[BERT]).await.text() == ANNA.1;
            wrong.compare(format!("{way} {row:?}"), is_shared, false);
        }
        let path = format!("{way}/public");
        get(&edge, &path, &[ANNA]).await;
        let reply = get(&edge, &path, &[BERT]).await;
        wrong.compare(&path, reply.cache_status().contains("cache-api"), true);
    }
    // Under its own URL, an entry has the variants, keys and guards of its source.
    for path in ["/page2", "/page8", "/page11", "/page12", "/page13"] {
        let reply = get(&edge, path, &[ANNA, OFFICE]).await;
        wrong.compare(path, reply.cache_status().contains("cache-api"), true);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_fetch_with_the_clients_headers_is_like_a_rewrite() {
    let origin = ScriptedOrigin::start().await;
    let (_file, mut text) = function(
        "await (await fetch(new URL('/layout' + url.pathname, url))).text();
         return fetch(new Request(new URL('/v2' + url.pathname, url), request));",
    );
    let rows = [("/a", "bypass = true"), ("/b", "key_cookies = ['session']"), ("/c", "ttl = '0s'")];
    text.extend(rows.map(|(path, setting)| rule(path, setting)));
    origin.script_default(cacheable("layout"));
    let [edge, _shield] = start_shielded(&origin, &text).await;
    for (path, setting) in rows {
        echo_header(&origin, &format!("/v2{path}"), "cookie");
        for user in [ANNA, BERT] {
            assert_eq!(get(&edge, path, &[user]).await.text(), user.1, "{setting}");
        }
        assert_eq!(origin.count(&format!("/layout{path}")), 1, "{setting}");
    }
}

#[tokio::test]
async fn a_stale_hit_at_the_shield_becomes_no_entry() {
    let origin = ScriptedOrigin::start().await;
    let page = ok("old").header("cache-control", "max-age=600, stale-while-revalidate=6000");
    origin.script("/page", page.header("age", "700"));
    let (_file, text) = function(COPY);
    let [edge, shield] = start_shielded(&origin, &text).await;
    shield.get("/page").await;
    edge.get("/page").await;
    let reply = edge.get("/page").await;
    assert!(!reply.cache_status().contains("cache-api"), "{reply:?}");
}

#[tokio::test]
async fn purges_reach_what_was_fetched_from_another_host_or_past_the_cache() {
    static SENT: AtomicU32 = AtomicU32::new(0);
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/page", |_| {
        cacheable(SENT.fetch_add(1, Ordering::Relaxed).to_string()).header("cache-tag", "page")
    });
    let (_file, table) = function(
        "const key = `${url.origin}/key${url.pathname}`;
         const cached = await caches.default.match(key);
         if (cached) return cached;
         const host = { '/site': 'a.test', '/uncached': 'f.test' }[url.pathname] ?? 'www.f.test';
         const cache = url.pathname === '/uncached' ? 'no-store' : 'default';
         const response = await fetch(`http://${host}/page`, { cache });
         await caches.default.put(key, response.clone());
         return response;",
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&format!("hosts = ['f.test', 'www.f.test']\npreserve_host = true\n{table}"))(edge);
        edge.site.push(
            toml::from_str("name = 'a'\nhosts = ['a.test']\norigins = ['origin-1']").unwrap(),
        );
    })
    .await;
    let purges = format!("{}/v1/purges", edge.admin());
    let mut wrong = Mismatches::default();
    for (path, order) in [
        ("/site", json!({"tag": "page", "site": "a"})),
        ("/host", json!({"url": "http://f.test/host"})),
        ("/page", json!({"url": "http://f.test/page"})),
        ("/uncached", json!({"url": "http://f.test/uncached"})),
    ] {
        let read = async || get(&edge, path, &[("host", "f.test")]).await.text().to_owned();
        let before = read().await;
        assert_eq!(read().await, before, "{path}");
        let reply = Client::request(Method::POST, &purges, &[], order.to_string().into()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        wrong.compare(&order, read().await != before, true);
    }
    wrong.assert_none();
}
