//! `meridian publish` and `rollback`: what every region serves when the command has returned.

mod under_load;

use std::fs;
use std::time::Duration;

use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::site::Site;
use meridian_tests::size::choose_size;
use meridian_tests::wait::pause;
use serde_json::{Value, json};

/// Pages whose styles, modules and images refer to each other, some in cycles.
fn shop() -> Site {
    let text = |text: &str| text.as_bytes().to_vec();
    Site::from_files([
        (
            "/index.html",
            text(
                "<!doctype html><link rel=stylesheet href=css/app.css>\
                 <script type=importmap>{\"imports\": {\"view\": \"/js/lib/view.js\"}}</script>\
                 <script type=module>import 'view'; import './js/main.js'</script>\
                 <img src=img/a.png srcset='img/a.png 1x, img/b.png 2x'><a href=about/>About</a>",
            ),
        ),
        ("/about/index.html", text("<!doctype html><p style=\"background: url('../img/a.png')\">")),
        ("/css/app.css", text("@import url(theme/base.css);\n/* url(nothing.png) */")),
        ("/css/theme/base.css", text("body { background: url(../../img/b.png) }")),
        ("/js/main.js", text("import { view } from './lib/view.js';\nexport default view;")),
        (
            "/js/lib/view.js",
            text("import main from '../main.js';\nexport const view = () => main;"),
        ),
        ("/img/a.png", vec![0, 159, 146, 150]),
        ("/img/b.png", vec![1; 5 << 20]), // larger than one piece
    ])
}

/// Runs a command that must succeed, and returns its JSON output.
async fn reported(cluster: &Cluster, words: &[&str]) -> Value {
    let ended = cluster.run(&[words, &["--json"]].concat()).await;
    assert_eq!(ended.status.code(), Some(0), "{words:?}: {ended:?}");
    serde_json::from_str(&ended.stdout).unwrap()
}

/// The answer of every edge, which must be the same.
async fn everywhere(cluster: &Cluster, path: &str) -> Reply {
    let mut replies = Vec::new();
    for edge in cluster.file().edges {
        replies.push(Client::get(&format!("{}{path}", edge.url)).await);
    }
    let first = replies.pop().unwrap();
    for reply in replies {
        assert_eq!((reply.status, &reply.body), (first.status, &first.body), "{path}");
    }
    first
}

/// The versioned name in `page`: `css/app.3f9a1c2e.css`.
fn version(page: &str, stem: &str, ending: &str) -> String {
    let start = page.find(&format!("{stem}.")).unwrap_or_else(|| panic!("{stem} in {page}"));
    let name = page[start..].split(['>', '\'', '"', ' ']).next().unwrap();
    assert!(name.ends_with(ending) && name.len() == stem.len() + 9 + ending.len(), "{name}");
    name.to_owned()
}

#[tokio::test]
async fn releases_are_effective_at_once_and_outlast_crashes() {
    let site = shop();
    let arguments = [site.argument(), "--regions", "fra,nrt", "--direct"];
    let mut cluster = Cluster::start(&arguments).await;
    check_releases_and_old_assets(&site, &cluster).await;
    check_killed_origin(&site, &mut cluster).await;
    check_damaged_release(&site, &mut cluster, &arguments).await;
}

async fn check_releases_and_old_assets(site: &Site, cluster: &Cluster) {
    for query in ["", "?from=mail"] {
        let page = everywhere(cluster, &format!("/{query}")).await;
        assert!(page.text().contains("href=css/app.css"), "the folder, as it is");
    }
    let planned = reported(cluster, &["publish", site.argument(), "--dry-run"]).await;
    assert_eq!((&planned["current"], &planned["versioned"]), (&Value::Null, &json!(6)));
    let first = reported(cluster, &["publish", site.argument(), "--verify"]).await;
    assert_eq!((&first["before"], &first["release"]), (&Value::Null, &planned["release"]));
    assert_eq!(first["references"]["left"].as_array().unwrap().len(), 1, "{first}");
    assert_eq!(first["verified"]["wrong"], json!([]));

    let old = everywhere(cluster, "/?from=mail").await;
    let (old_css, script) =
        (version(old.text(), "css/app", ".css"), version(old.text(), "./js/main", ".js"));
    assert_eq!(old.header("cache-control"), Some("max-age=0"));
    let style = everywhere(cluster, &format!("/{old_css}")).await;
    assert_eq!(style.header("cache-control"), Some("public, max-age=31536000, immutable"));
    everywhere(cluster, "/about/").await;

    fs::write(site.dir().join("css/theme/base.css"), "body { color: red }").unwrap();
    let second = reported(cluster, &["publish", site.argument()]).await;
    assert_eq!(second["changed"], json!(["/css/app.css", "/css/theme/base.css", "/index.html"]));
    assert_eq!(second["sent"][0]["contents"], json!(3), "only what no release had: {second}");
    let new = everywhere(cluster, "/?from=mail").await;
    let new_css = version(new.text(), "css/app", ".css");
    assert_ne!(new_css, old_css);
    assert_eq!(version(new.text(), "./js/main", ".js"), script, "what did not change keeps it");
    assert_eq!(everywhere(cluster, &format!("/{old_css}")).await.body, style.body);
    let about = everywhere(cluster, "/about/").await;
    assert!(about.cache_status().contains("; hit"), "not purged: {about:?}");

    // A repetition changes and purges nothing; a rollback is a normal switch.
    let history = reported(cluster, &["purge", "history"]).await;
    let again = reported(cluster, &["publish", site.argument()]).await;
    assert_eq!(
        (&again["release"], &again["purge"]["replayed"]),
        (&second["release"], &json!(true))
    );
    assert_eq!(reported(cluster, &["purge", "history"]).await, history);
    reported(cluster, &["rollback", "previous", "--verify"]).await;
    assert_eq!(everywhere(cluster, "/?from=mail").await.body, old.body);
    assert_eq!(everywhere(cluster, &format!("/{new_css}")).await.status, 200);
    let listed = cluster.run(&["rollback"]).await;
    assert!(listed.stdout.contains("current") && listed.stdout.contains("kept"), "{listed:?}");

    // The folder itself, as it is now.
    let serves =
        async || reported(cluster, &["status"]).await["serves"].as_str().unwrap().to_owned();
    assert!(serves().await.starts_with("release "), "{}", serves().await);
    reported(cluster, &["rollback", "folder"]).await;
    assert!(everywhere(cluster, "/?from=mail").await.text().contains("href=css/app.css"));
    assert!(serves().await.starts_with("folder "), "{}", serves().await);
}

/// It serves one complete release afterwards.
async fn check_killed_origin(site: &Site, cluster: &mut Cluster) {
    let rounds = choose_size(3, 6);
    let file = site.dir().join("css/theme/base.css");
    fs::write(&file, "body { color: red }").unwrap();
    let first = reported(cluster, &["publish", site.argument()]).await["release"].clone();
    let style = |n: u32| format!("body {{ color: red; order: {n} }}");
    let mut known = vec![first];
    for round in 0..rounds {
        fs::write(&file, style(round)).unwrap();
        let origin = cluster.file().origins[0].clone();
        let killing = async {
            pause(Duration::from_millis(1 + u64::from(round * 150 / rounds))).await; // another moment each time
            cluster.kill("origin-1")
        };
        let publishing = ["publish", site.argument()];
        let (killed, published) = tokio::join!(killing, reported(cluster, &publishing));
        known.push(published["release"].clone());
        cluster.wait_for_restart(&killed).await;
        let list = format!("{}/v1/releases", origin.admin());
        assert_eq!(
            Client::get(&list).await.json()["current"],
            published["release"],
            "what was told is on disk"
        );
        let page = Client::get(&format!("{}/", origin.url)).await;
        let css = version(page.text(), "css/app", ".css");
        assert_eq!(Client::get(&format!("{}/{css}", origin.url)).await.status, 200);
    }
    known.dedup();
    assert_eq!(known.len(), rounds as usize + 1, "each was another release");
}

/// `up` starts with it, and names it.
async fn check_damaged_release(site: &Site, cluster: &mut Cluster, arguments: &[&str]) {
    let first = reported(cluster, &["publish", site.argument()]).await;
    fs::write(site.dir().join("css/theme/base.css"), "body { color: blue }").unwrap();
    reported(cluster, &["publish", site.argument()]).await;
    let page = everywhere(cluster, "/").await;
    let first = first["release"].as_str().unwrap();
    let manifest = format!("data/origin-1/releases/manifests/{first}.json");
    fs::write(cluster.dir().join(manifest), "{").unwrap();
    cluster.crash_and_restart(arguments).await;
    assert_eq!(everywhere(cluster, "/").await.body, page.body);
    let shown = cluster.up().stderr();
    let line = shown.lines().find(|line| line.contains("publish it again"));
    assert!(line.is_some_and(|line| line.contains(first)), "{shown}");
}
