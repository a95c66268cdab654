//! Two URLs of a site that read one path of an origin: the guards of the one apply to the other.

use std::fs;
use std::os::unix::fs::symlink;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use tempfile::TempDir;

use crate::access::fixtures::{NETWORKS, OFFICE, cacheable, function, get, rule, site};
use crate::buckets::mock::MockS3;

fn route(path: &str, origin: &str, to: &str) -> String {
    rule(path, &format!("origin = '{origin}'\nrewrite = '{to}'"))
}

async fn start_app() -> ScriptedOrigin {
    let app = ScriptedOrigin::start().await;
    app.script_default(cacheable("page"));
    app
}

/// Asserts that the office reads all paths, and that others read only the `open` ones.
async fn check_paths(edge: &EdgeProcess, closed: &str, open: &str) {
    let mut served = Vec::new();
    for path in closed.split_whitespace().chain(open.split_whitespace()) {
        assert_eq!(get(edge, path, &[OFFICE]).await.status, 200, "{path}");
        served.extend((get(edge, path, &[]).await.status != 403).then_some(path));
    }
    assert_eq!(served, open.split_whitespace().collect::<Vec<_>>());
}

/// A service that opens paths with this prefix to the office only, and the keys that name it.
async fn start_auth(prefix: &'static str) -> (ScriptedOrigin, String) {
    let auth = ScriptedOrigin::start().await;
    auth.script_fn("", move |seen| {
        if !seen.header("x-forwarded-uri").unwrap().starts_with(prefix) {
            return ok("");
        }
        status(if seen.header("x-real-ip") == Some(OFFICE.1) { 200 } else { 403 })
            .header("remote-user", "anna")
    });
    let keys = format!("url = '{}', timeout = '1m'", auth.url());
    (auth, keys)
}

fn create_files() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    for path in ["paid/book", "paid/index.html", "free/book"] {
        let file = home.path().join("public/my assets").join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, path).unwrap();
    }
    for name in ["link", "alias"] {
        symlink("public/my assets", home.path().join(name)).unwrap();
    }
    home
}

#[tokio::test]
async fn an_auth_service_decides_on_the_path_behind_a_route() {
    let (app, other) = (start_app().await, start_app().await);
    let (_auth, keys) = start_auth("/staff/").await;
    let routes = route("/api/*", &app.url(), "/$1") + &route("/other/*", &other.url(), "/$1");
    for path in ["/*", "/staff/*"] {
        let guard =
            rule(path, &format!("forward_auth = {{ {keys}, copy_headers = ['Remote-User'] }}"));
        let edge = EdgeProcess::start(&app, site(&(guard + &routes))).await;
        check_paths(&edge, "/staff/pay /api/staff/pay", "/api/news /other/staff/pay").await;
    }
    assert!(
        app.requests("/staff/pay").iter().all(|seen| seen.header("remote-user") == Some("anna"))
    );

    let guard = rule("/*", &format!("forward_auth = {{ {keys}, on = 'misses' }}"));
    let edge = EdgeProcess::start(&app, site(&(guard + &routes))).await;
    assert_eq!(get(&edge, "/api/staff/pay", &[]).await.status, 403);
}

#[tokio::test]
async fn guards_cover_a_directory_within_another() {
    let (app, files) = (start_app().await, create_files());
    let home = files.path().display();
    let (_auth, keys) = start_auth("/my%20assets/paid/").await;
    let (_file, code) = function(
        "return request.headers.get('x-forwarded-for')?.startsWith('10.') ? fetch(request) : new Response('', { status: 403 })",
    );
    let origins = format!("origins = ['{home}/public']\n")
        + &route("/downloads/*", &format!("{home}/public/my assets"), "/$1")
        + &route("/linked/*", &format!("{home}/link"), "/$1")
        + &route("/all/*", &home.to_string(), "/$1")
        + &rule("/paid/*", &format!("origin = '{home}/alias'"));
    for guard in [
        rule("/my%20assets/paid/*", NETWORKS),
        rule("/*", &format!("forward_auth = {{ {keys} }}")),
        code + "when.path = ['/my%20assets/paid/*']",
    ] {
        let edge = EdgeProcess::start(&app, site(&format!("{origins}{guard}"))).await;
        let closed = "/downloads/paid/book /downloads/paid/ /linked/paid/book /paid/book \
                      /all/public/my%20assets/paid/book";
        check_paths(&edge, closed, "/downloads/free/book /all/public/my%20assets/free/book").await;
    }
}

#[tokio::test]
async fn an_auth_service_decides_on_an_index_file() {
    let (app, files) = (start_app().await, create_files());
    let (_auth, keys) = start_auth("/paid/index.html").await;
    let text = format!("origins = [{:?}]\n", files.path().join("link"))
        + &rule("/*", &format!("forward_auth = {{ {keys} }}"));
    check_paths(&EdgeProcess::start(&app, site(&text)).await, "/paid/", "/paid/book").await;
}

#[tokio::test]
async fn rules_cover_other_prefixes_of_their_bucket() {
    let (app, s3) = (start_app().await, MockS3::start().await);
    let text = "origins = ['s3://media/public']\n".to_owned()
        + &route("/downloads/*", "s3://media/public/assets", "/$1")
        + &rule("/assets/paid/*", NETWORKS)
        + &s3.format_table();
    let edge = EdgeProcess::start(&app, site(&text)).await;
    check_paths(&edge, "/downloads/paid/book", "/downloads/free/book").await;
}

#[tokio::test]
async fn rules_cover_other_base_paths_of_their_server() {
    let app = start_app().await;
    let url = app.url();
    let text = format!("origins = ['{url}/shop']\n")
        + &route("/root/*", &url, "/$1")
        + &route("/team/*", &format!("{url}/shop/staff"), "/$1")
        + &route("/query", &url, "/$query")
        + &rule("/shop/*", &format!("origin = '{url}'"))
        + &rule("/staff/*", NETWORKS);
    let edge = EdgeProcess::start(&app, site(&text)).await;
    let closed = "/team/pay /shop/staff/pay /root/shop/staff/pay /root/SHOP/staff/pay \
                  /root/shop;a/staff/pay /root/shop/index.php/staff/pay /query?shop/staff/pay";
    check_paths(&edge, closed, "/news /shop/news /root/shop/news /root/shopping/staff/pay").await;
}

#[tokio::test]
async fn rules_cover_a_front_controller_under_any_prefix() {
    let (web, app) = (start_app().await, start_app().await);
    let text = route("/app/*", &app.url(), "/$1")
        + &rule("/old/*", "rewrite = '/$1'")
        + &["/app/admin/*", "/old/admin/*", "/blog/admin/*"]
            .map(|path| rule(path, NETWORKS))
            .concat();
    let edge = EdgeProcess::start(&web, site(&text)).await;
    let closed = "/app/index.php/admin/users /app/INDEX.php//admin /old/index.php/admin/users \
                  /blog/index.php/admin/users";
    check_paths(&edge, closed, "/app/index.php/news /app/index.php /index.php/admin/users").await;
}

#[tokio::test]
async fn rules_of_one_route_cover_another_unless_they_would_close_it() {
    let (web, app) = (start_app().await, start_app().await);
    let url = app.url();
    let text = route("/app/*", &url, "/$1")
        + &route("/v2/*", &url, "/$1")
        + &route("/people/*", &url, "/admin/users/$1")
        + &rule("/app/admin/*", NETWORKS)
        + &[("/partner/*", "/$1"), ("/ops/*", "/internal/$1"), ("/metrics", "/m")]
            .map(|(path, to)| format!("{}{NETWORKS}\n", route(path, &url, to)))
            .concat();
    let edge = EdgeProcess::start(&web, site(&text)).await;
    let closed =
        "/v2/admin/users /people/anna /v2/internal/a /v2/index.php/internal/a /v2/m /partner/a";
    check_paths(&edge, closed, "/v2/a /app/a /v2/Media /admin/users").await;
}
