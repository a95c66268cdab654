//! A response that never had a TTL answers a request only if the origin confirms it for that request.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::{COOKIE, HTML, Header, MODIFIED, SHORT_WAIT, add_headers, get_slowly, start_edge};
use crate::access::mismatches::Mismatches;

const JSON: Header = ("content-type", "application/json; charset=utf-8");
const TAG: Header = ("etag", "W/\"1\"");

async fn wait_for_count(origin: &ScriptedOrigin, path: &str, count: usize) {
    eventually(format!("the origin has {count} requests"), WAIT_TIMEOUT, async || {
        (origin.count(path) == count).then_some(())
    })
    .await;
}

async fn wait_for_requests(edge: &EdgeProcess, count: u8) {
    eventually("all requests wait at the edge", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == f64::from(count)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn concurrent_guests_get_their_own_tokens_in_parallel() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    for directives in ["", "max-age=0", "no-cache"] {
        let path = &format!("/token/{directives}");
        // The first request, the three that have waited for it, and four that find its response.
        let gates = [(); 3].map(|()| Gate::closed());
        let held = gates.clone();
        let issued = AtomicUsize::new(0);
        origin.script_fn(path, move |_| {
            let token = issued.fetch_add(1, Ordering::Relaxed);
            let gate = &held[usize::from(token > 0) + usize::from(token > 3)];
            let script = ok(token.to_string()).header("etag", &format!("W/\"{token}\""));
            add_headers(script, &[JSON, ("cache-control", directives)]).wait_for(gate)
        });
        let mut tokens = Vec::new();
        for (count, last) in [(4, &gates[1]), (8, &gates[2])] {
            let release = async {
                wait_for_requests(&edge, 4).await;
                gates[0].open();
                wait_for_count(&origin, path, count).await;
                last.open();
            };
            let (replies, ()) = tokio::join!(join_all((0..4).map(|_| edge.get(path))), release);
            tokens.extend(replies.iter().map(|reply| reply.text().to_owned()));
        }
        tokens.sort();
        assert_eq!(tokens.concat(), "01234567", "{directives}");
    }
}

#[tokio::test]
async fn a_slow_page_is_not_one_edit_behind() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, SHORT_WAIT).await;
    origin.script("/page", add_headers(ok("old"), &[HTML, TAG]));
    edge.get("/page").await;
    let edited = |_: &_| add_headers(ok("new"), &[HTML, ("etag", "W/\"2\"")]);
    assert_eq!(get_slowly(&origin, &edge, "/page", &[], edited).await.text(), "new");
}

#[tokio::test]
async fn only_pages_and_assets_replace_an_error_by_default() {
    let control = |directives| ("cache-control", directives);
    let rows: [(&str, &[Header], bool); 9] = [
        ("/me", &[JSON, TAG], false),
        ("/zero", &[JSON, control("max-age=0")], false),
        ("/page", &[HTML, TAG], true),
        ("/a.css", &[("content-type", "text/css"), TAG], true),
        ("/public", &[JSON, TAG, control("public, max-age=0")], false),
        ("/directive", &[JSON, TAG, control("max-age=0, stale-if-error=600")], true),
        ("/rule", &[JSON, TAG], true),
        ("/last-resort", &[JSON, TAG], true),
        ("/expired", &[JSON, control("max-age=60"), ("age", "100")], true),
    ];
    let rules = "failure_ttl = '0s'\n[[rule]]\nwhen.path = ['/rule']\nstale_if_error = '1h'\n\
                 [[rule]]\nwhen.path = ['/last-resort']\nlast_resort = '1h'";
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, rules).await;
    let mut wrong = Mismatches::default();
    for (path, headers, stands_in) in rows {
        origin.script(path, add_headers(ok("guest"), headers));
        edge.get(path).await;
        origin.script(path, status(503));
        let browser = ("accept", "text/html");
        let guest = edge.get_with(path, &[browser]).await.status.as_u16();
        wrong.compare(path, guest, if stands_in { 200 } else { 503 });
        let user = edge.get_with(path, &[browser, COOKIE]).await.status.as_u16();
        wrong.compare(format!("{path}, user"), user, 503);
    }
    wrong.assert_none();
}

/// Like `python -m http.server`, the origin confirms every date that is not before its file's.
#[tokio::test]
async fn a_hard_reload_gets_an_older_file_that_was_put_back() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    origin.script("/", ok("newer").header("last-modified", "Thu, 02 Jan 2020 00:00:00 GMT"));
    edge.get("/").await;
    origin.script_fn("/", |seen| match seen.header("if-modified-since") {
        Some(_) => status(304),
        None => add_headers(ok("older"), &[MODIFIED]),
    });
    assert_eq!(edge.get_with("/", &[("cache-control", "max-age=0")]).await.text(), "newer");
    assert_eq!(edge.get_with("/", &[("cache-control", "no-cache")]).await.text(), "older");
    assert_eq!(edge.get("/").await.text(), "older");
}
