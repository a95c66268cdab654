//! The adaptive limit of concurrent requests (`origin.adaptive_limit`).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use meridian_config::units::HumanDuration;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::task::JoinSet;

/// Concurrent clients, and the configured limit.
const CROWD: u32 = 32;
/// Duration of an answer while the origin is healthy. The delays of a busy machine must be small next to it.
const USUAL: Duration = Duration::from_millis(100);
/// It always handles this many concurrent requests well.
const WELL: u32 = 4;

/// An origin that counts concurrent requests.
#[derive(Default)]
struct Busy {
    /// When current requests will be answered.
    ends: Mutex<Vec<Instant>>,
    /// Maximum since the last reading.
    most: AtomicUsize,
    /// Whether the duration grows with the number of concurrent requests.
    is_ill: AtomicBool,
}

impl Busy {
    fn delay(&self) -> Duration {
        let (now, mut ends) = (Instant::now(), self.ends.lock().unwrap());
        ends.retain(|end| *end > now);
        let at_once = u32::try_from(ends.len()).unwrap() + 1;
        let is_ill = self.is_ill.load(Ordering::SeqCst) && at_once > WELL;
        let delay = scaled(if is_ill { USUAL * at_once } else { USUAL });
        ends.push(now + delay);
        self.most.fetch_max(ends.len(), Ordering::SeqCst);
        delay
    }
}

/// Maximum of concurrent requests while each client sends one.
async fn wave(edge: &EdgeProcess, busy: &Busy) -> usize {
    busy.most.store(0, Ordering::SeqCst);
    let mut crowd = JoinSet::new();
    for _ in 0..CROWD {
        let url = format!("{}/work", edge.url());
        crowd.spawn(async move { Client::request(Method::POST, &url, &[], Bytes::new()).await });
    }
    for reply in crowd.join_all().await {
        assert_eq!(reply.status, 200);
    }
    busy.most.load(Ordering::SeqCst)
}

async fn start(is_adaptive: bool) -> (ScriptedOrigin, EdgeProcess, Arc<Busy>) {
    let origin = ScriptedOrigin::start().await;
    let busy = Arc::new(Busy::default());
    let same = Arc::clone(&busy);
    origin.script_fn("/work", move |_| ok("done").with_delay(same.delay()));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].resilience = Some(false);
        let origin = &mut edge.origin[0];
        origin.max_requests = Some(CROWD.try_into().unwrap());
        origin.queue_timeout = timer(5_000).max(HumanDuration::secs(30)); // longer than a slow wave
        origin.always_reuse = true; // handshakes would count as latency
        origin.adaptive_limit = is_adaptive;
    })
    .await;
    (origin, edge, busy)
}

#[tokio::test]
async fn limits_requests_to_a_slow_origin_until_it_recovers() {
    let (_origin, edge, busy) = start(true).await;
    for _ in 0..4 {
        wave(&edge, &busy).await; // measures the normal latency
    }
    eventually("nearly all are let through while it does well", WAIT_TIMEOUT, async || {
        (wave(&edge, &busy).await > 24).then_some(())
    })
    .await;
    busy.is_ill.store(true, Ordering::SeqCst);
    eventually("few are let through at once", WAIT_TIMEOUT, async || {
        (wave(&edge, &busy).await <= 12).then_some(())
    })
    .await;
    busy.is_ill.store(false, Ordering::SeqCst);
    eventually("nearly all are let through again", WAIT_TIMEOUT, async || {
        (wave(&edge, &busy).await > 24).then_some(())
    })
    .await;
}

#[tokio::test]
async fn concurrency_stays_high_without_the_adaptive_limit() {
    let (origin, edge, busy) = start(false).await;
    wave(&edge, &busy).await;
    busy.is_ill.store(true, Ordering::SeqCst);
    for _ in 0..3 {
        wave(&edge, &busy).await;
    }
    let (gate, before) = (Gate::closed(), origin.count("/work"));
    origin.script("/work", ok("done").wait_for(&gate));
    tokio::join!(wave(&edge, &busy), async {
        eventually("nearly all are let through at once", WAIT_TIMEOUT, async || {
            (origin.count("/work") - before > 24).then_some(())
        })
        .await;
        gate.open();
    });
}
