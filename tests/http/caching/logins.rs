//! Clients with credentials: what they add to the cache, and what they get from it.
//!
//! A TTL is stated if the origin or a rule's `ttl` sets it above zero. Any other is guessed.

mod first_guest;
mod without_ttl;

use std::fs;
use std::pin::pin;

use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::Reply;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::access::fixtures::{function, site};
use crate::access::mismatches::Mismatches;
use crate::buckets::call_admin;

type Header = (&'static str, &'static str);

const COOKIE: Header = ("cookie", "session=anna");
const API_KEY: Header = ("x-api-key", "anna");
const BEARER: Header = ("authorization", "Bearer anna");
const LOGINS: [Header; 3] = [COOKIE, API_KEY, BEARER];
const OTHER_USER: Header = ("cookie", "session=ben");
const CONSENT: Header = ("cookie", "consent=yes");

const HTML: Header = ("content-type", "text/html");
const MODIFIED: Header = ("last-modified", "Wed, 01 Jan 2020 00:00:00 GMT");
/// With it, a response with a TTL of up to a minute is stale when it arrives.
const EXPIRED: Header = ("age", "100");
const REFRESHABLE: Header = ("cache-control", "s-maxage=2, stale-while-revalidate=31535998");

/// For [`get_slowly`].
const SHORT_WAIT: &str = "serve_stale_after = '20ms'";

/// Unless `settings` say otherwise, the origin is never slow and guessed TTLs outlast the test.
async fn start_edge(origin: &ScriptedOrigin, settings: &str) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        site(settings)(edge);
        edge.site[0].serve_stale_after.get_or_insert(HumanDuration::secs(600));
        edge.site[0].heuristic_max = Some(HumanDuration::secs(3600));
        edge.origin[0].breaker.enabled = Some(false);
        edge.cache.uncacheable_for = HumanDuration::secs(600);
    })
    .await
}

fn name_client(seen: &ReceivedRequest) -> &'static str {
    let has = |header: &Header| seen.header(header.0) == Some(header.1);
    if LOGINS.iter().any(has) {
        "anna"
    } else if has(&OTHER_USER) {
        "ben"
    } else {
        "guest"
    }
}

fn add_headers(script: Script, headers: &[Header]) -> Script {
    headers.iter().fold(script, |script, (name, value)| script.header(name, value))
}

/// A page whose body names the client that it was made for.
fn greet_client(headers: &[Header]) -> impl Fn(&ReceivedRequest) -> Script + use<> {
    let headers = headers.to_vec();
    move |seen| add_headers(ok(name_client(seen)), &headers)
}

/// A file that only Anna may read.
fn guard_file(headers: &[Header]) -> impl Fn(&ReceivedRequest) -> Script + use<> {
    let file = add_headers(ok("anna"), headers);
    move |seen| if name_client(seen) == "anna" { file.clone() } else { status(403) }
}

/// Sends a request, and holds the origin's response back until `serve_stale_after` has passed.
async fn get_slowly(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    path: &str,
    headers: &[Header],
    respond: impl Fn(&ReceivedRequest) -> Script + Send + Sync + 'static,
) -> Reply {
    let gate = Gate::closed();
    let held = gate.clone();
    origin.script_fn(path, move |seen| respond(seen).wait_for(&held));
    let earlier = origin.count(path);
    let outlast_timer = async {
        eventually("the origin has the request", WAIT_TIMEOUT, async || {
            (origin.count(path) > earlier).then_some(())
        })
        .await;
        // The timer of a later request fires later.
        let clock = format!("/clock/{}", origin.all_requests().len());
        origin.script(&clock, ok("old").header("cache-control", "max-age=60").header("age", "100"));
        edge.get(&clock).await;
        origin.script(&clock, ok("new").wait_for(&gate));
        assert_eq!(edge.get(&clock).await.text(), "old");
    };
    let mut request = pin!(edge.get_with(path, headers));
    let early = tokio::select! {
        reply = &mut request => Some(reply),
        () = outlast_timer => None,
    };
    gate.open();
    match early {
        Some(reply) => reply,
        None => request.await,
    }
}

#[tokio::test]
async fn a_users_file_with_last_modified_reaches_no_other_client() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let mut wrong = Mismatches::default();
    for login in LOGINS {
        for kind in ["text/plain", "image/png"] {
            for other in [None, Some(OTHER_USER)] {
                let path = format!("/{}/{kind}/{}", login.0, other.is_some());
                origin.script_fn(&path, guard_file(&[MODIFIED, ("content-type", kind)]));
                assert_eq!(edge.get_with(&path, &[login]).await.text(), "anna");
                let reply = edge.get_with(&path, other.as_slice()).await;
                wrong.compare(path, (reply.status.as_u16(), reply.text()), (403, ""));
            }
        }
    }
    wrong.assert_none();
}

/// As the REST API of a private MediaWiki sends it.
#[tokio::test]
async fn a_users_page_with_a_plain_max_age_reaches_no_other_client() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", guard_file(&[("cache-control", "max-age=600")]));
    let edge = start_edge(&origin, "").await;
    for login in LOGINS {
        let path = format!("/{}", login.0);
        assert_eq!(edge.get_with(&path, &[login]).await.text(), "anna");
        assert_eq!(edge.get(&path).await.status, 403, "{path}");
    }
}

/// DokuWiki names its login `DW` and a hash, and others `user` or `jwt`.
#[tokio::test]
async fn any_cookie_may_be_a_login() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen: &ReceivedRequest| match seen.header("cookie") {
        Some(_) => ok("anna").header("cache-control", "max-age=600"),
        None => status(403),
    });
    let edge = start_edge(&origin, "").await;
    for cookie in ["DW68700bfd=anna", "user=anna", "jwt=anna"] {
        let path = format!("/{cookie}");
        assert_eq!(edge.get_with(&path, &[("cookie", cookie)]).await.text(), "anna");
        assert_eq!(edge.get(&path).await.status, 403, "{cookie}");
    }
}

#[tokio::test]
async fn a_revoked_token_in_the_url_stops_working() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "default_ttl = '1h'").await;
    let rows: [(&str, &[Header], u16); 8] = [
        ("/rates?access_key=1", &[], 401),
        ("/rates?auth_key=1", &[], 401),
        ("/rates?subscription-key=1", &[], 401),
        ("/flows?access_token=1", &[], 401),
        ("/file?X-Amz-Expires=5&X-Amz-Signature=1", &[MODIFIED], 401),
        ("/asset?token=1", &[("content-type", "image/png")], 401),
        ("/stated?token=1", &[("cache-control", "max-age=600")], 200),
        ("/search?keyword=token", &[], 200),
    ];
    for (target, headers, want) in rows {
        origin.script(target, add_headers(ok("anna"), headers));
        assert_eq!(edge.get(target).await.text(), "anna");
        origin.script(target, status(401));
        assert_eq!(edge.get(target).await.status, want, "{target}");
    }
}

#[tokio::test]
async fn a_directory_is_cached_for_clients_with_cookies() {
    let (origin, files) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    fs::write(files.path().join("a.html"), "page").unwrap();
    let edge = start_edge(&origin, &format!("[[rule]]\norigin = {:?}", files.path())).await;
    edge.get_with("/a.html", &[COOKIE]).await;
    let reply = edge.get_with("/a.html", &[OTHER_USER]).await;
    assert!(reply.cache_status().contains("; hit"), "{reply:?}");
}

/// A date is no proof that two users have the same file.
#[tokio::test]
async fn a_304_for_one_user_does_not_confirm_the_file_of_another() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    origin.script_fn("/avatar", |seen| match seen.header("if-modified-since") {
        Some(_) => status(304),
        None => greet_client(&[MODIFIED])(seen),
    });
    assert_eq!(edge.get_with("/avatar", &[COOKIE]).await.text(), "anna");
    assert_eq!(edge.get_with("/avatar", &[OTHER_USER]).await.text(), "ben");
    assert_eq!(edge.get("/avatar").await.text(), "guest");
}

#[tokio::test]
async fn a_user_gets_her_saved_file_despite_vary_cookie() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let saved = ("last-modified", "Thu, 02 Jan 2020 00:00:00 GMT");
    for (text, date) in [("draft", MODIFIED), ("saved", saved)] {
        origin.script("/file", add_headers(ok(text), &[date, ("vary", "Cookie")]));
        assert_eq!(edge.get_with("/file", &[COOKIE]).await.text(), text);
    }
}

/// None of them states a TTL. The first is what Express sends with every file.
const WITHOUT_TTL: [&str; 3] = [
    "public, max-age=0",
    "max-age=0, stale-if-error=3600",
    "max-age=0, stale-while-revalidate=3600",
];

/// Lets Anna download a file with each of [`WITHOUT_TTL`] and each login. Returns their paths.
async fn download_files(origin: &ScriptedOrigin, edge: &EdgeProcess) -> Vec<String> {
    let mut paths = Vec::new();
    for directives in WITHOUT_TTL {
        for login in LOGINS {
            let path = format!("/{}/{}", login.0, directives.replace(' ', ""));
            let headers = [("cache-control", directives), ("etag", "W/\"4-1\""), MODIFIED];
            origin.script_fn(&path, guard_file(&headers));
            assert_eq!(edge.get_with(&path, &[login]).await.text(), "anna");
            paths.push(path);
        }
    }
    paths
}

#[tokio::test]
async fn a_users_download_does_not_cover_a_slow_origin() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, SHORT_WAIT).await;
    let mut wrong = Mismatches::default();
    for path in download_files(&origin, &edge).await {
        let reply = get_slowly(&origin, &edge, &path, &[], guard_file(&[])).await;
        wrong.compare(path, (reply.status.as_u16(), reply.text()), (403, ""));
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_users_download_does_not_cover_an_outage() {
    let mut wrong = Mismatches::default();
    for settings in ["", "[[rule]]\nlast_resort = '1d'"] {
        let origin = ScriptedOrigin::start().await;
        let edge = start_edge(&origin, settings).await;
        let paths = download_files(&origin, &edge).await;
        let mut check_paths = async |outage: &str| {
            for path in &paths {
                for other in [None, Some(OTHER_USER)] {
                    let reply = edge.get_with(path, other.as_slice()).await;
                    let row = format!("{outage} {settings:?} {path} {other:?} {}", reply.status);
                    wrong.compare(row, reply.status.is_server_error(), true);
                }
            }
        };
        paths.iter().for_each(|path| origin.script(path, status(500)));
        check_paths("failing").await;
        drop(origin);
        check_paths("down").await;
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_reload_drops_what_a_ttl_rule_no_longer_shares() {
    let changes = [
        ("removed", None),
        ("narrowed", Some("when.path = ['/blog/*']\nttl = '1d'")),
        ("zeroed", Some("when.path = ['/*']\nttl = '0s'")),
    ];
    let mut wrong = Mismatches::default();
    for (name, rule) in changes {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", greet_client(&[HTML]));
        let edge = start_edge(
            &origin,
            "store_with_cookies = true\n[[rule]]\nwhen.path = ['/*']\nttl = '1d'",
        )
        .await;
        for path in ["/account", "/orders"] {
            edge.get_with(path, &[COOKIE]).await;
            assert_eq!(edge.get(path).await.text(), "anna", "the rule is too wide");
        }
        let file = edge.home().join("edge.toml");
        let mut config: Edge = toml::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
        config.site[0].rule = Vec::from_iter(rule.map(|rule| toml::from_str(rule).unwrap()));
        fs::write(file, toml::to_string(&config).unwrap()).unwrap();
        call_admin(&edge, "/v1/reload", "{}").await;
        wrong.compare(name, edge.get("/account").await.text(), "guest");
        origin.script_default(status(500).body("down"));
        wrong.compare(format!("{name}, in an outage"), edge.get("/orders").await.text(), "down");
    }
    wrong.assert_none();
}

/// For each login, a guest caches a page, and then Anna requests it.
async fn assert_own_pages(settings: &str, headers: &[Header]) {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", greet_client(headers));
    let edge = start_edge(&origin, settings).await;
    let mut wrong = Mismatches::default();
    for login in LOGINS {
        let path = format!("/{}", login.0);
        edge.get(&path).await;
        wrong.compare(&path, edge.get_with(&path, &[login]).await.text(), "anna");
        let guest = edge.get(&path).await;
        wrong.compare(format!("{path}, guest"), (guest.text(), guest.is_hit()), ("guest", true));
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_guests_page_with_last_modified_answers_no_user() {
    assert_own_pages("heuristic_fraction = 0.1", &[HTML, MODIFIED]).await;
}

#[tokio::test]
async fn a_guests_page_under_default_ttl_answers_no_user() {
    assert_own_pages("default_ttl = '1h'", &[HTML]).await;
}

#[tokio::test]
async fn a_guests_error_answers_no_user() {
    let rows = [
        ("negative = { 404 = '1h' }", 404),
        ("negative = { 5xx = '1h' }\nfailure_ttl = '0s'", 500),
    ];
    let mut wrong = Mismatches::default();
    for (settings, code) in rows {
        let origin = ScriptedOrigin::start().await;
        // An error is no static asset, whatever its type.
        origin.script_fn("", move |seen| match name_client(seen) {
            "guest" => status(code).header("content-type", "image/png"),
            user => ok(user),
        });
        let edge = start_edge(&origin, settings).await;
        for login in LOGINS {
            let path = format!("/{}", login.0);
            for _ in 0..2 {
                assert!(edge.get(&path).await.status.as_u16() >= code);
            }
            assert_eq!(origin.count(&path), 1, "guests share the error: {settings}");
            let got = edge.get_with(&path, &[login]).await.status.as_u16();
            wrong.compare(format!("{settings:?} {path}"), got, 200);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_user_waits_for_her_slow_page() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, SHORT_WAIT).await;
    origin.script_default(add_headers(ok("guest"), &[HTML, ("etag", "\"guest\"")]));
    let mut wrong = Mismatches::default();
    for login in LOGINS {
        let path = format!("/{}", login.0);
        edge.get(&path).await;
        let own = greet_client(&[HTML, ("etag", "\"anna\"")]);
        wrong.compare(&path, get_slowly(&origin, &edge, &path, &[login], own).await.text(), "anna");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn visitors_with_cookies_learn_that_a_page_became_a_redirect() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "preset = 'nextjs'").await;
    origin.script("/post", add_headers(ok("old"), &[HTML, REFRESHABLE, EXPIRED]));
    edge.get("/post").await;
    origin.script("/post", status(307).header("location", "/login"));
    assert_eq!(edge.get_with("/post", &[CONSENT]).await.text(), "old");
    eventually("the visitor is redirected", WAIT_TIMEOUT, async || {
        (edge.get_with("/post", &[CONSENT]).await.status == 307).then_some(())
    })
    .await;
    assert_eq!(edge.get("/post").await.status, 307);
}

#[tokio::test]
async fn a_slow_password_form_ends_the_old_page() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, SHORT_WAIT).await;
    let form = |_: &ReceivedRequest| add_headers(ok("form"), &[HTML, ("set-cookie", "csrf=1")]);
    let old = add_headers(ok("old"), &[HTML, ("cache-control", "max-age=60"), EXPIRED]);
    origin.script_default(old);
    for (path, cookie) in [("/guest", None), ("/visitor", Some(CONSENT))] {
        edge.get(path).await;
        let visit = async || get_slowly(&origin, &edge, path, cookie.as_slice(), form).await;
        assert_eq!(visit().await.text(), "old", "the edge has seen nothing newer");
        eventually(format!("{path} is the form"), WAIT_TIMEOUT, async || {
            (visit().await.text() == "form").then_some(())
        })
        .await;
        assert_eq!(visit().await.text(), "form", "{path}");
    }
}

#[tokio::test]
async fn analytics_cookies_are_harmless_without_a_preset() {
    let cookies = "_ga=1; _ga_X1=1; _gid=1; _fbp=1; __eoi=1; _dc_gtm_UA-1-1=1; FPID=1".to_owned();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(add_headers(ok("page"), &[HTML]));
    let edge = start_edge(&origin, "default_ttl = '1h'").await;
    let visitor = [("cookie", cookies.as_str())];
    edge.get_with("/", &visitor).await;
    assert!(edge.get("/").await.is_hit(), "the visitor's response is shared");
    assert!(edge.get_with("/", &visitor).await.is_hit());
    for login in ["session", "_gateway_session", "__hsmem"] {
        let user = format!("{cookies}; {login}=anna");
        assert!(!edge.get_with("/", &[("cookie", &user)]).await.is_hit(), "{login}");
    }
}

#[tokio::test]
async fn headers_that_players_and_package_managers_send_are_no_login() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("file").header("cache-control", "max-age=600"));
    let edge = start_edge(&origin, "").await;
    let harmless = [
        "x-playback-session-id",
        "cmcd-session",
        "npm-session",
        "npm-auth-type",
        "x-nuget-session-id",
        "x-amz-user-agent",
        "x-api-version",
    ];
    for name in harmless.into_iter().chain(["x-jfrog-art-api", "x-session-id"]) {
        let path = format!("/{name}");
        edge.get_with(&path, &[(name, "1")]).await;
        let is_hit = edge.get_with(&path, &[(name, "2")]).await.is_hit();
        assert_eq!(is_hit, harmless.contains(&name), "{name}");
    }
}

#[tokio::test]
async fn a_dropped_parameter_is_no_login() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(add_headers(ok("page"), &[HTML]));
    let edge = start_edge(&origin, "default_ttl = '1h'\nquery.drop = ['code']").await;
    edge.get("/p?code=1").await;
    assert!(edge.get("/p?code=2").await.is_hit());
    edge.get("/p?code=1&token=1").await;
    assert!(!edge.get("/p?code=1&token=1").await.is_hit());
}

#[tokio::test]
async fn a_function_on_a_directory_shares_no_page_for_a_cookie() {
    let origin = ScriptedOrigin::start().await;
    let files = tempfile::tempdir().unwrap();
    let (_code, table) = function(
        "const cached = await caches.default.match(request.url);
         if (cached) return cached;
         const headers = { 'cache-control': 'max-age=600' };
         const page = new Response(request.headers.get('cookie') ?? 'guest', { headers });
         await caches.default.put(request.url, page.clone());
         return page;",
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        let rule = format!("[[rule]]\norigin = {:?}", files.path());
        site(&format!("store_with_cookies = false\n{table}{rule}"))(edge);
        edge.functions = toml::from_str("cpu = '1m'\nstart = '1m'\nshare = 1.0").unwrap();
        edge.functions.allow_unsandboxed = true;
    })
    .await;
    assert_eq!(edge.get_with("/", &[COOKIE]).await.text(), COOKIE.1);
    assert_eq!(edge.get("/").await.text(), "guest");
    assert!(edge.get("/").await.cache_status().contains("cache-api"));
}

#[tokio::test]
async fn a_public_error_for_a_visitor_with_cookies_answers_no_user() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match name_client(seen) {
        "guest" => status(404).header("cache-control", "public, max-age=600"),
        user => ok(user),
    });
    let edge = start_edge(&origin, "store_with_cookies = true").await;
    assert_eq!(edge.get_with("/draft", &[CONSENT]).await.status, 404);
    assert_eq!(edge.get_with("/draft", &[COOKIE]).await.text(), "anna");
    assert!(edge.get("/draft").await.is_hit());
}

#[tokio::test]
async fn users_get_only_scripts_style_sheets_and_fonts_with_a_guests_guessed_ttl() {
    let assets =
        ["text/javascript; charset=utf-8", "application/javascript", "text/css", "font/woff2"];
    let documents = [
        "text/html",
        "text/plain",
        "application/json",
        "application/pdf",
        "image/png",
        "image/svg+xml",
        "audio/mpeg",
        "video/mp4",
    ];
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "heuristic_fraction = 0.1").await;
    let mut wrong = Mismatches::default();
    for (index, kind) in assets.into_iter().chain(documents).enumerate() {
        // The type decides, and not the name.
        let path = format!("/{index}.js");
        origin.script(&path, add_headers(ok("file"), &[MODIFIED, ("content-type", kind)]));
        edge.get(&path).await;
        // The cookie comes last, because it starts a guest check.
        for login in LOGINS.into_iter().rev() {
            let is_hit = edge.get_with(&path, &[login]).await.is_hit();
            wrong.compare(format!("{kind} {}", login.0), is_hit, assets.contains(&kind));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_stated_ttl_is_a_hit_for_everyone() {
    let rows = [
        ("public", ("cache-control", "public, max-age=3600")),
        ("max-age", ("cache-control", "max-age=3600")),
        ("s-maxage", ("cache-control", "max-age=0, s-maxage=3600")),
        ("expires", ("expires", "Fri, 01 Jan 2100 00:00:00 GMT")),
        ("cdn", ("cdn-cache-control", "max-age=3600")),
        ("surrogate", ("surrogate-control", "max-age=3600")),
        ("rule", MODIFIED),
    ];
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "[[rule]]\nwhen.path = ['/rule/*']\nttl = '1h'").await;
    let mut wrong = Mismatches::default();
    for (name, header) in rows {
        for first in [None, Some(COOKIE)] {
            let path = format!("/{name}/{}", first.map_or("guest", |_| "user"));
            origin.script(&path, add_headers(ok("page"), &[HTML, header]));
            edge.get_with(&path, first.as_slice()).await;
            for client in [None, Some(OTHER_USER), Some(API_KEY), Some(BEARER)] {
                let is_hit = edge.get_with(&path, client.as_slice()).await.is_hit();
                // A plain TTL does not share a user's page, so the guest fetches the first copy.
                let is_plain = ["max-age", "expires"].contains(&name);
                let is_first_copy = is_plain && first.is_some() && client.is_none();
                wrong.compare(format!("{path} {client:?}"), is_hit, !is_first_copy);
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn users_get_the_public_copy_in_an_outage() {
    let pages: [(_, &[Header]); 3] = [
        ("/etag", &[HTML, ("etag", "\"v1\"")]),
        ("/guessed", &[HTML, MODIFIED]),
        ("/stated", &[HTML, ("cache-control", "max-age=60"), EXPIRED]),
    ];
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    for (path, headers) in pages {
        origin.script_fn(path, greet_client(headers));
        edge.get(path).await;
        origin.script(path, status(500));
    }
    let mut wrong = Mismatches::default();
    let mut check_pages = async |outage: &str| {
        for (path, _) in pages {
            for login in LOGINS {
                let reply = edge.get_with(path, &[login, ("accept", "text/html")]).await;
                // A 500 may concern only this user, who could not have got those pages.
                let want = if outage == "down" || path == "/stated" { "guest" } else { "" };
                wrong.compare(format!("{outage} {path} {}", login.0), reply.text(), want);
            }
        }
    };
    check_pages("failing").await;
    drop(origin);
    check_pages("down").await;
    wrong.assert_none();
}

#[tokio::test]
async fn serve_with_cookies_gives_guessed_pages_only_to_cookies() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", greet_client(&[HTML, MODIFIED]));
    origin.script_fn("/default", greet_client(&[HTML]));
    let edge = start_edge(&origin, "serve_with_cookies = true\ndefault_ttl = '1h'").await;
    let rows: [(&[Header], _); 4] = [
        (&[COOKIE], "guest"),
        (&[API_KEY], "anna"),
        (&[BEARER], "anna"),
        (&[CONSENT, API_KEY], "anna"),
    ];
    let mut wrong = Mismatches::default();
    for path in ["/heuristic", "/default"] {
        edge.get(path).await;
        for (headers, want) in rows {
            let reply = edge.get_with(path, headers).await;
            wrong.compare(format!("{path} {headers:?}"), reply.text(), want);
        }
    }
    assert_eq!(edge.get_with("/account", &[COOKIE]).await.text(), "anna");
    wrong.compare("a user's page", edge.get("/account").await.text(), "guest");
    wrong.assert_none();
}

/// Lets a client with these headers meet a stale page, and returns the request of its refresh.
async fn cause_refresh(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    headers: &[Header],
) -> ReceivedRequest {
    origin.script("/stale", add_headers(ok("old"), &[HTML, REFRESHABLE, EXPIRED]));
    edge.get("/stale").await;
    origin.script_fn("/stale", greet_client(&[HTML, ("cache-control", "max-age=3600")]));
    assert_eq!(edge.get_with("/stale", headers).await.text(), "old");
    eventually("the page is refreshed", WAIT_TIMEOUT, async || {
        origin.requests("/stale").get(1).cloned()
    })
    .await
}

#[tokio::test]
async fn a_background_refresh_has_no_credentials() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let refresh = cause_refresh(&origin, &edge, &LOGINS).await;
    assert_eq!(LOGINS.map(|(name, _)| refresh.header(name)), [None; 3]);
    eventually("the user gets the new page", WAIT_TIMEOUT, async || {
        (edge.get_with("/stale", &[COOKIE]).await.text() == "guest").then_some(())
    })
    .await;
}

#[tokio::test]
async fn default_ttl_caches_json_but_no_event_stream() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "default_ttl = '1h'").await;
    for (media_type, fetches) in
        [("application/json", 1), ("text/event-stream", 2), ("application/x-ndjson", 2)]
    {
        let gate = Gate::closed();
        gate.open();
        let path = format!("/{media_type}");
        origin.script(&path, ok("1").header("content-type", media_type).then_wait_for(&gate, "2"));
        for _ in 0..2 {
            assert_eq!(edge.get(&path).await.text(), "12");
        }
        assert_eq!(origin.count(&path), fetches, "{media_type}");
    }
}
