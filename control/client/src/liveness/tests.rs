//! When an edge counts as hung, on a paused clock.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

const TIMEOUT: Duration = Duration::from_millis(1_500);

fn watch_edge(listener: &TcpListener, is_unhealthy: bool) -> Liveness {
    Liveness::new(ProbeTarget {
        name: "iad-1".to_owned(),
        address: listener.local_addr().unwrap().to_string(),
        identity: Identity::default(),
        probe_timeout: TIMEOUT,
        is_marked_unhealthy: Box::new(move || is_unhealthy),
    })
}

/// Like a frozen process, until it accepts.
async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn abandons_requests_to_a_silent_edge() {
    // marked unhealthy, the request can move, simulated milliseconds until it is abandoned
    let rows = [(false, true, 2_000), (true, true, 1_000), (true, false, 8_000)];
    for (is_unhealthy, can_move, want) in rows {
        let listener = listen().await;
        let (liveness, start) = (watch_edge(&listener, is_unhealthy), sys::now());
        liveness.wait_until_abandoned(|| can_move).await;
        let waited = (sys::now() - start).as_millis();
        assert!((want..=want + 600).contains(&waited), "{waited} ms, not {want}");
        assert!(liveness.is_hung());
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_shortens_the_probe_but_does_not_replace_it() {
    let listener = listen().await;
    let liveness = watch_edge(&listener, false);
    liveness.record_report();
    let waiting = liveness.wait_until_abandoned(|| true);
    assert!(!liveness.is_hung());
    assert!(tokio::time::timeout(TIMEOUT / 2, waiting).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn keeps_an_edge_that_answers_requests_but_no_probe() {
    let listener = listen().await;
    let liveness = watch_edge(&listener, false);
    let mut waiting = pin!(liveness.wait_until_abandoned(|| true));
    for _ in 0..20 {
        assert!(tokio::time::timeout(TIMEOUT / 2, waiting.as_mut()).await.is_err());
        liveness.record_response();
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_this_process_is_not_silence_of_the_edge() {
    let listener = listen().await;
    let liveness = watch_edge(&listener, false);
    let mut waiting = pin!(liveness.wait_until_abandoned(|| true));
    assert!(tokio::time::timeout(TIMEOUT / 2, waiting.as_mut()).await.is_err());
    tokio::time::advance(TIMEOUT * 100).await;
    assert!(tokio::time::timeout(TIMEOUT / 2, waiting.as_mut()).await.is_err());
    waiting.await;
}

#[tokio::test]
async fn an_answered_probe_ends_the_hang() {
    let listener = listen().await;
    let liveness = watch_edge(&listener, false);
    tokio::time::pause();
    liveness.wait_until_abandoned(|| true).await;
    tokio::time::resume();
    let probes = AtomicUsize::new(0);
    let serve = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut line = String::new();
            if stream.read_line(&mut line).await.is_ok() && line == "OPTIONS * HTTP/1.1\r\n" {
                probes.fetch_add(1, Ordering::Relaxed);
                drop(stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await);
            }
        }
    };
    let mut states = liveness.prober.state.subscribe();
    tokio::select! {
        () = serve => {}
        _ = states.wait_for(|state| *state == State::Responsive) => {}
    }
    assert!(!liveness.is_hung() && probes.load(Ordering::Relaxed) > 0);
}
