//! Compares `meridian outage` with a real outage, for paths that have several versions, formats or methods.

use std::fs;

use bytes::Bytes;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{Script, ScriptedOrigin, ok};
use serde_json::Value;

use crate::site::files::SMALL;

fn build_response(content_type: &'static str, cache_control: &'static str) -> Script {
    ok("body").header("content-type", content_type).header("cache-control", cache_control)
}

async fn start_cluster(origin: &ScriptedOrigin) -> Cluster {
    Cluster::start(&[&[origin.url().as_str()], &SMALL[..]].concat()).await
}

/// The share of `paths` that is served.
async fn request_all(cluster: &Cluster, paths: &[&str]) -> f64 {
    let mut served = 0;
    for path in paths {
        served +=
            u32::from(Client::get(&format!("{}{path}", cluster.file().site)).await.status == 200);
    }
    f64::from(served) / paths.len() as f64
}

async fn read_report(cluster: &Cluster, flags: &[&str]) -> Value {
    serde_json::from_str(&cluster.run_ok(&[&["outage", "--json"], flags].concat()).await).unwrap()
}

#[tokio::test]
async fn the_old_version_of_a_style_counts_as_the_new_one() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_response("text/css", "max-age=600"));
    let cluster = start_cluster(&origin).await;
    request_all(&cluster, &["/a.css?v=1"; 5]).await;
    cluster.run_ok(&["purge", "--prefix", "/a", "--wait", "effective"]).await;
    assert!(
        cluster.run_ok(&["outage", "--details"]).await.contains("no longer in use, up to 100 %")
    );
    let visits = ["/a.css?v=2"; 5];
    request_all(&cluster, &visits).await;
    let report = read_report(&cluster, &[]).await;
    drop(origin);
    assert_eq!(report["share"], request_all(&cluster, &visits).await, "{report:#}");
}

#[tokio::test]
async fn a_file_is_no_view_of_the_page_with_its_path() {
    let origin = ScriptedOrigin::start().await;
    let cluster = start_cluster(&origin).await;
    let mut log = "url\n".to_owned();
    for (path, content_type, cache_control) in [
        ("/a.md", "text/plain", "max-age=600"),
        ("/a.md?view=1", "text/html", "no-store"),
        ("/b", "text/html", "max-age=600"),
        ("/b?format=json", "application/json", "no-store"),
        ("/b?format=csv", "text/csv", "no-store"),
    ] {
        origin.script_default(build_response(content_type, cache_control));
        request_all(&cluster, &[path]).await;
        log += &format!("{path}\n");
    }
    let file = cluster.home().join("log.csv");
    fs::write(&file, log).unwrap();
    let of_top_list = read_report(&cluster, &[]).await;
    let of_log = read_report(&cluster, &["--trace", file.to_str().unwrap()]).await;
    drop(origin);
    let served = request_all(&cluster, &["/a.md?view=1", "/b"]).await;
    for report in [of_top_list, of_log] {
        assert_eq!(report["pages"]["share"], served, "{report:#}");
        assert_eq!([&report["pages"]["surviving"], &report["pages"]["checked"]], [1, 2]);
    }
}

const METHOD_RULES: &str = "
purge_allow = ['127.0.0.1']
[[rule]]
when.path = ['/cors']
cors = { origins = ['*'], methods = ['PUT'] }
[[rule]]
when.path = ['/bypass']
bypass = true
[[rule]]
when.path = ['/fixed']
when.method = ['POST']
respond.body = 'fixed'
[[rule]]
when.path = ['/maintenance']
respond.status = 503
[[rule]]
when.path = ['/moved']
redirect = { to = '/page', status = 308 }
";

#[tokio::test]
async fn other_methods_are_no_page_views_and_count_as_they_are_answered() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_response("text/html", "max-age=600"));
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    fs::write(&file, format!("origin = '{}'{METHOD_RULES}", origin.url())).unwrap();
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    let site = cluster.file().site;
    let mut requests = vec![("GET", "/page"), ("GET", "/purge/other"), ("OPTIONS", "/page")];
    for method in ["PURGE", "OPTIONS", "POST"] {
        let paths =
            ["/other", "/other?a=1", "/cors", "/bypass", "/fixed", "/maintenance", "/moved"];
        requests.extend(paths.map(|path| (method, path)));
    }
    let send_all = async || {
        let headers = [
            ("origin", "https://app.test"),
            ("access-control-request-method", "PUT"),
            ("user-agent", "WordPress/6.1"),
        ];
        let mut served = 0;
        for (method, path) in &requests {
            let url = format!("{site}{path}");
            let reply =
                Client::request(method.parse().unwrap(), &url, &headers, Bytes::new()).await;
            served += u32::from(!reply.status.is_server_error());
        }
        f64::from(served) / requests.len() as f64
    };
    send_all().await;
    let report = read_report(&cluster, &[]).await;
    drop(origin);
    assert_eq!([&report["pages"]["surviving"], &report["pages"]["checked"]], [1, 1], "{report:#}");
    assert_eq!(report["share"], send_all().await, "{report:#}");
}

#[tokio::test]
async fn a_purged_page_keeps_the_port_of_its_visitors() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_response("text/html", "max-age=600"));
    let cluster = start_cluster(&origin).await;
    let url = format!("{}/page", cluster.file().site);
    Client::get(&url).await;
    let control = Control::for_cluster(&cluster);
    let headers = [("host", "127.0.0.1"), ("authorization", control.bearer())];
    let reply = Client::request("PURGE".parse().unwrap(), &url, &headers, Bytes::new()).await;
    assert!(reply.status.is_success(), "{reply:?}");
    assert_eq!(read_report(&cluster, &[]).await["urls"][0]["url"], url);
}

#[tokio::test]
async fn a_seed_does_not_replace_a_page_by_another_format() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |request| {
        let wants_page = request.header("accept").is_some_and(|types| types.contains("html"));
        build_response(if wants_page { "text/html" } else { "application/json" }, "max-age=600")
    });
    let cluster = start_cluster(&origin).await;
    let site = cluster.file().site;
    for (path, query, accept) in
        [("/a", "", "text/html"), ("/b", "?gclid=1", "text/html"), ("/c", "", "application/json")]
    {
        let url = format!("{site}{path}");
        Client::get_with(&format!("{url}{query}"), &[("accept", accept)]).await;
        cluster.run_ok(&["purge", "--url", &url, "--wait", "effective"]).await;
        cluster.run_ok(&["seed", path]).await;
        let reply = Client::get_with(&url, &[("accept", accept)]).await;
        assert_eq!((reply.is_hit(), reply.header("content-type")), (true, Some(accept)), "{path}");
    }

    // Nor the other format by a page, if a client has cached it since a browser's visit.
    let url = format!("{site}/a");
    cluster.run_ok(&["purge", "--url", &url, "--wait", "effective"]).await;
    Client::get(&url).await;
    cluster.run_ok(&["seed", "/a"]).await;
    assert_eq!(Client::get(&url).await.header("content-type"), Some("application/json"));
}
