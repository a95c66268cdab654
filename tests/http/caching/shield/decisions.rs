//! What one edge has decided is not decided again, from changed input, after a hop.

use http::Method;
use meridian_config::edge::{Edge, RangeFill};
use meridian_tests::client::Client;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::caching::shield::{SECRET, ask, node, tiers};
use crate::control_plane::mock_replica::Replica;

const ANNA: (&str, &str) = ("cookie", "session=anna");

fn add_rule(edge: &mut Edge, keys: &str) {
    edge.site[0].rule.push(toml::from_str(&format!("name = 'rule'\n{keys}")).unwrap());
}

fn greet(seen: &ReceivedRequest) -> Script {
    ok(seen.header("cookie").unwrap_or("stranger").to_owned())
}

#[tokio::test]
async fn a_rule_that_edits_vary_shares_no_users_page() {
    let tiers = tiers(|edge| add_rule(edge, "response_set = ['Vary: Accept-Encoding']")).await;
    for path in ["/miss", "/hit"] {
        tiers.origin.script_fn(path, |seen| {
            greet(seen).header("cache-control", "max-age=600").header("vary", "Cookie")
        });
    }
    ask(&tiers.shield, "/hit", &[ANNA]).await;
    for path in ["/miss", "/hit"] {
        assert_eq!(ask(&tiers.child, path, &[ANNA]).await.text(), ANNA.1);
        let reply = tiers.child.get(path).await;
        assert_eq!((reply.text(), reply.header("vary")), ("stranger", Some("Accept-Encoding")));
        assert!(tiers.child.get(path).await.cache_statuses().contains("fra-1; hit"));
    }
}

#[tokio::test]
async fn a_shield_that_passes_its_cache_still_sends_default_host() {
    let tiers =
        tiers(|edge| edge.site[0].default_host = Some("www.test:8000".parse().unwrap())).await;
    let foreign = ("host", "other.test");
    for path in ["/mixed", "/behind"] {
        tiers.origin.script_fn(path, |seen| {
            let caching = if seen.header("cookie").is_some() { "private" } else { "max-age=0" };
            let page = ok(seen.header("host").unwrap().to_owned());
            page.header("cache-control", caching).header("etag", "\"1\"")
        });
    }
    tiers.child.get("/mixed").await;
    ask(&tiers.shield, "/mixed", &[ANNA]).await;
    assert_eq!(ask(&tiers.child, "/mixed", &[foreign]).await.text(), "www.test:8000");
    let revalidation = tiers.origin.requests("/mixed").pop().unwrap();
    assert_eq!(revalidation.header("if-none-match"), Some("\"1\""));

    tiers.below.purged("p", r#"{"tag":"red"}"#, false).await;
    assert_eq!(ask(&tiers.child, "/behind", &[foreign]).await.text(), "www.test:8000");

    let url = format!("{}/mixed", tiers.child.url());
    let posted = Client::request(Method::POST, &url, &[foreign], "".into()).await;
    assert_eq!(posted.text(), "other.test", "an unshared request keeps its host");
}

#[tokio::test]
async fn a_304_for_one_user_at_the_shield_is_not_cached_by_the_child() {
    let tiers = tiers(|_| {}).await;
    tiers.origin.script_fn("/a", |seen| {
        let script = match seen.header("cookie") {
            Some(_) => status(304).header("x-token", "anna"),
            None => ok("page").header("cache-control", "max-age=600").header("age", "600"),
        };
        script.header("etag", "\"1\"")
    });
    tiers.shield.get("/a").await;
    assert_eq!(ask(&tiers.child, "/a", &[ANNA]).await.header("x-token"), Some("anna"));
    assert_eq!(tiers.child.get("/a").await.header("x-token"), None);
}

#[tokio::test]
async fn a_304_with_a_shorter_vary_shares_no_users_page() {
    let tiers = tiers(|_| {}).await;
    for (edge, path) in [(&tiers.shield, "/direct"), (&tiers.child, "/shielded")] {
        tiers.origin.script_fn(path, |seen| {
            let script = match seen.header("if-none-match") {
                Some(_) => status(304).header("vary", "Accept-Language"),
                None => greet(seen).header("vary", "Accept-Language, Cookie").header("age", "600"),
            };
            script.header("cache-control", "max-age=600").header("etag", "\"1\"")
        });
        for _ in 0..3 {
            assert_eq!(ask(edge, path, &[ANNA]).await.text(), ANNA.1);
        }
        assert_eq!(tiers.origin.count(path), 2, "the 304 has refreshed her page");
        assert_eq!(edge.get(path).await.text(), "stranger");
    }
}

#[tokio::test]
async fn purges_find_tags_and_groups_that_a_rule_removes() {
    let disks = tempfile::tempdir().unwrap();
    let mut tiers = tiers(|edge| {
        let folder = disks.path().join(edge.name.as_str());
        edge.disk = Some(toml::from_str(&format!("folder = {folder:?}\ncapacity = '1GiB'")).unwrap());
        edge.site[0].tag_headers = vec!["X-Drupal-Cache-Tags".parse().unwrap()];
        add_rule(edge, "response_remove = ['X-*', 'xkey', 'Cache-Groups']\nresponse_set = ['X-Cache-Tags: all']");
    })
    .await;
    let names = ["x-drupal-cache-tags", "xkey", "surrogate-key", "cache-groups", "x-untagged"];
    let publish = |origin: &ScriptedOrigin, version: &'static str| {
        for name in names {
            let value = if name == "cache-groups" { "\"red\"" } else { "red" };
            origin.script(
                &format!("/{name}"),
                ok(version).header("cache-control", "max-age=600").header(name, value),
            );
        }
    };
    publish(&tiers.origin, "old");
    for name in names {
        assert_eq!(tiers.child.get(&format!("/{name}")).await.header(name), None);
    }
    publish(&tiers.origin, "new");
    tiers.shield.restart(Signal::TERM).await; // its tags now come from the disk
    for replica in [&tiers.above, &tiers.below] {
        replica.purged("p", r#"{"tag":"red"}"#, false).await;
    }
    tiers.origin.script("/edit", status(204).header("cache-group-invalidation", "\"red\""));
    Client::request(Method::POST, &format!("{}/edit", tiers.child.url()), &[], "".into()).await;
    for name in names {
        let expected = if name == "x-untagged" { "old" } else { "new" };
        for edge in [&tiers.shield, &tiers.child] {
            assert_eq!(
                edge.get(&format!("/{name}")).await.text(),
                expected,
                "{name} at {}",
                edge.url()
            );
        }
    }
    for replica in [&tiers.above, &tiers.below] {
        replica.purged("q", r#"{"tag":"all"}"#, false).await;
    }
    assert_eq!(tiers.child.get("/x-untagged").await.text(), "new", "a rule's own tag works");
}

#[tokio::test]
async fn a_post_through_a_shield_invalidates_a_location_with_the_origins_host() {
    let tiers = tiers(|_| {}).await;
    tiers.origin.script("/page", ok("old").header("cache-control", "max-age=600"));
    tiers.child.get("/page").await;
    tiers.origin.script("/page", ok("new"));
    tiers.origin.script_fn("/edit", |seen| {
        let [scheme, host] = ["x-forwarded-proto", "host"].map(|name| seen.header(name).unwrap());
        status(303).header("location", &format!("{scheme}://{host}/page"))
    });
    Client::request(Method::POST, &format!("{}/edit", tiers.child.url()), &[], "".into()).await;
    assert_eq!(tiers.child.get("/page").await.text(), "new");
}

#[tokio::test]
async fn the_response_of_a_parent_without_guest_checks_is_not_used() {
    let origin = ScriptedOrigin::start().await;
    let parent = ScriptedOrigin::start().await;
    for (path, name) in [("/old", "x-other"), ("/new", "meridian-guest-checked")] {
        parent.script_fn(path, move |seen| {
            let page = ok("page").header("cache-control", "max-age=600").header(name, "yes");
            let page = page.header("meridian-verdict", "shared");
            let cursor = seen.header("meridian-need-cursor").unwrap_or("c0");
            page.header("meridian-node", "iad-1").header("meridian-fill-cursor", cursor)
        });
    }
    let replica = Replica::start().await;
    let home = tempfile::tempdir().unwrap();
    let tolerate_lag = |edge: &mut Edge| edge.site[0].max_control_lag = "1h".parse().unwrap();
    let child = node(&origin, &replica, &home, Some(&parent.address()), &tolerate_lag).await;
    origin.script("/old", ok("from the origin"));
    for (path, want) in [("/new", "page"), ("/new", "page"), ("/old", "from the origin")] {
        assert_eq!(child.get(path).await.text(), want);
    }
    assert_eq!([parent.count("/old"), parent.count("/new")], [1, 1]);
    let status = Client::get(&format!("{}/v1/status", child.admin())).await;
    assert!(status.text().contains("older than 0.8.0"), "{status:?}");
}

#[tokio::test]
async fn response_rules_do_not_apply_to_the_shields_own_error() {
    let tiers = tiers(|edge| add_rule(edge, "response_set = ['Cache-Control: max-age=30']")).await;
    for (edge, path) in [(&tiers.shield, "/direct"), (&tiers.child, "/shielded")] {
        tiers.origin.script(path, status(304)); // invalid without a condition
        let reply = edge.get(path).await;
        assert_eq!((reply.status.as_u16(), reply.header("cache-control")), (502, Some("no-store")));
    }
}

#[tokio::test]
async fn a_front_door_does_not_vouch_for_a_clients_country() {
    let tiers = tiers(|edge| {
        edge.geoip = toml::from_str("header = 'x-country'").unwrap();
        edge.accept.trusted_proxies = serde_json::from_str(r#"["10.0.0.0/8"]"#).unwrap();
        add_rule(edge, "networks.allow_countries = ['DE']");
    })
    .await;
    tiers.origin.script("/a", ok("page"));
    let mut headers =
        vec![("meridian-secret", SECRET), ("x-forwarded-for", "192.0.2.7"), ("x-country", "DE")];
    assert_eq!(ask(&tiers.child, "/a", &headers).await.status, 403);
    headers.push(("meridian-trusted-proxy", "yes"));
    assert_eq!(ask(&tiers.child, "/a", &headers).await.status, 200);
}

#[tokio::test]
async fn an_expired_part_adds_no_origin_request_to_a_full_get() {
    let tiers = tiers(|edge| edge.site[0].range_fill = Some(RangeFill::Pass)).await;
    tiers.origin.script_fn("/a", |seen| {
        let script = match (seen.header("if-none-match"), seen.header("range")) {
            (Some(_), _) => status(304),
            (None, Some(_)) => status(206).header("content-range", "bytes 0-1/4").body("pa"),
            (None, None) => ok("page"),
        };
        script.header("etag", "\"1\"").header("cache-control", "max-age=0")
    });
    assert_eq!(ask(&tiers.child, "/a", &[("range", "bytes=0-1")]).await.text(), "pa");
    assert_eq!(tiers.child.get("/a").await.text(), "page");
    assert_eq!(tiers.origin.count("/a"), 2);
}

#[tokio::test]
async fn a_shield_confirms_no_users_page_by_a_common_validator() {
    let tiers = tiers(|_| {}).await;
    let validators = [("etag", "W/\"7\""), ("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT")];
    let strict = "max-age=0, must-revalidate";
    let policies = [("no-cache", "no-cache"), (strict, strict), ("no-cache", "max-age=600")];
    for (name, value) in validators {
        for (row, (personal, public)) in policies.into_iter().enumerate() {
            let path = format!("/{name}/{row}");
            tiers.origin.script_fn(&path, move |seen| {
                let policy = if seen.header("cookie").is_some() { personal } else { public };
                greet(seen).header("cache-control", policy).header(name, value)
            });
            for user in [ANNA, ("cookie", "session=ben")] {
                assert_eq!(ask(&tiers.child, &path, &[user]).await.text(), user.1, "{path}");
            }
            assert_eq!(tiers.child.get(&path).await.text(), "stranger", "{path}");
        }
    }
}

#[tokio::test]
async fn a_users_page_without_a_ttl_is_never_served_stale() {
    let rows = [
        ("cache-control", "max-age=0"),
        ("expires", "0"),
        ("cache-control", "public, max-age=0"),
        ("cache-control", "max-age=0, stale-if-error=600"),
        ("cache-control", "max-age=0, stale-while-revalidate=600"),
    ];
    for rule in [
        "stale_if_error = '1h'",
        "stale_while_revalidate = '1h'",
        "ttl = '0s'\nstale_while_revalidate = '1h'",
    ] {
        let tiers = tiers(|edge| add_rule(edge, rule)).await;
        for (row, (name, value)) in rows.into_iter().enumerate() {
            let path = format!("/{row}");
            tiers.origin.script_fn(&path, move |seen| greet(seen).header(name, value));
            assert_eq!(ask(&tiers.child, &path, &[ANNA]).await.text(), ANNA.1);
            tiers.origin.script(&path, status(500));
        }
        for (row, (_, value)) in rows.into_iter().enumerate() {
            let reply = tiers.child.get(&format!("/{row}")).await;
            assert_eq!(reply.status, 500, "{value} with {rule}");
        }
    }
}

#[tokio::test]
async fn a_404_for_one_user_does_not_hide_the_page_of_another() {
    let tiers = tiers(|edge| add_rule(edge, "try_files = ['$path', '/shell']")).await;
    tiers.origin.script("/shell", ok("shell").header("cache-control", "max-age=600"));
    tiers.origin.script_fn("/doc", |seen| {
        let script = if seen.header("cookie") == Some(ANNA.1) { ok("doc") } else { status(404) };
        script.header("cache-control", "private, no-store").header("vary", "Cookie")
    });
    assert_eq!(ask(&tiers.child, "/doc", &[("cookie", "session=ben")]).await.text(), "shell");
    assert_eq!(ask(&tiers.child, "/doc", &[ANNA]).await.text(), "doc");
}

/// As while the rule is being removed, one edge at a time.
#[tokio::test]
async fn a_child_guesses_no_ttl_for_what_a_rule_of_its_shield_shares() {
    let tiers = tiers(|edge| {
        edge.site[0].default_ttl = Some("1h".parse().unwrap());
        edge.site[0].store_with_cookies = Some(true);
        if edge.name.as_str() == "iad-1" {
            add_rule(edge, "ttl = '1h'");
        }
    })
    .await;
    tiers.origin.script_fn("/account", greet);
    ask(&tiers.shield, "/account", &[ANNA]).await;
    for _ in 0..2 {
        let reply = tiers.child.get("/account").await;
        assert!(reply.cache_statuses().contains("iad-1; hit"), "{reply:?}");
        assert!(reply.cache_statuses().contains("fra-1; fwd=uri-miss"), "{reply:?}");
    }
}

#[tokio::test]
async fn a_shield_gets_no_credentials_with_a_refresh() {
    let tiers = tiers(|edge| add_rule(edge, "cookies.remove = ['theme']")).await;
    tiers.origin.script_fn("/", |seen| {
        greet(seen)
            .header("cache-control", "max-age=1, stale-while-revalidate=600")
            .header("age", "9")
    });
    tiers.child.get("/").await;
    assert!(ask(&tiers.child, "/", &[("cookie", "theme=dark; session=anna")]).await.is_hit());
    eventually("the page is refreshed", WAIT_TIMEOUT, async || {
        (tiers.origin.count("/") > 1).then_some(())
    })
    .await;
    assert!(tiers.origin.requests("/").iter().all(|seen| seen.header("cookie").is_none()));
}
