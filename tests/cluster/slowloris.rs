//! Thousands of clients that send almost nothing, each stopped at another point of the protocol,
//! while others are served normally. Those that send a body can occupy at most the upload share of
//! the origin's slots.
//!
//! `MERIDIAN_SLOW_CLIENTS` sets their number; ten thousand need as many open files in this process
//! and in the edge.

use std::time::{Duration, Instant};

use meridian_config::units::ByteSize;
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{raise_open_files, read_proc_memory};
use meridian_tests::wait::{eventually, timer};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

const CLIENTS: usize = 2_000;
/// Connections left for normal clients.
const ROOM: usize = 64;
const PATIENCE: Duration = Duration::from_secs(120);
/// Memory that the edge may use per slow connection.
const EACH: u64 = 64 * 1024;

/// Where they stop: before the protocol is known, in a head, or in a body; then some send a byte
/// per second.
const STARTS: [&str; 6] = [
    "",
    "P",
    "PRI * HTTP/2.0\r\n",
    "GET /slow HTTP/1.1\r\nHost: h\r\nX-Slow: ",
    "POST /slow HTTP/1.1\r\nHost: h\r\nContent-Length: 100000\r\n\r\n",
    "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
];

/// Connects the slow clients; every other one sends a byte per second until told to stop.
async fn slow_clients(at: &str, clients: usize) -> JoinSet<usize> {
    let mut open: Vec<(usize, TcpStream)> = Vec::new();
    for n in 0..clients {
        let mut stream = TcpStream::connect(at).await.unwrap();
        let start = STARTS[n % STARTS.len()];
        drop(stream.write_all(start.as_bytes()).await); // the connection may be cut already
        open.push((n, stream));
    }
    let mut slow = JoinSet::new();
    slow.spawn(async move {
        let mut pace = interval(Duration::from_secs(1));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut left = open.len();
        while left > 0 {
            pace.tick().await;
            left = 0;
            for (n, stream) in &mut open {
                let is_silent = (*n / STARTS.len()).is_multiple_of(2);
                let is_open = is_silent || stream.try_write(b"x").is_ok();
                left += usize::from(is_open && !is_silent);
            }
        }
        open.len()
    });
    slow
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_delay_no_others_and_are_cut() {
    let set = std::env::var("MERIDIAN_SLOW_CLIENTS").ok().and_then(|text| text.parse().ok());
    let clients: usize = set.unwrap_or(CLIENTS);
    raise_open_files();
    let origin = ScriptedOrigin::start().await;
    origin.script("/kept", ok("kept").header("cache-control", "max-age=600"));
    origin.script("/passed", ok("passed").header("cache-control", "no-store"));
    origin.script("/slow", ok("never"));
    let most = u32::try_from(clients + ROOM).unwrap();
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.accept.max_connections = most.try_into().unwrap();
        edge.accept.header_timeout = timer(6_000);
        edge.accept.idle_timeout = timer(6_000);
        edge.accept.min_rate = ByteSize::bytes(256);
        edge.accept.rate_grace = timer(6_000);
    })
    .await;
    let pid = edge.process().pid();
    let before = read_proc_memory(pid, "VmRSS");

    assert_eq!(edge.get("/kept").await.status, 200);
    let began = Instant::now();
    let mut slow = slow_clients(address(edge.url()), clients).await;
    let (mut peak, mut highest, mut slowest) = (0.0_f64, 0, Duration::ZERO);
    let mut answered = 0;
    eventually("all of them are reclaimed", PATIENCE, async || {
        let asked = Instant::now();
        let kept = edge.get("/kept").await;
        assert_eq!((kept.status.as_u16(), kept.text()), (200, "kept"));
        let passed = edge.get("/passed").await;
        assert_eq!((passed.status.as_u16(), passed.text()), (200, "passed"), "nobody is shed");
        slowest = slowest.max(asked.elapsed());
        let connections = edge.metric("edge_connections").await;
        answered += usize::from(connections >= f64::from(most) / 2.0);
        peak = peak.max(connections);
        highest = highest.max(read_proc_memory(pid, "VmRSS"));
        (peak > 0.0 && connections == 0.0).then_some(())
    })
    .await;
    let took = began.elapsed();
    let overdue = edge.metric("edge_connections_overdue_total").await;
    println!(
        "{clients} slow clients: at most {peak} open, {overdue} cut, all gone after {took:?}; \
         meanwhile {answered} others had what is stored and what is not, the slowest pair took {slowest:?}; resident {} MiB before, {} MiB at most",
        before >> 20,
        highest >> 20
    );
    assert!(peak <= f64::from(most), "{peak} open");
    assert!(peak >= f64::from(most) / 2.0, "only {peak} of them were open at once");
    assert!(answered >= 5, "only {answered} were answered while the slow clients were connected");
    let allowed = before + (clients as u64) * EACH + (64 << 20);
    assert!(highest < allowed, "{highest} bytes resident, {allowed} allowed");
    assert_eq!(edge.metric("edge_requests_in_flight").await, 0.0);
    slow.abort_all();
    while slow.join_next().await.is_some() {}
}
