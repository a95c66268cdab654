//! An error without a stated TTL reaches only the client that it was made for.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};

use super::fixtures::{
    ANNA, Cdn, HTML, Header, IMAGE, MAX_AGE, MODIFIED, ROUTES, Route, add_headers, summarize_reply,
};
use crate::access::mismatches::Mismatches;

#[tokio::test]
async fn an_error_does_not_outlive_its_cause() {
    let mut wrong = Mismatches::default();
    let setups =
        [(Route::Direct, ""), (Route::Shielded, ""), (Route::Direct, "default_ttl = '1h'")];
    for (route, settings) in setups {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, settings).await;
        for code in [404, 410, 500, 501, 502] {
            let rows: [&[Header]; 3] = [&[HTML], &[HTML, MODIFIED], &[IMAGE, MODIFIED]];
            for (number, headers) in rows.into_iter().enumerate() {
                let path = format!("/{code}/{number}");
                origin.script(&path, add_headers(status(code), headers));
                assert_eq!(cdn.edge.get(&path).await.status, code);
                origin.script(&path, ok("created"));
                let got = summarize_reply(&cdn.edge.get(&path).await);
                wrong.compare(format!("{route:?} {settings} {path}"), &*got, "200 created");
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn waiting_guests_each_get_their_own_error() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        for code in [404, 500, 502] {
            let path = format!("/{code}");
            let gate = Gate::closed();
            let held = gate.clone();
            origin.script_fn(&path, move |seen| {
                status(code).body(seen.header("x-visit").unwrap().to_owned()).wait_for(&held)
            });
            let names = ["a", "b", "c", "d"];
            let guests = names.map(|name| vec![("x-visit", name)]);
            let replies = cdn.send_at_once(&path, &guests, &gate).await;
            let got: Vec<_> = replies.iter().map(summarize_reply).collect();
            let want = names.map(|name| format!("{code} {name}")).to_vec();
            wrong.compare(format!("{route:?}"), (got, origin.count(&path)), (want, 4));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn sporadic_errors_are_not_multiplied() {
    let origin = ScriptedOrigin::start().await;
    let calls = AtomicUsize::new(0);
    origin.script_fn("", move |_| {
        let call = calls.fetch_add(1, Ordering::SeqCst);
        status(if call % 6 == 2 { 500 } else { 200 }).body(call.to_string())
    });
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    let mut errors = Vec::new();
    for number in 0..120 {
        let reply = cdn.edge.get(&format!("/{}", number / 10)).await;
        errors.extend(reply.status.is_server_error().then_some(reply.body));
    }
    let distinct: BTreeSet<_> = errors.iter().collect();
    assert_eq!((errors.len(), distinct.len()), (20, 20));
}

#[tokio::test]
async fn an_error_with_a_stated_ttl_is_cached_for_guests() {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    for code in [404, 500] {
        let path = format!("/{code}");
        origin.script(&path, add_headers(status(code).body("error"), &[HTML, MAX_AGE]));
        cdn.visit(&path, &[]).await;
        origin.script(&path, ok("created"));
        assert_eq!(cdn.read(&path, &[]).await, format!("{code} error"));
        assert_eq!(cdn.read(&path, &[ANNA]).await, "200 created");
    }
}
