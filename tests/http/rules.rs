//! Site rules, as seen by clients and the origin.

mod actions;
mod conditions;
mod headers;
mod ip_cors_and_error_pages;
mod origin_links;
mod rate_limits;
mod redirects_and_rewrites;

use meridian_config::edge::{Edge, Site};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::variant::keep_clients_on_http;
use serde_json::Value;

/// Sets rules of the default site, as TOML after `[[rule]]`.
pub(crate) fn rules(text: &str) -> impl Fn(&mut Edge) + use<> {
    // As part of a site, which completes its rules when it is read.
    let site: Site = toml::from_str(&format!("name = 's'\norigins = []\n{text}")).unwrap();
    move |edge| edge.site[0].rule.clone_from(&site.rule)
}

async fn explained(edge: &EdgeProcess, url: &str, header: &str) -> Value {
    Client::get(&format!("{}/v1/explain?url={url}&header={header}", edge.admin())).await.json()
}

#[tokio::test]
async fn rules_override_lifetimes_but_not_prohibitions() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'page'\nwhen = { path = ['/page*'] }\nttl = '1h'\n\
                [[rule]]\nname = 'force'\nwhen = { path = ['/page-force*'] }\n\
                ttl = '2h'\noverride_no_store = true";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let rows = [
        ("/other", "max-age=60", Some(60)),
        ("/page", "max-age=60", Some(3_600)),
        ("/%70age", "max-age=60", Some(3_600)), // paths are normalised
        ("/page-2", "max-age=0, s-maxage=1", Some(3_600)),
        ("/page-3", "no-store", None),
        ("/page-4", "private", None),
        ("/page-force", "no-store", Some(7_200)),
        ("/page-force-2", "private, max-age=0", Some(7_200)),
    ];
    for (path, cache_control, want) in rows {
        origin.script(path, ok(path).header("cache-control", cache_control));
        edge.get(path).await;
        let second = edge.get(path).await;
        let ttl = second.cache_status().rsplit_once("hit; ttl=").map(|(_, ttl)| ttl);
        let near = |ttl: i64, want: i64| (want - 10..=want).contains(&ttl);
        let ttl = ttl.map(|ttl| ttl.parse::<i64>().unwrap());
        let fits = match (ttl, want) {
            (Some(ttl), Some(want)) => near(ttl, want),
            (ttl, want) => ttl == want,
        };
        assert!(fits, "{path}: {}", second.cache_status());
        assert_eq!(second.header("cache-control"), Some(cache_control), "clients: unchanged");
    }
}

#[tokio::test]
async fn rules_can_store_errors() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'all'\nttl = '1h'\n\
                [[rule]]\nname = 'missing'\nwhen = { status = ['404'] }\nttl = '9s'\n\
                [[rule]]\nname = 'never'\nbypass = true\n\
                when = { response_header = [{ name = 'x-kind', equals = 'once' }] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    origin.script("/403", status(403).body("x"));
    origin.script("/once", ok("x").header("x-kind", "once").header("cache-control", "max-age=60"));
    for (path, is_hit) in [("/missing", true), ("/403", false), ("/once", false)] {
        let first = edge.get(path).await;
        assert_eq!(edge.get(path).await.is_hit(), is_hit, "{path}: {}", first.cache_status());
    }
    let reported = explained(&edge, "/missing", "a:b").await;
    assert_eq!(reported["stored"][0]["lifetime_seconds"], 9, "{reported:#}");
    assert_eq!(reported["stored"][0]["lifetime_from"], "rule");
    assert_eq!(reported["stored"][0]["rules"]["names"], serde_json::json!(["all", "missing"]));
    assert_eq!(reported["stored"][0]["rules"]["current"], true);
}

#[tokio::test]
async fn bypass_ignores_the_store_and_the_last_rule_wins() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'session'\nbypass = true\n\
                when = { header = [{ name = 'cookie', matches = '*session=*' }] }\n\
                [[rule]]\nname = 'css'\nbypass = false\nwhen = { path = ['*.css'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let session = [("cookie", "a=b; session=1")];
    for path in ["/a", "/a.css"] {
        origin.script(path, ok(path).header("cache-control", "max-age=60"));
        edge.get(path).await;
    }
    let url = edge.url().to_owned();
    let passed = Client::get_with(&format!("{url}/a"), &session).await;
    assert_eq!(passed.cache_status(), "fra-1; fwd=bypass; fwd-status=200; detail=rule");
    assert!(Client::get_with(&format!("{url}/a.css"), &session).await.is_hit());
    assert!(edge.get("/a").await.is_hit(), "what is stored stays for others");
    let reported = explained(&edge, "/a", "Cookie:%20session=1").await;
    assert_eq!(reported["next"]["fwd"], "bypass", "{reported:#}");
    assert_eq!(reported["rules"][0]["name"], "session");
    let only = [("cookie", "session=1"), ("cache-control", "only-if-cached")];
    assert_eq!(Client::get_with(&format!("{url}/a"), &only).await.status, 504);
}

#[tokio::test]
async fn set_cookie_is_stripped_stored_or_passed() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'strip'\nwhen = { path = ['/strip'] }\nset_cookie = 'strip'\n\
                [[rule]]\nname = 'store'\nwhen = { path = ['/store'] }\nset_cookie = 'store'";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let rows = [("/strip", true, None), ("/store", true, Some("a=b")), ("/p", false, Some("a=b"))];
    for (path, is_hit, cookie) in rows {
        let answer = ok("a").header("cache-control", "max-age=60").header("set-cookie", "a=b");
        origin.script(path, answer);
        let first = edge.get(path).await;
        let second = edge.get(path).await;
        assert_eq!(second.is_hit(), is_hit, "{path}");
        for reply in [first, second] {
            assert_eq!(reply.header("set-cookie"), cookie, "{path}");
        }
    }
}

#[tokio::test]
async fn rules_add_to_the_key_and_change_its_query() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'img'\nquery = { keep = ['w'] }\nkey_cookies = ['lang']\n\
                key_headers = ['X-Device']\nwhen = { path = ['/img/*'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    for path in ["/img/a?w=1", "/img/a?w=2", "/b?x=1", "/b?x=2"] {
        origin.script(path, ok(path).header("cache-control", "public, max-age=60"));
    }
    let first = |path: &str| edge.url().to_owned() + path;
    type Row = (&'static str, &'static [(&'static str, &'static str)], bool);
    let rows: [Row; 9] = [
        ("/img/a?w=1&x=1", &[], false),
        ("/img/a?w=1&x=2", &[], true),
        ("/img/a?w=2", &[], false),
        ("/img/a?w=1&x=1", &[("cookie", "lang=de; z=1")], false),
        ("/img/a?w=1&x=1", &[("cookie", "z=2; lang=de")], true),
        ("/img/a?w=1&x=1", &[("x-device", "phone")], false),
        ("/b?x=1", &[("x-device", "phone")], false),
        ("/b?x=1", &[("x-device", "tv")], true),
        ("/b?x=2", &[], false),
    ];
    for (path, fields, is_hit) in rows {
        let reply = Client::get_with(&first(path), fields).await;
        assert_eq!(reply.is_hit(), is_hit, "{path} {fields:?}: {}", reply.cache_status());
    }
}

#[tokio::test]
async fn cache_status_can_be_hidden_or_show_the_key() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let answer = ok("a").header("cache-control", "max-age=60").header("cache-status", "up; hit");
    origin.script("/a?x=1", answer);
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].cache_status_key = true).await;
    edge.get("/a?x=1").await;
    let reply = edge.get("/a?x=1").await;
    let members: Vec<_> = reply.headers.get_all("cache-status").iter().collect();
    assert_eq!(members[0], "up; hit", "the origin's member comes first");
    let own = members[1].to_str().unwrap();
    assert!(own.starts_with("fra-1; hit; ttl="), "{own}");
    assert!(own.ends_with("; key=\"default http  /a?x=1\""), "{own}");

    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].cache_status = false).await;
    for _ in 0..2 {
        assert_eq!(edge.get("/a?x=1").await.header("cache-status"), None);
    }
}
