//! The access log: each request has a line, on every way to an answer. The metrics of responses count the same.

use http::{Method, Request};
use meridian_config::edge::Edge;
use meridian_config::edge::access_log::AccessLog;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Writes the log in JSON, to a file in the edge's home.
pub(crate) fn in_json(edge: &mut Edge) {
    let (to, format) = ("access.log".parse().unwrap(), "json".parse().unwrap());
    edge.access_log = Some(AccessLog { to, format, ..AccessLog::default() });
}

/// The lines so far.
pub(crate) fn lines(edge: &EdgeProcess) -> Vec<Value> {
    let text = std::fs::read_to_string(edge.home().join("access.log")).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// What a line says of the way, the status, the length, and the answer.
fn brief(line: &Value) -> String {
    let text = |name: &str| match &line[name] {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let names = [
        "http.request.method",
        "url.path",
        "network.protocol.version",
        "tls.protocol.version",
        "http.response.status_code",
        "http.response.body.size",
        "meridian.outcome",
    ];
    names.map(text).join(" ")
}

#[tokio::test]
async fn each_request_has_a_line() {
    let origin = ScriptedOrigin::start().await;
    let lasting = || ok("page").header("cache-control", "max-age=600").header("etag", "\"a\"");
    origin.script("/a?secret=x", lasting());
    origin.script("/large", lasting().body("x".repeat(300_000)));
    origin.script("/missing", status(404).body("none"));
    let gate = Gate::closed();
    origin.script("/slow", ok("late").wait_for(&gate));
    let mut edge = EdgeProcess::with_tls(&origin, &[&["127.0.0.1"]], in_json).await;

    let mut client = Client::http1(edge.url()).await.unwrap();
    for path in ["/a?secret=x", "/a?secret=x", "/large", "/large", "/missing"] {
        client.get_path(path).await;
    }
    let unchanged = Request::get("/a?secret=x").header("if-none-match", "\"a\"");
    client.send(unchanged.body("".into()).unwrap()).await.unwrap();
    let head = Request::builder().method(Method::HEAD).uri("/a?secret=x");
    client.send(head.body("".into()).unwrap()).await.unwrap();
    Client::http2(edge.url()).await.unwrap().get_path("/a?secret=x").await;
    let mut secured = Client::http2(edge.https()).await.unwrap();
    for _ in 0..2 {
        secured.send(get("/a?secret=x")).await.unwrap();
    }
    let mut leaving = TcpStream::connect(edge.address()).await.unwrap();
    leaving.write_all(b"GET /slow HTTP/1.1\r\nHost: h\r\n\r\n").await.unwrap();
    eventually("the origin is asked", WAIT_TIMEOUT, async || {
        (origin.count("/slow") > 0).then_some(())
    })
    .await;
    drop(leaving);
    eventually("the edge notices that its client has left", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
    gate.open();

    let want = [
        "GET /a 1.1 - 200 4 uri-miss",
        "GET /a 1.1 - 200 4 hit",
        "GET /large 1.1 - 200 300000 uri-miss",
        "GET /large 1.1 - 200 300000 hit",
        "GET /missing 1.1 - 404 4 uri-miss",
        "GET /a 1.1 - 304 0 hit",
        "HEAD /a 1.1 - 200 0 hit",
        "GET /a 2 - 200 4 hit",
        "GET /a 2 1.3 200 4 uri-miss",
        "GET /a 2 1.3 200 4 hit",
        "GET /slow 1.1 - 499 0 -",
    ];
    let answered = f64::from(u32::try_from(want.len() - 1).unwrap());
    for (name, count) in [
        ("edge_responses_total", answered),
        ("edge_request_duration_seconds_count", answered),
        ("edge_sent_bytes_total", 600_024.0),
        ("edge_access_log_lost_total", 0.0),
    ] {
        eventually(name, WAIT_TIMEOUT, async || (edge.metric(name).await == count).then_some(()))
            .await;
    }
    edge.process().signal(Signal::TERM);
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
    let lines = lines(&edge);
    let mut found: Vec<String> = lines.iter().map(brief).collect();
    let mut want = want.map(str::to_owned).to_vec();
    // A line is written when its request ends, by threads that do not wait for each other.
    found.sort_unstable();
    want.sort_unstable();
    assert_eq!(found, want);
    for line in &lines {
        let has_asked = line["meridian.outcome"] == "uri-miss";
        assert_eq!(line["meridian.upstream"].is_number(), has_asked, "{line}");
        assert!(!line.to_string().contains("secret"), "{line}");
    }
}

#[tokio::test]
async fn a_logrotate_script_for_nginx_rotates_the_log() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut edge = EdgeProcess::start(&origin, in_json).await;
    edge.get("/before").await;
    eventually("the first line", WAIT_TIMEOUT, async || lines(&edge).pop()).await;
    let rotated = edge.home().join("access.log.1");
    std::fs::rename(edge.home().join("access.log"), &rotated).unwrap();
    edge.process().signal(Signal::USR1);
    assert_eq!(edge.get("/after").await.text(), "page");
    edge.process().signal(Signal::TERM);
    assert_eq!(edge.process().wait().await.status.code(), Some(0));
    assert_eq!(Vec::from_iter(lines(&edge).iter().map(|line| &line["url.path"])), ["/after"]);
    assert_eq!(std::fs::read_to_string(rotated).unwrap().lines().count(), 1);
}

/// A log that cannot be written costs no request and no start of another edge.
#[tokio::test]
async fn a_full_disk_harms_no_request() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("page").header("cache-control", "max-age=600"));
    let mut edge = EdgeProcess::start(&origin, |edge| {
        let to = "/dev/full".parse().unwrap(); // takes nothing, as a full disk
        edge.access_log = Some(AccessLog { to, ..AccessLog::default() });
    })
    .await;
    for _ in 0..20 {
        assert_eq!(edge.get("/a").await.text(), "page");
    }
    eventually("all lines are lost", WAIT_TIMEOUT, async || {
        (edge.metric("edge_access_log_lost_total").await == 20.0).then_some(())
    })
    .await;
    edge.process().signal(Signal::TERM);
    let ended = edge.process().wait().await;
    assert_eq!(ended.status.code(), Some(0), "{}", ended.stderr);
    assert_eq!(ended.stderr.matches("log lines are being dropped").count(), 1, "{}", ended.stderr);
    assert!(ended.stderr.contains("No space left on device"), "{}", ended.stderr);
}
