//! The client that causes a fetch gets the part of the response that is meant for it alone.

use futures_util::future::join_all;
use meridian_config::edge::RangeFill;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::access::mismatches::Mismatches;
use crate::buckets::send;
use crate::caching::shield::tiers;

const RETURNING: (&str, &str) = ("cookie", "_ga=known");

/// Like Flask's `send_file` with a hook that gives each new visitor a cookie, also on a 304.
fn send_file(seen: &ReceivedRequest, cache_control: &str) -> Script {
    let file = if seen.header("if-none-match").is_some() { status(304) } else { ok("file") };
    let file = file.header("etag", "\"1\"").header("cache-control", cache_control);
    let file = file.header("age", "100");
    match seen.header("x-visitor") {
        Some(name) => file.header("set-cookie", &format!("visitor={name}")).header("x-new", name),
        None => file,
    }
}

async fn check_cookies(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    let mut wrong = Mismatches::default();
    for (index, cache_control) in ["no-cache", "public, max-age=0", "max-age=60"].iter().enumerate()
    {
        let path = format!("/{index}");
        origin.script_fn(&path, |seen| send_file(seen, cache_control));
        edge.get(&path).await;
        for (name, method, header, code, body) in [
            ("anna", "GET", ("accept", "*/*"), 200, "file"),
            ("ben", "GET", ("accept", "*/*"), 200, "file"),
            ("cleo", "GET", ("if-none-match", "\"1\""), 304, ""),
            ("dan", "GET", ("range", "bytes=0-1"), 206, "fi"),
            ("eva", "HEAD", ("accept", "*/*"), 200, ""),
        ] {
            let reply =
                send(edge, &format!("{method} {path}"), &[("x-visitor", name), header]).await;
            let (row, cookie) = (format!("{cache_control}: {name}"), format!("visitor={name}"));
            let got = (reply.status.as_u16(), reply.text(), reply.header("set-cookie"));
            wrong.compare(&row, got, (code, body, Some(&cookie)));
            let next = send(edge, &format!("GET {path}"), &[RETURNING]).await;
            let got = (next.text(), next.header("set-cookie"), next.header("x-new"));
            wrong.compare(format!("{row}, next client"), got, ("file", None, None));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_cookie_on_a_304_reaches_its_client() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    check_cookies(&origin, &edge).await;
}

#[tokio::test]
async fn a_cookie_on_a_304_passes_a_shield() {
    let tiers = tiers(|_| {}).await;
    check_cookies(&tiers.origin, &tiers.child).await;
}

#[tokio::test]
async fn concurrent_clients_each_get_the_cookie_of_their_own_304() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    origin.script_fn("/", |seen| send_file(seen, "max-age=60"));
    send(&edge, "GET /", &[RETURNING]).await;
    origin.script_fn("/", {
        let gate = gate.clone();
        move |seen| send_file(seen, "max-age=60").wait_for(&gate)
    });
    let names = ["anna", "ben", "cleo", "dan"];
    let visits = names.map(async |name| send(&edge, "GET /", &[("x-visitor", name)]).await);
    let (replies, ()) = tokio::join!(join_all(visits), async {
        eventually("a revalidation arrives", WAIT_TIMEOUT, async || {
            (origin.count("/") > 1).then_some(())
        })
        .await;
        gate.open();
    });
    for (name, reply) in names.iter().zip(replies) {
        let cookie = format!("visitor={name}");
        assert_eq!((reply.text(), reply.header("set-cookie")), ("file", Some(&*cookie)));
    }
}

#[tokio::test]
async fn a_miss_with_a_failing_precondition_gets_412() {
    const MODIFIED: &str = "Wed, 01 Jan 2020 00:00:00 GMT";
    const EARLIER: &str = "Tue, 01 Jan 2019 00:00:00 GMT";
    let rows = [
        ("GET", ("if-match", "\"0\""), 412),
        ("GET", ("if-unmodified-since", EARLIER), 412),
        ("HEAD", ("if-match", "\"0\""), 412),
        ("GET", ("if-match", "\"1\""), 200),
        ("GET", ("if-unmodified-since", MODIFIED), 200),
    ];
    let mut wrong = Mismatches::default();
    for fill in [RangeFill::Whole, RangeFill::Slices] {
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, |edge| edge.site[0].range_fill = Some(fill)).await;
        for cache_control in ["max-age=600", "no-store"] {
            for (index, (method, condition, want)) in rows.into_iter().enumerate() {
                let path = format!("/{cache_control}/{index}");
                origin.script_fn(&path, move |seen| {
                    let fails = seen.header("if-match") == Some("\"0\"")
                        || seen.header("if-unmodified-since") == Some(EARLIER);
                    let page = if fails { status(412) } else { ok("page") };
                    let page = page.header("etag", "\"1\"").header("last-modified", MODIFIED);
                    page.header("cache-control", cache_control)
                });
                let row = format!("{fill:?} {cache_control} {method} {condition:?}");
                let reply = send(&edge, &format!("{method} {path}"), &[condition]).await;
                wrong.compare(&row, reply.status.as_u16(), want);
                wrong.compare(format!("{row}, next client"), edge.get(&path).await.text(), "page");
            }
        }
    }
    wrong.assert_none();
}
