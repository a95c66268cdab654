//! Thousands of clients that send almost nothing, each stopped at another point of the protocol,
//! while others are served normally. Those that send a body can occupy at most the upload share of
//! the origin's slots.
//!
//! `MERIDIAN_SLOW_CLIENTS` sets their number; ten thousand need as many open files in this process
//! and in the edge.

use std::time::Duration;

use meridian_config::units::{ByteSize, HumanDuration};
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
    // No timeout fires at the first edge, so other clients are served while the slow ones are there.
    for (timeout, is_cut) in [(HumanDuration::secs(300), false), (timer(3_000), true)] {
        let mut edge = EdgeProcess::start(&origin, |edge| {
            edge.accept.max_connections = Some(most.try_into().unwrap());
            edge.accept.header_timeout = timeout;
            edge.accept.idle_timeout = timeout;
            edge.accept.min_rate = ByteSize::bytes(256);
            edge.accept.rate_grace = timeout;
        })
        .await;
        let pid = edge.process().pid();
        let allowed = read_proc_memory(pid, "VmRSS") + (clients as u64) * EACH + (64 << 20);
        assert_eq!(edge.get("/kept").await.status, 200);
        let mut slow = slow_clients(address(edge.url()), clients).await;
        let mut rounds_in_crowd = 0;
        let what = if is_cut { "all slow clients are cut" } else { "others are served meanwhile" };
        eventually(what, PATIENCE, async || {
            for name in ["kept", "passed"] {
                let reply = edge.get(&format!("/{name}")).await;
                assert_eq!((reply.status.as_u16(), reply.text()), (200, name));
            }
            let open = edge.metric("edge_connections").await;
            assert!(open <= f64::from(most), "{open} open");
            let resident = read_proc_memory(pid, "VmRSS");
            assert!(resident < allowed, "{resident} bytes resident, {allowed} allowed");
            rounds_in_crowd += usize::from(open >= f64::from(most) / 2.0);
            let is_done = if is_cut { open == 0.0 } else { rounds_in_crowd == 5 };
            is_done.then_some(())
        })
        .await;
        if is_cut {
            assert_eq!(edge.metric("edge_requests_in_flight").await, 0.0);
        }
        slow.shutdown().await;
    }
}
