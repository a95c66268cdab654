//! A seed with `refresh` replaces fresh responses without a gap.

use meridian_tests::origin::{Gate, ScriptedOrigin, status};
use meridian_tests::seed::{run_seed, start_seed, wait_for_seed};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::fixtures::{GUEST, PRIVATE, seed_for_outage, send_page};
use crate::last_word::fixtures::{Cdn, MAX_AGE, ROUTES, Route, TAG, disable_breakers};

async fn wait_for_requests(origin: &ScriptedOrigin, count: usize) {
    let has_arrived = async || (origin.count("/") >= count).then_some(());
    eventually("the seed has reached the origin", WAIT_TIMEOUT, has_arrived).await;
}

#[tokio::test]
async fn the_old_response_is_served_until_the_new_one_is_stored() {
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start(&origin, route, "").await;
        origin.script("/", send_page("old", &[MAX_AGE, TAG]));
        cdn.visit("/", GUEST).await;
        let gate = Gate::closed();
        origin.script("/", send_page("new", &[MAX_AGE, TAG]).wait_for(&gate));
        run_seed(cdn.edge.admin(), &json!({"urls": ["/"]})).await;
        assert_eq!(origin.count("/"), 1, "a plain seed skips a fresh response");

        let seed = start_seed(cdn.edge.admin(), &json!({"urls": ["/"], "refresh": true})).await;
        wait_for_requests(&origin, 2).await;
        let during = cdn.edge.get_with("/", GUEST).await;
        assert!(during.is_hit() && during.text() == "old", "{route:?}: {during:?}");
        gate.open();

        assert_eq!(wait_for_seed(&seed).await["state"], "done");
        let after = cdn.visit("/", GUEST).await;
        assert!(after.is_hit() && after.text() == "new", "{route:?}: {after:?}");
        assert_eq!(origin.count("/"), 2, "{route:?}");
    }
}

#[tokio::test]
async fn the_old_response_stays_if_the_origin_fails() {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start_with(&origin, Route::Direct, "", disable_breakers).await;
    origin.script("/", send_page("old", &[MAX_AGE]));
    origin.script("/private", send_page("seeded", &[PRIVATE]));
    seed_for_outage(&cdn.edge, &["/", "/private"]).await;
    for path in ["/", "/private"] {
        origin.script(path, status(500));
    }

    let before = origin.all_requests().len();
    let orders = [
        json!({"urls": ["/"], "refresh": true}),
        json!({"urls": ["/private"], "for_outage_seconds": 60}),
    ];
    for order in &orders {
        start_seed(cdn.edge.admin(), order).await;
    }
    eventually("both seeds try again", WAIT_TIMEOUT, async || {
        (origin.all_requests().len() >= before + 4).then_some(())
    })
    .await;

    let reply = cdn.edge.get_with("/", GUEST).await;
    assert!(reply.is_hit() && reply.text() == "old", "{reply:?}");
    assert_eq!(cdn.edge.get_with("/private", GUEST).await.text(), "seeded");
}
