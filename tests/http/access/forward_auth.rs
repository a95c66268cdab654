//! `forward_auth`, with stand-ins for the protocols of Authelia, oauth2-proxy and Anubis.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};

use crate::access::fixtures::{
    OFFICE, cacheable, check_edge, echo_header, function, get, rule, site,
};
use crate::access::recipes::find_example;

const ANNA: (&str, &str) = ("cookie", "sso=anna");
const BEN: (&str, &str) = ("cookie", "sso=ben");

/// An application, a service that knows users by a cookie or a key, and an edge with `text`, in which `AUTH` is that service.
async fn start(text: &str) -> (ScriptedOrigin, ScriptedOrigin, EdgeProcess) {
    let (origin, auth) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    origin.script_default(cacheable("page"));
    auth.script_fn("", |seen: &ReceivedRequest| {
        let session = seen.header("cookie").and_then(|line| line.strip_prefix("sso="));
        match session.or(seen.header("x-api-key")) {
            Some("guest") => ok(""),
            Some(user) => status(202).header("remote-user", user).header("set-cookie", "fresh=1"),
            None => status(401).header("www-authenticate", "Basic").body("log in"),
        }
    });
    let text =
        text.replace("AUTH", &format!("timeout = '1m', url = '{}/check?group=a'", auth.url()));
    let edge =
        EdgeProcess::start(&origin, site(&format!("store_with_cookies = true\n{text}"))).await;
    (origin, auth, edge)
}

#[tokio::test]
async fn the_service_decides_each_request() {
    let (origin, auth, edge) = start(&rule("/staff/*", "forward_auth = { AUTH }")).await;
    let passed =
        get(&edge, "/staff/a?b=1", &[ANNA, ("host", "a.example"), ("x-forwarded-uri", "/open")])
            .await;
    assert_eq!((passed.text(), passed.header("set-cookie")), ("page", Some("fresh=1")));
    let asked = &auth.requests("/check?group=a")[0];
    let described = ["x-forwarded-method", "x-forwarded-uri", "x-original-url"]
        .map(|name| asked.header(name).unwrap());
    assert_eq!(described, ["GET", "/staff/a?b=1", "http://a.example/staff/a?b=1"]);
    assert!(get(&edge, "/staff/a?b=1", &[BEN]).await.cache_status().contains("hit"));
    for path in ["/staff/a?b=1", "/STAFF/a", "//staff/a", "/x/../staff/a", "/staff"] {
        let refused = get(&edge, path, &[]).await;
        assert_eq!((refused.status.as_u16(), refused.text()), (401, "log in"), "{path}");
        assert_eq!(refused.header("cache-control"), Some("no-store"));
    }
    assert_eq!(get(&edge, "/x/..%2fstaff/a", &[ANNA]).await.status, 400);
    assert_eq!(get(&edge, "/open", &[]).await.text(), "page");
    assert_eq!((origin.all_requests().len(), auth.all_requests().len()), (2, 7));
}

#[tokio::test]
async fn the_service_gets_end_to_end_headers_only() {
    let text = "forward_auth = { AUTH, copy_headers = ['Remote-User'] }";
    let text = rule("/a", "rewrite = '/b'") + &rule("/*", text);
    let (_origin, auth, edge) = start(&text).await;
    let sent = [
        ("x-api-key", "anna"),
        ("accept-encoding", "br"),
        ("content-type", "text/plain"),
        ("pragma", "no-cache"),
        ("proxy-authorization", "Basic YTpi"),
        ("sec-fetch-mode", "navigate"),
        ("x-twice", "1"),
        ("x-twice", "2"),
    ];
    let dropped = "x-hop keep-alive range if-none-match if-modified-since available-dictionary forwarded \
        x-forwarded-uri x_forwarded_uri x.forwarded.uri x-forwarded-user x-original-method x_original.url \
        x-original-forwarded-for x-real-ip x.real.ip x-rewrite-url x-http-method meridian-visitor remote-user";
    let dropped = dropped.split_whitespace().map(|name| (name, "GET"));
    let headers: Vec<_> = dropped.chain(sent).chain([("connection", "x-hop")]).collect();
    let url = format!("{}/a", edge.url());
    assert_eq!(Client::request(Method::GET, &url, &headers, "body".into()).await.status, 200);
    let checks = auth.all_requests();
    assert_eq!(checks.len(), 2, "before and after the rewrite");
    for check in checks {
        let mut rest = check.headers.clone();
        let own = "host x-forwarded-for x-forwarded-host x-forwarded-method x-forwarded-proto \
            x-forwarded-uri x-original-method x-original-uri x-original-url x-real-ip";
        for name in own.split_whitespace() {
            assert_eq!(rest.get_all(name).iter().count(), 1, "{name}");
            rest.remove(name);
        }
        let mut got: Vec<_> =
            rest.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        let mut want = sent;
        got.sort_unstable();
        want.sort_unstable();
        assert_eq!(got, want);
    }
}

#[tokio::test]
async fn sends_the_url_once_if_the_header_is_known() {
    let names = ["x-forwarded-uri", "x-original-uri", "x-original-url"];
    let rows = [
        ("/check", "", &names[..]),
        ("/check?to=/api/authz/forward-auth", "", &names[..]),
        ("/check", "url_header = 'X-Forwarded-Uri'", &names[..1]),
        ("/api/authz/forward-auth", "url_header = 'X-Original-URI'", &names[1..2]),
        ("/api/authz/forward-auth", "", &names[..1]),
        ("/sso/api/authz/auth-request?a=1", "", &names[2..]),
    ];
    let (origin, auth) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    auth.script_default(status(403));
    let rules = rows.iter().enumerate().map(|(index, (path, key, _))| {
        let keys = format!("url = '{}{path}'\ntimeout = '1m'\n{key}", auth.url());
        rule(&format!("/{index}"), &format!("[rule.forward_auth]\n{keys}"))
    });
    let edge = EdgeProcess::start(&origin, site(&rules.collect::<String>())).await;
    for (index, (path, key, want)) in rows.into_iter().enumerate() {
        let target = format!("/{index}?{}", "a".repeat(1_300));
        assert_eq!(get(&edge, &target, &[]).await.status, 403);
        let check = auth.all_requests().pop().unwrap();
        let copies =
            check.headers.iter().filter(|(_, value)| value.as_bytes().ends_with(target.as_bytes()));
        let mut got: Vec<_> = copies.map(|(name, _)| name.as_str()).collect();
        got.sort_unstable();
        assert_eq!(got, want, "{path} {key}");
    }
}

/// Anubis applies its policy at the check and again at the challenge.
#[tokio::test]
async fn the_anubis_recipe_reports_one_client_to_the_service() {
    let (origin, anubis) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    anubis.script_default(status(401).header("content-encoding", "gzip").body("compressed"));
    let text = find_example("authentication", "anubis/api/check")
        .replace("http://127.0.0.1:8923", &anubis.url())
        .replace("on_error", "timeout = '1m'\non_error");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let browser = [
        ("user-agent", "Mozilla/5.0"),
        ("accept-encoding", "gzip, br"),
        ("accept-language", "de"),
        ("pragma", "no-cache"),
        ("sec-fetch-mode", "navigate"),
    ];
    let headers = [&browser[..], &[OFFICE, ("x-real-ip", "192.0.2.1")]].concat();
    let redirect = get(&edge, "/page", &headers).await;
    assert_eq!(redirect.header("content-encoding"), None);
    get(&edge, redirect.header("location").unwrap(), &headers).await;
    let [check, challenge] = &anubis.all_requests()[..] else { panic!("not two requests") };
    for (name, value) in browser.into_iter().chain([("x-real-ip", OFFICE.1)]) {
        assert_eq!([check.header(name), challenge.header(name)], [Some(value); 2], "{name}");
    }
    assert_eq!(check.header("cdn-loop"), None, "Anubis would challenge curl and git");
}

#[tokio::test]
async fn only_the_service_sets_the_identity() {
    let text = rule(
        "/me",
        "forward_auth = { AUTH, copy_headers = ['Remote-User'] }\nrewrite = '/profile'",
    );
    let (origin, _auth, edge) = start(&text).await;
    echo_header(&origin, "/profile", "remote-user");
    let forged = [
        ("remote-user", "root"),
        ("remote_user", "root"),
        ("remote.user", "root"),
        ("connection", "Remote-User"),
    ];
    let rows = [
        ("/me", ANNA, "anna"),
        ("/me", BEN, "ben"),
        ("/me", ("cookie", "sso=guest"), "none"),
        ("/profile", ANNA, "none"),
        ("/me", ANNA, "anna"),
    ];
    for (path, cookie, want) in rows {
        assert_eq!(
            get(&edge, path, &[&forged[..], &[cookie]].concat()).await.text(),
            want,
            "{path} {cookie:?}"
        );
    }
    assert_eq!(origin.all_requests().len(), 4);
    assert!(
        origin
            .all_requests()
            .iter()
            .all(|seen| !seen.headers.values().any(|value| value == "root"))
    );
    let purged = Client::request(
        Method::POST,
        &format!("{}/v1/purges", edge.admin()),
        &[],
        r#"{"url":"/profile"}"#.into(),
    )
    .await;
    assert!(purged.status.is_success());
    get(&edge, "/me", &[BEN]).await;
    assert_eq!(origin.all_requests().len(), 5, "a purge of the URL covers each user");
}

#[tokio::test]
async fn a_function_fetches_with_the_login_of_its_client() {
    let (_file, table) =
        function("return fetch(new URL('/staff/a', url), { headers: { cookie: 'sso=root' } });");
    let text = rule("/staff/*", "forward_auth = { AUTH, copy_headers = ['Remote-User'] }") + &table;
    let (origin, _auth, edge) = start(&text).await;
    echo_header(&origin, "/staff/a", "remote-user");
    assert_eq!(get(&edge, "/open", &[]).await.status, 401);
    assert_eq!(get(&edge, "/open", &[ANNA]).await.text(), "anna");
}

#[tokio::test]
async fn a_function_neither_lends_nor_hides_a_key() {
    let (_file, table) = function(
        "const headers = url.search ? { 'x-api-key': 'root' } : {};
         return fetch(new URL(url.pathname.replace('/via', ''), url), { headers });",
    );
    let text = rule("/all", "forward_auth = { AUTH }")
        + &rule("/misses", "forward_auth = { AUTH, on = 'misses' }")
        + &table;
    let (_origin, _auth, edge) = start(&text).await;
    for path in ["/via/all", "/via/misses"] {
        assert_eq!(get(&edge, &format!("{path}?lend"), &[]).await.status, 401, "{path}");
        assert_eq!(get(&edge, path, &[("x-api-key", "anna")]).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn auth_on_misses_protects_the_origin_and_skips_hits() {
    let text = rule("/staff/*", "forward_auth = { AUTH }")
        + "[[rule]]\nrequest_remove = ['Cookie']\nforward_auth = { AUTH, on = 'misses', on_401 = '/challenge?to=$url' }";
    let (origin, auth, edge) = start(&text).await;
    for number in 0..50 {
        let refused = get(&edge, &format!("/p?{number}"), &[("host", "a")]).await;
        assert_eq!(
            refused.header("location"),
            Some(&*format!("/challenge?to=http%3A%2F%2Fa%2Fp%3F{number}"))
        );
    }
    assert!(origin.all_requests().is_empty());
    assert_eq!(get(&edge, "/p", &[ANNA]).await.text(), "page");
    assert_eq!((get(&edge, "/p", &[]).await.text(), auth.all_requests().len()), ("page", 51));
    assert_eq!(get(&edge, "/staff/a", &[ANNA]).await.text(), "page");
    assert_eq!(get(&edge, "/staff/a", &[]).await.status, 401, "the later rule replaces no login");
}

#[tokio::test]
async fn a_failing_service_lets_nobody_in() {
    let text = rule("/staff/*", "forward_auth = { AUTH }")
        + &rule("/open", "forward_auth = { AUTH, on = 'misses', on_error = 'pass' }");
    let (_origin, auth, edge) = start(&text).await;
    for failure in [status(500), ok(vec![0; 70_000]), ok("a").then_abort()] {
        auth.script_default(failure);
        assert_eq!(get(&edge, "/staff/a", &[ANNA]).await.problem_code(), "auth_failed");
    }
    assert_eq!(get(&edge, "/open", &[]).await.text(), "page");

    let (origin, hung) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    hung.script_default(ok("").wait_for(&Gate::closed()));
    let text = format!("[[rule]]\nforward_auth = {{ url = '{}', timeout = '10ms' }}", hung.url());
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    assert_eq!(get(&edge, "/", &[ANNA]).await.problem_code(), "auth_failed");
}

#[tokio::test]
async fn check_refuses_settings_that_would_leave_a_gap() {
    let rows = [
        ("copy_headers = ['A']", "url: is required"),
        ("url = 'web'", "must be a URL, or the name of an [[upstream]]"),
        ("url = 'http://a', on_error = 'pass'", "would open the protected pages"),
        ("url = 'http://a', on = 'misses', copy_headers = ['A']", "hits would have no identity"),
        ("url = 'http://a', copy_headers = ['Cookie']", "must be the name of an identity header"),
        ("url = 'http://a', on_401 = '/?to=$request_uri'", "only variable is $url"),
    ];
    let folder = tempfile::tempdir().unwrap();
    for (keys, want) in rows {
        let text = format!(
            "[[site]]\nname = 'a'\ndefault = true\norigins = ['web']\n[[site.rule]]\nforward_auth = {{ {keys} }}"
        );
        let ended = check_edge(folder.path(), &text, &[]).await;
        assert!(
            !ended.status.success() && format!("{}{}", ended.stdout, ended.stderr).contains(want),
            "{ended:?}"
        );
    }
}

#[tokio::test]
async fn a_wildcard_does_not_remove_the_identity() {
    let text = "forward_auth = { AUTH, copy_headers = ['Remote-User'] }\nrequest_remove = ['*']";
    let (origin, _auth, edge) = start(&rule("/*", text)).await;
    echo_header(&origin, "/me", "remote-user");
    for (cookie, want) in [(ANNA, "anna"), (BEN, "ben"), (("cookie", "sso=guest"), "none")] {
        assert_eq!(get(&edge, "/me", &[cookie, ("remote-user", "root")]).await.text(), want);
    }
}
