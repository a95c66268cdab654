//! How long clients wait for a hanging origin while there is a stale response, complete or in
//! slices.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_config::edge::resilience::FirstByte;
use meridian_config::edge::{Edge, RangeFill};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled, timer};
use tokio::task::JoinSet;

use crate::caching::origin_file::{File, bytes};

const CROWD: usize = 12;
const WAITS: Duration = Duration::from_secs(3);

/// An edge with stale responses, whose origin hangs from now on.
async fn hanging(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> (EdgeProcess, Gate) {
    let edge = EdgeProcess::start(origin, |edge| {
        edge.site[0].serve_stale_after = Some(scaled(WAITS).into());
        change(edge);
    })
    .await;
    let gate = Gate::closed();
    for n in 0..CROWD {
        let path = format!("/{n}");
        origin.script(&path, ok("old").header("cache-control", "max-age=1").header("age", "1"));
        assert_eq!(edge.get(&path).await.text(), "old");
        origin.script(&path, ok("new").header("cache-control", "max-age=600").wait_for(&gate));
    }
    (edge, gate)
}

/// Sends `count` concurrent requests, and returns answers and durations.
async fn ask(edge: &EdgeProcess, count: usize) -> Vec<(Reply, Duration)> {
    let mut asking = JoinSet::new();
    let began = Instant::now();
    for n in 0..count {
        let url = format!("{}/{n}", edge.url());
        asking.spawn(async move { (Client::get(&url).await, began.elapsed()) });
    }
    asking.join_all().await
}

#[tokio::test]
async fn many_timeouts_shorten_the_wait_for_others() {
    let origin = ScriptedOrigin::start().await;
    // Without the shorter wait the origin's timeout would fire first, and be the reported cause.
    let (edge, gate) = hanging(&origin, |edge| {
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(timer(7_000)));
        edge.site[0].serve_stale_after = Some(timer(8_000));
        let other = "name = 'b'\nhosts = ['b']\norigins = ['origin-1']\nserve_stale_after = '10m'";
        edge.site.push(toml::from_str(other).unwrap());
    })
    .await;
    let get_other = async || Client::get_with(&format!("{}/b", edge.url()), &[("host", "b")]).await;
    origin.script("/b", ok("old").header("cache-control", "max-age=1").header("age", "1"));
    assert_eq!(get_other().await.text(), "old");
    origin.script("/b", ok("new").wait_for(&gate));
    let mut replies: Vec<_> = ask(&edge, CROWD).await.into_iter().map(|(reply, _)| reply).collect();
    // The origin is now known to be silent, which shortens even the ten minutes of the other site.
    replies.push(get_other().await);
    for reply in replies {
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "old"));
        assert!(reply.cache_status().contains("detail=slow-upstream"), "{}", reply.cache_status());
    }
    gate.open();
    eventually("the fetch that went on has brought the new one", WAIT_TIMEOUT, async || {
        (edge.get("/0").await.text() == "new").then_some(())
    })
    .await;
}

#[tokio::test]
async fn waits_for_a_single_slow_answer_as_configured() {
    let origin = ScriptedOrigin::start().await;
    let (edge, _gate) = hanging(&origin, |_| ()).await;
    let all = ask(&edge, 1).await;
    assert!(
        all.iter().all(|(reply, took)| reply.text() == "old" && *took >= scaled(WAITS)),
        "{all:?}"
    );
}

#[tokio::test]
async fn other_answers_prove_that_the_origin_works() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/well", ok("well").header("cache-control", "no-store"));
    let (edge, _gate) = hanging(&origin, |_| ()).await;
    let well = async {
        loop {
            assert_eq!(edge.get("/well").await.text(), "well");
            pause(Duration::from_millis(50)).await;
        }
    };
    let all = tokio::select! {
        all = ask(&edge, CROWD) => all,
        () = well => unreachable!("it never ends"),
    };
    assert!(
        all.iter().all(|(reply, took)| reply.text() == "old" && *took >= scaled(WAITS)),
        "{all:?}"
    );
}

const SLICE: usize = 64 * 1024;

fn slices(edge: &mut Edge) {
    edge.site[0].range_fill = Some(RangeFill::Slices);
    edge.site[0].slice_size = ByteSize::kib(64);
}

#[tokio::test]
async fn stale_slices_replace_a_hanging_origin() {
    let origin = ScriptedOrigin::start().await;
    let content = bytes(SLICE * 2 + 100, 1);
    let file = File::at(&origin, "/a", content.clone(), "\"v1\"");
    file.says("cache-control", "max-age=1");
    file.says("age", "1");
    let edge = EdgeProcess::start(&origin, |edge| {
        slices(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::millis(200));
        // Longer than the client waits: only `serve_stale_after` can produce a response.
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(HumanDuration::secs(600)));
    })
    .await;
    assert_eq!(edge.get("/a").await.body, content);
    let gate = Gate::closed();
    origin.script("/a", ok("late").wait_for(&gate));
    let reply = edge.get("/a").await;
    assert_eq!((reply.status.as_u16(), &reply.body), (200, &content));
    assert!(reply.cache_status().contains("fwd=stale"), "{}", reply.cache_status());
    gate.open();
}

#[tokio::test]
async fn waiting_for_slices_has_a_total_limit() {
    let origin = ScriptedOrigin::start().await;
    let file = File::at(&origin, "/same", bytes(SLICE * 2, 1), "\"v1\"");
    let (first, never) = (Gate::closed(), Gate::closed());
    let (opened, hangs) = (first.clone(), never.clone());
    let asked = Arc::new(AtomicUsize::new(0));
    origin.script_fn("/a", move |seen| {
        let slice = file.answer(seen).header("vary", "x-a");
        slice.wait_for(if asked.fetch_add(1, Ordering::SeqCst) == 0 { &opened } else { &hangs })
    });
    let edge = EdgeProcess::start(&origin, |edge| {
        slices(edge);
        edge.origin[0].connect_timeout = timer(4_000);
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(timer(4_000)));
        edge.origin[0].total_timeout = Some(timer(4_000));
    })
    .await;
    let url = format!("{}/a", edge.url());
    let mut clients = JoinSet::new();
    let began = Instant::now();
    for x in ["1", "2"] {
        let url = url.clone();
        clients.spawn(async move {
            let fields = [("range", "bytes=0-9"), ("x-a", x)];
            (Client::get_with(&url, &fields).await, began.elapsed())
        });
    }
    eventually("both wait for one slice", WAIT_TIMEOUT, async || {
        let are_there = edge.metric("edge_requests_in_flight").await == 2.0;
        (are_there && origin.count("/a") > 0).then_some(())
    })
    .await;
    assert_eq!(origin.count("/a"), 1);
    pause(scaled(Duration::from_secs(2))).await;
    // This request begins before the second fetch, so it would end first if that had a new timeout.
    origin.script("/later", ok("never").wait_for(&never));
    let mut ended = tokio::select! {
        biased;
        ended = async {
            eventually("the later request waits", WAIT_TIMEOUT, async || (origin.count("/later") > 0).then_some(())).await;
            first.open();
            clients.join_all().await
        } => ended,
        later = edge.get("/later") => panic!("the timeout began again: {later:?}"),
    };
    ended.sort_by_key(|(_, took)| *took);
    assert_eq!(ended[0].0.status, 206);
    let (late, _) = &ended[1];
    assert_eq!((late.status.as_u16(), origin.count("/a")), (504, 2), "{late:?}");
    never.open();
}
