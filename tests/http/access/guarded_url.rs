//! Auth services, functions and access rules check the URL and method that the origin acts on.

use meridian_tests::client::{self, Client};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};

use crate::access::fixtures::{
    ANNA, NETWORKS, OFFICE, PASSWORDS, cacheable, function, get, rule, site,
};
use crate::access::mismatches::Mismatches;
use crate::buckets::mock::{MockS3, decode_path, resolve_path};
use crate::buckets::{send, start_edge};

const STAFF: (&str, &str) = ("cookie", "sso=anna");
const INTERN: (&str, &str) = ("cookie", "sso=ben");

const PATH_OVERRIDES: [&str; 4] =
    ["x-original-url", "x-rewrite-url", "x-original-uri", "x_original_url"];
const METHOD_OVERRIDES: [&str; 4] =
    ["x-http-method-override", "x-http-method", "x-method-override", "x_http_method_override"];

/// Like oauth2-proxy with `--skip-auth-route`, it decodes the path but keeps its dot segments.
async fn start_auth_service() -> (ScriptedOrigin, String) {
    let auth = ScriptedOrigin::start().await;
    auth.script_fn("", |seen| {
        let path = decode_path(seen.header("x-forwarded-uri").unwrap());
        let is_allowed = match seen.header("cookie") {
            Some("sso=anna") => true,
            Some("sso=ben") if path.starts_with(b"/staff/home") => true,
            _ => {
                path.starts_with(b"/public/") && seen.header("x-forwarded-method") != Some("DELETE")
            }
        };
        status(if is_allowed { 202 } else { 401 })
    });
    let setting = format!("forward_auth = {{ url = '{}', timeout = '1m' }}", auth.url());
    (auth, setting)
}

/// What a lax framework does with a request, as `METHOD /path`.
fn describe_action(seen: &ReceivedRequest) -> String {
    let find = |names: [&str; 4]| names.into_iter().find_map(|name| seen.header(name));
    let path = find(PATH_OVERRIDES).unwrap_or(&seen.path).replace("..;", "..");
    let method = find(METHOD_OVERRIDES).unwrap_or(seen.method.as_str());
    format!("{method} /{}", resolve_path(&path))
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| cacheable(describe_action(seen)));
    origin
}

#[tokio::test]
async fn dot_segments_do_not_bypass_an_auth_service() {
    let (origin, (_auth, setting)) = (start_origin().await, start_auth_service().await);
    let edge = EdgeProcess::start(&origin, site(&format!("[[rule]]\n{setting}"))).await;
    let rows = [
        ("/staff/pay", 401),
        ("/public/../staff/pay", 401),
        ("/public/%2e%2e/staff/pay", 401),
        ("/public/.%2E/staff/pay", 401),
        ("/public/./a/../../staff/pay", 401),
        ("/public/..%2Fstaff/pay", 400),
        ("/public/%2e%2e%2fstaff/pay", 400),
        ("/public/..%5Cstaff/pay", 400),
        ("/public/..;/staff/pay", 400),
        ("/public/%252e%252e/staff/pay", 400),
        ("/public/a", 200),
        ("/staff/../public/a", 200),
    ];
    let mut wrong = Mismatches::default();
    for cache in ["cold", "warm"] {
        let mut http2 = Client::http2(edge.url()).await.unwrap();
        for (path, want) in rows {
            let replies = [edge.get(path).await, http2.send(client::get(path)).await.unwrap()];
            let got = replies.map(|reply| reply.status.as_u16());
            wrong.compare(format!("{cache} {path}"), got, [want; 2]);
        }
        assert_eq!(get(&edge, "/staff/pay", &[STAFF]).await.text(), "GET /staff/pay");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn an_auth_service_gets_the_normalised_target() {
    let (origin, (auth, setting)) = (start_origin().await, start_auth_service().await);
    let edge = EdgeProcess::start(&origin, site(&format!("[[rule]]\n{setting}"))).await;
    get(&edge, "/a/../%73taff/./pay?to=../b", &[("host", "a.example")]).await;
    let seen = auth.all_requests().pop().unwrap();
    assert_eq!(
        ["x-forwarded-uri", "x-original-uri", "x-original-url"].map(|name| seen.header(name)),
        ["/staff/pay?to=../b", "/staff/pay?to=../b", "http://a.example/staff/pay?to=../b"]
            .map(Some)
    );
}

#[tokio::test]
async fn path_overrides_do_not_bypass_an_auth_service() {
    let (origin, (_auth, setting)) = (ScriptedOrigin::start().await, start_auth_service().await);
    origin.script_fn("", |seen| ok(describe_action(seen)).header("cache-control", "private"));
    let text = format!("[[rule]]\n{setting}\n") + &rule("/public/bypass", "bypass = true");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let mut wrong = Mismatches::default();
    for name in PATH_OVERRIDES {
        // The second request for an uncacheable URL no longer tries to share a fetch.
        for line in ["GET /public/a", "GET /public/a", "GET /public/bypass", "POST /public/a"] {
            let reply = send(&edge, line, &[(name, "/staff/pay")]).await;
            wrong.compare(name, reply.text(), line);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn an_auth_service_gets_the_overriding_method() {
    let (origin, (auth, setting)) = (start_origin().await, start_auth_service().await);
    let edge = EdgeProcess::start(&origin, site(&format!("[[rule]]\n{setting}"))).await;
    let mut wrong = Mismatches::default();
    for name in METHOD_OVERRIDES {
        let refused = send(&edge, "POST /public/a", &[(name, "DELETE")]).await;
        let seen = auth.all_requests().pop().unwrap();
        let got = (refused.status.as_u16(), seen.header("x-forwarded-method"));
        wrong.compare(name, got, (401, Some("DELETE")));
        let allowed = send(&edge, "POST /public/a", &[(name, "DELETE"), STAFF]).await;
        wrong.compare(name, allowed.text(), "DELETE /public/a");
    }
    let conflicting = [("x-http-method", "PUT"), ("x-http-method-override", "DELETE")];
    let reply = send(&edge, "POST /public/a", &conflicting).await;
    wrong.compare("two overrides", reply.status.as_u16(), 400);
    wrong.assert_none();
}

#[tokio::test]
async fn a_function_gets_the_normalised_target() {
    let (_file, table) = function(
        "return url.pathname.startsWith('/staff/') ? new Response('', { status: 403 }) : fetch(request)",
    );
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, site(&table)).await;
    let mut wrong = Mismatches::default();
    for (path, want) in [
        ("/staff/pay", 403),
        ("/%73taff/pay", 403),
        ("/%73%74%61%66%66/pay", 403),
        ("/open/../st%61ff/pay", 403),
        ("/open/%2e%2e/staff/pay", 403),
        ("/%6Fpen", 200),
    ] {
        wrong.compare(path, edge.get(path).await.status.as_u16(), want);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn guards_check_the_index_of_a_bucket() {
    let (s3, (_auth, forward_auth)) = (MockS3::start().await, start_auth_service().await);
    let (_file, table) = function(
        "return request.headers.has('cookie') ? fetch(request) : new Response('', { status: 403 })",
    );
    let pattern = "/reports/*.html";
    let rows = [
        ("basic auth", rule(pattern, PASSWORDS), ANNA, 401),
        ("networks", rule(pattern, NETWORKS), OFFICE, 403),
        ("forward auth", rule(pattern, &forward_auth), STAFF, 401),
        ("function", format!("{table}when.path = ['{pattern}']"), STAFF, 403),
    ];
    let mut wrong = Mismatches::default();
    for (guard, text, credentials, refusal) in rows {
        let edge = start_edge(&s3, &text, |edge| {
            edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
            edge.origin[0].s3.as_mut().unwrap().index = Some("index.html".parse().unwrap());
        })
        .await;
        for path in ["/reports/2026/", "/reports/", "/reports/2026/?a", "/reports/2026/."].repeat(2)
        {
            wrong.compare(format!("{guard} {path}"), edge.get(path).await.status.as_u16(), refusal);
            let allowed = get(&edge, path, &[credentials]).await;
            assert!(allowed.text().ends_with("/index.html"), "{guard} {path}: {allowed:?}");
        }
        assert_eq!(edge.get("/open/").await.text(), "media/public/open/index.html");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_function_does_not_cache_what_an_auth_service_allowed_for_one_user() {
    let (_file, table) = function(
        "const source = new URL('/staff/pay', url), key = new URL(url.searchParams.get('key'), url);
         const how = url.pathname.split('/').pop();
         if (how === 'fetch') return fetch(source);
         if (how === 'options') return fetch(source, { cf: { cacheKey: key.href, cacheTtl: 600 } });
         const cache = how === 'named' ? await caches.open('a') : caches.default;
         const cached = await cache.match(key.href);
         if (cached) return cached;
         const response = await fetch(source);
         if (response.ok) await cache.put(key.href, response.clone());
         return response;",
    );
    let (origin, (_auth, setting)) = (start_origin().await, start_auth_service().await);
    let edge = EdgeProcess::start(&origin, site(&(rule("/staff/*", &setting) + &table))).await;
    let mut wrong = Mismatches::default();
    for how in ["default", "named", "options", "fetch"] {
        for key in ["/staff/pay", "/staff/home", "/other"] {
            let path = format!("/staff/home/{how}?key={key}");
            assert_eq!(get(&edge, &path, &[STAFF]).await.text(), "GET /staff/pay", "{path}");
            wrong.compare(&path, get(&edge, &path, &[INTERN]).await.status.as_u16(), 401);
        }
    }
    wrong.assert_none();
}
