//! Escapes in URLs, and text beyond ASCII in headers, pass as they were written.

use http::HeaderValue;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::raw;
use meridian_tests::variant::{keep_clients_on_http, keep_origins_direct};

use crate::access::fixtures::site;
use crate::functions::{file, with};
use crate::last_word::fixtures::{Cdn, MAX_AGE, ROUTES, add_headers};

async fn run_at(edge: &EdgeProcess, arguments: &[&str]) -> String {
    let output = Process::run(&[arguments, &["--edge", edge.admin()]].concat()).await;
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[tokio::test]
async fn a_link_that_the_origin_has_signed_works_in_its_own_spelling_only() {
    let rows = [
        ("/f/a%7Eb", "/f/a~b"),
        ("/f/a%2fb?sum=x%2fy%3d", "/f/a%2Fb?sum=x%2Fy%3D"),
        ("/f/%c3%a4%2Epdf", "/f/%C3%A4.pdf"),
        ("/f/a?x=%2f&y=%2F", "/f/a?x=%2F&y=%2f"),
    ];
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(add_headers(status(403), &[MAX_AGE]));
        let cdn = Cdn::start(&origin, route, "").await;
        for (signed, other) in rows {
            origin.script(signed, add_headers(ok("file"), &[MAX_AGE]));
            for _ in 0..2 {
                assert_eq!(cdn.read(signed, &[]).await, "200 file", "{route:?} {signed}");
                assert_eq!(cdn.visit(other, &[]).await.status, 403, "{route:?} {other}");
            }
            assert_eq!(origin.count(signed), 1, "{route:?} {signed}");
        }
    }
}

#[tokio::test]
async fn a_purge_covers_every_spelling_and_any_path_that_is_cached() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(add_headers(ok("page"), &[MAX_AGE]));
    let edge = EdgeProcess::start(&origin, site("")).await;
    let is_hit = async |target: &str| {
        let request = format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n");
        raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response)
            .await
            .contains("; hit")
    };
    for (target, purged) in [("/a%7e?b=%2f", "/a~?b=%2F"), ("/a`b", "/a`b"), ("/<a>?`", "/<a>?`")] {
        for uses_api in [false, true] {
            is_hit(target).await;
            assert!(is_hit(target).await, "{target}");
            if uses_api {
                let body = serde_json::json!({ "url": purged }).to_string();
                let url = format!("{}/v1/purges", edge.admin());
                Client::request(http::Method::POST, &url, &[], body.into()).await;
            } else {
                run_at(&edge, &["purge", purged]).await;
            }
            assert!(!is_hit(target).await, "{target}, through the API: {uses_api}");
        }
    }
    run_at(&edge, &["seed", "/b`c"]).await;
    run_at(&edge, &["explain", "/b`c"]).await;
}

#[tokio::test]
async fn a_redirect_with_any_bytes_loses_the_origins_address() {
    keep_origins_direct();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, site("")).await;
    let rows: [(&str, &[u8], &[u8]); 3] = [
        ("/utf-8", "/über".as_bytes(), "/über".as_bytes()),
        ("/latin-1", b"/\xfcber", b"/%FCber"),
        ("/a%7Eb", b"/a~b", b"/a~b"),
    ];
    for (path, target, want) in rows {
        let location = [origin.url().as_bytes(), target].concat();
        origin.script(path, status(302).header_bytes("location", &location));
        let reply = edge.get(path).await;
        assert_eq!(reply.headers.get("location").map(HeaderValue::as_bytes), Some(want), "{path}");
    }
}

#[tokio::test]
async fn functions_and_commands_take_text_beyond_ascii() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let code = file(
        "export default { fetch: (request) => \
         fetch(request, { cf: { cacheTtl: 600, cacheTags: ['über'] } }) };",
    );
    let edge = EdgeProcess::start(&origin, with(&code, "")).await;

    assert_eq!(edge.get("/").await.text(), "page");
    assert!(edge.get("/").await.is_hit());
    run_at(&edge, &["purge", "--tag", "über"]).await;
    assert!(!edge.get("/").await.is_hit());
    run_at(&edge, &["explain", "/", "--header", "Cookie: name=José"]).await;
}

#[tokio::test]
async fn a_clients_own_bytes_do_not_hide_the_address_that_a_proxy_adds() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let edge =
        EdgeProcess::start(&origin, site("[[rule]]\nnetworks.deny = ['203.0.113.0/24']")).await;
    let request = "GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: é, 203.0.113.9\r\n\r\n";

    let reply = raw::exchange(edge.url(), request.as_bytes(), raw::is_complete_response).await;

    assert_eq!(raw::status(&reply), 403, "{reply}");
}
