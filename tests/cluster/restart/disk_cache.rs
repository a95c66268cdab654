//! What answers again after a kill.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use meridian_tests::client::{Client, metric};
use meridian_tests::control::Control;
use meridian_tests::origin::ok;
use meridian_tests::process::{freeze, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{Conditions, World, loaded};

/// Small pages.
const PAGES: usize = 20;

/// Bodies that are kept in memory, in one piece and in several pieces on disk.
const SIZES: [usize; 3] = [10_000, 100_000, 3_000_000];

/// Clients that ask all the time.
const CLIENTS: usize = 4;

/// Answers that they must have before the edge is killed.
const ENOUGH: usize = 60;

/// The front door gets another port when `up` restarts: pages with the old one in them would be dropped.
const OPTIONS: [&str; 2] = ["--preserve-host", "no"];

/// Bytes that differ at each place.
fn body(size: usize) -> Vec<u8> {
    let words = (0_u32..).map(|word| word.wrapping_mul(2_654_435_761));
    words.flat_map(u32::to_le_bytes).take(size).collect()
}

#[tokio::test]
async fn a_killed_edge_answers_from_its_disk() {
    let mut world = World::start(&OPTIONS).await;
    check_hits_after_kill(&mut world).await;
    check_kill_of_everything(&mut world).await;
    check_start_without_control_plane(&mut world).await;
}

async fn check_hits_after_kill(world: &mut World) {
    world.be_patient("fra-1");
    let edge = world.cluster.edge("fra");
    let mut paths: Vec<String> = (0..PAGES).map(|page| format!("/{page}")).collect();
    for path in &paths {
        world.offer(path, Conditions::Decide, &[]);
    }
    for size in SIZES {
        paths.push(format!("/large/{size}"));
        let script = ok(body(size)).header("cache-control", "max-age=600");
        world.origin.script(&format!("/large/{size}"), script);
    }
    let all: Vec<&str> = paths.iter().map(String::as_str).collect();
    world.keep(&edge, &all).await;

    let (ends, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let (mut clients, has_loaded) = (JoinSet::new(), CancellationToken::new());
    for client in 0..CLIENTS {
        let (ends, served, edge) = (Arc::clone(&ends), Arc::clone(&served), edge.clone());
        let has_loaded = has_loaded.clone();
        clients.spawn(async move {
            for number in client.. {
                let url = format!("{}/{}", edge.url, number % PAGES);
                if Client::try_get(&url).await.is_ok() {
                    served.fetch_add(1, Ordering::Relaxed);
                } else {
                    // The edge is away. While it reads its disk, it fetches what it has not found yet.
                    has_loaded.cancelled().await;
                }
                if ends.load(Ordering::Relaxed) {
                    return;
                }
            }
        });
    }
    eventually("clients are served", WAIT_TIMEOUT, async || {
        (served.load(Ordering::Relaxed) > ENOUGH).then_some(())
    })
    .await;
    let fetches = || -> usize { all.iter().map(|path| world.origin.count(path)).sum() };
    let before = fetches();
    let killed = world.cluster.kill("fra-1");
    wait_for_exits(&[killed.pid.unwrap()]).await;
    loaded(&edge).await;
    has_loaded.cancel();
    let back = world.cluster.wait_for_restart(&killed).await;
    for path in &all {
        let reply = back.get(path).await;
        assert!(reply.is_hit(), "{path}: {}", reply.cache_status());
        if let Some(size) = path.strip_prefix("/large/") {
            assert!(reply.body == body(size.parse().unwrap()), "{path} has other bytes");
        }
    }
    ends.store(true, Ordering::Relaxed);
    clients.join_all().await;
    assert_eq!(fetches(), before, "the hit ratio is as before");
}

async fn check_start_without_control_plane(world: &mut World) {
    let edge = world.cluster.edge("fra");
    for path in ["/kept", "/dropped"] {
        world.offer(path, Conditions::Hold, &[]);
    }
    world.keep(&edge, &["/kept", "/dropped"]).await;
    world.control.purge_everywhere(&serde_json::json!({"url": "/dropped"})).await;
    let (before, new) = (world.current(), world.change());

    let control = world.cluster.file().node("control-1");
    let silent = freeze(control.pid.unwrap());
    let killed = world.cluster.kill("fra-1");
    let back = world.cluster.wait_for_restart(&killed).await;
    loaded(&back).await;
    let confirmed = back.get("/kept").await;
    assert!(confirmed.cache_status().contains("fwd-status=304"), "{confirmed:?}");
    let old = back.get("/kept").await;
    assert!(old.cache_status().contains("fwd-status=304") && old.text() == before, "{old:?}");
    assert_eq!(back.get("/dropped").await.text(), new);
    drop(silent);
}

/// Also the node that knows the purges, and `up` itself.
async fn check_kill_of_everything(world: &mut World) {
    for path in ["/page", "/purged"] {
        world.offer(path, Conditions::Hold, &[]);
    }
    world.keep(&world.cluster.edge("fra"), &["/page", "/purged"]).await;
    world.control.purge_everywhere(&serde_json::json!({"url": "/purged"})).await;
    let (new, origin) = (world.change(), world.origin.url());
    world.cluster.crash_and_restart(&[&[origin.as_str()], &OPTIONS[..]].concat()).await;
    world.control = Control::for_cluster(&world.cluster);
    let edge = world.cluster.edge("fra");
    loaded(&edge).await;
    eventually("the edge knows all purges", WAIT_TIMEOUT, async || {
        (metric(edge.admin(), r#"edge_disk_gate{state="current"}"#).await > 0.0).then_some(())
    })
    .await;
    let old = edge.get("/page").await;
    assert!(old.is_hit() && old.text() == "version 0", "{old:?}");
    assert_eq!(edge.get("/purged").await.text(), new);
}
