//! Many clients request one uncached object: one fetch.

use meridian_tests::client::{Client, metric};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

const CLIENTS: usize = 500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_hundred_misses_cost_one_origin_request() {
    let body: Vec<u8> =
        (0_u32..100_000).map(|at| at.to_le_bytes()[0] ^ at.to_le_bytes()[1]).collect();
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script(
        "/herd.bin",
        ok(body.clone()).header("cache-control", "max-age=600").wait_for(&gate),
    );
    let edge = EdgeProcess::start(&origin, |_| {}).await;

    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let url = format!("{}/herd.bin", edge.url());
        clients.spawn(async move { Client::get(&url).await });
    }
    eventually("all clients wait", WAIT_TIMEOUT, async || {
        (metric(edge.admin(), "edge_requests_in_flight").await >= CLIENTS as f64).then_some(())
    })
    .await;
    gate.open();
    let replies = clients.join_all().await;

    let mut collapsed = 0;
    for reply in &replies {
        assert_eq!(reply.status, 200, "{reply:?}");
        assert!(reply.body == body, "a body of {} bytes is not the file", reply.body.len());
        collapsed += usize::from(reply.cache_status().contains("collapsed"));
    }
    assert_eq!(origin.count("/herd.bin"), 1);
    // Requests after the last byte are hits; nearly all others waited.
    assert!((CLIENTS / 2..CLIENTS).contains(&collapsed), "{collapsed} collapsed");
}
