//! A directory as the origin, and `fallback_origin`.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use tempfile::TempDir;

/// Each file contains its own path.
fn create_files(paths: &[&str]) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for path in paths {
        let file = home.path().join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, path).unwrap();
    }
    home
}

async fn start_app() -> ScriptedOrigin {
    let app = ScriptedOrigin::start().await;
    app.script_default(ok("app").header("cache-control", "max-age=3600"));
    app
}

/// An edge that tries `directory` before `app`, with the further site keys `extra`.
async fn start_edge(directory: &Path, app: &ScriptedOrigin, extra: &str) -> EdgeProcess {
    let site = format!(
        "name = 'default'\ndefault = true\nserve_stale_after = '1h'\n\
         origin = {directory:?}\nfallback_origin = 'origin-1'\n{extra}"
    );
    EdgeProcess::start(app, |edge| edge.site = vec![toml::from_str(&site).unwrap()]).await
}

#[tokio::test]
async fn an_edge_in_its_web_root_serves_none_of_its_own_files() {
    let home = create_files(&["www/a.txt", "www/docs/purger", "www/acme-state/encryption-key"]);
    let ports = [(); 3].map(|()| reserve_port());
    let [listen, admin, tls] = ports.each_ref().map(bound_address);
    let edge = format!(
        "name = 'e'\nregion = 'fra'\nlisten = '{listen}'\nadmin = '{admin}'\ntls.listen = '{tls}'\n\
         access_log.to = 'www/requests.log'\nacme = {{ contact = 'a@b.example', state = 'www/certs' }}\n\
         token = [{{ name = 't', scopes = ['purge'], file = 'www/purger' }}]\n\
         site = [{{ name = 's', default = true, origin = './www' }}]"
    );
    let (file, root) = (home.path().join("edge.toml"), home.path().join("www"));
    fs::write(&file, edge).unwrap();
    fs::write(root.join("purger"), "a-token-of-scope-purge").unwrap();
    symlink("certs", root.join("link")).unwrap();
    let mut edge = Process::start(&root, &["edge", "--config", file.to_str().unwrap()]);
    let fetch = async |path: &str| Client::try_get(&format!("http://{listen}/{path}")).await;
    eventually("the edge serves", WAIT_TIMEOUT, async || {
        assert!(edge.is_running(), "{}", edge.stderr());
        fetch("a.txt").await.ok()
    })
    .await;
    let keys = ["acme-state/encryption-key", "certs/encryption-key", "link/encryption-key"];
    let generated = format!(".local/share/meridian/tokens/{}", admin.port());
    for path in ["purger", "requests.log", &generated].into_iter().chain(keys) {
        assert!(root.join(path).is_file(), "{path}");
        assert_eq!(fetch(path).await.unwrap().status, 404, "{path}");
    }
    assert_eq!(fetch("docs/purger").await.unwrap().text(), "www/docs/purger");
}

#[tokio::test]
async fn the_application_gets_all_that_is_no_public_file() {
    let home = create_files(&[
        "secret",
        "public/a.txt",
        "public/.env",
        "public/config.php",
        "public/config.PHP.bak",
        "public/404.html",
        "public/docs/index.html",
        "public/admin/a.css",
    ]);
    symlink("../secret", home.path().join("public/link")).unwrap();
    let app = start_app().await;
    let edge = start_edge(&home.path().join("public"), &app, "").await;
    assert_eq!(edge.get("/a.txt").await.text(), "public/a.txt");
    assert_eq!(edge.get("/docs/").await.text(), "public/docs/index.html");
    assert_eq!(edge.get("/docs?a").await.header("location"), Some("/docs/?a"));
    assert!(app.all_requests().is_empty());
    let others = "/ /admin /admin/ /.env /link /config.php /config.%70hp /config.PHP.bak \
                  /..%2Fsecret /%2e%2e/secret /a%22{b}?c=%3C|";
    for path in others.split_whitespace() {
        assert_eq!(edge.get(path).await.text(), "app", "{path}");
    }
    // The last body is too large to be buffered.
    let bodies = [(Method::POST, "/a.txt", 3), (Method::GET, "/b", 3), (Method::GET, "/c", 70_000)];
    for (method, path, size) in bodies {
        let url = format!("{}{path}", edge.url());
        let reply = Client::request(method, &url, &[], Bytes::from(vec![1; size])).await;
        assert_eq!((reply.text(), app.requests(path)[0].body.len()), ("app", size));
    }
}

#[tokio::test]
async fn no_server_sends_a_script_or_a_file_from_outside() {
    let home =
        create_files(&["secret", "public/a.txt", "public/page.php", "public/config.php.bak"]);
    let [public, farm] = ["public", "farm"].map(|name| home.path().join(name));
    fs::create_dir(&farm).unwrap();
    for directory in [&public, &farm] {
        symlink("../secret", directory.join("link.txt")).unwrap();
    }
    let check = async |server: &str, url: &str| {
        assert_eq!(Client::get(&format!("{url}/a.txt")).await.status, 200, "{server}");
        for path in ["/page.php", "/config.php.bak", "/link.txt"] {
            assert_eq!(Client::get(&format!("{url}{path}")).await.status, 404, "{server}: {path}");
        }
    };
    let app = ScriptedOrigin::start().await;
    app.script_default(status(404));
    check("edge", start_edge(&public, &app, "").await.url()).await;
    let public = public.to_str().unwrap();
    let cluster = Cluster::start(&[public, "--regions", "fra", "--replicas", "1"]).await;
    let origin = cluster.file().origins.first().unwrap().url.clone();
    check("origin server", &origin).await;
    let published = cluster.run(&["publish", public]).await;
    assert!(published.status.success(), "{published:?}");
    for notice in ["/page.php: is PHP", "/config.php.bak: is PHP", "/link.txt: is a link out"] {
        assert!(published.stderr.contains(notice), "{published:?}");
    }
    check("release", &origin).await;
    let refused = cluster.run(&["publish", farm.to_str().unwrap()]).await;
    assert!(!refused.status.success() && refused.stderr.contains("cp -RL"), "{refused:?}");
}

#[tokio::test]
async fn a_growing_file_is_served_up_to_its_length_and_not_cached() {
    let home = create_files(&[]);
    let app = start_app().await;
    let edge = start_edge(home.path(), &app, "[[rule]]\nttl = '1d'\nbrowser_ttl = '1d'").await;
    // Read at once, hashed first, and too large to be hashed.
    for size in [1, 100_000, 5 << 20] {
        let path = home.path().join(size.to_string());
        fs::write(&path, vec![b'.'; size]).unwrap();
        let mut file = fs::File::options().append(true).open(&path).unwrap();
        let (stop, stopped) = sync_channel::<()>(0);
        let writer = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
                file.write_all(b"line\n").unwrap();
            }
        });
        // If the writer stalls, the file is an ordinary one.
        let target = eventually("a response while the file grows", WAIT_TIMEOUT, async || {
            let length = path.metadata().unwrap().len();
            let target = format!("/{size}?{length}");
            let reply = edge.get(&target).await;
            assert_eq!(reply.status, 200);
            assert!(reply.body.len() as u64 >= length);
            assert!(fs::read(&path).unwrap().starts_with(&reply.body));
            reply.header("cache-control").unwrap().contains("no-store").then_some(target)
        })
        .await;
        drop(stop);
        writer.join().unwrap();
        assert!(edge.get(&target).await.body == fs::read(&path).unwrap());
    }
}

/// An edge that sends the file `/large` without its cache, and the content of that file.
async fn serve_large_file(home: &TempDir, app: &ScriptedOrigin) -> (EdgeProcess, Vec<u8>) {
    let content = (0..251).collect::<Vec<u8>>().repeat(200_000);
    fs::write(home.path().join("large"), &content).unwrap();
    (start_edge(home.path(), app, "[[rule]]\nbypass = true").await, content)
}

#[tokio::test]
async fn a_large_file_and_its_ranges_arrive_intact_on_one_connection() {
    let (home, app) = (create_files(&[]), start_app().await);
    let (edge, content) = serve_large_file(&home, &app).await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    assert!(client.get_path("/large").await.body == content);
    for (first, length) in [(1, 5 << 20), (999, (5 << 20) - 1), (3 << 20, 20_000_001)] {
        let mut request = get("/large");
        let range = format!("bytes={first}-{}", first + length - 1);
        request.headers_mut().insert("range", range.parse().unwrap());
        let reply = client.send(request).await.unwrap();
        assert!(reply.body == content[first..first + length], "{range}");
    }
}

#[tokio::test]
async fn a_large_file_that_changes_never_looks_complete() {
    let (home, app) = (create_files(&[]), start_app().await);
    for truncates in [false, true] {
        let (edge, content) = serve_large_file(&home, &app).await;
        let mut client = Client::http1(edge.url()).await.unwrap();
        // The file is larger than all buffers, so its end waits until the client reads.
        let response = client.send_streaming(get("/large")).await.unwrap();
        let path = home.path().join("large");
        let mut file = fs::File::options().write(true).truncate(truncates).open(path).unwrap();
        file.write_all(&vec![0; content.len()]).unwrap();
        assert!(response.into_body().collect().await.is_err(), "truncates: {truncates}");
    }
}

#[tokio::test]
async fn revalidation_follows_a_file_that_comes_and_goes() {
    let home = create_files(&["one/other", "two/a"]);
    let current = home.path().join("current");
    let deploy = |release: &str| {
        symlink(release, home.path().join("next")).unwrap();
        fs::rename(home.path().join("next"), &current).unwrap();
    };
    deploy("one");
    let app = ScriptedOrigin::start().await;
    app.script_fn("/a", |seen| match seen.header("if-modified-since") {
        Some(_) => status(304),
        None => ok("app").header("last-modified", "Sat, 01 Jan 2000 00:00:00 GMT"),
    });
    let edge = start_edge(&current, &app, "[[rule]]\nttl = '0s'").await;
    assert_eq!(edge.get("/a").await.text(), "app");
    let confirmed = edge.get("/a").await;
    assert!(confirmed.cache_status().contains("fwd-status=304"), "{confirmed:?}");
    deploy("two");
    assert_eq!(edge.get("/a").await.text(), "two/a");
    deploy("one");
    assert_eq!(edge.get("/a").await.text(), "app");
}

#[tokio::test]
async fn rules_keep_their_origins_and_protect_index_files() {
    let home = create_files(&["staff/index.html"]);
    let app = start_app().await;
    let api = ScriptedOrigin::start().await;
    api.script_default(status(404).body("api"));
    api.script("/both/down", status(500));
    let rules = format!(
        "[[rule]]\nwhen.path = ['/staff/*.html', '/admin/*']\nnetworks.allow = ['10.0.0.0/8']\n\
         [[rule]]\nwhen.path = ['/api/*']\norigin = '{0}'\n\
         [[rule]]\nwhen.path = ['/both/*']\norigin = '{0}'\nfallback_origin = 'origin-1'\n\
         [[rule]]\nwhen.path = ['/route/*']\norigin = 'origin-1'\nrewrite = '/$1'\n",
        api.url()
    );
    let edge = start_edge(home.path(), &app, &rules).await;
    for (path, want) in
        [("/staff/", 403), ("/route/admin/a", 403), ("/api/a", 404), ("/both/down", 500)]
    {
        assert_eq!(edge.get(path).await.status, want, "{path}");
    }
    assert!(app.all_requests().is_empty());
    assert_eq!((edge.get("/both/a").await.text(), api.count("/both/a")), ("app", 1));
}

#[tokio::test]
async fn up_serves_a_directory_that_the_control_plane_cannot_name() {
    let home = create_files(&["public/a.txt"]);
    let app = start_app().await;
    let file = home.path().join("site.toml");
    fs::write(&file, format!("origin = './public'\nfallback_origin = '{}'", app.url())).unwrap();
    let file = file.to_str().unwrap();
    let cluster = Cluster::start(&[file, "--regions", "fra", "--replicas", "1"]).await;
    let site = cluster.file().site;
    let visit = async |path: &str| Client::get(&format!("{site}{path}")).await;
    let run = async |words: &[&str]| {
        Process::run(&[words, &["--dir", cluster.dir().to_str().unwrap()]].concat()).await
    };
    assert_eq!(visit("/a.txt").await.text(), "public/a.txt");
    assert_eq!(visit("/b.txt").await.text(), "app");
    assert_eq!(app.requests("/b.txt")[0].header("host"), site.strip_prefix("http://"));
    fs::write(home.path().join("public/b.txt"), "new").unwrap();
    assert!(
        run(&["purge", "/b.txt", "--wait", "effective", "--timeout", "30s"]).await.status.success()
    );
    assert_eq!(visit("/b.txt").await.text(), "new");

    let refused = run(&["site", "put", "files", file]).await;
    assert!(refused.stderr.contains("cannot read the files of edges"), "{refused:?}");
    let directory = home.path().join("public");
    let url = app.url();
    let sites = [
        json!({"origin": directory}),
        json!({"origins": [url, directory]}),
        json!({"origin": url, "backup_origins": [directory]}),
        json!({"origin": url, "fallback_origin": directory}),
        json!({"origin": url, "rule": [{"origin": directory}]}),
        json!({"origin": url, "rule": [{"origin": url, "fallback_origin": directory}]}),
        json!({"origin": url, "rule": [{"forward_auth": {"url": directory}}]}),
        json!({"origin": url, "function": {"fetch_origins": [directory]}}),
        json!({"origin": "a", "upstream": [{"name": "a", "url": directory}]}),
        json!({"origin": "s3://a", "s3": {"endpoint": directory}}),
    ];
    let control = Control::for_cluster(&cluster);
    for mut site in sites {
        site["hosts"] = json!(["files.example"]);
        let body = json!({ "value": site }).to_string();
        let reply = control.call(Method::PUT, "/v1/config/site/files", &[], body).await;
        let names_directory = reply.text().contains(directory.to_str().unwrap());
        assert!(reply.status.is_client_error() && names_directory, "{site}: {reply:?}");
    }
}

#[tokio::test]
async fn check_rejects_what_cannot_work() {
    let home = create_files(&["public/a.txt"]);
    let file = home.path().join("site.toml");
    let rule = "origin = './public'\n[[rule]]\nwhen.path = ['/a/*']\nfallback_origin = 'http://a'";
    let rows = [
        ("origin = './missing'".to_owned(), "must be a readable directory"),
        ("origin = './public/a.txt'".to_owned(), "must be a readable directory"),
        ("origin = './public'\nfallback_origin = './public/'".to_owned(), "must differ"),
        (rule.to_owned(), "needs origin in the same rule"),
        (format!("{rule}\norigin = './public'\nrewrite = '/$1'"), "cannot be combined"),
    ];
    for (text, want) in rows {
        fs::write(&file, &text).unwrap();
        let ended = Process::run(&["check", file.to_str().unwrap()]).await;
        assert!(!ended.status.success() && ended.stdout.contains(want), "{text}: {ended:?}");
    }
}
