//! The edits that an operator makes in an origin outage keep every page, and say what they drop.

use meridian_config::edge::Site;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::site::changes::{reload, write_sites};
use crate::site::files::{SMALL, save, wait_for_output};

const BOT: &str = "[[rule]]\nwhen.header = [{ name = 'User-Agent', matches = '*bot*' }]\n\
                   respond.status = 403\n";
const MAINTENANCE: &str = "[[rule]]\nname = 'maintenance'\nunless.network = ['10.0.0.0/8']\n\
                           respond.status = 503\nresponse_set = ['Retry-After: 3600']\n";
pub(super) const LAST_RESORT: &str = "[[rule]]\nlast_resort = '2d'\n";
const ROUTE: &str = "[[rule]]\nname = 'api'\nwhen.path = ['/fresh*']\nrequest_set = ['X-Key: 1']\n";
/// In the cache key of every request.
pub(super) const KEYED: &str = "[[rule]]\nunless.cookie = ['session']\nbrowser_ttl = '1m'\n";

const PAGES: [(&str, &str); 4] = [
    ("/fresh", "s-maxage=3600"),
    ("/stale", "max-age=1"),
    ("/strict", "max-age=1, must-revalidate"),
    ("/no-cache", "no-cache"),
];

pub(super) async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for (path, directives) in PAGES {
        let page = ok(path).header("etag", "\"a\"").header("age", "5");
        origin.script(path, page.header("cache-control", directives));
    }
    origin
}

fn break_origin(origin: &ScriptedOrigin) {
    PAGES.iter().for_each(|(path, _)| origin.script(path, status(503)));
}

pub(super) async fn count_served(cluster: &Cluster) -> usize {
    let mut count = 0;
    for (path, _) in PAGES {
        count += usize::from(cluster.edge("fra").get(path).await.text() == path);
    }
    count
}

#[tokio::test]
async fn saves_under_up_keep_every_page() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    let head = format!("origin = '{}'\n", origin.url());
    save(&file, &format!("{head}{KEYED}"));
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    let mut saves = 0;
    let mut apply = async |rules: &str| {
        save(&file, &format!("{head}{rules}{KEYED}"));
        saves += 1;
        wait_for_output(cluster.up(), "is applied", saves).await;
    };
    assert_eq!(count_served(&cluster).await, 4);
    apply("[[rule]]\nwhen.path = ['/fresh']\nresponse_set = ['X-Edit: 1']\n").await;
    assert_eq!(cluster.edge("fra").get("/fresh").await.header("x-edit"), Some("1"));

    break_origin(&origin);
    assert_eq!(count_served(&cluster).await, 2);
    for (rules, served) in [(BOT, 2), (MAINTENANCE, 0), ("", 2), (LAST_RESORT, 4), (ROUTE, 1)] {
        apply(rules).await;
        assert_eq!(count_served(&cluster).await, served, "{rules}");
    }
    let output = cluster.up().stderr();
    assert_eq!(output.matches("dropped no cached responses").count(), 5, "{output}");
    assert!(output.contains("expired the cached responses for /fresh*"), "{output}");
    assert!(
        output.contains("/fresh* of site default, because of rule.api.request_set"),
        "{output}"
    );
}

#[tokio::test]
async fn a_restart_of_up_after_a_save_keeps_the_disks() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    let head = format!("origin = '{}'\n", origin.url());
    save(&file, &head);
    let arguments = [&[file.to_str().unwrap(), "--preserve-host", "no"], &SMALL[..]].concat();
    let mut cluster = Cluster::start(&arguments).await;
    let wait_for_metric = async |cluster: &Cluster, name: &str| {
        let is_set = async || (metric(cluster.edge("fra").admin(), name).await > 0.0).then_some(());
        eventually(format!("{name} is above 0"), WAIT_TIMEOUT, is_set).await;
    };
    let disk_is_current = r#"edge_disk_gate{state="current"}"#;
    wait_for_metric(&cluster, disk_is_current).await;
    cluster.edge("fra").get("/fresh").await;
    wait_for_metric(&cluster, "edge_disk_urls").await;

    break_origin(&origin);
    save(&file, &format!("{head}{BOT}"));
    wait_for_output(cluster.up(), "is applied", 1).await;
    cluster.crash_and_restart(&arguments).await;
    wait_for_metric(&cluster, disk_is_current).await;
    wait_for_metric(&cluster, "edge_disk_urls").await;
    assert_eq!(cluster.edge("fra").get("/fresh").await.text(), "/fresh");
}

async fn wait_for_disks(cluster: &Cluster) {
    for edge in cluster.file().edges {
        eventually(format!("{} can use its disk", edge.name), WAIT_TIMEOUT, async || {
            (metric(edge.admin(), r#"edge_disk_gate{state="current"}"#).await > 0.0).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn edits_while_up_is_stopped_act_like_saves() {
    let origin = start_origin().await;
    origin.script("/", ok("home"));
    let url = origin.url();
    let flags = [&SMALL[..], &["--preserve-host", "no"]].concat();
    let mut cluster = Cluster::start(&[&[url.as_str()], &flags[..]].concat()).await;
    let file = cluster.home().join("site.toml");
    let restart = async |cluster: &mut Cluster, rules: &str| {
        cluster.shut_down().await;
        save(&file, &format!("origin = '{url}'\n{rules}"));
        cluster.start_again(&[&[file.to_str().unwrap()], &flags[..]].concat()).await;
        wait_for_disks(cluster).await;
    };
    wait_for_disks(&cluster).await;
    assert_eq!(count_served(&cluster).await, 4);
    restart(&mut cluster, "[[rule]]\nresponse_set = ['X-Edit: 1']\n").await;
    assert_eq!(cluster.edge("fra").get("/fresh").await.header("x-edit"), Some("1"));

    break_origin(&origin);
    origin.script("/", status(503));
    for (rules, served) in [(BOT, 2), (LAST_RESORT, 4)] {
        restart(&mut cluster, rules).await;
        assert_eq!(count_served(&cluster).await, served, "{rules}");
    }

    cluster.shut_down().await;
    let arguments = [&[file.to_str().unwrap()], &flags[..]].concat();
    for (edit, loss) in [
        ("preset = 'wordpress'", "all cached responses"),
        (ROUTE, "the cached responses for /fresh*"),
    ] {
        save(&file, &format!("origin = '{url}'\n{edit}\n{LAST_RESORT}"));
        let refused = cluster.run(&[&["up", "--port", "0"], &arguments[..]].concat()).await;
        assert!(refused.stderr.contains(&format!("would drop {loss}")), "{refused:?}");
    }
    origin.script("/", ok("home"));
    cluster.start_again(&arguments).await;
    wait_for_disks(&cluster).await;
    assert_eq!(count_served(&cluster).await, 3);
    assert!(cluster.up().stderr().contains("dropped the cached responses for /fresh*"));
}

#[tokio::test]
async fn steps_that_would_lose_pages_are_refused_in_an_outage() {
    let origin = start_origin().await;
    let url = origin.url();
    let flags = [&url, "--preserve-host", "no", "--replicas", "1", "--console", "off"];
    let arguments = [&flags[..], &["--regions", "fra,iad"]].concat();
    let mut cluster = Cluster::start(&arguments).await;
    wait_for_disks(&cluster).await;
    assert_eq!(count_served(&cluster).await, 4);
    drop(origin);

    for (words, code, message) in [
        (&["sin", "add", "--warm"][..], 1, "stays drained"),
        (&["sin"], 0, "drained, 1 of 1"),
        (&["sin", "remove"], 0, "removed sin"),
        (&["fra", "remove"], 1, "was not removed"),
        (&["fra"], 0, "active, 1 of 1"),
    ] {
        let ended = cluster.run(&[&["region"], words].concat()).await;
        assert_eq!(ended.status.code(), Some(code), "{words:?}: {ended:?}");
        assert!(ended.stdout.contains(message) || ended.stderr.contains(message), "{ended:?}");
    }
    cluster.shut_down().await;
    for changed in [["--regions", "iad"], ["--disk", "off"], ["--profile", "rfc"]] {
        let ended = cluster.run(&[&["up", "--port", "0"], &flags[..], &changed].concat()).await;
        assert_eq!(ended.status.code(), Some(2), "{ended:?}");
        assert!(ended.stderr.contains("fra-1/disk"), "{ended:?}");
    }
    for regions in ["iad,fra", "fra,iad,syd"] {
        let ended =
            cluster.run(&[&["up", "--port", "0", "--regions", regions], &flags[..]].concat()).await;
        assert!(ended.stderr.contains("Start with --regions fra,iad;"), "{ended:?}");
    }
    cluster.start_again(&arguments).await;
    wait_for_disks(&cluster).await;
    assert_eq!(count_served(&cluster).await, 2);
}

#[tokio::test]
async fn site_put_does_what_its_dry_run_says() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&SMALL).await;
    let file = cluster.home().join("site.toml");
    let run = async |flags: &[&str]| {
        let command = ["site", "put", "default", file.to_str().unwrap()];
        cluster.run_ok(&[&command[..], flags].concat()).await
    };
    let head = format!("origin = '{}'\n", origin.url());
    let write = |rules: &str| save(&file, &format!("{head}{rules}{KEYED}{LAST_RESORT}"));
    write("");
    assert!(run(&[]).await.contains("dropped all cached responses"));
    let mut before = count_served(&cluster).await;
    break_origin(&origin);
    let nothing = "no cached responses";
    let route = "the cached responses for /fresh* of site default, because of rule.api.request_set";
    for (rules, report, served) in
        [(BOT, nothing, 4), (MAINTENANCE, nothing, 0), ("", nothing, 4), (ROUTE, route, 3)]
    {
        write(rules);
        let planned = run(&["--dry-run"]).await;
        assert!(planned.ends_with(&format!("would drop {report}\n")), "{planned}");
        assert_eq!(count_served(&cluster).await, before);
        let done = run(&[]).await;
        assert!(done.ends_with(&format!("dropped {report}\n")), "{done}");
        assert_eq!(count_served(&cluster).await, served, "{rules}");
        before = served;
    }

    // The secret of `request_set` comes back hidden, and is no change.
    save(&file, &cluster.run_ok(&["site", "get", "default"]).await);
    assert_eq!(run(&["--dry-run"]).await, format!("would change nothing\nwould drop {nothing}\n"));
    assert!(run(&["--dry-run", "--purge"]).await.contains("would drop all cached responses"));
}

#[tokio::test]
async fn a_rule_for_a_page_drops_what_routes_and_rewrites_to_it_have_cached() {
    let origin = ScriptedOrigin::start().await;
    for path in ["/me/page", "/public/page"] {
        origin.script_fn(path, |seen| {
            let cookie = seen.header("cookie").unwrap_or("none").to_owned();
            ok(cookie).header("cache-control", "public, max-age=3600")
        });
    }
    let cluster = Cluster::start(&SMALL).await;
    let file = cluster.home().join("site.toml");
    let put = ["site", "put", "default", file.to_str().unwrap()];
    let server = format!("origin = '{}'", origin.url());
    let rows = [
        ("route", format!("{server}\nrewrite = '/me/$1'"), "none"),
        ("rewrite", "rewrite = '/me/$1'".to_owned(), "none"),
        ("both", "rewrite = '/route/$1'".to_owned(), "none"),
        ("unrelated", format!("{server}\nrewrite = '/public/$1'"), "sid=anna"),
    ];
    let mut site = format!("{server}\nstore_with_cookies = true\n");
    for (name, setting, _) in &rows {
        site += &format!("[[rule]]\nwhen.path = ['/{name}/*']\n{setting}\n");
    }
    save(&file, &site);
    cluster.run_ok(&put).await;
    let url = |name: &str| format!("{}/{name}/page", cluster.edge("fra").url);
    for (name, ..) in &rows {
        Client::get_with(&url(name), &[("cookie", "sid=anna")]).await;
        assert_eq!(Client::get(&url(name)).await.text(), "sid=anna", "{name}");
    }

    save(&file, &format!("{site}[[rule]]\nwhen.path = ['/me/*']\nrequest_remove = ['Cookie']\n"));
    let planned = cluster.run_ok(&[&put[..], &["--dry-run"]].concat()).await;
    let done = cluster.run_ok(&put).await;
    for (name, _, want) in rows {
        assert_eq!(Client::get(&url(name)).await.text(), want, "{name}");
    }
    assert_eq!(
        planned.split_once("would drop ").unwrap().1,
        done.split_once("dropped ").unwrap().1
    );
}

#[tokio::test]
async fn the_first_put_over_the_site_of_up_keeps_every_page() {
    let rows = [(true, ""), (false, "hosts = ['a.example']\n"), (false, "")];
    for (is_url, hosts) in rows.into_iter().take(choose_size(2, 3)) {
        let origin = start_origin().await;
        let url = origin.url();
        let folder = tempfile::tempdir().unwrap();
        let [watched, file] = ["up.toml", "put.toml"].map(|name| folder.path().join(name));
        let site = format!("origin = '{url}'\n{hosts}");
        save(&watched, &site);
        let argument = if is_url { &url } else { watched.to_str().unwrap() };
        let cluster = Cluster::start(&[&[argument], &SMALL[..]].concat()).await;
        if !is_url {
            cluster.run_ok(&["site", "move", "default"]).await;
        }
        let put = async |text: &str, flags: &[&str]| {
            save(&file, text);
            let command = ["site", "put", "default", file.to_str().unwrap()];
            cluster.run_ok(&[&command[..], flags].concat()).await
        };
        assert_eq!(count_served(&cluster).await, 4);
        break_origin(&origin);

        let printed = cluster.run_ok(&["site", "get", "default"]).await;
        let moved = format!("origin = '{url}'\nhosts = ['b.example']");
        for (text, report) in [
            (format!("{printed}{MAINTENANCE}"), "drop no cached"),
            (format!("{site}preserve_host = false"), "drop all cached"),
            (format!("origin = '{url}/v2'\n{hosts}"), "drop all cached"),
            (moved.clone(), "drop all cached"),
        ] {
            let planned = put(&text, &["--dry-run"]).await;
            assert!(planned.contains(report), "{text}: {planned}");
        }
        for (text, report, served) in [
            (&format!("{site}{MAINTENANCE}"), "dropped no cached", 0),
            (&printed, "dropped no cached", 2),
            (&site, "dropped no cached", 2),
            (&moved, "dropped all cached", 0),
        ] {
            let done = put(text, &["--force"]).await;
            assert!(done.contains(report), "{text}: {done}");
            assert_eq!(count_served(&cluster).await, served, "{text}");
        }
    }
}

#[tokio::test]
async fn an_aborted_rollout_drops_only_what_its_rules_can_have_cached() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&SMALL).await;
    let file = cluster.home().join("site.toml");
    let put = ["site", "put", "default", file.to_str().unwrap()];
    let site = format!("origin = '{}'\n{LAST_RESORT}", origin.url());
    save(&file, &site);
    cluster.run_ok(&put).await;
    assert_eq!(count_served(&cluster).await, 4);
    break_origin(&origin);
    save(&file, &format!("{site}{MAINTENANCE}[[rule]]\nwhen.path = ['/strict']\nttl = '1d'"));
    let start = [&put[..], &["--stages", "fra", "--hold", "1h", "--detach"]].concat();
    for (command, is_open) in [(&start[..], false), (&["site", "abort", "default"], true)] {
        cluster.run_ok(command).await;
        eventually("the edge has the change", WAIT_TIMEOUT, async || {
            let reply = cluster.edge("fra").get("/fresh").await;
            ((reply.header("retry-after") != Some("3600")) == is_open).then_some(())
        })
        .await;
    }
    assert_eq!(count_served(&cluster).await, 3);
}

#[tokio::test]
async fn raised_limits_apply_to_cached_pages_unless_personal_or_withdrawn() {
    let parse = |keys: &str| -> Vec<Site> {
        let head = "name = 's'\ndefault = true\norigins = ['origin-1']\nstore_with_cookies = true\n\
                    failure_ttl = '0s'\nstale_if_disconnected = '0s'";
        vec![toml::from_str(&format!("{head}\n{keys}")).unwrap()]
    };
    let off = "stale_if_error = '0s'\n";
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site = parse(off);
        edge.origin[0].breaker.enabled = Some(false);
    })
    .await;
    let user = [("cookie", "id=anna")];
    let rows: [(_, &[_], _); _] = [
        ("/plain", &[], "max-age=1"),
        ("/strict", &[], "max-age=1, must-revalidate"),
        ("/no-cache", &[], "no-cache"),
        ("/limited", &[], "max-age=1, stale-if-error=1"),
        ("/shared", &user, "max-age=1"),
        ("/personal", &user, "no-transform"),
        ("/personal-strict", &user, "no-cache"),
        ("/withdrawn", &[], "max-age=1"),
        ("/withdrawn-strict", &[], "no-cache"),
    ];
    for (path, request, directives) in rows {
        let page = ok(path).header("etag", "\"a\"").header("age", "5");
        let header = if path == "/shared" { "cdn-cache-control" } else { "cache-control" };
        origin.script(path, page.header(header, directives));
        edge.get_with(path, request).await;
        if path.starts_with("/withdrawn") {
            origin.script(path, status(403));
            edge.get(path).await;
        }
    }
    drop(origin);
    for (keys, want) in [
        (off, ""),
        ("stale_if_error = '1h'", "/plain /shared"),
        ("[[rule]]\nstale_if_error = '1h'", "/plain /limited /shared"),
        (&format!("{off}{LAST_RESORT}"), "/plain /strict /no-cache /limited"),
        (&format!("{off}{LAST_RESORT}unless.response_header = [{{ name = 'Age' }}]"), ""),
    ] {
        write_sites(&edge, parse(keys));
        reload(&edge).await;
        let mut served = Vec::new();
        for (path, ..) in rows {
            let is_served = edge.get(path).await.text() == path;
            served.extend(is_served.then_some(path));
            assert_eq!(predict_survival(&edge, path).await, is_served, "{keys}: {path}");
        }
        assert_eq!(served.join(" "), want, "{keys}");
    }
}

async fn predict_survival(edge: &EdgeProcess, path: &str) -> bool {
    let url = format!("{}/v1/outage", edge.admin());
    let headers = [("content-type", "application/json")];
    let body = serde_json::json!({"urls": [path]}).to_string();
    let reply = Client::request(http::Method::POST, &url, &headers, body.into()).await;
    reply.text().contains(r#""survives":true"#)
}
