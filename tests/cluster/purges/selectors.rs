//! What a purge covers: lists of URLs, and paths without a host.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    origin
}

/// Which of `paths` the edge at `url` has cached for `host`. Afterwards it has all.
async fn read_hits<const N: usize>(url: &str, host: &str, paths: [&str; N]) -> [bool; N] {
    let mut hits = [false; N];
    for (hit, path) in hits.iter_mut().zip(paths) {
        *hit = Client::get_with(&format!("{url}{path}"), &[("host", host)]).await.is_hit();
    }
    hits
}

#[tokio::test]
async fn purges_cover_long_lists_and_can_keep_immutable_files() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url(), "--direct"]).await;
    check_url_lists(&origin, &cluster).await;
    check_immutable_files(&origin, &cluster).await;
}

async fn check_url_lists(origin: &ScriptedOrigin, cluster: &Cluster) {
    let single = EdgeProcess::start(origin, |_| {}).await;
    let urls: Vec<String> = (0..1_010).map(|n| format!("/page/{n}")).collect();
    let text = format!("\u{feff}{}\r\n", urls.join("\r\n"));
    let file = cluster.home().join("urls.txt");
    fs::write(&file, &text).unwrap();
    let through_xargs: Vec<&str> = text.split_terminator('\n').collect();
    let pages = ["/page/0", "/page/999", "/page/1000", "/page/1009", "/page/1010"];
    for (edge, target) in [
        (cluster.edge("fra").url.as_str(), ["--dir", cluster.dir().to_str().unwrap()]),
        (single.url(), ["--edge", single.home().to_str().unwrap()]),
    ] {
        read_hits(edge, "a.test", pages).await;
        for words in [&through_xargs[..], &["--list", file.to_str().unwrap()]] {
            let command = ["purge", "--wait", "effective", "--timeout", "30s"];
            let ended = Process::run(&[&command, words, &target].concat()).await;
            assert!(ended.status.success() && ended.stdout.contains("and 1006 more"), "{ended:?}");
            assert_eq!(read_hits(edge, "a.test", pages).await, [false, false, false, false, true]);
        }
    }

    let again =
        ["purge", "--list", file.to_str().unwrap(), "--idempotency-key", "k", "--timeout", "30s"];
    cluster.run_ok(&again).await;
    assert!(cluster.run_ok(&again).await.contains("not repeated"));
    assert_eq!(Control::for_cluster(cluster).history().await.len(), 6, "two batches each");

    for name in ["urls.txt", "./missing.csv", file.to_str().unwrap()] {
        let ended = cluster.run(&["purge", name]).await;
        assert!(ended.status.code() == Some(2) && ended.stderr.contains("--list"), "{ended:?}");
    }
    cluster.run_ok(&["purge", "/robots.txt", "--url", "urls.txt", "--timeout", "30s"]).await;
}

#[tokio::test]
async fn a_path_means_the_same_with_any_number_of_sites() {
    let origin = start_origin().await;
    for count in [2, 101] {
        let edge = EdgeProcess::start(&origin, |edge| {
            let format_site =
                |n| format!("name = 's{n}'\nhosts = ['h{n}']\norigins = ['origin-1']");
            edge.site = (0..count).map(|n| toml::from_str(&format_site(n)).unwrap()).collect();
        })
        .await;
        let pages = ["/", "/?a=1", "/docs/", "/docs/a"];
        for host in ["h0", "h1"] {
            read_hits(edge.url(), host, pages).await;
        }
        let home = edge.home().to_str().unwrap();
        let ended =
            Process::run(&["purge", "/", "/docs/index.html", "--edge", home, "--timeout", "30s"])
                .await;
        assert!(ended.status.success(), "{ended:?}");
        for host in ["h0", "h1"] {
            let hits = read_hits(edge.url(), host, pages).await;
            assert_eq!(hits, [false, false, false, true], "{host} of {count} sites");
        }
    }
}

async fn check_immutable_files(origin: &ScriptedOrigin, cluster: &Cluster) {
    let chunk = ok("chunk").header("content-type", "text/javascript");
    origin.script("/chunk.js", chunk.header("cache-control", "max-age=600, immutable"));
    let edge = cluster.edge("fra");
    let paths = ["/page", "/chunk.js"];
    read_hits(&edge.url, "a.test", paths).await;
    let purge = ["purge", "--all", "--wait", "effective", "--timeout", "30s"];
    let printed = cluster.run_ok(&[&purge[..], &["--except-immutable"]].concat()).await;
    assert!(printed.contains("purged all except immutable files, at 1 of 1"), "{printed}");
    assert_eq!(read_hits(&edge.url, "a.test", paths).await, [false, true]);
    let history = cluster.run_ok(&["purge", "history"]).await;
    assert!(history.contains("all except immutable files"), "{history}");
    let explained = cluster.run_ok(&["explain", "http://a.test/chunk.js"]).await;
    assert!(explained.contains("kept by a purge of all except immutable files"), "{explained}");

    cluster.run_ok(&purge).await;
    assert_eq!(read_hits(&edge.url, "a.test", paths).await, [false, false]);
    let ended = cluster.run(&["purge", "--tag", "a", "--except-immutable"]).await;
    assert!(ended.status.code() == Some(2) && ended.stderr.contains("not one by tag"), "{ended:?}");
}
