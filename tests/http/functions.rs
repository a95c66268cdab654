//! Functions of sites, as seen by clients and the origin.

mod streams;

use bytes::Bytes;
use http::Method;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::variant::keep_clients_on_http;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::NamedTempFile;

use crate::rules::rules;

/// A file with a function.
pub(crate) fn file(code: &str) -> NamedTempFile {
    let file = tempfile::Builder::new().suffix(".js").tempfile().unwrap();
    std::fs::write(file.path(), code).unwrap();
    file
}

/// Lets the default site have the function in `file`, with these further settings.
pub(crate) fn with(file: &NamedTempFile, more: &str) -> impl FnOnce(&mut Edge) {
    let text = format!("file = {:?}\n{more}", file.path());
    move |edge| edge.site[0].function = Some(toml::from_str(&text).unwrap())
}

pub(crate) async fn edge(
    origin: &ScriptedOrigin,
    code: &str,
    more: &str,
) -> (EdgeProcess, NamedTempFile) {
    let file = file(code);
    (EdgeProcess::start(origin, with(&file, more)).await, file)
}

fn cached(body: &'static str) -> meridian_tests::origin::Script {
    ok(body).header("cache-control", "max-age=60")
}

#[tokio::test]
async fn a_function_changes_requests_and_responses() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        "/shop/a?lang=de",
        cached("seite").header("x-powered-by", "x").header("etag", "\"1\""),
    );
    let code = "export default { async fetch(request, env) {
        const url = new URL(request.url);
        if (url.pathname === '/own') return new Response('mine', { status: 418, headers: { 'x-a': 'b' } });
        url.pathname = '/shop' + url.pathname;
        url.searchParams.set('lang', env.LANGUAGE);
        const response = await fetch(new Request(url, request));
        const headers = new Headers(response.headers);
        headers.delete('x-powered-by');
        headers.set('x-hello', request.headers.get('user-agent'));
        return new Response(response.body, { status: response.status, headers });
    } };";
    let (edge, _file) = edge(&origin, code, "env = { LANGUAGE = 'de' }").await;
    for (agent, state) in [("one", "fwd=uri-miss"), ("two", "hit")] {
        let reply = edge.get_with("/a", &[("user-agent", agent)]).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "seite"), "{reply:?}");
        assert!(reply.cache_status().contains(state), "{}", reply.cache_status());
        assert_eq!(reply.header("x-hello"), Some(agent), "for this client alone");
        assert_eq!((reply.header("x-powered-by"), reply.header("etag")), (None, Some("\"1\"")));
        assert!(reply.header("server-timing").unwrap().starts_with("function;dur="));
    }
    let own = edge.get("/own").await;
    assert_eq!((own.status.as_u16(), own.text(), own.header("x-a")), (418, "mine", Some("b")));
    let seen = origin.requests("/shop/a?lang=de").pop().unwrap();
    assert!(seen.header("cdn-loop").unwrap().starts_with("fra-1;"), "{seen:?}");
    assert_eq!(seen.header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(edge.metric("edge_function_requests_total").await, 3.0);
}

#[tokio::test]
async fn rate_limits_count_the_upstream_fetches_of_a_function() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", cached("a"));
    let file = file("export default { fetch(request) { return fetch(request); } };");
    let edge = EdgeProcess::start(&origin, |edge| {
        with(&file, "")(edge);
        rules("[[rule]]\nname = 'all'\nrate_limits = [{ rate = '2/h', count_hits = false }]")(edge);
    })
    .await;
    for (path, want) in [("/a", 200), ("/a", 200), ("/a", 200), ("/b", 404), ("/c", 429)] {
        assert_eq!(edge.get(path).await.status, want, "{path}");
    }
}

#[tokio::test]
async fn headers_set_by_a_function_select_the_cached_response() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let device = seen.header("x-device").unwrap_or("none").to_owned();
        ok(device).header("cache-control", "max-age=60")
    });
    let code = "export default { fetch(request) {
        request = new Request(request);
        const agent = request.headers.get('user-agent') ?? '';
        if (agent.includes('Mobile')) request.headers.set('x-device', 'phone');
        return fetch(request);
    } };";
    let (edge, _file) = edge(&origin, code, "").await;
    for _ in 0..2 {
        assert_eq!(edge.get_with("/a", &[("user-agent", "Mobile 1")]).await.text(), "phone");
        assert_eq!(edge.get_with("/a", &[("user-agent", "Mobile 2")]).await.text(), "phone");
        assert_eq!(edge.get_with("/a", &[("user-agent", "Desktop")]).await.text(), "none");
    }
    assert_eq!(origin.count("/a"), 2, "one for each device");
}

#[tokio::test]
async fn conditions_and_ranges_apply_to_the_response_of_a_function() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", cached("0123456789").header("etag", "\"1\""));
    let code = "export default { async fetch(request) {
        const response = await fetch(request);
        if (new URL(request.url).searchParams.has('loud')) {
            return new Response((await response.text()) + '!', response);
        }
        return response;
    } };";
    origin.script("/a?loud", cached("abc").header("etag", "\"2\""));
    let (edge, _file) = edge(&origin, code, "").await;
    let part = edge.get_with("/a", &[("range", "bytes=2-4")]).await;
    assert_eq!((part.status.as_u16(), part.text()), (206, "234"), "{part:?}");
    assert_eq!(part.header("content-range"), Some("bytes 2-4/10"));
    assert_eq!(edge.get_with("/a", &[("if-none-match", "\"1\"")]).await.status, 304);
    assert!(origin.requests("/a").iter().all(|seen| seen.header("range").is_none()));

    let loud = edge.get_with("/a?loud", &[("if-none-match", "\"2\"")]).await;
    assert_eq!((loud.status.as_u16(), loud.text()), (200, "abc!"), "another body than that tag's");
    assert_eq!((loud.header("etag"), loud.header("content-length")), (None, Some("4")));
}

#[tokio::test]
async fn a_failing_function_has_a_clear_answer() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("without it"));
    let rows = [
        ("export default { fetch() { throw new Error('broken') } }", "has failed"),
        ("export default { fetch() { for (;;) {} } }", "has reached a limit"),
        (
            "export default { fetch() { return [].reverse.call({ length: 2 ** 53 - 1 }) } }",
            "has reached a limit",
        ),
        ("export default { fetch() { return 7 } }", "has failed"),
        (
            "export default { async fetch(r) { await fetch('http://elsewhere.example/'); return fetch(r) } }",
            "has failed",
        ),
    ];
    for (code, want) in rows {
        let (fails, _file) = edge(&origin, code, "").await;
        let reply = fails.get("/a").await;
        assert_eq!(
            (reply.status.as_u16(), reply.problem_code().as_str()),
            (500, "function_failed"),
            "{code}: {reply:?}"
        );
        assert!(reply.text().contains(want), "{code}: {}", reply.text());
        assert!(reply.header("proxy-status").unwrap().contains("proxy_internal_error"), "{code}");

        let (passes, _file) = edge(&origin, code, "on_error = 'pass'").await;
        let reply = passes.get("/a").await;
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "without it"), "{code}: {reply:?}");
    }
}

#[tokio::test]
async fn a_single_edge_logs_exceptions_within_limits() {
    let origin = ScriptedOrigin::start().await;
    let code = "export default { fetch(request, env) {
        console.log('chatter');
        for (let n = 0; n < 40; n++) console.warn('noise', n);
        throw new Error(`broken ${request.url} ${env.KEY}`);
    } };";
    let (mut edge, _file) = edge(&origin, code, "secrets = { KEY = 'hunter22' }").await;
    for number in 0..40 {
        for query in ["token=1", "token=2"] {
            assert_eq!(edge.get(&format!("/{number}?{query}")).await.status, 500);
        }
    }
    let log = edge.process().stderr();
    assert!(log.contains("/0 ***") && log.contains("at fetch"), "{log}");
    let counts = ["threw: Error: broken", "/0 ***", "noise", "chatter", "token=", "hunter22"]
        .map(|text| log.matches(text).count());
    // Each minute has a limit of its own, and a stalled test may reach the next one.
    assert!(matches!(counts, [32..80, 1..=2, 32..=64, 0, 0, 0]), "{counts:?} {log}");
}

#[tokio::test]
async fn a_function_gets_assets_under_the_rules_of_its_site() {
    let origin = ScriptedOrigin::start().await;
    let other = ScriptedOrigin::start().await;
    origin.script("/a?v=1", cached("asset"));
    origin.script("/staff", cached("staff"));
    origin.script("/moved", status(302).header("location", "/a?v=1"));
    origin.script("/away", status(302).header("location", "http://elsewhere.example/a?v=1"));
    let file = file(
        "export default { fetch: (request, env) =>
            env.ASSETS.fetch(request.headers.get('x-url')).catch((error) => new Response(error.message)) };",
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        with(&file, &format!("fetch_origins = [{:?}]", other.url()))(edge);
        rules("[[rule]]\nname = 's'\nwhen.path = ['/staff']\nnetworks.allow = ['192.0.2.0/24']")(
            edge,
        );
    })
    .await;
    let listed = format!("{}/a?v=1", other.url());
    let rows = [
        ("https://assets.example/a?v=1", 200, "asset"),
        (listed.as_str(), 200, "asset"),
        ("https://assets.example/moved", 200, "asset"),
        ("https://assets.example/away", 200, "no site of this CDN has the host elsewhere.example"),
        ("https://assets.example/staff", 403, ""),
    ];
    for (url, status, text) in rows {
        let reply = edge.get_with("/", &[("x-url", url)]).await;
        assert!(reply.status == status && reply.text().contains(text), "{url}: {reply:?}");
    }
    assert_eq!([origin.count("/a?v=1"), origin.count("/staff"), other.count("/a?v=1")], [1, 0, 0]);
}

#[tokio::test]
async fn a_request_stays_its_own_client_after_awaiting_the_promise_of_another() {
    let waits = [
        "await config",
        "await Promise.all([config, null])",
        "await config.then(() => 1).finally(() => {})",
        "await new Promise((resolve) => config.then(resolve)); await null",
        "for await (const _ of [config]);",
    ];
    for wait in waits {
        let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
        origin.script("/config", ok("{}").wait_for(&gate));
        origin.script("/staff", cached("staff"));
        origin.script("/waiting", ok(""));
        let file = file(&format!(
            "let config; export default {{ async fetch(request) {{
                config ??= fetch(new URL('/config', request.url));
                fetch(new URL('/waiting', request.url), {{ method: 'POST' }});
                {wait};
                return new Response(`${{(await fetch(new URL('/staff', request.url))).status}}`);
            }} }};"
        ));
        let edge = EdgeProcess::start(&origin, |edge| {
            with(&file, "")(edge);
            edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
            rules(
                "[[rule]]\nname = 's'\nwhen.path = ['/staff']\nnetworks.allow = ['192.0.2.0/24']",
            )(edge);
        })
        .await;
        let mut replies = tokio::task::JoinSet::new();
        for (address, want) in [("192.0.2.1", "200"), ("198.51.100.1", "403"), ("192.0.2.2", "200")]
        {
            let url = edge.url().to_owned();
            replies.spawn(async move {
                (Client::get_with(&url, &[("x-forwarded-for", address)]).await, want)
            });
            let is_waiting = async || (origin.count("/waiting") == replies.len()).then_some(());
            eventually("the request waits", WAIT_TIMEOUT, is_waiting).await;
        }
        gate.open();
        for (reply, want) in replies.join_all().await {
            assert_eq!(reply.text(), want, "{wait}");
        }
        assert_eq!(origin.count("/config"), 1);
    }
}

#[tokio::test]
async fn a_request_that_was_sent_is_not_sent_again() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/order", ok("done"));
    let code = "export default { async fetch(request) {
        if (request.headers.has('x-early')) throw new Error('before');
        await fetch(request);
        throw new Error('after');
    } };";
    let (edge, _file) = edge(&origin, code, "on_error = 'pass'").await;
    let post = async |fields: &[(&str, &str)]| {
        let (url, body) = (format!("{}/order", edge.url()), Bytes::from("one"));
        Client::request(Method::POST, &url, fields, body).await.status.as_u16()
    };
    assert_eq!((post(&[]).await, origin.count("/order")), (500, 1));
    assert_eq!((post(&[("x-early", "1")]).await, origin.count("/order")), (200, 2));
    assert!(origin.requests("/order").iter().all(|seen| seen.body == "one"));
}

#[tokio::test]
async fn bodies_stream_through_a_function() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/slow", ok("first").then_wait_for(&gate, "second"));
    let large = Bytes::from(vec![7; 3 << 20]); // more than a function may read
    origin.script("/large", ok(large.clone()));
    origin.script_fn("/echo", |seen: &ReceivedRequest| ok(seen.body.len().to_string()));
    let code = "export default { async fetch(request) {
        const response = await fetch(request);
        return new Response(response.body, { headers: { 'x-seen': 'yes' } });
    } };";
    let (edge, _file) = edge(&origin, code, "").await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    let mut slow = client.send_streaming(get("/slow")).await.unwrap().into_body();
    let first = http_body_util::BodyExt::frame(&mut slow).await.unwrap().unwrap();
    assert_eq!(first.into_data().unwrap(), "first");
    gate.open();
    let rest = http_body_util::BodyExt::collect(slow).await.unwrap().to_bytes();
    assert_eq!(rest, "second");
    assert_eq!(edge.get("/large").await.body, large);
    let url = format!("{}/echo", edge.url());
    let echo = Client::request(Method::POST, &url, &[], large).await;
    assert_eq!((echo.text(), echo.header("x-seen")), ("3145728", Some("yes")));
}

#[tokio::test]
async fn a_function_answers_head_without_a_body() {
    let origin = ScriptedOrigin::start().await;
    let code = "export default { fetch() { return new Response('function') } }";
    let (edge, _file) = edge(&origin, code, "").await;
    let [http1, http2] = [Client::http1(edge.url()).await, Client::http2(edge.url()).await];
    for mut client in [http1.unwrap(), http2.unwrap()] {
        let request = http::Request::head("/a").body(Bytes::new()).unwrap();
        let reply = client.send(request).await.unwrap();
        assert_eq!((reply.text(), reply.header("content-length")), ("", Some("8")), "{reply:?}");
        assert_eq!(client.get_path("/a").await.text(), "function", "the connection goes on");
    }
}

#[tokio::test]
async fn a_function_runs_only_for_matching_requests() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", cached("plain"));
    let code = "export default { fetch() { return new Response('function') } }";
    let more = "when = { path = ['/api/*'], method = ['GET'] }";
    let (edge, _file) = edge(&origin, code, more).await;
    for (path, want) in [
        ("/a", "plain"),
        ("/api/a", "function"),
        ("/%61pi/a", "function"),
        ("/b/../api/a", "function"),
        ("//api/a", "function"), // what some origins read as its path
        ("/API/a", "function"),
    ] {
        let mut client = Client::http1(edge.url()).await.unwrap();
        assert_eq!(client.get_path(path).await.text(), want, "{path}");
    }
}

#[tokio::test]
async fn saved_code_takes_effect_only_if_it_loads() {
    let origin = ScriptedOrigin::start().await;
    let answer =
        |text: &str| format!("export default {{ fetch() {{ return new Response('{text}') }} }}");
    let (edge, file) = edge(&origin, &answer("one"), "").await;
    assert_eq!(edge.get("/").await.text(), "one");
    let save = |code: &str| std::fs::write(file.path(), code).unwrap();
    let is = async |want: &str| {
        let what = format!("the function answers {want}");
        eventually(&what, WAIT_TIMEOUT, async || {
            (edge.get("/").await.text() == want).then_some(())
        })
        .await;
    };
    save(&answer("two"));
    is("two").await;

    save("export default { fetch() {\n  return new Response('three'\n} }");
    let view = async || Client::get(&format!("{}/v1/functions/default", edge.admin())).await.json();
    let refused = eventually("the edge names the error", WAIT_TIMEOUT, async || {
        Some(view().await["refused"].clone()).filter(|refused| !refused.is_null())
    })
    .await;
    assert!(refused["message"].as_str().unwrap().contains("SyntaxError"), "{refused}");
    assert_eq!(refused["line"], 3, "{refused}");
    assert_eq!(edge.get("/").await.text(), "two", "the last good one stays");
    save(&answer("four"));
    is("four").await;
    assert_eq!(view().await["refused"], serde_json::Value::Null);
}

/// With only one of the two places in the key, as before `key_url = "both"`, the first purge has no effect.
#[tokio::test]
async fn purges_hold_for_the_url_of_clients_and_for_the_fetched_one() {
    let code =
        "export default { fetch: request => fetch(new URL('/b?x=1', request.url), request) }";
    let rows = [
        (r#"{"url":"/a"}"#, [true, false]),
        (r#"{"prefix":"/a"}"#, [true, false]),
        (r#"{"url":"/b?x=1"}"#, [true, true]),
        (r#"{"prefix":"/b"}"#, [true, true]),
        (r#"{"url":"/b"}"#, [false, false]),
        (r#"{"url":"/c"}"#, [false, false]),
    ];
    for (at, more) in ["", "key_url = 'fetched'"].into_iter().enumerate() {
        let origin = ScriptedOrigin::start().await;
        origin.script("/b?x=1", cached("b"));
        let (edge, _file) = edge(&origin, code, more).await;
        let is_hit = async || edge.get("/a").await.cache_status().starts_with("fra-1; hit");
        for (purge, want) in rows {
            edge.get("/a").await;
            assert!(is_hit().await, "{more} {purge}");
            let (url, body) = (format!("{}/v1/purges", edge.admin()), Bytes::from(purge));
            let purged = Client::request(Method::POST, &url, &[], body).await;
            assert_eq!(purged.status, 200, "{purge}: {purged:?}");
            assert_eq!(!is_hit().await, want[at], "{more} {purge}");
        }
    }
}

#[tokio::test]
async fn explain_follows_the_function() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script("/b", cached("b"));
    let code = "export default { fetch(request) {
        return fetch(new URL('/b', request.url), { headers: { 'x-device': 'phone' } });
    } };";
    let (edge, _file) = edge(&origin, code, "").await;
    let explained =
        async || Client::get(&format!("{}/v1/explain?url=/a", edge.admin())).await.json();
    let before = explained().await;
    assert!(before["function"]["version"].as_str().unwrap().starts_with("sha256:"), "{before:#}");
    assert_eq!(before["function"]["fetched"], serde_json::Value::Null);
    edge.get("/a").await;
    let after = explained().await;
    let fetched = after["function"]["fetched"][0].as_str().unwrap();
    assert!(fetched.starts_with("http://") && fetched.ends_with("/b"), "{after:#}");
    assert_eq!(
        (&after["stored"][0]["status"], &after["next"]["decision"]),
        (&200.into(), &"hit".into()),
        "{after:#}"
    );
}
