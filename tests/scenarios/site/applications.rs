//! Presets, advice and the purges of plugins in a cluster.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{PROBE, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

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
    run(cluster, &["purge", "/nothing", "--wait", "effective", "--timeout", "30s"]).await;
}

#[tokio::test]
async fn a_purge_at_the_address_of_the_site_reaches_every_edge() {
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
        let purge = async |target: &str, headers: &[(&str, &str)]| {
            let method = Method::from_bytes(b"PURGE").unwrap();
            assert_eq!(
                Client::request(method, &format!("{site}{target}"), headers, "".into())
                    .await
                    .status,
                200
            );
        };
        check([false; 3]).await;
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
async fn site_get_shows_the_preset_before_the_own_rules() {
    let (cluster, folder) = (
        Cluster::start(&["--regions", "fra", "--replicas", "1"]).await,
        tempfile::tempdir().unwrap(),
    );
    let file = folder.path().join("site.toml");
    let text = "hosts = ['a.example']\norigin = 'http://127.0.0.1:1'\npreset = 'django'\ndefault_ttl = '7m'\n\
                [[rule]]\nname = 'django-paths'\nwhen.path = ['/backend/*']\nbypass = true";
    std::fs::write(&file, text).unwrap();
    run(&cluster, &["site", "put", "a", file.to_str().unwrap()]).await;
    let shown: toml::Table = run(&cluster, &["site", "get", "a"]).await.parse().unwrap();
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
            "django-visitors",
            "django-language",
            "django-assets",
            "django-paths"
        ]
    );
    assert_eq!((shown["default_ttl"].as_str(), shown.get("preset")), (Some("7m"), None));
}

#[tokio::test]
async fn up_suggests_a_preset_and_notices_a_redirect_out_of_the_cdn() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        PROBE,
        status(301).header("x-redirect-by", "WordPress").header("location", "http://blog.example/"),
    );
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    for text in ["--preset wordpress", "redirects / to blog.example, so visitors leave the CDN"] {
        eventually(text, WAIT_TIMEOUT, async || cluster.up().stderr().contains(text).then_some(()))
            .await;
    }
}
