//! What an edge allocates: once for a hit, a fixed budget for a miss, and little for what it keeps.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

use std::alloc::System;
use std::hint::black_box;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread;
use std::time::Duration;

use meridian_config::edge::Edge;
use meridian_config::load::parse;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const BODY: usize = 1_024;
/// Requests for one count of allocations, and for one of its batches.
const REQUESTS: usize = 500;
const BATCH: usize = 10;
const CONNECTIONS: usize = 1_000;
/// The most bytes that an idle connection takes.
const IDLE: f64 = 200.0;
const IDLE_HTTP2: f64 = 800.0;
/// Looks whether the edge has noticed that they are idle.
const LOOKS: u32 = 6_000;
const LOOK: Duration = Duration::from_millis(10);

/// Tests in one process take turns: each counts what all threads allocate.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock()
}

/// Answers every request with the same response, which has these fields.
fn origin(fields: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let body = "x".repeat(BODY);
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {BODY}\r\n{fields}\r\n\r\n{body}");
    thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, response) = (client.unwrap(), response.clone());
            thread::spawn(move || {
                while client.read(&mut [0; 4096]).is_ok_and(|read| read > 0) {
                    client.write_all(response.as_bytes()).unwrap();
                }
            });
        }
    });
    address
}

/// The tables of `[traffic]` are small, so that they reach their fixed size during a warm-up.
fn edge(origin: SocketAddr) -> SocketAddr {
    let text = format!(
        "name = \"a\"\nregion = \"fra\"\nlisten = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\n\
         cores = 1\n[accept]\nidle_timeout = \"600s\"\n[peers]\no = \"{origin}\"\n[[origin]]\nname = \"o\"\n\
         [traffic]\nremembered = 250\ntop = 8\n\
         [[site]]\nname = \"s\"\ndefault = true\norigins = [\"o\"]\n"
    );
    let config: Edge = parse(&text, Path::new("edge.toml")).unwrap();
    let bound = meridian_edge::bind(&config).unwrap();
    let address = bound.addresses().listen;
    thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(bound.serve(CancellationToken::new())).unwrap();
    });
    address
}

/// Requests `path`. Returns whether the response came from the store.
fn is_hit(edge: &mut TcpStream, path: &str) -> bool {
    let coding = if path.ends_with(".js") { "none" } else { "gzip" }; // all bodies keep their length
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: a.example\r\nUser-Agent: test\r\nAccept: */*\r\n\
         Accept-Encoding: {coding}\r\nAccept-Language: en\r\n\r\n"
    );
    let (mut response, mut read) = ([0; 4096], 0);
    edge.write_all(request.as_bytes()).unwrap();
    let head = loop {
        let more = edge.read(&mut response[read..]).unwrap();
        assert!(more > 0, "the edge has left");
        read += more;
        let end = response[..read].windows(4).position(|part| part == b"\r\n\r\n");
        if let Some(head) = end.filter(|head| read == head + 4 + BODY) {
            break head;
        }
    };
    response[..head].windows(5).any(|part| part == b"; hit")
}

/// Bytes that are allocated now.
fn held() -> usize {
    let all = ALLOCATOR.stats();
    all.bytes_allocated - all.bytes_deallocated
}

/// Allocations per `request` in the cheapest batch. A mean would include the periodic tasks of the
/// edge, which run more often per request the slower the machine is.
fn count_allocations(mut request: impl FnMut(usize)) -> f64 {
    let batches = (0..REQUESTS).step_by(BATCH).map(|first| {
        let region = Region::new(ALLOCATOR);
        (first..first + BATCH).for_each(&mut request);
        let change = region.change();
        change.allocations + change.reallocations
    });
    // One allocation is the test's own, in `is_hit`.
    batches.min().unwrap() as f64 / BATCH as f64 - 1.0
}

#[test]
fn counts_allocations_of_every_request_but_not_of_periodic_tasks() {
    let _alone = alone();
    let allocate = |count| (0..count).for_each(|n| drop(black_box(Box::new(n))));
    let each = count_allocations(|n| allocate(if n % (3 * BATCH) == 0 { 100 } else { 3 }));
    assert_eq!(each, 2.0);
}

#[test]
fn a_hit_allocates_once() {
    let _alone = alone();
    check_hits("/a?b=1", "Content-Type: image/png");
    check_hits("/a-1.js", "Content-Type: text/javascript\r\nUse-As-Dictionary: match=\"/a-*.js\"");
}

#[expect(clippy::print_stdout, reason = "the figures are in the manual")]
fn check_hits(path: &str, headers: &str) {
    let origin = origin(&format!("Cache-Control: max-age=600\r\n{headers}\r\nETag: \"a\""));
    let mut edge = TcpStream::connect(edge(origin)).unwrap();
    while !is_hit(&mut edge, path) {}
    let each = count_allocations(|_| assert!(is_hit(&mut edge, path)));
    println!("{each} allocations for a hit");
    assert!(each < 1.5, "{each}");
}

#[test]
fn a_miss_stays_within_its_budget() {
    let _alone = alone();
    // Lower the budgets when a miss gets cheaper.
    check_misses("\r\nDate: Tue, 01 Jan 2030 00:00:00 GMT", 20.0);
    check_misses("", 24.0);
}

#[expect(clippy::print_stdout, reason = "the figures are in the manual")]
fn check_misses(date: &str, budget: f64) {
    let origin = origin(&format!(
        "Cache-Control: max-age=600\r\nContent-Type: image/png\r\nETag: \"a\"{date}"
    ));
    let mut edge = TcpStream::connect(edge(origin)).unwrap();
    let paths: Vec<String> = (0..2 * REQUESTS).map(|n| format!("/{n}")).collect();
    let (warm_up, measured) = paths.split_at(REQUESTS);
    assert!(!warm_up.iter().any(|path| is_hit(&mut edge, path)));
    let each = count_allocations(|n| assert!(!is_hit(&mut edge, &measured[n])));
    println!("{each} allocations for a miss");
    assert!(each < budget, "{each}");
}

/// Memory that each of many stored responses with these fields takes, its body aside.
fn memory_of_stored(fields: &str) -> f64 {
    // Tables grow by doubling, so both sizes fill them to the same share.
    let stored = if std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some() { 12_000 } else { 3_000 };
    let mut edge = TcpStream::connect(edge(origin(fields))).unwrap();
    let mut store = |n: usize| assert!(!is_hit(&mut edge, &format!("/{BODY}/{n}")));
    (0..stored / 10).for_each(&mut store); // buffers, and the first tables
    let before = held();
    (stored / 10..stored).for_each(&mut store);
    (held() - before) as f64 / (stored - stored / 10) as f64 - BODY as f64
}

#[test]
fn a_stored_response_takes_little_more_than_its_body() {
    let _alone = alone();
    let plain = "Content-Type: application/octet-stream\r\nCache-Control: max-age=86400";
    let usual = "Content-Type: image/webp\r\nCache-Control: public, max-age=86400\r\nServer: nginx\r\n\
        ETag: \"65a4f3b2-400\"\r\nLast-Modified: Mon, 15 Jan 2024 08:59:30 GMT\r\nAccept-Ranges: bytes";
    let [plain, usual] = [plain, usual].map(memory_of_stored);
    println!("{plain} bytes for a stored response, {usual} for one with usual fields");
    assert!(plain < 358.0, "{plain}");
    assert!(usual < 400.0, "{usual}");
}

/// Opens connections with `open`, and returns them when each takes less than `most` bytes.
#[expect(clippy::print_stdout, reason = "the figures are in the manual")]
fn idle(most: f64, open: impl Fn(SocketAddr) -> TcpStream) -> Vec<TcpStream> {
    // Both ends of each connection are open files of this process: more than many systems allow at first.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let address = edge(origin("Cache-Control: max-age=600"));
    let _first = open(address);
    let before = held();
    let more: Vec<_> = (0..CONNECTIONS).map(|_| open(address)).collect();
    let each = || (held() as f64 - before as f64) / CONNECTIONS as f64;
    println!("{} bytes for a connection after its request", each());
    assert!(each() < most + 800.0, "only the newest ones have a task");
    let is_little = (0..LOOKS).any(|_| {
        thread::park_timeout(LOOK);
        each() < most
    });
    println!("{} bytes for an idle connection", each());
    assert!(is_little);
    more
}

#[test]
fn an_idle_connection_takes_little_memory() {
    let _alone = alone();
    let mut all = idle(IDLE, |address| {
        let mut client = TcpStream::connect(address).unwrap();
        is_hit(&mut client, "/");
        client
    });
    assert!(all.iter_mut().all(|client| is_hit(client, "/")), "they go on where they were");
}

/// Sends `before` and a request over HTTP/2 on this stream, and reads up to the end of its body.
fn ask_over_http2(edge: &mut TcpStream, before: &[u8], id: u8, host: &[u8]) {
    let head = [0, 0, u8::try_from(3 + host.len()).unwrap(), 1, 5, 0, 0, 0, id, 0x82, 0x86, 0x84];
    edge.write_all(&[before, &head, host].concat()).unwrap();
    let (mut came, mut room) = (Vec::new(), [0; 4096]);
    while !came.ends_with(&[b'x'; BODY]) {
        let read = edge.read(&mut room).unwrap();
        assert!(read > 0, "the edge has left");
        came.extend_from_slice(&room[..read]);
    }
}

#[test]
fn an_idle_http2_connection_takes_little_memory() {
    let _alone = alone();
    let all = idle(IDLE_HTTP2, |address| {
        let mut client = TcpStream::connect(address).unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        ask_over_http2(&mut client, preface, 1, b"\x41\x01h");
        client
    });
    // Their host is in the table of fields now.
    all.into_iter().for_each(|mut client| ask_over_http2(&mut client, b"", 3, b"\xbe"));
}
