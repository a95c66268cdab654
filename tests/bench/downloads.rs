//! The memory of an edge under slow downloads of different 30 MB files and a flood of misses.
//!
//! ```text
//! cargo build --release && cargo run --release -p meridian-tests --example bench downloads
//! ```
//!
//! Optional arguments: the number of downloads (2,000), the rate of each in KiB/s (64), and
//! `memory.limit` in MiB (512; 0 leaves it unset).

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, get};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok};
use meridian_tests::process::{measure_memory, raise_open_files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::visitors::Visitors;

const FILE: usize = 30_000_000;
const PAGE: usize = 20_000;
/// Memory is sampled, and downloads start, at this interval.
const TICK: Duration = Duration::from_millis(50);
/// All downloads start within ten seconds, and the run takes a minute.
const STARTING_TICKS: usize = 200;
const TICKS: usize = 1_200;

pub(crate) async fn run(arguments: &[String]) -> io::Result<()> {
    let read =
        |index, default| arguments.get(index).map_or(Ok(default), |one: &String| one.parse());
    let [count, rate, limit] = [read(0, 2_000), read(1, 64), read(2, 512)];
    let [count, rate, limit]: [usize; 3] = [count, rate, limit].map(Result::unwrap);
    raise_open_files();
    let origin = ScriptedOrigin::with_send_buffer(Some(64 << 10)).await;
    let file = Bytes::from(vec![b'x'; FILE]);
    origin.script_fn("", move |seen: &ReceivedRequest| {
        let length = if seen.path.starts_with("/file") { FILE } else { PAGE };
        ok(file.slice(..length)).header("cache-control", "max-age=600")
    });
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let defaults = toml::from_str("name = 'origin-1'").unwrap();
        (edge.origin, edge.cores) = (vec![defaults], None);
        edge.memory.limit = (limit > 0).then(|| ByteSize::mib(limit as u64));
    })
    .await;
    let (pid, listen) = (edge.process().pid(), address(edge.url()).parse().unwrap());
    let visitors = Visitors::start(edge.url(), 0..8, choose_page);
    let (mut downloads, mut ticks, mut peak) = (JoinSet::new(), interval(TICK), 0);
    for tick in 1..=TICKS {
        ticks.tick().await;
        for number in downloads.len()..count.min(count * tick / STARTING_TICKS) {
            downloads.spawn(download(listen, number, rate << 10));
        }
        peak = peak.max(measure_memory(pid));
    }
    let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
    let ended = std::iter::from_fn(|| downloads.try_join_next());
    let mut errors = BTreeMap::<_, usize>::new();
    for error in ended.filter_map(|ended| ended.unwrap().err()) {
        *errors.entry(error.to_string()).or_default() += 1;
    }
    let mut out = io::stdout();
    writeln!(out, "peak memory: {} MiB", peak >> 20)?;
    writeln!(out, "at the end: {}", status.get("memory").unwrap_or_default())?;
    writeln!(out, "{count} downloads; failed: {errors:?}")?;
    writeln!(out, "other clients: {}", visitors.finish().await)
}

/// Three misses, then a hit.
fn choose_page(visitor: usize, round: usize) -> (Request<Bytes>, usize) {
    let page = if round % 4 == 3 { 0 } else { round };
    (get(&format!("/page/{visitor}/{page}")), PAGE)
}

/// Reads `rate` bytes each second.
async fn download(edge: SocketAddr, number: usize, rate: usize) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(64 << 10)?;
    let mut stream = socket.connect(edge).await?;
    let request = format!("GET /file/{number} HTTP/1.1\r\nhost: {edge}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let (mut status, mut buffer) = ([0; 12], vec![0; rate]);
    stream.read_exact(&mut status).await?;
    if !status.ends_with(b" 200") {
        return Err(io::Error::other(String::from_utf8_lossy(&status)));
    }
    let mut seconds = interval(Duration::from_secs(1));
    for _ in 0..FILE / rate {
        seconds.tick().await;
        stream.read_exact(&mut buffer).await?;
    }
    Ok(())
}
