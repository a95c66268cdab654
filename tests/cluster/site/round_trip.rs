//! From `up URL` or `up DIR` to a site file, and back to `up`.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{PROBE, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::site::files::{save, wait_for_output};

#[tokio::test]
async fn up_serves_the_same_site_from_the_output_of_site_get() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("own"));
    let root = tempfile::tempdir().unwrap();
    for name in ["a", "b"] {
        fs::write(root.path().join(name), "own").unwrap();
    }
    for source in [&origin.url(), root.path().to_str().unwrap()] {
        let mut first = Cluster::start(&[source]).await;
        let file = first.home().join("site.toml");
        let name = file.to_str().unwrap();
        save(&file, &first.run_ok(&["site", "get", "default"]).await);

        let second = Cluster::start(&[name]).await;
        let site = second.file().site;
        assert_eq!(Client::get(&format!("{site}/a")).await.text(), "own", "{source}");
        if source == origin.url() {
            assert_eq!(origin.requests("/a")[0].header("host"), site.strip_prefix("http://"));
            for id in 0..3 {
                let path = format!("/c?fbclid={id}");
                origin.script(&path, ok("own").header("cache-control", "max-age=3600"));
                first.edge("fra").get(&path).await;
                second.edge("fra").get(&path).await;
            }
            let text = first.run_ok(&["traffic", "misses"]).await;
            assert!(text.contains(&format!("origin = \"{source}\"")), "{text}");
            assert!(!text.contains("site put") && !text.contains('>'), "{text}");
            let text = second.run_ok(&["traffic", "misses"]).await;
            assert!(text.contains(name) && !text.contains("site put"), "{text}");
        }

        // The stored site names origin-1.
        let done = first.run_ok(&["site", "put", "default", name]).await;
        assert!(done.contains("dropped no cached"), "{done}");
        first.run_ok(&["site", "remove", "default"]).await;
        eventually("the edge uses its file again", WAIT_TIMEOUT, async || {
            let stored = fs::read_to_string(first.dir().join("data/fra-1/sites.json")).unwrap();
            (!stored.contains("default")).then_some(())
        })
        .await;
        first.crash_and_restart(&[name]).await;
        assert_eq!(first.edge("fra").get("/b").await.text(), "own", "{source}");
    }
}

#[tokio::test]
async fn site_get_and_site_put_lose_nothing() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
    check_purge_allow(&origin, &cluster).await;
    check_invisible_characters(&cluster).await;
}

async fn check_invisible_characters(cluster: &Cluster) {
    let file = cluster.home().join("site.toml");
    let body = "\"a\u{200c}b\""; // as in Persian
    save(
        &file,
        &format!("origin = 'origin-1'\n[[rule]]\nrespond = {{ status = 200, body = '{body}' }}"),
    );
    cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
    let site: toml::Table = cluster.run_ok(&["site", "get", "default"]).await.parse().unwrap();
    assert_eq!(site["rule"][0]["respond"]["body"].as_str(), Some(body));
}

#[tokio::test]
async fn a_site_file_never_gets_the_sample() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("public")).unwrap();
    let file = folder.path().join("site.toml");
    let name = file.to_str().unwrap();
    save(&file, "origin = './public'");
    let cluster = Cluster::start(&[name]).await;
    let texts = ["origins = ['origin-1']", "origin = './public'\nfallback_origin = 'origin-1'"];
    for (index, text) in texts.into_iter().enumerate() {
        save(&file, text);
        let ended = Process::run(&["up", name, "--dir", cluster.dir().to_str().unwrap()]).await;
        assert!(ended.stderr.contains("origin-1 has no address"), "{ended:?}");
        wait_for_output(cluster.up(), "origin-1 has no address", index + 1).await;
    }
}

#[tokio::test]
async fn the_first_hint_of_up_is_to_tune_the_origin() {
    let origin = ScriptedOrigin::start().await;
    let home = ok("home").header("content-type", "text/html");
    origin.script(PROBE, home.clone());
    origin.script("/", home);
    origin.script_default(status(404));
    let cluster = Cluster::start(&[&origin.url()]).await;
    wait_for_output(cluster.up(), &format!("meridian tune {}", origin.url()), 1).await;
    let output = cluster.up().stderr();
    assert!(output.contains("/ is not cached: it has no TTL") && !output.contains('>'), "{output}");
    cluster.edge("fra").get("/").await;
    let load = cluster.run(&["load", "--rate", "1"]).await;
    assert!(load.stderr.contains("meridian traffic misses"), "{load:?}");
}

#[tokio::test]
async fn up_names_the_cause_and_no_setting_that_would_not_help() {
    for (name, value, want) in [
        ("cache-control", "private", "it has private in Cache-Control or CDN-Cache-Control.\n"),
        ("cache-control", "no-cache", "it has no-cache or max-age=0.\n"),
        ("set-cookie", "id=1", "it sets a cookie.\n"),
    ] {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn(PROBE, move |seen| {
            ok("home").header("content-type", seen.header("accept").unwrap()).header(name, value)
        });
        let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
        wait_for_output(cluster.up(), "meridian tune", 1).await;
        let output = cluster.up().stderr();
        assert!(output.contains(&format!("/ is not cached: {want}")), "{output}");
        assert!(!output.contains("default_ttl"), "{output}");
    }
}

/// `site put` gives a file the same `purge_allow` as `up` does.
async fn check_purge_allow(origin: &ScriptedOrigin, cluster: &Cluster) {
    let file = cluster.home().join("site.toml");
    let read_networks = async || {
        let site = cluster.run_ok(&["site", "get", "default", "--json"]).await;
        serde_json::from_str::<serde_json::Value>(&site).unwrap().get("purge_allow").cloned()
    };
    let local = read_networks().await;
    assert!(local.is_some());
    for (setting, want) in [("", local), ("purge_allow = []", None)] {
        save(&file, &format!("origin = '{}'\n{setting}", origin.url()));
        for source in ["the user", "site get"] {
            cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
            assert_eq!(read_networks().await, want, "a file from {source}");
            save(&file, &cluster.run_ok(&["site", "get", "default"]).await);
        }
    }
}
