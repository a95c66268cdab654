//! Reports give no advice that would fail or lose pages, and say what they cannot know.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::site::files::{SMALL, save, wait_for_output};
use crate::site::outage_edits::{KEYED, LAST_RESORT, count_served, start_origin};

/// Whether the report advises a seed that needs a cacheable response.
fn has_plain_seed(report: &str) -> bool {
    report.lines().any(|line| line.contains("meridian seed") && !line.contains("--for-outage"))
}

#[tokio::test]
async fn advice_that_would_fail_in_an_outage_is_withheld() {
    let origin = start_origin().await;
    origin.script_default(ok("page"));
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    save(
        &file,
        &format!("origin = '{}'\n{KEYED}{LAST_RESORT}when.path = ['/no-cache']", origin.url()),
    );
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    for (cookie, helps) in [("Cookie: theme=1", true), ("Cookie: session=1", false)] {
        let report = cluster.run_ok(&["outage", "--url", "/no-cache", "--header", cookie]).await;
        assert_eq!(report.contains("meridian seed"), helps, "{report}");
    }

    count_served(&cluster).await;
    for id in 0..3 {
        let path = format!("/fresh?fbclid={id}");
        origin.script(&path, ok("page").header("cache-control", "max-age=3600"));
        cluster.edge("fra").get(&path).await;
    }
    let report = cluster.run_ok(&["outage", "--details"]).await;
    assert!(report.contains("new-queries") && report.contains("Checked 5 URLs"), "{report}");

    for _ in 0..60 {
        cluster.edge("fra").get("/page").await;
    }
    let report = cluster.run_ok(&["traffic", "misses"]).await;
    assert!(report.contains("meridian tune"), "{report}");
    drop(origin);
    let report = cluster.run_ok(&["traffic", "misses"]).await;
    assert!(report.contains("An origin is failing") && !report.contains(" = "), "{report}");
    // The console relies on this field.
    cluster.edge("fra").get("/page").await;
    let report = cluster.run_ok(&["traffic", "misses", "--json"]).await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&report).unwrap()["is_origin_down"], true);
}

#[tokio::test]
async fn reports_read_the_log_of_up_and_seed_no_error() {
    let origin = start_origin().await;
    origin.script("/missing", status(404));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let edge = cluster.edge("fra");
    Client::get_with(&format!("{}/missing", edge.url), &[("cookie", "theme=1")]).await;
    let report = cluster.run_ok(&["outage", "--url", "/missing"]).await;
    assert!(report.contains("error-status") && !report.contains("meridian seed"), "{report}");

    for _ in 0..4 {
        edge.get("/fresh").await;
    }
    let log = cluster.dir().join("log/access/fra-1.log");
    eventually("the log has the requests", WAIT_TIMEOUT, async || {
        (std::fs::read_to_string(&log).ok()?.matches("/fresh").count() == 4).then_some(())
    })
    .await;
    let plan = Process::run(&["load", "plan", log.to_str().unwrap()]).await;
    assert!(plan.stdout.starts_with("75 % of 4 "), "{plan:?}");

    save(&log.with_file_name("trace.csv"), "key\n/fresh\n/fresh?id=1\n");
    let report = cluster
        .run(&["outage", "--trace", log.with_file_name("trace.csv").to_str().unwrap()])
        .await;
    assert!(report.stderr.contains("1 of 2 requests have a query"), "{report:?}");
}

#[tokio::test]
async fn a_seed_that_got_a_cookie_is_not_advised_again() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/moved", status(308).header("location", "/").header("set-cookie", "id=1"));
    origin.script_fn("/app.js", |request| {
        let script = ok("js")
            .header("cache-control", "no-cache")
            .header("etag", "\"a\"")
            .header("vary", "cookie");
        if request.header("cookie").is_some() {
            script
        } else {
            script.header("set-cookie", "id=1")
        }
    });
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    let head = format!("origin = '{}'\n", origin.url());
    save(&file, &head);
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    let edge = cluster.edge("fra");
    Client::get_with(&format!("{}/app.js", edge.url), &[("cookie", "id=1")]).await;
    save(&file, &format!("{head}{LAST_RESORT}"));
    wait_for_output(cluster.up(), "is applied", 1).await;
    for path in ["/app.js", "/moved"] {
        edge.get(path).await;
        let report = cluster.run_ok(&["outage", "--url", path]).await;
        assert!(!report.contains("meridian seed"), "{report}");
        assert!(!report.contains("[[rule]]"), "{report}");
    }
}

#[tokio::test]
async fn no_rule_is_advised_if_anonymous_clients_would_leave_no_copy() {
    let origin = ScriptedOrigin::start().await;
    let redirect = || status(302).header("location", "/");
    origin.script("/no-cache", redirect().header("cache-control", "no-cache"));
    for path in ["/page", "/moved"] {
        origin.script_fn(path, move |request| {
            let script = if path == "/page" { ok("page") } else { redirect() };
            if request.header("cookie").is_some() {
                return script;
            }
            script.header("set-cookie", "session=1")
        });
    }
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let edge = cluster.edge("fra");
    let session = &[("cookie", "session=1")][..];
    for (path, headers, reason) in [
        ("/no-cache", &[][..], "no-cache"),
        ("/page", session, "cookie"),
        ("/page", &[], "set-cookie"),
        ("/page", session, "set-cookie"),
        ("/moved", &[("cookie", "_ga=1")], "cookie"),
        ("/moved", &[], "set-cookie"),
        ("/moved", session, "set-cookie"),
    ] {
        Client::get_with(&format!("{}{path}", edge.url), headers).await;
        let report = cluster.run_ok(&["outage", "--url", path]).await;
        assert!(
            report.contains(&format!("\n{reason}: ")) && !report.contains("[[rule]]"),
            "{report}"
        );
        assert_eq!(has_plain_seed(&report), reason == "cookie", "{report}");
    }
}

#[tokio::test]
async fn reports_on_a_site_whose_visitors_all_have_sessions() {
    let origin = ScriptedOrigin::start().await;
    let asset = || ok("asset").header("vary", "cookie");
    origin.script("/fresh", asset().header("cache-control", "max-age=600"));
    origin.script(
        "/versioned?v=1",
        asset().header("cache-control", "no-cache").header("etag", "\"a\""),
    );
    origin.script("/no-ttl", asset());
    origin.script("/page", ok("page").header("set-cookie", "session=1"));
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    save(&file, &format!("origin = '{}'\n{LAST_RESORT}when.path = ['/versioned']", origin.url()));
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    let edge = cluster.edge("fra");
    edge.get("/page").await;
    for path in ["/fresh", "/versioned?v=1", "/no-ttl"].repeat(20) {
        Client::get_with(&format!("{}{path}", edge.url), &[("cookie", "session=1")]).await;
    }
    let report = cluster.run(&["outage", "--url", "/fresh", "--min", "1%"]).await;
    assert!(!report.status.success() && report.stdout.contains("\nvariant: "), "{report:?}");
    let report = cluster.run_ok(&["outage", "--url", "/page?fbclid=1"]).await;
    assert!(report.contains("\nset-cookie: ") && !report.contains("drop ="), "{report}");
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.contains("\nno-copy: "), "{report}");
    let report = cluster.run_ok(&["traffic", "misses"]).await;
    assert!(report.contains("Vary: Cookie") && !report.contains("default_ttl"), "{report}");
    drop(origin);
    assert!(edge.get("/fresh").await.status.is_server_error());
}

#[tokio::test]
async fn two_regions_lead_to_no_false_advice() {
    let origin = ScriptedOrigin::start().await;
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--console", "off"]).await;
    check_redirect_to_login_form(&origin, &cluster).await;
    check_seed_of_differing_pages(&origin, &cluster).await;
}

/// A redirect to a login form gets no rule and no seed.
async fn check_redirect_to_login_form(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script("/edit", status(302).header("location", "/login?next=/edit"));
    origin.script("/old", status(301).header("location", "/login?next=/edit"));
    origin.script("/account", ok("own").header("cache-control", "private"));
    origin.script("/login?next=/edit", ok("form").header("set-cookie", "sessionid=1"));
    for path in ["/edit", "/old", "/account", "/login?next=/edit"] {
        cluster.edge("fra").get(path).await;
    }
    for (url, want) in [
        ("/edit", "--url '/login?next=/edit'"),
        ("/old", "redirect-target"),
        ("/account", "private: 100 %"),
        ("/login?next=/edit", "CSRF"),
    ] {
        let report = cluster.run_ok(&["outage", "--url", url]).await;
        assert!(report.contains(want), "{report}");
        assert!(!report.contains("[[rule]]") && !has_plain_seed(&report), "{report}");
    }
}

/// A seed does not call differing pages uncached.
async fn check_seed_of_differing_pages(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script_fn("/nonce", |_| {
        ok(rand::random::<u64>().to_string()).header("cache-control", "max-age=600")
    });
    let ended = cluster.run(&["seed", "/nonce"]).await;
    assert!(!ended.status.success() && ended.stderr.contains("all URLs are cached"), "{ended:?}");
}

#[tokio::test]
async fn explain_names_the_rule_behind_an_inherited_bypass() {
    let origin = ScriptedOrigin::start().await;
    let rules = [
        "name = 'members'\nwhen.path = ['/me/*']\nkey_cookies = ['sid']",
        "name = 'move'\nwhen.path = ['/me/*']\nrewrite = '/new/$1'",
    ];
    let rules = rules.map(|rule| toml::from_str(rule).unwrap());
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].rule = rules.into()).await;
    let ended = Process::run(&["explain", "/me/a", "--edge", edge.admin()]).await;
    assert!(ended.stdout.contains("bypass: the rule members keeps clients apart"), "{ended:?}");
}

#[tokio::test]
async fn a_bare_path_is_found_at_an_edge_that_caches_by_host() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].preserve_host = true).await;
    edge.get("/page").await;
    let ended = Process::run(&["explain", "/page", "--edge", edge.admin(), "--json"]).await;
    let explained: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
    assert_eq!(explained[0]["outage"]["survives"], true, "{explained}");
}
