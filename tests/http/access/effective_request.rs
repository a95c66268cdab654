//! The cache key, `Vary` and the origin see the same request.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::access::fixtures::{
    ANNA, PASSWORDS, cacheable, echo_header, function, get, rule, site, start_shielded,
};

#[tokio::test]
async fn a_header_that_a_function_sets_is_in_the_key_even_if_the_client_sent_it() {
    let (_file, table) = function(
        "const headers = new Headers(request.headers);
         if (!request.headers.has('cookie')) { headers.delete('x-user'); return fetch(request, { headers }); }
         if (url.pathname === '/object') return fetch(request, { headers: { 'x-user': 'anna' } });
         if (url.pathname === '/append') { headers.delete('x-user'); headers.append('x-user', 'anna'); }
         else headers.set('X-User', 'anna');
         return fetch(new Request(request, { headers }).clone());",
    );
    let origin = ScriptedOrigin::start().await;
    let edge =
        EdgeProcess::start(&origin, site(&format!("store_with_cookies = true\n{table}"))).await;
    for path in ["/set", "/append", "/object"] {
        origin.script_fn(path, |seen: &ReceivedRequest| {
            let user = seen.header("x-user").unwrap_or("none").to_owned();
            ok(user).header("cache-control", "public, max-age=3600")
        });
        assert_eq!(get(&edge, path, &[("cookie", "s=1"), ("x-user", "anna")]).await.text(), "anna");
        assert_eq!(get(&edge, path, &[]).await.text(), "none", "{path}");
        assert_eq!(get(&edge, path, &[("cookie", "s=2")]).await.text(), "anna");
        assert_eq!(
            origin.count(path),
            2,
            "{path}: headers that are carried over stay out of the key"
        );
    }
}

#[tokio::test]
async fn a_set_header_stays_in_the_key_through_the_function_of_another_site() {
    let (_first, front) = function(
        "const headers = request.headers.has('cookie') ? { 'x-user': 'anna' } : {};
         return fetch('http://back.example/a', { headers });",
    );
    let (_second, back) = function("return fetch(request)");
    let origin = ScriptedOrigin::start().await;
    echo_header(&origin, "/a", "x-user");
    let edge = EdgeProcess::start(&origin, |edge| {
        site(&front)(edge);
        let text =
            format!("name = 'back'\nhosts = ['back.example']\norigins = ['origin-1']\n{back}");
        edge.site.push(toml::from_str(&text).unwrap());
    })
    .await;
    assert_eq!(get(&edge, "/", &[("cookie", "s=1")]).await.text(), "anna");
    assert_eq!(get(&edge, "/", &[]).await.text(), "none");
}

#[tokio::test]
async fn connection_cannot_hide_a_keyed_header_from_the_origin() {
    let (_file, table) = function("return fetch(request, { headers: { 'x-tenant': 'a' } })");
    for text in [rule("/*", "key_headers = ['X-Tenant']"), table] {
        let origin = ScriptedOrigin::start().await;
        echo_header(&origin, "/a", "x-tenant");
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        get(&edge, "/a", &[("x-tenant", "a"), ("connection", "x-tenant")]).await;
        assert_eq!(get(&edge, "/a", &[("x-tenant", "a")]).await.text(), "a", "{text}");
    }
}

#[tokio::test]
async fn an_underscore_does_not_smuggle_a_controlled_header() {
    let (_file, table) = function(
        "request = new Request(request); request.headers.delete('x-user'); return fetch(request)",
    );
    let settings = [
        "request_remove = ['X-User']",
        "request_set = ['X-User: guest']",
        "key_headers = ['X-User']",
    ];
    for text in settings.map(|setting| rule("/*", setting)).into_iter().chain([table]) {
        let origin = ScriptedOrigin::start().await;
        echo_header(&origin, "/a", "x_user");
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        assert_eq!(
            get(&edge, "/a", &[("x_user", "anna"), ("x_other", "1")]).await.text(),
            "none",
            "{text}"
        );
        assert_eq!(origin.all_requests()[0].header("x_other"), Some("1"));
    }
}

#[tokio::test]
async fn headers_that_rules_change_select_no_variant() {
    let settings = [
        "request_remove = ['Cookie']",
        "request_set = ['Cookie: a=1']",
        "request_remove = ['Cookie']\nkey_cookies = ['s']",
    ];
    for setting in settings {
        let origin = ScriptedOrigin::start().await;
        origin.script("/a", cacheable("a").header("vary", "Cookie"));
        let edge = EdgeProcess::start(&origin, site(&rule("/*", setting))).await;
        for visitor in 0..10 {
            assert_eq!(get(&edge, "/a", &[("cookie", &format!("s={visitor}"))]).await.text(), "a");
        }
        assert_eq!(origin.count("/a"), 1, "{setting}");
    }
}

#[tokio::test]
async fn rate_limits_and_shields_see_the_headers_that_rules_remove() {
    let text = "[[rule]]\nname = 'beta'\nwhen = { header = [{ name = 'x-key' }] }\n\
                request_remove = ['X-Key']\nrequest_set = ['X-Tier: beta']\n\
                rate_limits = [{ by = 'header:x-key', rate = '1/d', count_hits = false }]";
    let origin = ScriptedOrigin::start().await;
    echo_header(&origin, "/a", "x-tier");
    let [edge, _shield] = start_shielded(&origin, text).await;
    assert_eq!(get(&edge, "/a", &[("x-key", "one")]).await.text(), "beta");
    assert_eq!(get(&edge, "/a", &[]).await.text(), "none");
    get(&edge, "/b", &[("x-key", "one"), ("x-forwarded-for", "10.0.0.1")]).await;
    let from_elsewhere =
        get(&edge, "/c", &[("x-key", "one"), ("x-forwarded-for", "10.0.0.2")]).await;
    assert_eq!(from_elsewhere.status, 429);
    for seen in origin.all_requests() {
        assert_eq!(
            (seen.header("x-key"), seen.headers.get_all("cdn-loop").iter().count()),
            (None, 2)
        );
    }
}

#[tokio::test]
async fn a_shield_that_would_miss_a_rule_is_skipped() {
    let remove = "[[rule]]\nname = 'r'\nrequest_remove = ['Cookie']\n";
    let sites = [
        format!(
            "query = {{ drop = ['view'] }}\n{remove}when = {{ query = [{{ name = 'view' }}] }}"
        ),
        format!(
            "{}{remove}when = {{ header = [{{ name = 'authorization' }}] }}",
            rule("/*", PASSWORDS)
        ),
    ];
    for text in sites {
        let origin = ScriptedOrigin::start().await;
        for path in ["/a", "/a?view"] {
            echo_header(&origin, path, "cookie");
        }
        let [edge, _shield] = start_shielded(&origin, &text).await;
        let mut headers = vec![("cookie", "s=anna")];
        headers.extend(text.contains("basic_auth").then_some(ANNA));
        assert_eq!(get(&edge, "/a?view", &headers).await.text(), "none", "{text}");
    }
}

#[tokio::test]
async fn a_head_refreshes_nothing_past_the_rules_for_a_get() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let page = ok(seen.header("cookie").unwrap_or("none").to_owned());
        page.header("cache-control", "max-age=0, stale-while-revalidate=3600")
    });
    let text = "serve_with_cookies = true\n\
                [[rule]]\nname = 'get'\nwhen = { method = ['GET'] }\nrequest_remove = ['Cookie']";
    let edge = EdgeProcess::start(&origin, site(text)).await;
    get(&edge, "/a", &[]).await;
    let url = format!("{}/a", edge.url());
    let head = Client::request(Method::HEAD, &url, &[("cookie", "s=anna")], "".into()).await;
    assert!(head.cache_status().contains("hit"), "{head:?}");
    eventually("the page is refreshed", WAIT_TIMEOUT, async || {
        assert_eq!(get(&edge, "/a", &[]).await.text(), "none");
        (origin.count("/a") > 1).then_some(())
    })
    .await;
    assert!(origin.all_requests().iter().all(|seen| seen.header("cookie").is_none()));
}

#[tokio::test]
async fn a_wildcard_removes_all_request_headers_but_the_essential_ones() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(cacheable("page").header("vary", "cookie"));
    let text = "[[rule]]\nkey_headers = ['X-Device', 'X-Api-Key']\n".to_owned()
        + &rule("/third/*", "request_remove = ['*']\nrequest_set = ['X-Tenant: shop']")
        + &rule("/some/*", "request_remove = ['X-Amz-*']");
    let [edge, _shield] = start_shielded(&origin, &text).await;
    let names = |path| {
        let headers = &origin.requests(path)[0].headers;
        let mut names: Vec<_> = headers.keys().map(http::HeaderName::as_str).collect();
        names.retain(|name| !["connection", "te"].contains(name)); // they depend on the protocol
        names.sort_unstable();
        names.join(" ")
    };
    let private = [ANNA, ("cookie", "s=1"), ("x-api-key", "1"), ("x-device", "phone")];
    get(&edge, "/third/a", &private).await;
    assert_eq!(names("/third/a"), "accept-encoding cdn-loop host x-device x-tenant");
    get(&edge, "/third/a", &[("x-device", "phone")]).await;
    assert_eq!(origin.count("/third/a"), 1, "the cache sees what the origin does");
    let form = [("content-type", "text/plain"), ("cookie", "s=1")];
    Client::request(Method::POST, &format!("{}/third/b", edge.url()), &form, "a".into()).await;
    assert_eq!(names("/third/b"), "cdn-loop content-length content-type host x-tenant");
    get(&edge, "/some/a", &[("x-amz-id", "1"), ("x_amz_id", "1"), ("x-other", "1")]).await;
    let seen = names("/some/a");
    assert!(!seen.contains("amz") && seen.contains("x-other"), "{seen}");
}

#[tokio::test]
async fn a_wildcard_removes_all_response_headers_but_the_essential_ones() {
    let origin = ScriptedOrigin::start().await;
    let kept = [("content-type", "image/png"), ("etag", "\"1\""), ("vary", "x-device")];
    for (path, ttl) in [("/all/public", "max-age=3600"), ("/all/private", "private")] {
        let page = ok("page").header("cache-control", ttl).header("x-amz-id", "1");
        origin.script(path, kept.iter().fold(page, |page, (name, value)| page.header(name, value)));
    }
    let text = "[[rule]]\nresponse_set = ['X-Early: 1', 'X-Client: $client_ip']\n".to_owned()
        + &rule("/all/*", "response_remove = ['*']\nresponse_set = ['X-Own: 1']");
    for edge in &start_shielded(&origin, &text).await {
        for path in ["/all/public", "/all/private"] {
            let reply = get(edge, path, &[]).await;
            let names = reply.headers.keys().filter(|name| name.as_str().starts_with("x-"));
            assert_eq!(names.collect::<Vec<_>>(), ["x-own"], "{path}");
            assert_eq!(kept.map(|(name, _)| (name, reply.header(name).unwrap())), kept);
            assert!(reply.header("cache-control").is_some(), "{path}");
        }
    }
    assert_eq!((origin.count("/all/public"), origin.count("/all/private")), (1, 2));
}

#[tokio::test]
async fn a_status_condition_keeps_a_long_ttl_off_errors() {
    let origin = ScriptedOrigin::start().await;
    let ttl = "max-age=31536000, immutable";
    let text =
        format!("[[rule]]\nwhen.status = ['2xx', '3xx']\nresponse_set = ['Cache-Control: {ttl}']");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    for code in [200, 301, 404, 500] {
        let path = format!("/{code}");
        origin.script(&path, status(code));
        let reply = get(&edge, &path, &[]).await;
        assert_eq!(reply.header("cache-control") == Some(ttl), code < 400, "{reply:?}");
    }
}
