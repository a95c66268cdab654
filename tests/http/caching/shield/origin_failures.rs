//! If the origin behind a shield fails or hangs, the edge does not blame the shield: only the
//! shield retries, opens its breaker and waits.

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ok, status};
use meridian_tests::wait::timer;

use crate::caching::shield::tiers;

const MISSES: usize = 30;

async fn breaker(edge: &EdgeProcess, origin: &str) -> String {
    let url = format!("{}/v1/origins/{origin}/breaker", edge.admin());
    Client::get(&url).await.json()["phase"].as_str().unwrap().to_owned()
}

fn proxy_status(reply: &Reply) -> &str {
    reply.header("proxy-status").unwrap_or_default()
}

#[tokio::test]
async fn origin_failures_do_not_count_against_the_shield() {
    let tiers = tiers(|edge| {
        for origin in &mut edge.origin {
            origin.retry.budget_floor = 1_000.0; // one retry for each
            origin.breaker.min_calls = 10.try_into().unwrap();
            origin.breaker.cool_down = HumanDuration::secs(600);
            origin.breaker.cool_down_max = HumanDuration::secs(600);
        }
    })
    .await;
    for n in 0..MISSES {
        let path = format!("/{n}");
        tiers.origin.script(&path, status(503));
        let reply = tiers.child.get(&path).await;
        assert_eq!(reply.status, 503, "{path}");
        let seen = tiers.origin.requests(&path);
        assert!(seen.len() <= 2, "{path}: asked {} times", seen.len());
        let mut hops = seen.iter().map(|seen| seen.headers.get_all("cdn-loop").iter().count());
        assert!(hops.all(|hops| hops == 2), "{path}: somebody went past the shield");
    }
    assert_eq!(breaker(&tiers.shield, "origin-1").await, "open");
    assert_eq!(breaker(&tiers.child, "iad-1").await, "closed");
    assert_eq!(breaker(&tiers.child, "origin-1").await, "closed");
}

/// The child waits for 5 s, the shield would for 60 s. It answers a tenth before the child gives up.
fn hurried(edge: &mut Edge) {
    edge.origin[0].deadline_header = Some("request-timeout".to_owned());
    if let Some(shield) = edge.origin.get_mut(1) {
        shield.first_byte_timeout = Some(FirstByte::Fixed(timer(5_000)));
    }
}

#[tokio::test]
async fn shields_respect_and_forward_the_deadline() {
    let tiers = tiers(hurried).await;
    let gate = Gate::closed();
    tiers.origin.script("/hangs", ok("late").wait_for(&gate));
    let url = format!("{}/hangs", tiers.child.url());
    let send = |method: Method| Client::request(method, &url, &[], "".into());
    let (got, posted) = tokio::join!(send(Method::GET), send(Method::POST));
    for (method, reply) in [("GET", got), ("POST", posted)] {
        assert_eq!(reply.status, 504, "{method}: {reply:?}");
        assert!(
            proxy_status(&reply).starts_with("iad-1; error=http_response_timeout"),
            "{reply:?}"
        );
    }
    let errors = tiers.child.metric("edge_fetch_errors_total").await;
    assert_eq!(errors, 0.0, "the shield has answered each time");
    let mut seen = tiers.origin.requests("/hangs");
    seen.sort_by_key(|seen| seen.method == Method::POST);
    assert_eq!(seen.len(), 2, "nobody went past the shield");
    let reported = |n: usize| seen[n].header("request-timeout").unwrap().parse::<u128>().unwrap();
    let limit = timer(5_000).get().as_millis();
    assert!(reported(0) > limit, "what many may share has the time of the shield: {}", reported(0));
    assert!(reported(1) < limit, "what is for one client alone has that client's: {}", reported(1));
    gate.open();
}
