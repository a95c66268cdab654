//! A breaker that quick errors have opened protects the origin, but refuses no client.

use futures_util::future::join_all;
use meridian_config::units::HumanDuration;
use meridian_tests::client::Client;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::size::choose_size;

use super::fixtures::{
    ANNA, BROWSER, Cdn, EXPIRED, HTML, MAX_AGE, ROUTES, Route, TAG, add_headers, is_guest,
    name_folder, summarize_reply,
};
use crate::access::mismatches::Mismatches;

/// Once open, its breaker stays so, however slow the machine is.
async fn start_with_long_cool_down(origin: &ScriptedOrigin, route: Route) -> Cdn {
    Cdn::start_with(origin, route, "", |edge| {
        edge.origin[0].breaker.cool_down = HumanDuration::secs(3600);
        edge.origin[0].breaker.cool_down_max = HumanDuration::secs(3600);
    })
    .await
}

fn serve_maintenance(seen: &ReceivedRequest) -> Script {
    add_headers(if is_guest(seen) { status(503).body("notice") } else { ok("staff") }, &[HTML])
}

/// The failures share no folder and no client, or the breaker would open only for that.
async fn open_breaker(cdn: &Cdn) {
    for number in 0..20 {
        let address = format!("198.51.{number}.1");
        let path = format!("/{}/page", name_folder(number));
        cdn.edge.get_with(&path, &[("x-forwarded-for", &address)]).await;
    }
}

#[tokio::test]
async fn maintenance_mode_shows_its_notice_and_admits_staff() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", serve_maintenance);
        let cdn = Cdn::start(&origin, route, "").await;
        let mut notices = 0;
        let mut admitted = 0;
        for number in 0..120 {
            let path = format!("/page/{}", number % 40);
            let reply = cdn.edge.get_with(&path, &[BROWSER]).await;
            notices += usize::from(summarize_reply(&reply) == "503 notice");
            if number % 6 == 5 {
                let reply = cdn.edge.get_with(&path, &[BROWSER, ANNA]).await;
                admitted += usize::from(summarize_reply(&reply) == "200 staff");
            }
        }
        wrong.compare(format!("{route:?}: notices, staff"), (notices, admitted), (120, 20));
    }
    wrong.assert_none();
}

#[tokio::test]
async fn an_open_breaker_sends_each_request_without_a_copy_once() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", serve_maintenance);
        let cdn = start_with_long_cool_down(&origin, route).await;
        open_breaker(&cdn).await;
        let got = cdn.read("/new", &[BROWSER]).await;
        wrong.compare(format!("{route:?}"), (&*got, origin.count("/new")), ("503 notice", 1));
    }
    wrong.assert_none();
}

#[tokio::test]
async fn an_open_breaker_gives_a_user_the_guests_copy_only_after_an_error() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", serve_maintenance);
        origin.script("/", add_headers(ok("copy"), &[HTML, TAG]));
        let cdn = start_with_long_cool_down(&origin, route).await;
        cdn.visit("/", &[BROWSER]).await;
        origin.script_fn("/", serve_maintenance);
        open_breaker(&cdn).await;
        let guest = cdn.read("/", &[BROWSER]).await;
        wrong.compare(format!("{route:?}: guest"), (&*guest, origin.count("/")), ("200 copy", 1));
        let user = cdn.read("/", &[BROWSER, ANNA]).await;
        wrong.compare(format!("{route:?}: staff"), &*user, "200 staff");

        origin.script("/", status(503));
        let user = cdn.read("/", &[BROWSER, ANNA]).await;
        wrong.compare(format!("{route:?}: user in an outage"), &*user, "200 copy");
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_herd_on_expired_pages_spares_a_failing_origin() {
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(add_headers(ok("copy"), &[HTML, MAX_AGE, EXPIRED]));
        let cdn = start_with_long_cool_down(&origin, route).await;
        for page in 0..10 {
            cdn.visit(&format!("/{page}"), &[]).await;
        }
        origin.script_default(status(503));
        join_all((0..10).map(async |first| {
            let mut client = Client::http1(cdn.edge.url()).await.unwrap();
            for number in first..first + choose_size(60, 300) {
                let reply = client.get_path(&format!("/{}", number % 10)).await;
                assert_eq!(summarize_reply(&reply), "200 copy", "{route:?}");
            }
        }))
        .await;
        let count = origin.all_requests().len() - 10;
        assert!(count < 100, "{route:?}: {count} requests");
    }
}
