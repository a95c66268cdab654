//! A slow response is still the origin's answer. Only a hung request gets a copy.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};

use super::fixtures::{
    ANNA, BROWSER, Cdn, EXPIRED, HTML, Header, JSON, MAX_AGE, ROUTES, Route, TAG, add_headers,
    summarize_reply,
};
use crate::access::mismatches::Mismatches;

/// Above the default of `serve_stale_after`.
const SLOW: Duration = Duration::from_millis(1_500);

#[tokio::test]
async fn clients_wait_for_a_slow_origin_despite_an_expired_copy() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        let rows = [
            ("/report", HTML, SLOW, &[BROWSER][..], 200),
            ("/closed", HTML, SLOW, &[BROWSER], 403),
            ("/api", JSON, SLOW, &[], 200),
            ("/user", HTML, SLOW, &[BROWSER, ANNA], 403),
            ("/once-quick", HTML, Duration::ZERO, &[BROWSER], 200),
        ];
        let replies = join_all(rows.map(async |(path, kind, first_delay, client, code)| {
            let old = add_headers(ok("old"), &[kind, MAX_AGE, EXPIRED]);
            origin.script(path, old.with_delay(first_delay));
            cdn.edge.get(path).await;
            origin.script(path, add_headers(status(code).body("new"), &[kind]).with_delay(SLOW));
            (path, summarize_reply(&cdn.edge.get_with(path, client).await), code)
        }))
        .await;
        for (path, got, code) in replies {
            wrong.compare(format!("{route:?} {path}"), got, format!("{code} new"));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn only_guests_get_the_copy_of_one_hung_page() {
    check_hung_page(&[HTML, TAG]).await;
}

/// An origin behind a cache of its own sends `Age`, however quickly it answers.
#[tokio::test]
async fn a_copy_that_arrived_with_an_age_replaces_a_hung_page_too() {
    check_hung_page(&[HTML, MAX_AGE, EXPIRED]).await;
}

async fn check_hung_page(copy: &[Header]) {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start_with(&origin, Route::Direct, "", |edge| {
        edge.origin[0].breaker.slow_call = timer(2_000);
    })
    .await;
    origin.script("/", add_headers(ok("old"), copy));
    cdn.visit("/", &[BROWSER]).await;
    let gate = Gate::closed();
    origin.script("/", add_headers(ok("new"), &[HTML]).wait_for(&gate));
    // The guest comes second, so any timer of the user has fired before the gate opens.
    let visit_as_guest = async {
        eventually("the origin has the user's request", WAIT_TIMEOUT, async || {
            (origin.count("/") > 1).then_some(())
        })
        .await;
        let reply = cdn.edge.get_with("/", &[BROWSER]).await;
        gate.open();
        reply
    };
    let (user, guest) = tokio::join!(cdn.edge.get_with("/", &[BROWSER, ANNA]), visit_as_guest);
    assert_eq!((user.text(), guest.text()), ("new", "old"));
}
