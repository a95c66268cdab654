//! Which copy replaces which failure, and for whom.

use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::fixtures::{
    ANNA, BEARER, BROWSER, CSS, Cdn, EXPIRED, HTML, Header, IMAGE, JSON, LAST_RESORT, MAX_AGE,
    MODIFIED, PUBLIC, RELOAD, ROUTES, TAG, add_headers, disable_breakers, is_guest,
    summarize_reply,
};
use crate::access::mismatches::Mismatches;

const GUEST: &[Header] = &[BROWSER];
const USER: &[Header] = &[BROWSER, ANNA];
const HEALTH_CHECK: &[Header] = &[("accept", "*/*")];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    NoAnswer,
    Status(u16),
}

const ALL: &[Failure] = &[
    Failure::NoAnswer,
    Failure::Status(502),
    Failure::Status(503),
    Failure::Status(504),
    Failure::Status(500),
];
const OUTAGES: &[Failure] = ALL.split_at(4).0;
const NO_ANSWER: &[Failure] = &[Failure::NoAnswer];
const NONE: &[Failure] = &[];

/// The headers of a guest's response, those of a later request, and the failures that it replaces.
type Row = (&'static [Header], &'static [Header], &'static [Failure]);

/// Lets each row meet each failure, at a URL of its own.
async fn check_rows(settings: &str, rows: &[Row]) {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start_with(&origin, route, settings, disable_breakers).await;
        let label = |row: &Row, failure| format!("{route:?} {:?} {:?} {failure:?}", row.0, row.1);
        for (number, row @ (copy, client, replaced)) in rows.iter().enumerate() {
            for failure in ALL {
                let code = if let Failure::Status(code) = failure { *code } else { 0 };
                let path = format!("/{number}/{code}");
                origin.script(&path, add_headers(ok("copy"), copy));
                cdn.visit(&path, GUEST).await;
                if *failure != Failure::NoAnswer {
                    origin.script(&path, status(code).body("error"));
                    let error = format!("{code} error");
                    let want = if replaced.contains(failure) { "200 copy" } else { &error };
                    wrong.compare(label(row, *failure), &*cdn.read(&path, client).await, want);
                }
            }
        }
        drop(origin);
        for (number, row @ (_, client, replaced)) in rows.iter().enumerate() {
            let reply = cdn.visit(&format!("/{number}/0"), client).await;
            let got = if reply.status.is_server_error() { "an error" } else { reply.text() };
            let want = if replaced.contains(&Failure::NoAnswer) { "copy" } else { "an error" };
            wrong.compare(label(row, Failure::NoAnswer), got, want);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_copy_that_the_client_could_get_while_fresh_replaces_any_failure() {
    let rows: [Row; 4] = [
        (&[HTML, MAX_AGE, EXPIRED], HEALTH_CHECK, ALL),
        (&[HTML, MAX_AGE, EXPIRED], USER, ALL),
        (&[JSON, MAX_AGE, EXPIRED], GUEST, ALL),
        (&[CSS, MODIFIED, EXPIRED], USER, ALL),
    ];
    check_rows("", &rows).await;
}

#[tokio::test]
async fn a_users_error_is_not_replaced_by_the_guests_page() {
    let rows: [Row; 4] = [
        (&[HTML, TAG], USER, NO_ANSWER),
        (&[HTML, MODIFIED, EXPIRED], USER, NO_ANSWER),
        (&[IMAGE, MODIFIED, EXPIRED], USER, NO_ANSWER),
        (&[HTML, TAG], GUEST, OUTAGES),
    ];
    check_rows("", &rows).await;
}

#[tokio::test]
async fn a_health_check_gets_no_old_page() {
    let rows: [Row; 3] = [
        (&[HTML, TAG], HEALTH_CHECK, NONE),
        (&[TAG], HEALTH_CHECK, NONE),
        (&[HTML, MODIFIED], &[], NONE),
    ];
    check_rows("", &rows).await;
}

#[tokio::test]
async fn a_reload_gets_the_origins_error() {
    let rows: [Row; 3] = [
        (&[CSS, MAX_AGE, EXPIRED], &[ANNA, RELOAD], NO_ANSWER),
        (&[HTML, MAX_AGE, EXPIRED], &[BROWSER, RELOAD], NO_ANSWER),
        (&[HTML, TAG], &[BROWSER, RELOAD], NO_ANSWER),
    ];
    check_rows("", &rows).await;
}

#[tokio::test]
async fn data_replaces_few_failures() {
    let rows: [Row; 5] = [
        (&[JSON, PUBLIC, EXPIRED], USER, NO_ANSWER),
        (&[JSON, MODIFIED, EXPIRED], GUEST, NO_ANSWER),
        (&[JSON, MODIFIED, EXPIRED], USER, NONE),
        (&[JSON, TAG], GUEST, NONE),
        (&[JSON, MAX_AGE, EXPIRED], USER, NO_ANSWER),
    ];
    check_rows("", &rows).await;
}

#[tokio::test]
async fn a_last_resort_hides_no_500_from_a_user() {
    let rows: [Row; 3] =
        [(&[HTML], GUEST, ALL), (&[HTML], HEALTH_CHECK, ALL), (&[HTML], USER, OUTAGES)];
    check_rows(LAST_RESORT, &rows).await;
}

#[tokio::test]
async fn a_last_resort_never_gives_a_user_the_guests_empty_cart() {
    let rows: [Row; 4] = [
        (&[JSON], &[ANNA], NONE),
        (&[JSON, TAG], &[ANNA], NONE),
        (&[JSON, ("vary", "Cookie")], &[ANNA], NONE),
        (&[JSON], &[BEARER], NONE),
    ];
    check_rows(LAST_RESORT, &rows).await;
}

#[tokio::test]
async fn a_waiting_client_gets_no_copy_that_was_chosen_for_another() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start_with(&origin, route, "", disable_breakers).await;
        // The first client gets a 502. `fails_guests` says whether the second would.
        let rows: [(&str, &[Header], &[Header], bool); 3] = [
            ("/after-bearer", &[BEARER], GUEST, false),
            ("/after-cookie", USER, GUEST, false),
            ("/reload", GUEST, &[RELOAD], true),
        ];
        for (path, first, second, fails_guests) in rows {
            origin.script(path, add_headers(ok("copy"), &[HTML, MAX_AGE, EXPIRED]));
            cdn.visit(path, GUEST).await;
            let gate = Gate::closed();
            let held = gate.clone();
            origin.script_fn(path, move |seen| {
                let code = if fails_guests || !is_guest(seen) { 502 } else { 200 };
                status(code).body("new").wait_for(&held)
            });
            let send_second = async {
                eventually("the origin has the first request", WAIT_TIMEOUT, async || {
                    (origin.count(path) > 1).then_some(())
                })
                .await;
                tokio::join!(cdn.edge.get_with(path, second), cdn.open_gate(&gate, 2)).0
            };
            let (_, reply) = tokio::join!(cdn.edge.get_with(path, first), send_second);
            let want = if fails_guests { "502 new" } else { "200 new" };
            wrong.compare(format!("{route:?} {path}"), &*summarize_reply(&reply), want);
        }
    }
    wrong.assert_none();
}
