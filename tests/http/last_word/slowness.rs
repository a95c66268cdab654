//! A slow response is still the origin's answer. Only a hung request gets a copy.

use std::time::Duration;

use futures_util::future::join_all;
use meridian_config::edge::resilience::Breaker;
use meridian_tests::client::Client;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};

use super::fixtures::{
    ANNA, BROWSER, Cdn, EXPIRED, HTML, Header, JSON, MAX_AGE, ROUTES, Route, TAG, add_headers,
    name_folder, summarize_reply,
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

/// Above the default of `breaker.slow_call`.
const LATE: Duration = Duration::from_secs(6);

async fn start_with_default_breaker(origin: &ScriptedOrigin) -> Cdn {
    Cdn::start_with(origin, Route::Direct, "", |edge| edge.origin[0].breaker = Breaker::default())
        .await
}

/// The statuses that these users get for a report in a folder of their own.
async fn request_reports(cdn: &Cdn, users: usize) -> Vec<u16> {
    join_all((0..users).map(async |user| {
        let address = format!("203.0.113.{user}");
        let path = format!("/{}/report", name_folder(user));
        cdn.edge.get_with(&path, &[ANNA, ("x-forwarded-for", &address)]).await.status.as_u16()
    }))
    .await
}

#[tokio::test]
async fn late_reports_open_no_breaker() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("report").with_delay(LATE));
    origin.script("/", ok("home"));
    let cdn = start_with_default_breaker(&origin).await;
    assert_eq!(request_reports(&cdn, 20).await, [200; 20]);
    assert_eq!(request_reports(&cdn, 20).await, [200; 20]);
    assert_eq!(cdn.read("/", &[]).await, "200 home");
}

#[tokio::test]
async fn late_probes_close_the_breaker() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("report").with_delay(LATE));
    let cdn = start_with_default_breaker(&origin).await;
    // An operator's release leaves it half-open.
    for state in ["open", "auto"] {
        let url = format!("{}/v1/origins/origin-1/breaker", cdn.edge.admin());
        let reply = Client::put_json(&url, &format!(r#"{{"state":"{state}"}}"#), None).await;
        assert_eq!(reply.status, 200);
    }
    assert_eq!(request_reports(&cdn, 3).await, [200; 3]);
    let status = Client::get(&format!("{}/v1/status", cdn.edge.admin())).await.json();
    assert_eq!(status["origins"][0]["breaker"]["changes"]["probes-succeeded"], 1);
}

#[tokio::test]
async fn long_polls_give_no_user_the_guests_page() {
    let origin = ScriptedOrigin::start().await;
    let cdn = start_with_default_breaker(&origin).await;
    origin.script("/cart", add_headers(ok("empty"), &[HTML, TAG]));
    cdn.visit("/cart", &[BROWSER]).await;
    // Each poll has had a quick answer, as if a message had been waiting.
    let polls = [
        ("/chat", JSON, ("accept", "*/*")),
        ("/feed", JSON, ("accept", "*/*")),
        ("/jobs", JSON, ("accept", "*/*")),
        ("/a", HTML, ("hx-request", "true")),
        ("/b", HTML, ("hx-request", "true")),
        ("/c", HTML, ("hx-request", "true")),
    ];
    let gate = Gate::closed();
    for (path, kind, header) in polls {
        origin.script(path, add_headers(ok("message"), &[kind]));
        cdn.visit(path, &[ANNA, header]).await;
        origin.script(path, add_headers(ok("message"), &[kind]).wait_for(&gate));
    }
    origin.script("/cart", add_headers(ok("full"), &[HTML]).with_delay(LATE + SLOW));
    let polling =
        join_all(polls.map(async |(path, _, it)| cdn.edge.get_with(path, &[ANNA, it]).await));
    let shopping = async {
        let cart = cdn.edge.get_with("/cart", &[BROWSER, ANNA]).await;
        gate.open();
        cart
    };
    assert_eq!(tokio::join!(polling, shopping).1.text(), "full");
}
