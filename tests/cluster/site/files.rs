//! One site file with `up`, `edge`, `check` and `site put`, and the other `site` commands.

use std::fs;
use std::path::Path;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

pub(super) const SMALL: [&str; 6] = ["--regions", "fra", "--replicas", "1", "--console", "off"];

async fn start_origin(text: &'static str) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok(text).header("cache-control", "max-age=3600"));
    origin
}

/// As editors save: the file is complete when it appears.
pub(super) fn save(path: &Path, text: &str) {
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

pub(super) async fn wait_for_output(process: &Process, text: &str, count: usize) {
    let is_printed = async || (process.stderr().matches(text).count() >= count).then_some(());
    eventually(text, WAIT_TIMEOUT, is_printed).await;
}

#[tokio::test]
async fn up_serves_a_site_file_and_applies_each_valid_save() {
    let (web, api) = (start_origin("web").await, start_origin("api").await);
    let folder = tempfile::tempdir().unwrap();
    let (file, table) = (folder.path().join("site.toml"), folder.path().join("moved.csv"));
    let head = format!("origin = '{}'\n", web.url());
    save(&file, &head);
    let cluster = Cluster::start(&[&[file.to_str().unwrap()], &SMALL[..]].concat()).await;
    let site = cluster.file().site;
    let visit = async |path: &str| Client::get(&format!("{site}{path}")).await;
    assert_eq!(visit("/api/a").await.text(), "web");
    assert_eq!(web.all_requests()[0].header("host"), site.strip_prefix("http://"));
    check_urls_of_commands(&web, &cluster).await;

    save(&table, "/old,/new\n");
    let route = format!(
        "{head}[[rule]]\nredirects_file = 'moved.csv'\n\
         [[rule]]\nwhen.path = ['/api/*']\norigin = '{}'\nrewrite = '/$1'\n",
        api.url()
    );
    save(&file, &route);
    wait_for_output(cluster.up(), "is applied; dropped", 1).await;
    assert_eq!((visit("/api/a").await.text(), api.count("/a")), ("api", 1));

    save(&table, "/old,/newer\n");
    wait_for_output(cluster.up(), "is applied; dropped", 2).await;
    assert_eq!(visit("/old").await.header("location"), Some("/newer"));

    save(&file, &route.replace("'/api/*'", "'/{api,v1}/*'"));
    wait_for_output(cluster.up(), "the last good version stays in use", 1).await;
    assert!(cluster.up().stderr().contains(r#"write ["/api/*", "/v1/*"]"#));
    assert_eq!(visit("/api/b").await.text(), "api");
}

#[tokio::test]
async fn site_put_accepts_what_check_accepts_without_a_warning() {
    let (web, folder) = (start_origin("web").await, tempfile::tempdir().unwrap());
    let (file, table) = (folder.path().join("site.toml"), folder.path().join("moved.csv"));
    let rule = |n| format!("[[rule]]\nwhen.path = ['/section-{n}/*']\nttl = '{n}m'\n");
    // A small run reaches the same number of bytes with fewer and longer rows.
    let (rules, rows, padding) = choose_size((5, 500, 1_600), (500, 10_000, 0));
    let target = format!("https://news.example/articles{}", "s".repeat(padding));
    let rules: String = (1..=rules).map(rule).collect();
    let head = format!("hosts = ['shop.example']\norigin = '{}'\n", web.url());
    save(&file, &format!("{head}[[rule]]\nredirects_file = 'moved.csv'\n{rules}"));
    let write_table = |rows| {
        let row = |n| format!("/old/2019/article-{n},{target}/{n},301\n");
        save(&table, &(0..rows).map(row).collect::<String>());
    };
    let file = file.to_str().unwrap();
    // A debug build on a busy machine takes many seconds for a site of this size.
    let settings = folder.path().join("control.toml");
    save(&settings, "limits.call_timeout = '5m'\nhealth.heartbeat_timeout = '1m'");
    let words = [&SMALL[..], &["--control-settings", settings.to_str().unwrap()]].concat();
    let cluster = Cluster::with_default_timeouts(&words).await;

    write_table(rows);
    let checked = Process::run(&["check", file]).await;
    assert!(checked.status.success() && !checked.stdout.contains("warning"), "{checked:?}");
    cluster.run_ok(&["site", "put", "shop", file, "--timeout", "5m"]).await;
    let url = format!("{}/old/2019/article-{}", cluster.file().site, rows - 1);
    let reply = Client::get_with(&url, &[("host", "shop.example")]).await;
    assert_eq!(reply.header("location"), Some(&*format!("{target}/{}", rows - 1)));

    write_table(rows * 17 / 10);
    let checked = Process::run(&["check", file]).await;
    assert!(checked.stdout.contains("`meridian site put` accepts 1000KiB"), "{checked:?}");
    let refused = cluster.run(&["site", "put", "shop", file]).await;
    assert!(!refused.status.success() && refused.stderr.contains("_size"), "{refused:?}");
}

/// `explain`, `seed` and `purge` mean the URLs of visitors.
async fn check_urls_of_commands(web: &ScriptedOrigin, cluster: &Cluster) {
    let site = cluster.file().site;
    let visit = async |path: &str| Client::get(&format!("{site}{path}")).await;
    let explained = cluster.run_ok(&["explain", "/a"]).await;
    assert!(explained.contains("cached  nothing"), "{explained}");
    visit("/a").await;
    let explained = cluster.run_ok(&["explain", "/a"]).await;
    assert!(explained.contains("next    hit"), "{explained}");
    cluster.run_ok(&["seed", "/b"]).await;
    assert!(visit("/b").await.cache_status().contains("hit"));
    cluster.run_ok(&["purge", "/b", "--wait", "effective", "--timeout", "30s"]).await;
    visit("/b").await;
    assert_eq!(web.count("/b"), 2);
}

#[tokio::test]
async fn sites_and_their_hosts_come_and_go_without_a_change_to_any_edge() {
    let cluster = Cluster::start(&SMALL).await;
    check_life_of_site(&cluster).await;
    check_purge_of_host_without_site(&cluster).await;
}

async fn check_life_of_site(cluster: &Cluster) {
    let (blog, api) = (start_origin("blog").await, start_origin("api").await);
    let folder = tempfile::tempdir().unwrap();
    let edge = cluster.edge("fra").url;
    let visit = async |path: &str| {
        Client::get_with(&format!("{edge}{path}"), &[("host", "blog.example")]).await
    };
    let add = ["site", "add", "blog", "blog.example", "--origin", &blog.url()];
    cluster.run_ok(&add).await;
    assert_eq!(visit("/").await.text(), "blog");
    assert!(cluster.run(&add).await.stderr.contains("site blog exists"));
    let listed = cluster.run_ok(&["site", "list"]).await;
    assert!(listed.contains(&blog.url()) && listed.contains("default"), "{listed}");

    let file = folder.path().join("blog.toml");
    let rules = format!(
        "[[rule]]\nwhen.path = ['/api/*']\norigin = '{}'\nresponse_set = ['X-You: $client_ip']\n\
         [[rule]]\nredirects_file = 'moved.csv'\n",
        api.url()
    );
    save(&file, &(cluster.run_ok(&["site", "get", "blog"]).await + &rules));
    save(&folder.path().join("moved.csv"), "/old,/new\n");
    assert!(Process::run(&["check", file.to_str().unwrap()]).await.status.success());
    cluster.run_ok(&["site", "put", "blog", file.to_str().unwrap()]).await;
    let routed = visit("/api/a").await;
    assert_eq!((routed.text(), routed.header("x-you")), ("api", Some("127.0.0.1")));
    assert_eq!(visit("/old").await.header("location"), Some("/new"));

    let is_in_report = async || cluster.run(&["outage", "--json"]).await.stdout.contains("/api/a");
    assert!(is_in_report().await);

    cluster.run_ok(&["site", "remove", "blog"]).await;
    let is_gone = async || (visit("/").await.text() != "blog").then_some(());
    eventually("the edge has removed the site", WAIT_TIMEOUT, is_gone).await;
    let is_forgotten = async || (!is_in_report().await).then_some(());
    eventually("the outage report has left out the site", WAIT_TIMEOUT, is_forgotten).await;
    assert!(cluster.run(&["site", "get", "blog"]).await.stderr.contains("there is no site blog"));
}

async fn check_purge_of_host_without_site(cluster: &Cluster) {
    let origin = start_origin("shop").await;
    cluster.run_ok(&["purge", "shpo.example/a"]).await; // the default site has every host
    let file = cluster.home().join("shop.toml");
    save(&file, &format!("hosts = ['shop.example']\ndefault = false\norigin = '{}'", origin.url()));
    cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
    // The replica reuses what an edge has reported about its sites for a second.
    let control = Control::for_cluster(cluster);
    eventually("the API refuses the host", WAIT_TIMEOUT, async || {
        let reply = control.try_purge(&json!({"url": "shpo.example/a"}), "", None).await.unwrap();
        (reply.status == 422).then_some(())
    })
    .await;
    let invalid = control.try_purge(&json!({"url": "http:///a"}), "", None).await.unwrap();
    assert_eq!(invalid.status, 422, "{invalid:?}");
    for words in [
        &["purge", "shop.example/a", "http://shpo.example:8080/a"][..],
        &["purge", "--prefix", "shpo.example/blog/"],
        &["purge", "--host", "shpo.example"],
    ] {
        let ended = cluster.run(words).await;
        assert_eq!(ended.status.code(), Some(1), "{ended:?}");
        assert!(ended.stderr.contains("no site has the host shpo.example"), "{ended:?}");
    }
    cluster.run_ok(&["purge", "SHOP.example:8080/a", "/a", "blog/a", "--tag", "home"]).await;
}

#[tokio::test]
async fn edges_refuse_origins_outside_their_networks() {
    let origin = start_origin("inside").await;
    let cluster = Cluster::start(&[&SMALL[..], &["--origin-networks", "public"]].concat()).await;
    let refused = cluster.run(&["site", "add", "a", "a.example", "--origin", &origin.url()]).await;
    assert!(!refused.status.success() && refused.stderr.contains("origin_networks"), "{refused:?}");
    // A name is checked when it is resolved.
    let by_name = origin.url().replace("127.0.0.1", "localhost");
    cluster.run_ok(&["site", "add", "b", "b.example", "--origin", &by_name]).await;
    let reply = Client::get_with(&cluster.edge("fra").url, &[("host", "b.example")]).await;
    assert_eq!(reply.status, 502, "{reply:?}");
    assert!(origin.all_requests().is_empty());
}

#[tokio::test]
async fn a_single_edge_serves_and_watches_site_files() {
    let (shop, blog) = (start_origin("shop").await, start_origin("blog").await);
    let (folder, listen, admin) = (tempfile::tempdir().unwrap(), reserve_port(), reserve_port());
    let files = ["shop.toml", "blog.toml"].map(|name| folder.path().join(name));
    let text = |name: &str, origin: &ScriptedOrigin| {
        format!("name = '{name}'\nhosts = ['{name}.example']\norigin = '{}'\n", origin.url())
    };
    save(&files[0], &text("shop", &shop));
    save(&files[1], &text("blog", &blog));
    let [listen, admin] = [&listen, &admin].map(|socket| bound_address(socket).to_string());
    let [first, second] = files.each_ref().map(|file| file.to_str().unwrap());
    let edge = Process::start(
        folder.path(),
        &["edge", first, second, "--listen", &listen, "--admin", &admin],
    );
    let wait_for = async |host: &str, want: &str| {
        let is_served = async || {
            let url = format!("http://{listen}/");
            let reply =
                Client::try_request(http::Method::GET, &url, &[("host", host)], "".into()).await;
            reply.ok().filter(|reply| reply.text() == want)
        };
        eventually(want, WAIT_TIMEOUT, is_served).await;
    };
    wait_for("shop.example", "shop").await;
    wait_for("blog.example", "blog").await;
    save(
        &files[1],
        &(text("blog", &blog) + "[[rule]]\nrespond = { status = 503, body = 'closed' }"),
    );
    wait_for("blog.example", "closed").await;
    save(&files[1], &(text("blog", &blog) + "default_tll = '1s'"));
    wait_for_output(&edge, "default_tll", 1).await;
    wait_for("blog.example", "closed").await;
}
