//! What removes or replaces an outage copy, and what leaves it.

use bytes::Bytes;
use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ScriptedOrigin, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::fixtures::{GUEST, NO_STORE, PRIVATE, USER, seed_for_outage, send_page, use_disk};
use crate::access::mismatches::Mismatches;
use crate::buckets::wait_for_disk;
use crate::last_word::fixtures::{Header, STRANGER, read_address};

/// What happens to a seeded page, whose origin has a new response by then.
#[derive(Clone, Copy)]
enum Event {
    Visit(&'static [Header]),
    /// The origin still sends the seeded page to the stranger.
    BlockedVisit(&'static [Header]),
    Request(&'static str),
    Purge,
    Seed,
}

/// The path, the headers of the seeded page, the new response, the event, and the page in an outage.
type Row = (&'static str, &'static [Header], Script, Event, Option<&'static str>);

fn list_rows() -> Vec<Row> {
    use Event::{BlockedVisit, Purge, Request, Seed, Visit};
    let login = || status(302).header("location", "/login");
    let kept = Some("seeded");
    vec![
        ("/refused", &[PRIVATE], status(403), Visit(GUEST), None),
        ("/gone", &[NO_STORE], status(404), Visit(GUEST), None),
        ("/login-first", &[PRIVATE], login(), Visit(GUEST), None),
        ("/has-password", &[], send_page("form", &[PRIVATE]), Visit(GUEST), None),
        ("/still-private", &[PRIVATE], send_page("new", &[NO_STORE]), Visit(GUEST), kept),
        ("/private-for-user", &[], send_page("own", &[PRIVATE]), Visit(USER), kept),
        ("/user-refused", &[PRIVATE], status(403), BlockedVisit(USER), kept),
        ("/bot-refused", &[PRIVATE], status(403), BlockedVisit(GUEST), kept),
        ("/posted", &[PRIVATE], login(), Request("POST"), kept),
        ("/deleted", &[PRIVATE], status(204), Request("DELETE"), None),
        ("/purged", &[PRIVATE], status(500), Purge, None),
        ("/replaced", &[PRIVATE], send_page("new", &[PRIVATE]), Seed, Some("new")),
        ("/seed-refused", &[PRIVATE], status(401), Seed, None),
    ]
}

async fn play_event(origin: &ScriptedOrigin, edge: &EdgeProcess, row: Row) {
    let (path, headers, new, event, _) = row;
    origin.script(path, new.clone());
    match event {
        Event::Visit(visitor) => drop(edge.get_with(path, visitor).await),
        Event::BlockedVisit(visitor) => {
            origin.script_fn(path, move |seen| match read_address(seen) {
                STRANGER => send_page("again", headers),
                _ => new.clone(),
            });
            edge.get_with(path, visitor).await;
        }
        Event::Request(method) => {
            let url = format!("{}{path}", edge.url());
            Client::request(method.parse().unwrap(), &url, USER, Bytes::new()).await;
        }
        Event::Purge => {
            let (url, body) =
                (format!("{}/v1/purges", edge.admin()), format!(r#"{{"url":"{path}"}}"#));
            let reply = Client::request(Method::POST, &url, &[], body.into()).await;
            assert!(reply.status.is_success(), "{reply:?}");
        }
        Event::Seed => drop(seed_for_outage(edge, &[path]).await),
    }
    eventually("the rechecks have ended", WAIT_TIMEOUT, async || {
        (edge.metric("edge_rechecks_running").await == 0.0).then_some(())
    })
    .await;
}

/// With `restarts_first`, the copies are only on the disk when the events happen.
async fn check_rows(restarts_first: bool) {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, use_disk).await;
    wait_for_disk(&edge).await;
    for (path, headers, ..) in list_rows() {
        origin.script(path, send_page("seeded", headers));
    }
    let paths = Vec::from_iter(list_rows().iter().map(|row| row.0));
    assert_eq!(seed_for_outage(&edge, &paths).await, [""; 0]);
    if restarts_first {
        edge.restart(Signal::TERM).await;
        wait_for_disk(&edge).await;
    }
    for row in list_rows() {
        play_event(&origin, &edge, row).await;
    }
    drop(origin);
    let mut wrong = Mismatches::default();
    for is_restarted in [false, true] {
        if is_restarted {
            edge.restart(Signal::TERM).await;
            wait_for_disk(&edge).await;
        }
        for (path, .., want) in list_rows() {
            let reply = edge.get_with(path, GUEST).await;
            let got = reply.status.is_success().then(|| reply.text());
            wrong.compare(format!("{path}, restarted: {is_restarted}"), got, want);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_copy_in_memory_ends_when_its_page_is_no_longer_public() {
    check_rows(false).await;
}

#[tokio::test]
async fn a_copy_on_disk_ends_when_its_page_is_no_longer_public() {
    check_rows(true).await;
}
