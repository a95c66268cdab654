//! Purges as plugins send them, at an edge with two sites.

use http::Method;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

use crate::access::fixtures::{OFFICE, PASSWORDS, cacheable, get, rule, site};

const PAGES: [(&str, &str, &str); 4] = [
    ("/", "xkey", "home list"),
    ("/blog/a", "x-cache-tags", "post-1,list"),
    ("/blog/b?p=2", "cache-tags", "node:2 list"),
    ("/shop", "surrogate-key", "shop"),
];

async fn start() -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    for (path, name, tags) in PAGES {
        origin.script(path, cacheable("page").header(name, tags));
    }
    let text = format!(
        "purge_allow = ['10.0.0.0/24']\ntag_headers = ['Cache-Tags']\n{}",
        rule("/staff/*", PASSWORDS)
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&text)(edge);
        edge.site.push(
            toml::from_str("name = 'other'\nhosts = ['other.example']\norigins = ['origin-1']")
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

#[tokio::test]
async fn each_dialect_purges_its_pages_of_its_own_site() {
    let (_origin, edge) = start().await;
    let (all, none) = (PAGES.map(|page| page.0), ("accept", "*/*"));
    assert_eq!(
        [list_misses(&edge, "a.example").await, list_misses(&edge, "other.example").await],
        [all; 2]
    );
    let rows: [(_, _, &[&str], _); 11] = [
        ("PURGE /blog/a", ("x-purge-method", "default"), &["/blog/a"], false),
        ("PURGE /blog/.*", ("x-purge-method", "regex"), &all[1..3], false),
        ("PURGE /.*", ("x-purge-method", "regex"), &all, false),
        ("PURGE /blog/*", none, &all[1..3], false),
        ("PURGE /staff/*", none, &[], false),
        ("PURGE /", ("xkey", "list"), &all[..3], false),
        ("PURGEKEYS /", ("xkey-softpurge", "shop"), &["/shop"], false),
        ("BAN /", ("x-cache-tags", r"(^|,)(post\-1|home)(,|$)"), &all[..2], false),
        ("BAN /", ("cache-tags", "node:2"), &["/blog/b?p=2"], false),
        ("BAN /", ("x-cache-tags", "post"), &all, true),
        ("BAN /", ("x-url", "^/blog/[ab]"), &all[1..3], true),
    ];
    for (line, header, purged, is_widened) in rows {
        let reply = send(&edge, line, &[OFFICE, ("host", "a.example"), header]).await;
        assert_eq!(
            (reply.status.as_u16(), reply.json()["widened"].is_string()),
            (200, is_widened),
            "{line} {header:?}"
        );
        assert_eq!(list_misses(&edge, "a.example").await, purged, "{line} {header:?}");
        assert_eq!(list_misses(&edge, "other.example").await, [""; 0], "{line} {header:?}");
    }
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
