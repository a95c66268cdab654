//! Presets, advice and the purges of plugins in a cluster.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{PROBE, ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

async fn run(cluster: &Cluster, words: &[&str]) -> String {
    let ended = Process::run(&[words, &["--dir", cluster.dir().to_str().unwrap()]].concat()).await;
    assert!(ended.status.success(), "{words:?}: {ended:?}");
    ended.stdout + &ended.stderr
}

/// Which of the two regions have a hit for `path`. Afterwards both have it.
async fn find_hits(cluster: &Cluster, host: &str, path: &str) -> [bool; 2] {
    let mut hits = [false; 2];
    for (hit, region) in hits.iter_mut().zip(["fra", "iad"]) {
        let reply =
            Client::get_with(&format!("{}{path}", cluster.edge(region).url), &[("host", host)])
                .await;
        *hit = reply.cache_status().contains("hit");
    }
    hits
}

/// Edges apply purges in order, so this waits for all earlier ones.
async fn wait_for_purges(cluster: &Cluster) {
    Control::for_cluster(cluster).purge_everywhere(&json!({"tag": "nothing"})).await;
}

#[tokio::test]
async fn a_purge_at_the_site_or_the_front_door_reaches_every_edge() {
    for consistency in ["cp", "ap"] {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(
            ok("page").header("xkey", "home").header("cache-control", "max-age=3600"),
        );
        let words = [
            "--preset",
            "wordpress",
            "--regions",
            "fra,iad",
            "--replicas",
            "1",
            "--consistency",
            consistency,
            "--console",
            "off",
        ];
        let cluster = Cluster::start(&[&[origin.url().as_str()], &words[..]].concat()).await;
        run(&cluster, &["site", "add", "shop", "shop.example", "--origin", &origin.url()]).await;
        let site = cluster.file().site;
        let own = site.trim_start_matches("http://");
        let pages = [(own, "/blog/a"), (own, "/about"), ("shop.example", "/blog/a")];
        let check = async |want: [bool; 3]| {
            wait_for_purges(&cluster).await;
            for ((host, path), want) in pages.into_iter().zip(want) {
                assert_eq!(find_hits(&cluster, host, path).await, [want; 2], "{host}{path}");
            }
        };
        let send = async |method: &str, url: &str, headers: &[(&str, &str)]| {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            assert_eq!(Client::request(method, url, headers, "".into()).await.status, 200);
        };
        let purge = async |target: &str, headers: &[(&str, &str)]| {
            send("PURGE", &format!("{site}{target}"), headers).await;
        };
        check([false; 3]).await;
        for method in ["PURGE", "BAN"] {
            send(method, &format!("{}/about", cluster.file().front), &[]).await;
            check([true, false, true]).await;
        }
        send("GET", &format!("{}/purge/about", cluster.file().front), &[]).await;
        check([true, false, true]).await;
        purge("/blog/.*", &[("x-purge-method", "regex")]).await;
        check([false, true, true]).await;
        purge("/", &[("xkey", "home")]).await;
        check([false, false, true]).await;
        purge(
            "/blog/a",
            &[("host", "shop.example"), ("authorization", &format!("Bearer {}", cluster.token()))],
        )
        .await;
        check([true, true, false]).await;
        run(&cluster, &["purge", "--tag", "home", "--site", "shop"]).await;
        check([true, true, false]).await;
        assert!(run(&cluster, &["purge", "history"]).await.contains("tag:home of site shop"));
        // A mistyped name must neither purge other sites nor look like a success.
        let dir = cluster.dir().to_str().unwrap();
        let ended = Process::run(&["purge", "--tag", "home", "--site", "shpo", "--dir", dir]).await;
        assert!(!ended.status.success() && ended.stderr.contains("no site shpo"), "{ended:?}");
        check([true; 3]).await;
        run(&cluster, &["purge", "--tag", "home"]).await;
        check([false; 3]).await;
        run(&cluster, &["purge", "--url", "/blog/.*"]).await;
        check([false, true, false]).await;
        assert!(origin.all_requests().iter().all(|seen| seen.method == Method::GET));
    }
}

#[tokio::test]
async fn up_logs_requests_keeps_every_purge_and_shows_presets() {
    let cluster = Cluster::start(&[]).await;
    check_first_line_and_access_log(&cluster).await;
    check_purges_of_senders_that_do_not_wait(&cluster).await;
    check_order_of_preset_and_own_rules(&cluster).await;
}

/// WP Rocket and Magento close the connection after their request, and send many at once.
async fn check_purges_of_senders_that_do_not_wait(cluster: &Cluster) {
    let mut targets = Vec::new();
    for url in [cluster.file().site, cluster.file().front, cluster.edge("fra").url] {
        // Together they are more than an edge sends to the control plane at once.
        for _ in 0..30 {
            let target = format!("/page-{}/", targets.len());
            let address = url.trim_start_matches("http://");
            let request = format!("PURGE {target} HTTP/1.1\r\nHost: {address}\r\n\r\n");
            TcpStream::connect(address).unwrap().write_all(request.as_bytes()).unwrap();
            targets.push(target);
        }
    }
    let has_all = |text: &str| targets.iter().all(|target| text.contains(target));
    let control = Control::for_cluster(cluster);
    eventually("the control plane has every purge", WAIT_TIMEOUT, async || {
        has_all(control.call(Method::GET, "/v1/purges?most=100", &[], "").await.text())
            .then_some(())
    })
    .await;
    let history = run(cluster, &["purge", "history", "--last", "100"]).await;
    assert!(has_all(&history), "{history}");
}

async fn check_order_of_preset_and_own_rules(cluster: &Cluster) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    let text = "hosts = ['a.example']\norigin = 'http://127.0.0.1:1'\npreset = 'django'\ndefault_ttl = '7m'\n\
                [[rule]]\nname = 'django-paths'\nwhen.path = ['/backend/*']\nbypass = true";
    std::fs::write(&file, text).unwrap();
    run(cluster, &["site", "put", "a", file.to_str().unwrap()]).await;
    let shown: toml::Table = run(cluster, &["site", "get", "a"]).await.parse().unwrap();
    let names: Vec<_> = shown["rule"]
        .as_array()
        .unwrap()
        .iter()
        .map(|rule| rule["name"].as_str().unwrap())
        .collect();
    assert_eq!(
        names,
        [
            "preset-analytics",
            "preset-last-resort",
            "health-checks",
            "django-visitors",
            "django-language",
            "django-not-assets",
            "django-paths"
        ]
    );
    assert_eq!((shown["default_ttl"].as_str(), shown.get("preset")), (Some("7m"), None));
}

async fn wait_for_advice(cluster: &Cluster, texts: &[&str]) {
    for text in texts {
        eventually(text, WAIT_TIMEOUT, async || cluster.up().stderr().contains(text).then_some(()))
            .await;
    }
}

#[tokio::test]
async fn up_suggests_a_preset_and_notices_a_redirect_out_of_the_cdn() {
    let origin = ScriptedOrigin::start().await;
    let home = format!("{}/", origin.url());
    let redirect = status(301).header("x-redirect-by", "WordPress").header("location", &home);
    origin.script(PROBE, redirect.clone());
    origin.script("/", redirect);
    let cluster = Cluster::start(&[&origin.url()]).await;
    let site = cluster.file().site;
    assert_eq!(Client::get(&format!("{site}/")).await.header("location"), Some(home.as_str()));
    let cause = format!("WordPress redirects / to {}, so visitors leave the CDN", origin.address());
    let remedy = format!("define('WP_HOME', '{site}');");
    wait_for_advice(&cluster, &[&cause, &remedy, "--preset wordpress"]).await;
}

#[tokio::test]
async fn up_follows_redirects_and_notices_links_out_of_the_cdn() {
    let origin = ScriptedOrigin::start().await;
    let url = origin.url();
    origin.script_fn(PROBE, move |seen| match seen.path.as_str() {
        "/" => status(301).header("location", &format!("{url}/Main_Page")),
        _ => ok(format!("<meta content=\"MediaWiki 1.39\"><a href=\"{url}/Help\">"))
            .header("cache-control", "private, max-age=0"),
    });
    let cluster = Cluster::start(&[&origin.url()]).await;
    let cause = format!("MediaWiki links from /Main_Page to {}", origin.address());
    let remedy = format!("$wgServer = '{}';", cluster.file().site);
    wait_for_advice(&cluster, &[&cause, &remedy, "$wgUseCdn"]).await;
}

/// The preset `spa` would answer for a missing package of a registry with another one.
#[tokio::test]
async fn up_suggests_no_preset_for_a_server_with_a_single_page_app() {
    let origin = ScriptedOrigin::start().await;
    origin.script(PROBE, ok("<div id=\"root\"></div>").header("content-type", "text/html"));
    let cluster = Cluster::start(&[&origin.url()]).await;
    wait_for_advice(&cluster, &["meridian tune"]).await; // it takes the place of a preset
    assert!(!cluster.up().stderr().contains("--preset"));
}

async fn check_first_line_and_access_log(cluster: &Cluster) {
    let site = cluster.file().site;
    assert!(cluster.up().stdout().starts_with(&format!("Site     {site}/\n")));
    for _ in 0..2 {
        Client::get(&format!("{site}/?page=2&token=hunter2")).await;
    }
    let want = "127.0.0.1 \"GET /?page=2&token=REDACTED\" 200 hit";
    eventually("the hit is logged", WAIT_TIMEOUT, async || {
        run(cluster, &["logs", "--access"]).await.contains(want).then_some(())
    })
    .await;
}

/// The site's port must not depend on the nodes, and the port that follows them must still work.
#[tokio::test]
async fn the_site_has_one_port_with_any_number_of_nodes() {
    // Below the ephemeral ports of other tests, and above those that unit tests search.
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let mut ports = (30_000..32_700).step_by(20);
    let fixed = ports.find(|first| (*first..first + 20).all(is_free)).unwrap();
    let port = (fixed + 1).to_string();
    for (regions, in_sequence) in [("fra", fixed + 9), ("fra,iad", fixed + 11)] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("cdn");
        let words = ["up", "--port", &port, "--regions", regions, "--replicas", "1", "--dir"];
        let words = [&words[..], &[dir.to_str().unwrap(), "--console", "off"]].concat();
        // Without a home for the CA there is no HTTPS, whose ports other tests may use.
        let no_home = [("HOME", "/dev/null"), ("XDG_DATA_HOME", "")];
        let mut up = Process::start_with(&no_home, home.path(), &words);
        let is_ready = async || up.stdout().contains("\nReady ").then_some(());
        eventually("`up` is ready", WAIT_TIMEOUT, is_ready).await;
        assert!(up.stdout().starts_with(&format!("Site     http://127.0.0.1:{fixed}/\n")));
        for (port, outcome) in [(fixed, "fwd=uri-miss"), (in_sequence, "hit")] {
            let reply = Client::get(&format!("http://127.0.0.1:{port}/")).await;
            assert!(reply.cache_status().contains(outcome), "{reply:?}");
        }
        up.signal(Signal::TERM);
        assert!(up.wait().await.status.success());
    }
}
