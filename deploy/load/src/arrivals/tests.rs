//! The open loop, with servers that answer and servers that never do.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Arrivals, arrive, burst, unique_paths};
use crate::endpoint::Endpoint;
use crate::seen::{Board, Seen};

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

fn arrivals(server: Endpoint) -> Arrivals {
    Arrivals {
        servers: vec![server],
        stored: vec![PathAndQuery::from_static("/kept")],
        unique: PathAndQuery::from_static("/new"),
        unique_share: 0.25,
        rate: 200.0,
        most_in_flight: 8,
        timeout: Duration::from_millis(400),
        seed: 7,
    }
}

/// Sends requests until `end` completes.
async fn send_until(asked: &Arrivals, end: impl AsyncFnOnce(&Board)) -> Seen {
    let (board, stop) = (Arc::new(Board::default()), CancellationToken::new());
    let timer = async {
        timeout(LONG, end(board.as_ref())).await.unwrap();
        stop.cancel();
    };
    let (outcome, ()) = tokio::join!(arrive(asked, &board, &stop), timer);
    outcome.unwrap();
    board.take()
}

#[tokio::test]
async fn keeps_the_rate_and_the_shares() {
    let hit = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\ncache-status: e; hit; ttl=-1\r\n\r\n";
    let (endpoint, _server) = server(hit).await;
    let (asked, begun) = (Arrivals { timeout: LONG, ..arrivals(endpoint) }, Instant::now());
    let seen = send_until(&asked, async |board: &Board| {
        let mut pace = interval(Duration::from_millis(10));
        while board.lock().stored.requests < 75 {
            pace.tick().await;
        }
    })
    .await;
    let (due, all) = (begun.elapsed().as_secs_f64() * asked.rate + 1.0, seen.all());
    assert!((all.requests + seen.unsent) as f64 <= due, "{due} were due: {seen:?}");
    assert_eq!((all.requests, 0), (all.stale, all.hits), "{seen:?}");
    assert_eq!((all.errors, all.broken), (0, 0), "{seen:?}");
    assert!(seen.unique.requests > 0 && seen.unique.requests < seen.stored.requests, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_servers_do_not_delay_the_schedule() {
    let (endpoint, _server) = server("").await;
    let half_a_second = sleep(Duration::from_millis(500));
    let seen = send_until(&arrivals(endpoint), async move |_: &Board| half_a_second.await).await;
    let all = seen.all();
    assert!((100..=101).contains(&(all.requests + seen.unsent)), "{seen:?}");
    assert_eq!(all.broken, all.requests, "{seen:?}");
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
    let asked = burst(&[one, two], &paths, 20, Duration::ZERO, LONG).await.unwrap();
    for (status, is_collapsed) in [(503, true), (200, false)] {
        let answered: Vec<_> = asked.iter().filter(|asked| asked.status == Some(status)).collect();
        assert_eq!(answered.len(), 10, "{asked:?}");
        assert!(answered.iter().all(|one| one.is_collapsed == is_collapsed), "{asked:?}");
    }
    assert!(!asked.iter().any(|asked| asked.is_late), "{asked:?}");

    // Separately, because a timeout that must fire could also hit the requests above.
    let (silent, _third) = server("").await;
    let short = Duration::from_millis(100);
    let asked = burst(&[silent], &paths, 10, Duration::ZERO, short).await.unwrap();
    let late = asked.iter().filter(|asked| asked.is_late && asked.status.is_none());
    assert_eq!(late.count(), 10, "{asked:?}");
}
