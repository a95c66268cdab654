//! Origins that a site names by URL: base paths, routes, Unix sockets, weights and affinity.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, UnixListener};

use crate::access::fixtures::{ANNA, PASSWORDS, cacheable, get, rule, site};

fn route(to: &ScriptedOrigin, rewrite: &str) -> String {
    rule("/api/*", &format!("origin = '{}'\nrewrite = '{rewrite}'", to.url()))
}

#[tokio::test]
async fn a_route_and_the_site_use_one_path_at_two_servers() {
    let (web, api) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    web.script("/users", cacheable("web"));
    api.script("/users", cacheable("api"));
    api.script("/new", status(201).header("location", "/users"));
    let edge = EdgeProcess::start(&web, site(&route(&api, "/$1"))).await;
    for (path, want) in [("/api/users", "api"), ("/users", "web")].repeat(2) {
        assert_eq!(get(&edge, path, &[]).await.text(), want);
    }
    // The link is mapped back, and invalidates the response of the route only.
    let created =
        Client::request(Method::POST, &format!("{}/api/new", edge.url()), &[], "a".into()).await;
    assert_eq!(created.header("location"), Some("/api/users"));
    for path in ["/api/users", "/users"] {
        get(&edge, path, &[]).await;
    }
    assert_eq!((api.count("/users"), web.count("/users")), (2, 1));
}

/// The `[[upstream]]` named `app`, with further keys.
fn upstream(url: &str, keys: &str) -> String {
    format!("[[upstream]]\nname = 'app'\nurl = '{url}'\n{keys}\n")
}

#[tokio::test]
async fn an_upstream_gets_its_authority_whatever_host_the_site_sends() {
    for setting in ["preserve_host = true", "default_host = 'shop.example:80'"] {
        let (web, app) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
        web.script_default(cacheable("web"));
        app.script_default(cacheable("app"));
        app.script("/app/new", status(201).header("location", "http://third.example/app/a"));
        let keys = "authority = 'third.example:80'\nhealth = { path = '/up', interval = '100ms' }";
        let rule = rule("/app/*", "origin = 'app'");
        let text =
            format!("{setting}\nhosts = ['shop.example']\n{rule}{}", upstream(&app.url(), keys));
        let edge = EdgeProcess::start(&web, site(&text)).await;
        let host = [("host", "shop.example")];
        get(&edge, "/a", &host).await;
        get(&edge, "/app/a", &host).await;
        let url = format!("{}/app/new", edge.url());
        let created = Client::request(Method::POST, &url, &host, "a".into()).await;
        assert_eq!(created.header("location"), Some("/app/a"));
        get(&edge, "/app/a", &host).await;
        assert_eq!(app.count("/app/a"), 2, "the link invalidates the page");
        eventually("a check", WAIT_TIMEOUT, async || (app.count("/up") > 0).then_some(())).await;
        for seen in app.all_requests() {
            assert_eq!(seen.header("host"), Some("third.example"), "{setting}: {}", seen.path);
        }
        assert_eq!(web.requests("/a")[0].header("host"), Some("shop.example"));
    }
}

#[tokio::test]
async fn serves_an_application_under_a_prefix() {
    let app = ScriptedOrigin::start().await;
    app.script("/", cacheable("home"));
    app.script("/logout", status(302).header("location", "/app"));
    let text = rule("/app", "redirect = { to = '/app/', status = 308 }")
        + &rule(
            "/app/*",
            "origin = 'app'\nrewrite = '/$1'\nrequest_set = ['X-Forwarded-Prefix: /app']",
        )
        + &upstream(&app.url(), "");
    let edge = EdgeProcess::start(&ScriptedOrigin::start().await, site(&text)).await;
    let moved = get(&edge, "/app?a=1", &[]).await;
    assert_eq!((moved.status.as_u16(), moved.header("location")), (308, Some("/app/?a=1")));
    assert_eq!(get(&edge, "/app/", &[("x-forwarded-prefix", "/other")]).await.text(), "home");
    let headers = &app.requests("/")[0].headers;
    assert_eq!(headers.get_all("x-forwarded-prefix").iter().collect::<Vec<_>>(), ["/app"]);
    assert_eq!(get(&edge, "/app/logout", &[]).await.header("location"), Some("/app"));
}

#[tokio::test]
async fn maps_cookie_paths_if_the_upstream_says_so() {
    let rows = [
        // the origin's cookie; after the route; after the route and the base path /shop
        ("a=1; Path=/; HttpOnly", "a=1; Path=/app/; HttpOnly", "a=1; Path=/; HttpOnly"),
        ("b=1;path=/shop", "b=1;path=/app/shop", "b=1;path=/app"),
        ("c=1; Path=/shop/cart/", "c=1; Path=/app/shop/cart/", "c=1; Path=/app/cart/"),
        ("d=1; Path=/app", "d=1; Path=/app", "d=1; Path=/app"),
        ("path=/shop", "path=/shop", "path=/shop"),
        ("__Host-e=1; Path=/", "__Host-e=1; Path=/", "__Host-e=1; Path=/"),
    ];
    let app = ScriptedOrigin::start().await;
    app.script_default(rows.iter().fold(ok(""), |script, row| script.header("set-cookie", row.0)));
    for (base, keys, want) in [
        ("", "", rows.map(|row| row.0)),
        ("", "map_cookie_paths = true", rows.map(|row| row.1)),
        ("/shop", "map_cookie_paths = true", rows.map(|row| row.2)),
    ] {
        let text = rule("/app/*", "origin = 'app'\nrewrite = '/$1'")
            + &upstream(&format!("{}{base}", app.url()), keys);
        let edge = EdgeProcess::start(&app, site(&text)).await;
        let reply = get(&edge, "/app/login?next=1", &[]).await;
        assert_eq!(reply.headers.get_all("set-cookie").iter().collect::<Vec<_>>(), want);
    }
}

#[tokio::test]
async fn a_route_is_no_way_around_an_access_rule() {
    let (web, api) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    web.script_default(cacheable("web"));
    api.script_default(cacheable("api"));
    // The rule is about a path of `web`, however the route names that server.
    for (server, want) in [(&web, 401), (&api, 200)] {
        let text = route(server, "/$1") + &rule("/staff/*", PASSWORDS);
        let edge = EdgeProcess::start(&web, site(&text)).await;
        assert_eq!(get(&edge, "/api/staff/pay", &[ANNA]).await.status, 200);
        assert_eq!(get(&edge, "/api/staff/pay", &[]).await.status, want);
    }
}

#[tokio::test]
async fn no_request_leaves_the_base_path() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page"));
    origin.script(
        "/blog/old",
        status(301).header("location", &format!("{}/blog/new?a", origin.url())),
    );
    let text = format!("origins = ['{}/blog/']", origin.url());
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let moved = get(&edge, "/old", &[]).await;
    assert!(moved.header("location").unwrap().ends_with("/new?a"), "{moved:?}");
    assert!(!moved.header("location").unwrap().contains("blog"), "{moved:?}");
    for path in ["/../admin", "/%2e%2e/admin"] {
        assert_eq!(get(&edge, path, &[]).await.status, 200, "{path}");
    }
    for path in ["/..%2Fadmin", "/..;/admin", "/..%5Cadmin"] {
        assert_eq!(get(&edge, path, &[]).await.status, 400, "{path}");
    }
    assert_eq!((origin.count("/blog/admin"), origin.all_requests().len()), (1, 2));
}

#[tokio::test]
async fn reaches_an_origin_on_a_unix_socket() {
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    origin.script("/app/a", ok("through the socket"));
    let path = folder.path().join("app.sock");
    let (listener, address) = (UnixListener::bind(&path).unwrap(), origin.address());
    #[expect(clippy::disallowed_methods, reason = "ends with the test")]
    let relay = tokio::spawn(async move {
        let mut from_edge = listener.accept().await.unwrap().0;
        copy_bidirectional(&mut from_edge, &mut TcpStream::connect(address).await.unwrap()).await
    });
    let text = format!("origins = ['unix:{}:/app']", path.display());
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    assert_eq!(get(&edge, "/a", &[]).await.text(), "through the socket");
    assert!(!relay.is_finished(), "the connection stays open");
}

/// A pool of `a` and `b`, with these weights and further keys.
async fn start_pool(weights: [u16; 2], more: &str) -> (EdgeProcess, [ScriptedOrigin; 2]) {
    let origins = [ScriptedOrigin::start().await, ScriptedOrigin::start().await];
    let mut text = format!("origins = ['a', 'b']\nspread = true\n{more}\n");
    for ((name, origin), weight) in ["a", "b"].into_iter().zip(&origins).zip(weights) {
        origin.script_default(ok(name).header("cache-control", "no-store"));
        origin.script("/logo", cacheable(name));
        text += &format!(
            "[[upstream]]\nname = '{name}'\nurl = '{}'\nweight = {weight}\n",
            origin.url()
        );
    }
    (EdgeProcess::start(&origins[0], site(&text)).await, origins)
}

#[tokio::test]
async fn weights_divide_the_requests() {
    let (edge, [light, _heavy]) = start_pool([1, 4], "").await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    for _ in 0..500 {
        client.get_path("/").await;
    }
    // 100 are expected, with a standard deviation of 9.
    assert!((40..=170).contains(&light.count("/")), "{}", light.count("/"));
}

#[tokio::test]
async fn a_cookie_keeps_a_client_at_its_origin_until_that_fails() {
    let (edge, [a, b]) = start_pool([1, 1], "affinity_cookie = 'server'").await;
    assert_eq!(get(&edge, "/logo", &[]).await.header("set-cookie"), None, "it would be cached");
    let first = get(&edge, "/", &[]).await;
    let cookie = [("cookie", first.header("set-cookie").unwrap().split(';').next().unwrap())];
    for _ in 0..30 {
        let next = get(&edge, "/", &cookie).await;
        assert_eq!((next.text(), next.header("set-cookie")), (first.text(), None));
    }
    let (chosen, other) = if first.text() == "a" { (a, "b") } else { (b, "a") };
    chosen.script_default(status(503));
    let moved = get(&edge, "/", &cookie).await;
    assert_eq!(moved.text(), other);
    assert!(!moved.header("set-cookie").unwrap().starts_with(cookie[0].1));
}

#[tokio::test]
async fn a_reload_with_a_new_address_expires_the_pages_of_an_origin() {
    let (old, new) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    old.script_default(cacheable("old"));
    new.script("/a", cacheable("new"));
    new.script("/down", status(503));
    let edge = EdgeProcess::start(&old, site("stale_if_error = '1h'")).await;
    let file = edge.home().join("edge.toml");
    let reload = async |from: &str, to: &str| {
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.contains(from), "{text}");
        std::fs::write(&file, text.replace(from, to)).unwrap();
        let url = format!("{}/v1/reload", edge.admin());
        assert_eq!(Client::request(Method::POST, &url, &[], "".into()).await.status, 200);
    };
    for path in ["/a", "/down"] {
        assert_eq!(get(&edge, path, &[]).await.text(), "old");
    }
    reload("stale_if_error = \"1h\"", "stale_if_error = \"2h\"").await;
    assert!(get(&edge, "/a", &[]).await.is_hit());
    let [from, to] = [&old, &new].map(|origin| origin.url().replace("http://", ""));
    reload(&from, &to).await;
    assert_eq!(get(&edge, "/a", &[]).await.text(), "new");
    assert_eq!(get(&edge, "/down", &[]).await.text(), "old");
}
