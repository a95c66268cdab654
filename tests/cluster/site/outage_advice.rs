//! Applies the advice that `meridian outage` prints, as its reader would.

use std::collections::BTreeSet;
use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Script, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::site::advice::{assert_no_warning, list_blocks};
use crate::site::files::SMALL;

const RULES: &str = "
[[rule]]
when.path = ['/old/*']
rewrite = '/new/$1'
[[rule]]
when.path = ['/short']
last_resort = '1h'
[[rule]]
when.path = ['/never']
last_resort = '0s'
";

/// Stands for the rule of `meridian tune`.
const TUNED: &str = "[[rule]]\nwhen.kind = ['page', 'asset']\nlast_resort = '10d'";

const COOKIE: (&str, &str) = ("cookie", "theme=dark");

const NO_CACHE: &str = "cache-control: no-cache\netag: \"1\"";

/// The path, the origin's headers, and whether a rule can still save it in an outage.
const PAGES: [(&str, &str, bool); 9] = [
    ("/no-cache", NO_CACHE, true),
    ("/caf%C3%A9%20x", NO_CACHE, true),
    ("/old/page", NO_CACHE, true),
    ("/must-revalidate", "cache-control: max-age=0, must-revalidate\netag: \"1\"", true),
    ("/three-days-old", "cache-control: max-age=60\nage: 259200\netag: \"1\"", true),
    ("/short", "cache-control: no-cache\nage: 7200\netag: \"1\"", true),
    ("/no-lifetime", "", false),
    ("/no-validator", "cache-control: no-cache", false),
    ("/purged", "cache-control: max-age=600", false),
];

/// A site of which only the styles would survive.
async fn start_site() -> (ScriptedOrigin, Cluster) {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(
        ok("p {}").header("cache-control", "max-age=900000").header("content-type", "text/css"),
    );
    let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
    append_to_site(
        &cluster,
        &format!("default = true\norigin = '{}'\npreserve_host = true{RULES}", origin.url()),
    )
    .await;
    let site = cluster.file().site;
    for (path, headers, _) in PAGES.into_iter().chain([("/never", NO_CACHE, false)]) {
        let lines = headers.lines().filter_map(|line| line.split_once(": "));
        let page = ok("page").header("content-type", "text/html");
        origin.script(
            &path.replace("/old/", "/new/"),
            lines.fold(page, |page, (name, value)| page.header(name, value)),
        );
        for path in [path, "/styles/a", "/styles/b", "/styles/c"] {
            assert_eq!(Client::get(&format!("{site}{path}")).await.status, 200);
        }
    }
    cluster.run_ok(&["purge", "--url", "/purged", "--wait", "effective"]).await;
    (origin, cluster)
}

async fn append_to_site(cluster: &Cluster, text: &str) {
    let file = cluster.home().join("site.toml");
    fs::write(&file, format!("{}\n{text}\n", fs::read_to_string(&file).unwrap_or_default()))
        .unwrap();
    assert_no_warning(file.to_str().unwrap());
    cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
}

/// `advice` is such as `"2d" in rule-1, rule-3.`
fn raise_last_resort(cluster: &Cluster, advice: &str) {
    let (value, names) = advice.trim_end_matches('.').split_once(" in ").unwrap();
    let file = cluster.home().join("site.toml");
    let mut site: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    for name in names.split(", ") {
        let number: usize = name.strip_prefix("rule-").unwrap().parse().unwrap();
        site["rule"][number - 1]["last_resort"] = value.trim_matches('"').into();
    }
    fs::write(&file, site.to_string()).unwrap();
}

/// Applies the advice until there is none, and returns the last report.
async fn follow_advice(cluster: &Cluster, command: &[&str]) -> String {
    let mut applied = BTreeSet::new();
    loop {
        let report = cluster.run_ok(&[command, &["--details"]].concat()).await;
        let mut rules = list_blocks(&report, "To serve more, add");
        assert!(rules.is_empty() || report.starts_with("The origin is down"), "{report}");
        rules.extend(report.contains("an outage, run: meridian tune").then(|| TUNED.to_owned()));
        let seeds = list_blocks(&report, "To serve more, run");
        let raises: BTreeSet<_> = report
            .lines()
            .filter_map(|line| Some(line.split_once("raise last_resort to ")?.1.to_owned()))
            .collect();
        if rules.is_empty() && seeds.is_empty() && raises.is_empty() {
            return report;
        }
        for advice in rules.iter().chain(&seeds).chain(&raises) {
            assert!(applied.insert(advice.clone()), "this had no effect:\n{advice}\n\n{report}");
        }
        raises.iter().for_each(|raise| raise_last_resort(cluster, raise));
        append_to_site(cluster, &rules.join("\n")).await;
        for seed in seeds {
            let words = seed.lines().next().unwrap().split_whitespace().skip(1);
            let ended =
                Process::run(&Vec::from_iter(words.map(|word| word.trim_matches('\'')))).await;
            assert!(ended.status.success(), "{seed}: {ended:?}");
        }
    }
}

async fn is_served(cluster: &Cluster, path: &str) -> bool {
    let url = format!("{}{path}", cluster.file().site);
    let status = Client::get(&url).await.status;
    assert_eq!(
        Client::get_with(&url, &[COOKIE]).await.status.is_server_error(),
        status.is_server_error(),
        "{path}"
    );
    status.is_success() || status.is_redirection()
}

#[tokio::test]
async fn the_advice_saves_every_page_before_an_outage() {
    let (origin, cluster) = start_site().await;
    let site = cluster.file().site;
    let report = cluster.run_ok(&["outage", "--min", "75%", "--details"]).await;
    assert!(report.starts_with("If the origin fails now: 0 of 10 pages still served."), "{report}");
    assert!(report.contains("    /no-lifetime\n"), "{report}");
    let ended = cluster.run(&["outage", "--min-pages", "1%"]).await;
    assert!(
        ended.status.code() == Some(1) && ended.stderr.contains("fra serves 0.0 %"),
        "{ended:?}"
    );
    let ended = cluster.run(&["outage", "--url", "/styles/a", "--min-pages", "0%"]).await;
    assert!(ended.status.code() == Some(1) && ended.stderr.contains("no pages"), "{ended:?}");
    assert!(cluster.run_ok(&["status"]).await.contains(&site));

    for want in [&format!("meridian tune {}", origin.url()), "last_resort of rule-2 is too short"] {
        assert!(report.contains(want), "{report}");
    }
    raise_last_resort(&cluster, "10d in rule-2");
    append_to_site(&cluster, &format!("{TUNED}\nunless.path = ['/short', '/never']")).await;
    for command in [&["outage"][..], &["outage", "--after", "5d"]] {
        let report = follow_advice(&cluster, command).await;
        assert!(report.contains(": 9 of 10 pages"), "{report}");
    }
    cluster.run_ok(&["outage", "--min-pages", "90%"]).await;
    drop(origin);
    for (path, ..) in PAGES {
        assert!(is_served(&cluster, path).await, "{path}");
    }
    assert!(!is_served(&cluster, "/never").await);
}

#[tokio::test]
async fn in_an_outage_only_what_works_without_the_origin_is_advised() {
    let (origin, cluster) = start_site().await;
    drop(origin);
    for (path, ..) in PAGES {
        assert!(!is_served(&cluster, path).await, "{path}");
    }
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.lines().count() <= 24 && report.contains("To serve more, add"), "{report}");
    let report = follow_advice(&cluster, &["outage"]).await;
    assert!(report.starts_with("The origin is down: 6 of 10 pages still served."), "{report}");
    for heading in
        ["is back, request", "Once the origin is back, run this", "is back, run: meridian tune"]
    {
        assert!(report.contains(heading), "{report}");
    }
    for (path, _, is_saved) in PAGES {
        assert_eq!(is_served(&cluster, path).await, is_saved, "{path}");
    }
}

#[tokio::test]
async fn up_prints_one_breaker_line_while_an_outage_lasts() {
    let origin = ScriptedOrigin::start().await;
    let settings = "[breaker]\ncool_down = '100ms'\ncool_down_max = '100ms'";
    let cluster =
        Cluster::with_origin_settings(settings, &[&origin.url(), "--console", "off"]).await;
    drop(origin);
    let mut number = 0;
    eventually("three probes fail", WAIT_TIMEOUT, async || {
        number += 1;
        is_served(&cluster, &format!("/{number}")).await;
        let log = cluster.run_ok(&["logs", "fra-1"]).await;
        (log.matches("breaker state changed").count() >= 7).then_some(())
    })
    .await;
    let shown = cluster.up().stderr();
    assert_eq!(shown.matches("breaker state changed").count(), 1, "{shown}");
}

#[tokio::test]
async fn the_advice_saves_redirects_variants_and_many_pages() {
    let origin = ScriptedOrigin::start().await;
    let fresh = |page: Script| page.header("cache-control", "max-age=600");
    let redirect = |code, to: &str| status(code).header("location", to);
    origin.script_default(ok("page"));
    origin.script("/", fresh(redirect(302, "/app/")));
    origin.script("/welcome", redirect(307, "app/"));
    origin.script("/login", redirect(307, "app/").header("set-cookie", "id=1"));
    origin.script("/moved", fresh(redirect(301, "/again")));
    origin.script("/again", fresh(redirect(301, &format!("{}/target?a=1", origin.url()))));
    origin.script_fn("/variant", move |seen| match seen.header("cookie") {
        Some(_) => ok("own").header("cache-control", "private"),
        None => fresh(ok("page")).header("vary", "cookie"),
    });
    let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
    append_to_site(
        &cluster,
        &format!("default = true\norigin = '{}'\npreserve_host = true", origin.url()),
    )
    .await;
    let mut paths = Vec::from(["/", "/moved", "/again", "/variant"].map(str::to_owned));
    for path in &paths {
        assert!(is_served(&cluster, path).await, "{path}");
    }
    let report = cluster.run_ok(&["outage", "--url", "/moved"]).await;
    assert!(
        report.contains("redirect-target: 100 %") && report.contains("(/target?a=1)\n"),
        "{report}"
    );
    for target in ["/app/", "/target?a=1"] {
        Client::get(&format!("{}{target}", cluster.file().site)).await; // as a browser would
    }
    follow_advice(&cluster, &["outage"]).await;
    cluster.run_ok(&["outage", "--min", "100%"]).await;

    // Two reasons, of which each would get a rule for the whole site.
    for number in 0..22 {
        let path = format!("/{number}");
        if number % 2 == 0 {
            origin.script(
                &path,
                ok("page").header("cache-control", "no-cache").header("etag", "\"1\""),
            );
        }
        Client::get(&format!("{}{path}", cluster.file().site)).await;
        paths.push(path);
    }
    follow_advice(&cluster, &["outage"]).await;
    // A redirect without a TTL may be for one client, as one to a login form is.
    for path in ["/login", "/welcome"] {
        assert!(is_served(&cluster, path).await);
        let report = cluster.run_ok(&["outage", "--url", path]).await;
        assert!(!report.contains("[[rule]]"), "{report}");
    }
    drop(origin);
    for path in paths.iter().map(String::as_str).chain(["/app/", "/target?a=1"]) {
        assert!(is_served(&cluster, path).await, "{path}");
    }
}

#[tokio::test]
async fn a_new_click_id_gets_no_advice_that_empties_the_cache() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
    assert!(is_served(&cluster, "/page?fbclid=1").await);
    for command in [&["outage", "--url", "/page?fbclid=2"][..], &["outage"]] {
        let report = cluster.run_ok(command).await;
        assert!(report.contains("tracking-parameter") && report.contains("query.drop"), "{report}");
        assert!(!report.contains("drop =") && !report.contains("meridian seed"), "{report}");
    }
}

#[tokio::test]
async fn a_copy_serves_every_client_that_can_decode_it() {
    let origin = ScriptedOrigin::start().await;
    let page = |vary| ok("page").header("vary", vary);
    origin.script("/plain", page("accept-encoding"));
    origin.script("/gzip", page("accept-encoding").header("content-encoding", "gzip"));
    origin.script(
        "/personal",
        page("accept-encoding, cookie").header("cache-control", "max-age=600"),
    );
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = format!(
        "default = true\norigin = '{}'\npreserve_host = true\n[[rule]]\nlast_resort = '1d'",
        origin.url()
    );
    append_to_site(&cluster, &site).await;
    let url = |path: &str| format!("{}{path}", cluster.file().site);
    Client::get(&url("/plain")).await;
    Client::get_with(&url("/gzip"), &[("accept-encoding", "gzip, br, zstd")]).await;
    Client::get_with(&url("/personal"), &[("cookie", "session=ann")]).await;
    drop(origin);
    for (path, codings, survives) in [
        ("/plain", "gzip, br, zstd", true),
        ("/gzip", "gzip, br", true),
        ("/gzip", "identity", false),
        ("/personal", "gzip", false),
    ] {
        let reply = Client::get_with(&url(path), &[("accept-encoding", codings)]).await;
        assert_eq!(reply.status == 200, survives, "{path} for {codings}");
        let header = format!("Accept-Encoding: {codings}");
        let report = cluster
            .run(&["outage", "--url", &url(path), "--header", &header, "--min", "100%"])
            .await;
        assert_eq!(report.status.success(), survives, "{report:?}");
    }
}

#[tokio::test]
async fn a_seeded_variant_does_not_count_for_browsers() {
    let origin = ScriptedOrigin::start().await;
    let browser =
        [("accept", "text/html"), ("accept-language", "en-GB, en;q=0.9"), ("user-agent", "A b")];
    for (name, _) in browser {
        let page = ok("page").header("content-type", "text/html");
        origin.script(&format!("/{name}"), page.header("vary", &format!("Cookie, {name}")));
    }
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = format!("default = true\norigin = '{}'\npreserve_host = true", origin.url());
    append_to_site(&cluster, &site).await;
    let url = |name: &str| format!("{}/{name}", cluster.file().site);
    let returning = [&browser[..], &[COOKIE]].concat();
    for (name, _) in browser {
        Client::get_with(&url(name), &browser).await;
        Client::get_with(&url(name), &returning).await;
    }
    let report = follow_advice(&cluster, &["outage"]).await;
    for want in [": 0 of 3 pages", "negotiation: 67 %", "language: 33 %", "site.languages"] {
        assert!(report.contains(want), "{report}");
    }
    let report = cluster.run_ok(&["outage", "--url", &url("accept")]).await;
    assert!(report.contains("Some responses vary by accept, and fail"), "{report}");

    let file = cluster.home().join("site.toml");
    let site = format!("languages = ['en', 'de']\n{}", fs::read_to_string(&file).unwrap());
    fs::write(&file, site).unwrap();
    append_to_site(&cluster, "").await;
    cluster.run_ok(&["seed", &url("accept-language")]).await;
    Client::get_with(&url("accept"), &browser).await;
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.contains(": 2 of 3 pages"), "{report}");
    drop(origin);
    for (name, _) in browser {
        for headers in [&browser[..], &returning] {
            let reply = Client::get_with(&url(name), headers).await;
            assert_eq!(reply.status == 200, name != "user-agent", "{name}: {reply:?}");
        }
    }
    // Requests that fail now count too, although no response shows what they vary by.
    for _ in 0..3 {
        assert_eq!(
            Client::get_with(&url("accept"), &[("accept", "*/*")]).await.status.as_u16() / 100,
            5
        );
    }
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.contains("negotiation: 44 %"), "7 of 16 fail: {report}");
    assert!(!report.contains("languages"), "{report}");
}

#[tokio::test]
async fn the_report_gives_the_range_for_new_and_returning_visitors() {
    let origin = ScriptedOrigin::start().await;
    let page = || ok("page").header("content-type", "text/html").header("vary", "cookie");
    origin.script("/", page().header("set-cookie", "csrftoken=1"));
    origin.script_fn("/help", move |seen| {
        page().header("cache-control", seen.header("cookie").map_or("max-age=600", |_| "private"))
    });
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = cluster.file().site;
    let count_served = async |jar: &mut Vec<(&str, &str)>| {
        let mut served = u32::from(Client::get(&format!("{site}/help")).await.status == 200);
        for path in ["/", "/help", "/help"] {
            let reply = Client::get_with(&format!("{site}{path}"), jar).await;
            jar.extend(reply.header("set-cookie").map(|_| ("cookie", "csrftoken=1")));
            served += u32::from(reply.status == 200);
        }
        served
    };
    let mut returning = Vec::new();
    assert_eq!(count_served(&mut returning).await, 4);
    let report = cluster.run_ok(&["outage", "--min-pages", "25%", "--details"]).await;
    assert!(report.contains("up to 50 % of page views more"), "{report}");
    drop(origin);
    assert_eq!((count_served(&mut returning).await, count_served(&mut Vec::new()).await), (1, 3));
}

#[tokio::test]
async fn an_editor_does_not_hide_why_anonymous_clients_get_no_copy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/page", |seen| {
        let page = ok("page").header("content-type", "text/html").header("vary", "cookie");
        match seen.header("cookie") {
            Some("editor=1") => page.header("cache-control", "no-store"),
            Some(_) => page.header("cache-control", "max-age=600"),
            None => page.header("cache-control", "max-age=600").header("set-cookie", COOKIE.1),
        }
    });
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = format!("default = true\norigin = '{}'\npreserve_host = true", origin.url());
    append_to_site(&cluster, &site).await;
    for headers in [&[][..], &[COOKIE], &[("cookie", "editor=1")]] {
        Client::get_with(&format!("{}/page", cluster.file().site), headers).await;
    }
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.contains("\nset-cookie: ") && !report.contains("no-store"), "{report}");
}

#[tokio::test]
async fn the_report_names_the_post_that_removes_a_copy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("form").header("cache-control", "max-age=600"));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let url = format!("{}/form", cluster.file().site);
    Client::get(&url).await;
    Client::request(http::Method::POST, &url, &[], bytes::Bytes::new()).await;
    let report = cluster.run_ok(&["outage", "--details"]).await;
    assert!(report.contains("A successful POST removes the copy"), "{report}");
    drop(origin);
    assert!(!is_served(&cluster, "/form").await);
}

#[tokio::test]
async fn a_rule_that_helps_some_clients_now_is_not_postponed() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/plain", ok("page"));
    origin.script(
        "/vary",
        ok("page").header("cache-control", "max-age=600").header("vary", "cookie"),
    );
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = format!("default = true\norigin = '{}'\npreserve_host = true", origin.url());
    append_to_site(&cluster, &site).await;
    let url = |path: &str| format!("{}{path}", cluster.file().site);
    Client::get(&url("/plain")).await;
    Client::get(&url("/vary")).await;
    Client::get_with(&url("/vary"), &[("cookie", "theme=light")]).await;
    drop(origin);
    Client::get(&url("/other")).await;
    let report = follow_advice(&cluster, &["outage"]).await;
    assert_eq!(Client::get_with(&url("/vary"), &[COOKIE]).await.status, 200, "{report}");
}

#[tokio::test]
async fn requests_that_share_a_failure_do_not_count_as_served() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/page", |seen| match seen.header("accept") {
        Some("text/html") => {
            ok("page").header("cache-control", "max-age=600").header("vary", "accept")
        }
        _ => status(500).header("cache-control", "no-store"),
    });
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    append_to_site(
        &cluster,
        &format!("default = true\norigin = '{}'\nfailure_ttl = '1m'", origin.url()),
    )
    .await;
    for accept in ["text/html", "*/*", "*/*", "*/*"] {
        Client::get_with(&format!("{}/page", cluster.file().site), &[("accept", accept)]).await;
    }
    let report = cluster.run_ok(&["outage"]).await;
    assert!(report.contains("negotiation: 75 %"), "{report}");
}

#[tokio::test]
async fn hits_count_under_the_key_that_their_cookies_select() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let rule = "[[rule]]\nwhen.cookie = ['_ga']\nrequest_remove = ['Cookie']\nttl = '1h'";
    append_to_site(&cluster, &format!("default = true\norigin = '{}'\n{rule}", origin.url())).await;
    let url = format!("{}/page", cluster.file().site);
    for cookie in ["_ga=1", "_ga=2"] {
        Client::get_with(&url, &[("cookie", cookie)]).await;
    }
    cluster.run_ok(&["outage", "--min", "100%"]).await;
    drop(origin);
    assert_eq!(Client::get_with(&url, &[("cookie", "_ga=3")]).await.status, 200);
}

#[tokio::test]
async fn the_advice_replaces_a_fresh_response_that_is_no_copy() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cdn-cache-control", "max-age=600"));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = format!("default = true\norigin = '{}'\nstore_with_cookies = true", origin.url());
    append_to_site(&cluster, &site).await;
    let url = format!("{}/page", cluster.file().site);
    Client::get_with(&url, &[COOKIE]).await;
    let report = follow_advice(&cluster, &["outage", "--after", "2d"]).await;
    let steps = report.split_once("run meridian ").expect(&report).1.lines().next().unwrap();
    for step in steps.trim_end_matches('.').replace("URL", &url).split(", and then meridian ") {
        cluster.run_ok(&Vec::from_iter(step.split(' '))).await;
    }
    cluster.run_ok(&["outage", "--after", "2d", "--min", "100%"]).await;

    origin.script("/missing", status(404).header("cache-control", "max-age=600"));
    Client::get(&format!("{}/missing", cluster.file().site)).await;
    let report = cluster.run_ok(&["outage", "--after", "2d"]).await;
    assert!(report.contains("expires:") && !report.contains("meridian purge"), "{report}");
}

#[tokio::test]
async fn page_views_agree_with_clients_that_follow_any_redirect() {
    let origin = ScriptedOrigin::start().await;
    let fresh = |script: Script| script.header("cache-control", "max-age=600");
    let redirect = |to| status(302).header("location", to);
    origin.script("/page", fresh(ok("page").header("content-type", "text/html")));
    origin.script("/second", fresh(redirect("/page")));
    origin.script("/first", redirect("/second"));
    origin.script("/session", redirect("/page").header("set-cookie", "id=1"));
    origin.script("/private", redirect("/page?key=secret").header("cache-control", "private"));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = cluster.file().site;
    let count_served = async || {
        let mut served = 0;
        for path in ["/first", "/second", "/session", "/private", "/page"] {
            let mut reply = Client::get(&format!("{site}{path}")).await;
            while let Some(next) = reply.header("location") {
                reply = Client::get(&format!("{site}{}", next.split('?').next().unwrap())).await;
            }
            served += u32::from(reply.status == 200);
        }
        served
    };
    assert_eq!(count_served().await, 5);
    let report = cluster.run_ok(&["outage", "--min-pages", "40%", "--json"]).await;
    assert!(!report.contains("secret"), "{report}");
    let ended = cluster.run(&["outage", "--min-pages", "41%"]).await;
    assert!(ended.stderr.contains("serves 40.0 %"), "{ended:?}");
    drop(origin);
    assert_eq!(count_served().await, 2);
}

#[tokio::test]
async fn a_failing_redirect_costs_the_views_of_its_page() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", status(302).header("location", "/shop/"));
    let page = ok("page").header("content-type", "text/html");
    origin.script("/shop/", page.header("cache-control", "max-age=600"));
    let cluster = Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await;
    let site = cluster.file().site;
    let count_served = async || {
        let mut served = 0;
        // Half of the requests for the page have a cookie, so its one view must not be rounded twice.
        for (number, path) in ["/", "/", "/", "/shop/"].into_iter().enumerate() {
            let mut reply = Client::get(&format!("{site}{path}")).await;
            if reply.status == 302 {
                let cookies = &[COOKIE][..usize::from(number > 0)];
                reply = Client::get_with(&format!("{site}/shop/"), cookies).await;
            }
            served += u32::from(reply.status == 200);
        }
        served
    };
    assert_eq!(count_served().await, 4);
    let report = cluster.run_ok(&["outage", "--min-pages", "25%"]).await;
    for want in [": 1 of 2 pages", "redirect: 75 % of page views"] {
        assert!(report.contains(want), "{report}");
    }
    drop(origin);
    for _ in 0..2 {
        assert_eq!(count_served().await, 1);
        let report = cluster.run_ok(&["outage"]).await;
        assert!(report.contains(": 75 % of page views"), "{report}");
    }
}
