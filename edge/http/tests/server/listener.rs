//! The listener over real sockets: which connections are closed for others.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Empty;
use meridian_control_node::sys;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longer than any step takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

const HOUR: Duration = Duration::from_secs(3_600);

/// Size of a ping over HTTP/2.
const PING: usize = 17;

/// Answers at once, but `/held` waits until the test adds a permit.
#[derive(Debug, Clone)]
struct Service {
    released: Arc<Semaphore>,
    begun: Arc<AtomicUsize>,
}

impl HttpService for Service {
    type Body = Empty<Bytes>;

    async fn call(
        self,
        request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> Response<Empty<Bytes>> {
        self.begun.fetch_add(1, Ordering::Relaxed);
        if request.uri().path() == "/held" {
            self.released.acquire().await.unwrap().forget();
        }
        Response::new(Empty::new())
    }
}

struct Running {
    address: SocketAddr,
    service: Service,
    _serving: JoinSet<()>,
}

impl Running {
    /// A listener for this many connections, without an idle timeout.
    async fn start(connections: usize) -> Self {
        let listener = sys::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = ListenerConfig {
            connections,
            tls: None,
            limits: Limits {
                head_size: 8 << 10,
                head_timeout: HOUR,
                idle_timeout: HOUR,
                send_timeout: HOUR,
                ..Limits::default()
            },
        };
        let service = Service { released: Arc::new(Semaphore::new(0)), begun: Arc::default() };
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, limits, service.clone(), CancellationToken::new()));
        Self { address, service, _serving: serving }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// A connection that is idle after one request.
    async fn idle(&self) -> TcpStream {
        let mut client = self.connect().await;
        ask(&mut client, "/").await;
        answered(&mut client).await;
        client
    }
}

async fn ask(client: &mut TcpStream, path: &str) {
    let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
}

async fn answered(client: &mut TcpStream) {
    let mut head = Vec::new();
    let reading = async {
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
    };
    timeout(DEADLINE, reading).await.expect("no answer");
    assert!(head.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&head));
}

#[tokio::test]
async fn closes_the_longest_idle_connection() {
    let running = Running::start(4).await;
    let mut idle = Vec::new();
    for _ in 0..4 {
        idle.push(running.idle().await);
    }
    running.idle().await;
    let end = timeout(DEADLINE, idle[0].read(&mut [0])).await.unwrap();
    assert_eq!(end.unwrap(), 0);
    ask(&mut idle[3], "/").await;
    answered(&mut idle[3]).await;
}

#[tokio::test]
async fn never_closes_a_busy_connection() {
    let running = Running::start(2).await;
    let mut busy = running.connect().await;
    ask(&mut busy, "/held").await;
    for _ in 0..3 {
        running.idle().await;
    }
    let mut other = running.connect().await;
    ask(&mut other, "/held").await;
    let mut waiting = running.connect().await;
    ask(&mut waiting, "/").await;
    running.service.released.add_permits(2);
    for client in [&mut busy, &mut other, &mut waiting] {
        answered(client).await;
    }
    assert_eq!(running.service.begun.load(Ordering::Relaxed), 6);
}

#[tokio::test]
async fn closes_silent_clients() {
    let running = Running::start(2).await;
    let _silent = [running.connect().await, running.connect().await];
    running.idle().await;
}

#[tokio::test]
async fn slows_down_http2_clients_that_only_ping() {
    let running = Running::start(2).await;
    let mut client = running.connect().await;
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let (mut answers, mut pings) = client.into_split();
    let mut pinging = JoinSet::new();
    pinging.spawn(async move {
        let many = b"\0\0\x08\x06\0\0\0\0\0gRPCping".repeat(1_000);
        while pings.write_all(&many).await.is_ok() {}
    });
    let mut some = vec![0; PING * 900];
    timeout(DEADLINE, answers.read_exact(&mut some)).await.unwrap().unwrap();
    // The answers to 10,000 pings would take a minute and a half; without a limit, milliseconds.
    let mut many = vec![0; PING * 10_000];
    let answered = timeout(Duration::from_secs(1), answers.read_exact(&mut many)).await;
    assert!(answered.is_err(), "within a second: {answered:?}");
}

#[tokio::test]
async fn closes_http2_connections_without_requests() {
    let running = Running::start(1).await;
    let mut silent = running.connect().await;
    silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    running.idle().await;
}
