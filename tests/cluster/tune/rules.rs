//! The rules that `meridian tune` writes, and how an edge with them behaves.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering};

use flate2::{Compression, GzBuilder};
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::tune::{Tuned, Tuning, image, page, script, start_edge};

const ANNA: [(&str, &str); 1] = [("cookie", "sid=anna")];
const BEN: [(&str, &str); 1] = [("cookie", "sid=ben")];

/// Each step of the visit is a path with its `Cookie`, if that is not empty.
async fn tune(origin: &ScriptedOrigin, visit: &[(&str, &str)], answers: &str) -> Tuned {
    let tuning = Tuning::start(&origin.url()).await;
    for (path, cookie) in visit {
        tuning
            .get(path, &Vec::from_iter((!cookie.is_empty()).then_some(("cookie", *cookie))))
            .await;
    }
    tuning.finish(answers).await
}

async fn wait_for_hit(edge: &EdgeProcess, path: &str, headers: &[(&str, &str)]) {
    let is_hit = async || edge.get_with(path, headers).await.is_hit().then_some(());
    eventually(format!("{path} is a hit"), WAIT_TIMEOUT, is_hit).await;
}

fn has_cookie(seen: &ReceivedRequest, name: &str) -> bool {
    seen.header("cookie").is_some_and(|line| line.contains(&format!("{name}=")))
}

#[tokio::test]
async fn a_folder_gets_a_ttl_only_for_its_public_assets() {
    let origin = ScriptedOrigin::start().await;
    let control = |value| script("code").header("cache-control", value);
    origin.script("/static/a.js", control("no-cache"));
    origin.script("/static/b.js", control("public, max-age=0"));
    origin.script(
        "/static/logo.png",
        image("logo").header("cache-control", "no-cache").header("etag", "\"1\""),
    );
    origin.script("/static/long.js", control("max-age=86400"));
    origin.script("/static/me.png", image("me").header("cache-control", "Private, no-cache"));
    origin.script("/static/key.js", control("no-cache").header("cache-control", "no-store"));
    origin.script("/static/cdn.js", control("no-cache").header("cdn-cache-control", "private"));
    origin.script("/static/missing.js", page("the application"));
    origin.script_fn("/static/admin.js", |seen| match seen.header("cookie") {
        Some(_) => script("admin"),
        None => status(302).header("location", "/login").header("content-type", "text/javascript"),
    });
    let visit = [("/static/a.js", "sid=1"), ("/static/logo.png", "sid=1")];
    let edge = start_edge(&origin, &tune(&origin, &visit, "").await.file).await;

    for path in ["/static/a.js", "/static/b.js", "/static/logo.png"] {
        wait_for_hit(&edge, path, &ANNA).await;
        assert!(edge.get_with(path, &BEN).await.is_hit(), "{path}");
    }
    for name in ["me.png", "key.js", "cdn.js", "missing.js", "admin.js"] {
        let path = format!("/static/{name}");
        edge.get(&path).await;
        let reply = edge.get_with(&path, &ANNA).await;
        assert!(reply.status == 200 && !reply.is_hit(), "{path}: {reply:?}");
    }
    let long = edge.get("/static/long.js").await;
    assert!(long.cache_status().contains("ttl=86"), "{long:?}");
}

#[tokio::test]
async fn a_folder_with_a_personal_asset_gets_no_ttl() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(image("public"));
    origin.script("/img/menu.js", script("code"));
    origin.script_fn("/img/avatar.png", |seen| image(seen.header("cookie").unwrap_or("nobody")));
    let paths = ["/img/logo.png", "/img/avatar.png", "/img/icons/a.png", "/img/menu.js"];
    let tuned = tune(&origin, &paths.map(|path| (path, "sid=1")), "").await;
    let edge = start_edge(&origin, &tuned.file).await;

    edge.get("/img/avatar.png").await;
    assert_eq!(edge.get_with("/img/avatar.png", &ANNA).await.text(), "sid=anna");
    for path in ["/img/icons/a.png", "/img/menu.js"] {
        wait_for_hit(&edge, path, &ANNA).await;
    }
}

#[tokio::test]
async fn code_that_varies_by_cookie_is_requested_without_one() {
    let origin = ScriptedOrigin::start().await;
    let count = AtomicU32::new(0);
    origin.script_fn("/static/a.js", move |seen| {
        // Like Django, it pads each encoding differently.
        let padding = count.fetch_add(1, Ordering::Relaxed).to_string();
        let mut body = GzBuilder::new().filename(padding).write(Vec::new(), Compression::fast());
        body.write_all(b"code").unwrap();
        let response = script("").body(body.finish().unwrap()).header("content-encoding", "gzip");
        let response = response.header("cache-control", "max-age=3600").header("vary", "Cookie");
        if has_cookie(seen, "sid") { response } else { response.header("set-cookie", "sid=new") }
    });
    origin.script_fn("/static/me.png", |seen| image(seen.header("cookie").unwrap_or("nobody")));
    let tuned = tune(&origin, &[("/static/a.js", "sid=1")], "").await;
    assert!(!tuned.file.contains("ttl ="), "{tuned:?}");
    let edge = start_edge(&origin, &tuned.file).await;

    assert_eq!(edge.get_with("/static/a.js", &ANNA).await.header("set-cookie"), None);
    assert_eq!(origin.requests("/static/a.js").last().unwrap().header("cookie"), None);
    wait_for_hit(&edge, "/static/a.js", &BEN).await;
    assert_eq!(edge.get_with("/static/me.png", &ANNA).await.text(), "sid=anna");
}

#[tokio::test]
async fn an_asset_from_the_cache_of_the_browser_counts() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/static/a.js", |seen| {
        let response =
            if seen.header("if-none-match").is_some() { status(304) } else { script("a") };
        response.header("etag", "\"1\"").header("cache-control", "max-age=0")
    });
    let tuning = Tuning::start(&origin.url()).await;
    assert_eq!(tuning.get("/static/a.js", &[("if-none-match", "\"1\"")]).await.status, 304);
    let tuned = tuning.finish("").await;
    assert!(tuned.file.contains("/static/*"), "{tuned:?}");
}

#[tokio::test]
async fn pages_are_cached_only_for_guests_and_only_where_they_are_stable() {
    let origin = ScriptedOrigin::start().await;
    let count = AtomicU32::new(0);
    origin.script_default(page("product"));
    origin.script_fn("/", |seen| match seen.header("sec-fetch-dest") {
        Some("empty") => page("a part"),
        _ => page(seen.header("cookie").unwrap_or("guest")),
    });
    origin.script_fn("/cart/new", move |_| page(count.fetch_add(1, Ordering::Relaxed).to_string()));
    origin.script_fn("/package", |seen| match seen.header("accept") {
        Some("application/json") => ok("{}").header("content-type", "application/json"),
        _ => page("package"),
    });
    origin.script("/products/1.json", ok("{}").header("content-type", "application/json"));
    let paths = ["/", "/products/1", "/products/3", "/products/4", "/cart/new", "/package"];
    let tuned = tune(&origin, &paths.map(|path| (path, "")), "y\n").await;
    assert!(tuned.output.contains("send Vary: Accept"), "{tuned:?}");
    let edge = start_edge(&origin, &tuned.file).await;

    for path in ["/", "/products/2"] {
        wait_for_hit(&edge, path, &[]).await;
    }
    assert_eq!(edge.get_with("/", &ANNA).await.text(), "sid=anna");
    assert_eq!(edge.get_with("/", &[("sec-fetch-dest", "empty")]).await.text(), "a part");
    for path in ["/cart/new", "/package", "/products/1.json"] {
        edge.get(path).await;
        assert!(!edge.get(path).await.is_hit(), "{path}");
    }
}

#[tokio::test]
async fn a_page_that_repeats_a_header_is_cached_only_with_vary() {
    let origin = ScriptedOrigin::start().await;
    let names = ["referer", "accept-language", "user-agent"];
    for name in names {
        let repeat = move |seen: &ReceivedRequest| page(seen.header(name).unwrap_or("").to_owned());
        origin.script_fn(&format!("/{name}/page"), repeat);
    }
    origin.script_fn("/varied/page", |seen| {
        page(seen.header("accept-language").unwrap_or("").to_owned())
            .header("vary", "accept-language")
    });
    let paths = ["/referer/page", "/accept-language/page", "/user-agent/page", "/varied/page"];
    let tuned = tune(&origin, &paths.map(|path| (path, "")), "y\n").await;
    let edge = start_edge(&origin, &tuned.file).await;

    for (name, path) in names.into_iter().zip(paths) {
        for guest in ["first", "second"] {
            assert_eq!(edge.get_with(path, &[(name, guest)]).await.text(), guest, "{tuned:?}");
        }
    }
    wait_for_hit(&edge, "/varied/page", &[]).await;
}

#[tokio::test]
async fn a_rule_that_gains_nothing_is_left_out() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("home").header("cache-control", "no-store"));
    origin.script("/static/a.js", script("a").header("cache-control", "max-age=3600"));
    origin.script("/img/a.png", image("a").header("vary", "*"));
    let visit = [("/", ""), ("/static/a.js", ""), ("/img/a.png", ""), ("/", "consent=1")];
    let tuned = tune(&origin, &visit, "y\n").await;
    assert_eq!(tuned.file.matches("[[rule]]").count(), 2, "{tuned:?}");
    assert!(tuned.file.contains("last_resort") && !tuned.output.contains("[y/N]"), "{tuned:?}");
    assert!(tuned.output.contains("send Cache-Control: public, max-age=300"), "{tuned:?}");
}

#[tokio::test]
async fn data_is_neither_repeated_nor_called_public() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/-/static/a.js", script("a"));
    origin.script("/-/data/me", ok("{}").header("content-type", "application/json"));
    let tuned = tune(&origin, &[("/-/static/a.js", "sid=1"), ("/-/data/me", "sid=1")], "").await;
    assert_eq!(origin.count("/-/data/me"), 1);
    assert!(
        tuned.output.contains("JSON: /-/data/*\n        They were not compared. Only if"),
        "{tuned:?}"
    );
    assert!(tuned.file.contains(r#"when.path = ["/-/static/*"]"#), "{tuned:?}");
}

async fn start_shop() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page("the same for all"));
    origin.script_fn("/", |seen| {
        let is_user = ["user", "member"].iter().any(|name| has_cookie(seen, name));
        page(if is_user { "hello" } else { "log in" })
    });
    origin.script("/login", status(303).header("set-cookie", "user=1; HttpOnly"));
    origin.script("/cart", status(303).header("set-cookie", "basket=1"));
    origin
}

#[tokio::test]
async fn the_cookie_of_a_banner_is_hidden_only_after_a_yes() {
    let origin = start_shop().await;
    let visit = [
        ("/", ""),
        ("/about", "consent=1"),
        ("/", "consent=1"),
        ("/login", "consent=1"),
        ("/", "consent=1; user=1"),
    ];
    let declined = tune(&origin, &visit, "").await;
    assert!(declined.output.contains("\"consent\" changed none of 2 pages"), "{declined:?}");
    assert!(declined.output.contains(r#"these cookies: "consent", "user""#), "{declined:?}");
    assert!(!declined.file.contains("consent"), "{declined:?}");

    let edge = start_edge(&origin, &tune(&origin, &visit, "y\ny\n").await.file).await;
    wait_for_hit(&edge, "/", &[("cookie", "consent=2")]).await;
    assert_eq!(edge.get_with("/", &[("cookie", "consent=2; user=2")]).await.text(), "hello");
    let form = format!("{}/form", edge.url());
    Client::request(Method::POST, &form, &[("cookie", "consent=2")], "a".into()).await;
    assert_eq!(origin.requests("/form")[0].header("cookie"), Some("consent=2"));
}

#[tokio::test]
async fn a_cookie_that_may_be_a_login_is_not_offered() {
    let origin = start_shop().await;
    let visits: [&[(&str, &str)]; 4] = [
        &[("/about", "old=1"), ("/", "old=1")],
        &[("/", ""), ("/cart", ""), ("/about", "basket=1")],
        &[("/", ""), ("/about", "member=1"), ("/", "member=1")],
        &[("/", ""), ("/about", "auth_token=1")],
    ];
    for visit in visits {
        let tuned = tune(&origin, visit, "y\n").await;
        assert!(!tuned.output.contains("Hide it"), "{tuned:?}");
        assert!(!tuned.file.contains("cookies.remove"), "{tuned:?}");
    }
}

#[tokio::test]
async fn a_captcha_gets_no_ttl_from_its_folder() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        "/img/logo.png",
        image("logo").header("cache-control", "no-cache").header("etag", "\"1\""),
    );
    origin.script("/img/plain.png", image("plain"));
    let captchas =
        [("cache-control", "no-cache"), ("cache-control", "max-age=0"), ("pragma", "no-cache")];
    for (number, (name, value)) in captchas.into_iter().enumerate() {
        origin.script(&format!("/img/captcha{number}.png"), image("code").header(name, value));
    }
    let tuned = tune(&origin, &[("/img/logo.png", ""), ("/img/plain.png", "")], "y\n").await;
    let edge = start_edge(&origin, &tuned.file).await;
    for path in ["/img/logo.png", "/img/plain.png"] {
        wait_for_hit(&edge, path, &[]).await;
    }
    for path in (0..captchas.len()).map(|number| format!("/img/captcha{number}.png")) {
        edge.get(&path).await;
        assert!(!edge.get(&path).await.is_hit(), "{path}");
    }
}

#[tokio::test]
async fn the_estimate_counts_the_guest_checks_that_fail() {
    let origin = ScriptedOrigin::start().await;
    let fresh = |body: &str| image(body).header("cache-control", "max-age=3600");
    origin.script_default(fresh("public"));
    origin.script_fn("/me/photo.png", move |seen| fresh(seen.header("cookie").unwrap_or("nobody")));
    let paths = ["/img/a.png", "/img/b.png", "/img/c.png", "/me/photo.png"];
    let tuned = tune(&origin, &paths.map(|path| (path, "sid=1")), "").await;
    assert!(tuned.output.contains("about 50 % of the requests"), "{tuned:?}");
}
