//! Build directories under `up`: its hints, the `spa` preset, and an application behind the files.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;

const APP: &str = "<div id=\"root\"></div>";
const SCRIPT: &str = "/assets/index-BxK3_q9Z.js";

/// Also returns the path of `dist`. Each file but `index.html` contains its own path.
fn create_build(index: &str) -> (TempDir, String) {
    let home = tempfile::tempdir().unwrap();
    let dist = home.path().join("dist");
    for path in [SCRIPT, "/assets/app-settings.json", "/en.html", "/en/a.html", "/404.html"] {
        let file = dist.join(&path[1..]);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, path).unwrap();
    }
    fs::write(dist.join("index.html"), index).unwrap();
    (home, dist.to_str().unwrap().to_owned())
}

#[tokio::test]
async fn the_spa_preset_serves_an_app_from_its_directory() {
    let (home, dist) = create_build(APP);
    let file = home.path().join("site.toml");
    fs::write(&file, "origin = './dist'\npreset = 'spa'").unwrap();
    for arguments in [&[&dist, "--preset", "spa"][..], &[file.to_str().unwrap()]] {
        let cluster = Cluster::start(arguments).await;
        let edge = &cluster.file().edges[0];
        for path in ["/", "/users/7", "/users/7/", "/users/j.doe?tab=1", "/apiary"] {
            let reply = edge.get(path).await;
            assert_eq!((reply.status.as_u16(), reply.text()), (200, APP), "{path}");
        }
        for path in ["/users/a%2Fb", "/users/a%5Cb", "/users/a%0Ab", "/sale/100%"] {
            assert_eq!(edge.get(path).await.text(), APP, "no file can have the path {path}");
        }
        assert_eq!(edge.get("/en").await.text(), "/en.html");
        for path in ["/assets/old", "/main.js", "/a.PNG", "/api", "/api/me", "/.well-known/a"] {
            assert_eq!(edge.get(path).await.status, 404, "{path}");
        }
        for (path, is_long) in [(SCRIPT, true), ("/assets/app-settings.json", false)] {
            let reply = edge.get(path).await;
            let ttl = reply.cache_status().split("; ").find_map(|part| part.strip_prefix("ttl="));
            assert_eq!(ttl.unwrap().parse::<i64>().unwrap() > 86_400, is_long, "{reply:?}");
        }
        let index = format!("{dist}/index.html");
        fs::write(&index, "new").unwrap();
        cluster.run_ok(&["purge", "/index.html", "--wait", "effective", "--timeout", "30s"]).await;
        for path in ["/", "/users/7"] {
            assert_eq!(edge.get(path).await.text(), "new", "{path}");
        }
        assert!(edge.get(SCRIPT).await.is_hit());
        assert!(!cluster.up().stderr().contains("try_files"));
        fs::write(&index, APP).unwrap();
    }
}

#[tokio::test]
async fn up_suggests_try_files_and_names_the_files_of_netlify() {
    for (index, want) in
        [(APP, "--preset spa"), ("home", "try_files = [\"$path\", \"$path.html\"]")]
    {
        let (_home, dist) = create_build(index);
        for name in ["_redirects", "_headers"] {
            fs::write(format!("{dist}/{name}"), "").unwrap();
        }
        let cluster = Cluster::start(&[&dist]).await;
        let has_hint = async || cluster.up().stderr().contains(want).then_some(());
        eventually(want, WAIT_TIMEOUT, has_hint).await;
        for name in ["dist/_redirects", "dist/_headers"] {
            assert_eq!(cluster.up().stderr().matches(name).count(), 1, "{name}");
        }
    }
}

#[tokio::test]
async fn a_websocket_reaches_the_application_behind_the_files() {
    let (_home, dist) = create_build(APP);
    let cluster = Cluster::start(&[&dist]).await;
    let app = ScriptedOrigin::start().await;
    app.script_default(status(101).header("upgrade", "websocket").header("connection", "upgrade"));
    for files in [&dist, &cluster.file().origins[0].url] {
        let site = format!(
            "name = 'default'\ndefault = true\norigin = '{files}'\nfallback_origin = 'origin-1'"
        );
        let edge =
            EdgeProcess::start(&app, |edge| edge.site[0] = toml::from_str(&site).unwrap()).await;
        assert_eq!(edge.get("/").await.text(), APP);
        for path in ["/", "/socket"] {
            let headers = [("upgrade", "websocket"), ("connection", "upgrade")];
            let reply = Client::get_with(&format!("{}{path}", edge.url()), &headers).await;
            assert_eq!(reply.status, 101, "{path} of {files}");
        }
    }
}
