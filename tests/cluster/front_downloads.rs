//! Downloads through a front door outlast their edges, and stay within its memory limit.

use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get, metric};
use meridian_tests::cluster::address;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{Signal, measure_memory, raise_open_files};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use tokio::time::timeout;

const HOST: &str = "127.0.0.1";
const MIB: usize = 1 << 20;

async fn start_edge(origin: &ScriptedOrigin) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        edge.accept.drain_timeout = HumanDuration::secs(0);
        edge.cache.max_body = ByteSize::mib(64);
    })
    .await
}

async fn stop_edge(edge: &mut EdgeProcess, signal: Signal) {
    edge.process().signal(signal);
    edge.process().wait().await;
}

/// A file in which a shifted or repeated part shows.
fn build_file(mib: usize) -> Bytes {
    (0..251).collect::<Vec<u8>>().repeat(mib * MIB / 251).into()
}

fn script_file(origin: &ScriptedOrigin, file: &Bytes) {
    origin.script_default(
        ok(file.clone()).header("etag", "\"1\"").header("cache-control", "max-age=600"),
    );
}

/// A response that stalls after these of its ten bytes.
fn stall_after(start: &'static str) -> Script {
    ok(start).header("content-length", "10").then_wait_for(&Gate::closed(), "")
}

/// Answers the requests for `path` with one script each, and then with the last.
fn script_in_turn(origin: &ScriptedOrigin, path: &str, scripts: Vec<Script>) {
    let count = AtomicU64::new(0);
    origin.script_fn(path, move |_: &ReceivedRequest| {
        let index = usize::try_from(count.fetch_add(1, Ordering::Relaxed)).unwrap();
        scripts[index.min(scripts.len() - 1)].clone()
    });
}

/// Cycles through HTTP/1.1 and HTTP/2, without and with TLS.
async fn connect(front: &FrontProcess, number: usize) -> Client {
    let url = if number % 4 < 2 { &front.site } else { &front.https };
    if number.is_multiple_of(2) {
        Client::http1(url).await.unwrap()
    } else {
        Client::http2(url).await.unwrap()
    }
}

struct Download {
    response: Response<Incoming>,
    received: Vec<u8>,
    _client: Client,
}

impl Download {
    async fn start(mut client: Client, path: &str, headers: &[(&'static str, &str)]) -> Self {
        let mut request = get(path);
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        let response = client.send_streaming(request).await.unwrap();
        Self { response, received: Vec::new(), _client: client }
    }

    /// Reads until `length` bytes have arrived or the body ends. Returns `false` if it is cut off.
    async fn read_to(&mut self, length: usize) -> bool {
        while self.received.len() < length {
            match timeout(scaled(WAIT_TIMEOUT), self.response.frame()).await.unwrap() {
                Some(Ok(frame)) => self.received.extend_from_slice(frame.data_ref().unwrap()),
                Some(Err(_)) => return false,
                None => break,
            }
        }
        true
    }

    async fn finish(mut self) -> Option<Bytes> {
        self.read_to(usize::MAX).await.then(|| self.received.into())
    }
}

#[tokio::test]
async fn downloads_outlast_one_edge_after_another_in_every_protocol() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = start_edge(&origin).await;
    let front = FrontProcess::start(&[&edge], HOST, "").await;
    let mut downloads = Vec::new();
    for number in 0..4 {
        let path = format!("/{number}");
        let scripts =
            [stall_after("01"), stall_after("0123"), stall_after("012345"), ok("0123456789")];
        let scripts =
            scripts.map(|script| script.header("etag", "\"1\"").header("cache-control", "private"));
        script_in_turn(&origin, &path, scripts.into());
        let cookie = format!("user={number}");
        downloads.push(
            Download::start(connect(&front, number).await, &path, &[("cookie", &cookie)]).await,
        );
    }
    for (length, signal) in [(2, Signal::TERM), (4, Signal::KILL), (6, Signal::TERM)] {
        for download in &mut downloads {
            assert!(download.read_to(length).await, "cut before byte {length}");
        }
        edge.restart(signal).await;
    }
    for (number, download) in downloads.into_iter().enumerate() {
        assert_eq!(download.finish().await.unwrap(), "0123456789");
        let requests = origin.requests(&format!("/{number}"));
        let cookie = format!("user={number}");
        assert!(requests.iter().all(|seen| seen.header("cookie") == Some(&cookie)));
    }
}

#[tokio::test]
async fn a_download_finds_the_edge_that_has_its_file_while_the_origin_is_down() {
    let origin = ScriptedOrigin::start().await;
    let file = build_file(48);
    script_file(&origin, &file);
    let (mut first, empty, last) =
        tokio::join!(start_edge(&origin), start_edge(&origin), start_edge(&origin));
    let host = [("host", "shop.example")];
    for edge in [&first, &last] {
        edge.get_with("/file", &host).await;
    }
    origin.script_default(status(503));
    let front = FrontProcess::start(&[&first, &empty, &last], HOST, "").await;
    let download = Download::start(connect(&front, 0).await, "/file", &host).await;
    stop_edge(&mut first, Signal::TERM).await;
    assert!(download.finish().await == Some(file));
    assert!(origin.count("/file") > 2, "the edge without the file was tried");
}

#[tokio::test]
async fn a_download_never_continues_with_another_version_encoding_or_user() {
    const TAG: (&str, &str) = ("etag", "\"1\"");
    const WEAK: (&str, &str) = ("etag", "W/\"1\"");
    const DATE: (&str, &str) = ("last-modified", "Sun, 06 Nov 1994 08:49:37 GMT");
    type Headers = &'static [(&'static str, &'static str)];
    // path, request headers, headers of the first response and of the second
    let rows: [(&str, Headers, Headers, Headers); 9] = [
        ("/same-tag", &[], &[TAG], &[TAG]),
        ("/same-date", &[], &[DATE], &[DATE]),
        ("/version", &[], &[TAG], &[("etag", "\"2\"")]),
        ("/weak", &[], &[WEAK], &[WEAK]),
        ("/no-validator", &[], &[], &[]),
        ("/encoding", &[("accept-encoding", "br")], &[TAG], &[TAG, ("content-encoding", "br")]),
        ("/session", &[], &[DATE, ("set-cookie", "s=1")], &[DATE, ("set-cookie", "s=2")]),
        ("/login", &[("authorization", "Negotiate ann")], &[TAG], &[TAG]),
        ("/override", &[("x-http-method-override", "POST")], &[TAG], &[TAG]),
    ];
    let origin = ScriptedOrigin::start().await;
    let (mut edge, other) = tokio::join!(start_edge(&origin), start_edge(&origin));
    let front = FrontProcess::start(&[&edge, &other], HOST, "").await;
    let add_headers = |script: Script, headers: Headers| {
        let script = script.header("cache-control", "private");
        headers.iter().fold(script, |script, (name, value)| script.header(name, value))
    };
    let mut downloads = Vec::new();
    for (path, request, first, second) in rows {
        let scripts =
            vec![add_headers(stall_after("01234"), first), add_headers(ok("0123456789"), second)];
        script_in_turn(&origin, path, scripts);
        let mut download = Download::start(connect(&front, 0).await, path, request).await;
        assert!(download.read_to(5).await);
        downloads.push((path, download));
    }
    stop_edge(&mut edge, Signal::KILL).await;
    for (path, download) in downloads {
        let want = path.starts_with("/same").then(|| Bytes::from("0123456789"));
        assert_eq!(download.finish().await, want, "{path}");
    }
}

#[tokio::test]
async fn a_download_waits_until_the_next_edge_has_compressed_its_file() {
    let origin = ScriptedOrigin::start().await;
    let text = ok("text ".repeat(2_000)).header("content-type", "text/plain");
    origin.script_default(text.header("etag", "\"1\"").header("cache-control", "max-age=600"));
    let mut next = start_edge(&origin).await;
    let gzip = [("accept-encoding", "gzip")];
    let whole = eventually("the file is compressed", WAIT_TIMEOUT, async || {
        let reply = next.get_with("/text", &gzip).await;
        let is_stored_copy = reply.header("content-encoding").and(reply.header("content-length"));
        is_stored_copy.is_some().then_some(reply)
    })
    .await;
    next.restart(Signal::KILL).await;

    // The first edge sends the start of those bytes.
    let stalling = ScriptedOrigin::start().await;
    let mut start = ok(whole.body.slice(..20)).then_wait_for(&Gate::closed(), "");
    for name in ["etag", "content-length", "content-encoding"] {
        start = start.header(name, whole.header(name).unwrap());
    }
    stalling.script_default(start);
    let mut first = start_edge(&stalling).await;
    let front = FrontProcess::start(&[&first, &next], HOST, "").await;
    let mut download = Download::start(connect(&front, 0).await, "/text", &gzip).await;
    assert!(download.read_to(20).await);
    stop_edge(&mut first, Signal::KILL).await;
    assert_eq!(download.finish().await, Some(whole.body));
}

#[tokio::test]
async fn a_draining_front_door_continues_at_an_edge_that_starts_later() {
    let origin = ScriptedOrigin::start().await;
    let scripts =
        [stall_after("01234"), ok("0123456789")].map(|script| script.header("etag", "\"1\""));
    script_in_turn(&origin, "/file", scripts.into());
    let mut old = start_edge(&origin).await;
    let mut front = FrontProcess::start(&[&old], HOST, "limits.drain_timeout = '1h'").await;
    let mut download = Download::start(connect(&front, 0).await, "/file", &[]).await;
    assert!(download.read_to(5).await);
    front.process.signal(Signal::TERM);
    eventually("it drains", WAIT_TIMEOUT, async || TcpStream::connect(address(&front.site)).err())
        .await;
    stop_edge(&mut old, Signal::TERM).await;
    let new = start_edge(&origin).await;
    front.set_edges(&[&new]);
    assert_eq!(download.finish().await.unwrap(), "0123456789");
    assert!(front.process.wait().await.status.success());
}

#[tokio::test]
async fn a_download_that_no_edge_continues_is_cut_off() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/file", stall_after("01234").header("etag", "\"1\""));
    let mut edge = start_edge(&origin).await;
    let front = FrontProcess::start(&[&edge], HOST, "resume_timeout = '100ms'").await;
    let download = Download::start(connect(&front, 0).await, "/file", &[]).await;
    stop_edge(&mut edge, Signal::KILL).await;
    assert_eq!(download.finish().await, None);
}

#[tokio::test]
async fn downloads_past_the_memory_limit_get_503_and_pages_pass() {
    raise_open_files();
    let origin = ScriptedOrigin::start().await;
    let file = build_file(16);
    script_file(&origin, &file);
    origin.script("/page", ok(file.slice(..100_000)));
    let edge = start_edge(&origin).await;
    let front = FrontProcess::start(&[&edge], HOST, "memory.limit = '64MiB'").await;
    let mut downloads = Vec::new();
    let refused = loop {
        assert!(downloads.len() < 400, "their socket buffers alone exceed the limit");
        // A client of HTTP/2 buffers megabytes, so few use it.
        let kind = if downloads.len() < 4 { downloads.len() } else { 0 };
        let download = Download::start(connect(&front, kind).await, "/file", &[]).await;
        if download.response.status() != StatusCode::OK {
            break download;
        }
        downloads.push(download);
    };
    assert_eq!(refused.response.status(), 503);
    let body = refused.finish().await.unwrap();
    assert!(String::from_utf8_lossy(&body).contains("memory.limit"), "{body:?}");
    assert!(measure_memory(front.process.pid()) < 64 << 20);
    assert_eq!(Client::get(&format!("{}/page", front.site)).await.body.len(), 100_000);
    let problems = Client::get(&format!("{}/v1/status", front.admin)).await;
    assert!(problems.text().contains("memory_pressure"), "{problems:?}");

    assert!(downloads.pop().unwrap().finish().await == Some(file.clone()));
    drop(downloads);
    eventually("the memory is released", WAIT_TIMEOUT, async || {
        (metric(&front.admin, "front_memory_reserved_bytes").await == 0.0).then_some(())
    })
    .await;
    assert!(Client::get(&format!("{}/file", front.site)).await.body == file);
}
