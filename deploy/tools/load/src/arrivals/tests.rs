//! The open loop, with servers that answer and servers that never do.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{ArrivalOptions, run_burst, run_open_loop, unique_paths};
use crate::client_stats::{ClientStats, SharedStats};
use crate::endpoint::Endpoint;

/// A timeout that only ends a hung test.
const LONG: Duration = Duration::from_secs(120);

/// A server that sends `answer` to every request, or nothing if it is empty.
async fn server(answer: &'static str) -> (Endpoint, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            connections.spawn(async move {
                let mut bytes = [0; 2_048]; // over loopback a request arrives in one piece
                while stream.read(&mut bytes).await.is_ok_and(|read| read > 0) {
                    if stream.write_all(answer.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (endpoint, tasks)
}

fn arrivals(server: Endpoint) -> ArrivalOptions {
    ArrivalOptions {
        servers: vec![server],
        cached: vec![PathAndQuery::from_static("/kept")],
        unique: PathAndQuery::from_static("/new"),
        unique_share: 0.25,
        rate: 200.0,
        max_in_flight: 8,
        timeout: Duration::from_millis(400),
        seed: 7,
    }
}

/// Sends requests until `end` completes.
async fn send_until(asked: &ArrivalOptions, end: impl AsyncFnOnce(&SharedStats)) -> ClientStats {
    let (board, stop) = (Arc::new(SharedStats::default()), CancellationToken::new());
    let timer = async {
        timeout(LONG, end(board.as_ref())).await.unwrap();
        stop.cancel();
    };
    let (outcome, ()) = tokio::join!(run_open_loop(asked, &board, &stop), timer);
    outcome.unwrap();
    board.take()
}

#[tokio::test]
async fn keeps_the_rate_and_the_shares() {
    let hit = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\ncache-status: e; hit; ttl=-1\r\n\r\n";
    let (endpoint, _server) = server(hit).await;
    let (asked, begun) = (ArrivalOptions { timeout: LONG, ..arrivals(endpoint) }, Instant::now());
    let seen = send_until(&asked, async |board: &SharedStats| {
        let mut pace = interval(Duration::from_millis(10));
        while board.lock().cached.requests < 75 {
            pace.tick().await;
        }
    })
    .await;
    let (due, all) = (begun.elapsed().as_secs_f64() * asked.rate + 1.0, seen.total());
    assert!((all.requests + seen.unsent) as f64 <= due, "{due} were due: {seen:?}");
    assert_eq!((all.requests, 0), (all.stale, all.hits), "{seen:?}");
    assert_eq!((all.errors, all.incomplete), (0, 0), "{seen:?}");
    assert!(seen.unique.requests > 0 && seen.unique.requests < seen.cached.requests, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_servers_do_not_delay_the_schedule() {
    let (endpoint, _server) = server("").await;
    let half_a_second = sleep(Duration::from_millis(500));
    let seen =
        send_until(&arrivals(endpoint), async move |_: &SharedStats| half_a_second.await).await;
    let all = seen.total();
    assert!((100..=101).contains(&(all.requests + seen.unsent)), "{seen:?}");
    assert_eq!(all.incomplete, all.requests, "{seen:?}");
    assert!(all.requests <= 16, "eight at a time, each for 400 of 500 ms: {seen:?}");
    assert!(seen.unsent > 20, "{seen:?}");
    assert!(all.latency(0.0).unwrap() >= Duration::from_millis(399), "{seen:?}");
}

#[tokio::test]
async fn simultaneous_requests_report_their_results() {
    let shared = "HTTP/1.1 503 X\r\ncontent-length: 0\r\n\
                  cache-status: e; fwd=uri-miss; collapsed\r\n\r\n";
    let (one, _first) = server(shared).await;
    let (two, _second) = server("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
    let paths = unique_paths(&PathAndQuery::from_static("/a?b"), 1, 4).unwrap();
    assert!(paths.iter().all(|path| path.as_str().starts_with("/a?unique=1-")), "{paths:?}");
    let asked = run_burst(&[one, two], &paths, 20, Duration::ZERO, LONG).await.unwrap();
    for (status, is_collapsed) in [(503, true), (200, false)] {
        let answered: Vec<_> = asked.iter().filter(|asked| asked.status == Some(status)).collect();
        assert_eq!(answered.len(), 10, "{asked:?}");
        assert!(answered.iter().all(|one| one.is_collapsed == is_collapsed), "{asked:?}");
    }
    assert!(!asked.iter().any(|asked| asked.timed_out), "{asked:?}");

    // Separately, because a timeout that must fire could also hit the requests above.
    let (silent, _third) = server("").await;
    let short = Duration::from_millis(100);
    let asked = run_burst(&[silent], &paths, 10, Duration::ZERO, short).await.unwrap();
    let late = asked.iter().filter(|asked| asked.timed_out && asked.status.is_none());
    assert_eq!(late.count(), 10, "{asked:?}");
}
