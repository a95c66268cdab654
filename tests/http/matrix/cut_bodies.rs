//! No cut body looks complete, in any protocol or coding, at an edge or a front door.

use std::io::ErrorKind;

use meridian_control_tls::config::HTTP11;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::front::FrontProcess;
use meridian_tests::tls::{self, Stream};
use meridian_tests::variant::keep_origins_direct;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::matrix::client::{Client, Protocol, Received};
use crate::matrix::exchange::{Exchange, HOST, Message};
use crate::matrix::http1::Http1;
use crate::matrix::nodes::start_front;

const HALF: [u8; 4_000] = [b'x'; 4_000];

struct Setup {
    front: FrontProcess,
    edge: EdgeProcess,
    origin: TcpListener,
    _home: TempDir,
}

impl Setup {
    async fn start() -> Self {
        keep_origins_direct();
        let home = tempfile::tempdir().unwrap();
        let secret = home.path().join("secret");
        std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
        let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = origin.local_addr().unwrap().to_string();
        let edge = EdgeProcess::with_http3(&address, &[&[HOST]], |edge| {
            edge.shield = Some(toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
            edge.origin[0].breaker.enabled = Some(false);
            edge.site[0].compression.uncacheable = true;
        })
        .await;
        Self { front: start_front(&edge, &secret, "").await, edge, origin, _home: home }
    }

    fn list_urls(&self, has_tls: bool) -> [&str; 2] {
        if has_tls {
            [self.edge.https(), &self.front.https]
        } else {
            [self.edge.url(), &self.front.site]
        }
    }

    /// Answers the next request with half of `response`. Dropping the connection cuts it.
    async fn send_half(&self, response: &Message) -> Http1 {
        let mut origin = Http1::new(Box::new(self.origin.accept().await.unwrap().0));
        origin.read_head().await.unwrap();
        origin.write_head("HTTP/1.1 200 OK", response).await.unwrap();
        origin.write_data(&HALF).await.unwrap();
        origin
    }
}

/// The accepted coding and the origin's response.
fn list_cases() -> Vec<(&'static str, Message)> {
    let mut cases = Vec::new();
    for coding in ["identity", "gzip"] {
        for directive in ["max-age=60", "no-store"] {
            let head = Message::new("200")
                .header("content-type", "text/javascript")
                .header("cache-control", directive)
                .header("connection", "close");
            cases.push((coding, head.clone().streamed(HALF.repeat(2))));
            cases.push((coding, head.sized(HALF.repeat(2))));
        }
    }
    cases
}

/// Requests a new URL, and reads the head of its response.
async fn send_http10(url: &str, coding: &str) -> (Box<dyn Stream>, String) {
    let mut stream = tls::connect(url, &[HTTP11]).await.unwrap();
    let id: u64 = rand::random();
    let request =
        format!("GET /{id} HTTP/1.0\r\nhost: {HOST}\r\naccept-encoding: {coding}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (stream, head)
}

async fn check_http10(setup: &Setup, url: &str, coding: &str, response: &Message, is_cut: bool) {
    let ((mut client, head), mut origin) =
        tokio::join!(send_http10(url, coding), setup.send_half(response));
    if !is_cut {
        origin.write_data(&HALF).await.unwrap();
        origin.write_end(&[]).await.unwrap();
    }
    drop(origin);
    let mut body = Vec::new();
    let error = client.read_to_end(&mut body).await.err().map(|error| error.kind());
    if let Some(length) = response.find_header("content-length") {
        assert!(head.contains(&format!("content-length: {length}\r\n")), "{url}: {head}");
        assert_eq!(body != response.body, is_cut, "{url}: {head}");
        return;
    }
    // These are the only ends after which nginx caches nothing.
    let want =
        if url.starts_with("https") { ErrorKind::InvalidData } else { ErrorKind::ConnectionReset };
    assert_eq!(error, is_cut.then_some(want), "{url}: {head}");
}

#[tokio::test]
async fn http10_clients_can_tell_a_cut_from_the_end() {
    let setup = Setup::start().await;
    for url in [setup.list_urls(false), setup.list_urls(true)].concat() {
        for (coding, response) in list_cases() {
            for is_cut in [false, true] {
                check_http10(&setup, url, coding, &response, is_cut).await;
            }
        }
    }
}

#[tokio::test]
async fn a_killed_node_resets_its_http10_clients() {
    let mut setup = Setup::start().await;
    let (coding, response) = &list_cases()[0];
    let mut open = Vec::new();
    for url in setup.list_urls(false) {
        open.push(tokio::join!(send_http10(url, coding), setup.send_half(response)));
    }
    setup.front.process.signal(Signal::KILL);
    setup.edge.process().signal(Signal::KILL);
    for ((mut client, _), _origin) in open {
        let error = client.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
}

#[tokio::test]
async fn later_versions_report_a_cut() {
    let setup = Setup::start().await;
    for protocol in [Protocol::First, Protocol::H2, Protocol::H3] {
        for url in setup.list_urls(protocol.has_tls()) {
            for (coding, response) in list_cases() {
                let request = Message::new(&format!("GET /{}", rand::random::<u64>()));
                let exchange =
                    Exchange::forward(request.header("accept-encoding", coding), response);
                let mut client = Client::new(protocol, url);
                let mut received = Received::default();
                let cutting = async { drop(setup.send_half(&exchange.response).await) };
                let (result, ()) =
                    tokio::join!(client.run_exchange(&exchange, &mut received), cutting);
                // The cut may reach the edge before it has sent the head.
                let is_refused = received.response.is_some_and(|head| head.start == "502");
                assert!(result.is_err() || is_refused, "{protocol:?} at {url}: {exchange:?}");
            }
        }
    }
}
