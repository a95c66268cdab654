//! A guest check proves an image with a guessed TTL only for a while, and only if no user has its own.

use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::fixtures::{
    ANNA, BEN, Cdn, EXPIRED, IMAGE, MODIFIED, ROUTES, Route, add_headers, list_clients,
    name_client, serve_file,
};

const SHORT_GUESS: &str = "heuristic_max = '1s'";

/// Ben is a member. All other clients get a preview.
fn serve_photo(seen: &ReceivedRequest, for_members: &Script) -> Script {
    if name_client(seen) == "ben" {
        return for_members.clone();
    }
    serve_file(seen, "blurred", &[IMAGE, MODIFIED])
}

#[tokio::test]
async fn a_member_gets_its_own_image_once_the_checked_preview_has_expired() {
    let answers = [
        add_headers(ok("sharp"), &[IMAGE, ("cache-control", "private")]),
        add_headers(ok("sharp"), &[IMAGE, MODIFIED]),
        status(302).header("location", "/signed").body("sharp"),
    ];
    let cases = answers.iter().flat_map(|answer| ROUTES.map(|route| (answer.clone(), route)));
    futures_util::future::join_all(cases.map(async |(for_members, route)| {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", move |seen| serve_photo(seen, &for_members));
        let cdn = Cdn::start(&origin, route, SHORT_GUESS).await;
        cdn.visit("/photo", &[ANNA]).await;
        assert_eq!(list_clients(&origin, "/photo"), ["anna", "guest"]);
        // Guests keep the preview fresh meanwhile.
        eventually(format!("{route:?}: the member gets its own image"), WAIT_TIMEOUT, async || {
            cdn.visit("/photo", &[]).await;
            (cdn.visit("/photo", &[BEN]).await.text() == "sharp").then_some(())
        })
        .await;
        // More requests than would pay for another check.
        for _ in 0..20 {
            assert_eq!(cdn.visit("/photo", &[ANNA]).await.text(), "blurred");
            assert_eq!(cdn.visit("/photo", &[BEN]).await.text(), "sharp", "{route:?}");
        }
    }))
    .await;
}

#[tokio::test]
async fn a_public_image_becomes_a_hit_for_users_again_after_its_expiry() {
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", |seen| serve_file(seen, "logo", &[IMAGE, MODIFIED]));
        let cdn = Cdn::start(&origin, route, SHORT_GUESS).await;
        cdn.visit("/logo", &[ANNA]).await;
        eventually(format!("{route:?}: a hit follows an expiry"), WAIT_TIMEOUT, async || {
            let is_hit = cdn.visit("/logo", &[BEN]).await.is_hit();
            (is_hit && list_clients(&origin, "/logo").contains(&"ben")).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn checks_of_an_image_without_hits_cost_less_than_a_tenth() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| serve_file(seen, "logo", &[IMAGE, MODIFIED]));
    let cdn = Cdn::start(&origin, Route::Direct, "heuristic_max = '1ms'").await;
    for _ in 0..32 {
        cdn.visit("/logo", &[ANNA]).await;
    }
    let clients = list_clients(&origin, "/logo");
    assert!(clients.contains(&"guest") && clients.len() <= 35, "{clients:?}");
}

#[tokio::test]
async fn a_user_after_a_lone_guest_costs_no_check() {
    let origin = ScriptedOrigin::start().await;
    let expiring = [IMAGE, MODIFIED, ("age", "117")];
    origin.script_fn("", move |seen| serve_file(seen, "logo", &expiring));
    let cdn = Cdn::start(&origin, Route::Direct, "").await;
    cdn.visit("/logo", &[ANNA]).await;
    origin.script_fn("", |seen| serve_file(seen, "logo", &[IMAGE, MODIFIED, EXPIRED]));
    eventually("the copy has expired", WAIT_TIMEOUT, async || {
        (!cdn.visit("/logo", &[]).await.is_hit()).then_some(())
    })
    .await;
    cdn.visit("/logo", &[BEN]).await;
    assert_eq!(list_clients(&origin, "/logo"), ["anna", "guest", "guest", "ben"]);
}
