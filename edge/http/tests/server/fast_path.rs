//! Plain requests at a public listener, which hyper does not serve.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http::{Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use meridian_control_node::sys;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longer than any step takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3_600);

type Reply = Response<BoxBody<Bytes, !>>;
/// A request, and the way to answer it.
type Call = (Request<ClientBody>, oneshot::Sender<Reply>);

/// Lets the test answer each request.
#[derive(Debug, Clone)]
struct Service(mpsc::Sender<Call>);

impl HttpService for Service {
    const IS_PUBLIC: bool = true;

    type Body = BoxBody<Bytes, !>;

    async fn call(self, request: Request<ClientBody>, _connection: Arc<Connection>) -> Reply {
        let (sender, reply) = oneshot::channel();
        self.0.send((request, sender)).await.unwrap();
        reply.await.unwrap()
    }
}

struct Server {
    address: SocketAddr,
    calls: mpsc::Receiver<Call>,
    stop: CancellationToken,
    _serving: JoinSet<()>,
}

impl Server {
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
                drain_timeout: HOUR,
                ..Limits::default()
            },
        };
        let (sender, calls) = mpsc::channel(1);
        let stop = CancellationToken::new();
        let serving = JoinSet::from_iter([serve(listener, limits, Service(sender), stop.clone())]);
        Self { address, calls, stop, _serving: serving }
    }

    async fn send(&self, request: &str) -> TcpStream {
        let mut client = TcpStream::connect(self.address).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        client
    }

    async fn receive(&mut self) -> Call {
        timeout(DEADLINE, self.calls.recv()).await.unwrap().unwrap()
    }
}

const PLAIN: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
/// Not plain, so hyper serves it.
const WITH_OPTION: &str = "GET / HTTP/1.1\r\nhost: a\r\nconnection: x-nothing\r\n\r\n";

fn build_reply(text: &'static str) -> Reply {
    Response::new(Full::from(text).boxed())
}

async fn read_until_closed(client: &mut TcpStream) -> String {
    let mut text = String::new();
    timeout(DEADLINE, client.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

/// The sorted lines of the head without the time in `Date`, and the body.
fn normalize(response: &str) -> (Vec<&str>, &str) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let mut lines: Vec<_> =
        head.lines().map(|line| if line.starts_with("date: ") { "date" } else { line }).collect();
    lines.sort_unstable();
    (lines, body)
}

#[tokio::test]
async fn writes_the_same_responses_as_hyper() {
    let mut server = Server::start(9).await;
    let build_chunked = || {
        let chunks = ["ab", "c"].map(|text| Ok(Frame::data(Bytes::from(text))));
        Response::new(StreamBody::new(stream::iter(chunks)).boxed())
    };
    let rows: [(u16, &dyn Fn() -> Reply); 5] = [
        (200, &|| build_reply("abc")),
        (200, &build_chunked),
        (404, &|| build_reply("")),
        (204, &|| build_reply("")),
        (304, &|| build_reply("")),
    ];
    for (status, build) in rows {
        let mut received = Vec::new();
        for request in [PLAIN, WITH_OPTION] {
            let mut client = server.send(request).await;
            let mut reply = build();
            *reply.status_mut() = StatusCode::from_u16(status).unwrap();
            reply.headers_mut().insert("connection", "close".parse().unwrap());
            server.receive().await.1.send(reply).unwrap();
            received.push(read_until_closed(&mut client).await);
        }
        let [plain, hyper] = <[String; 2]>::try_from(received).unwrap();
        assert_eq!(normalize(&plain), normalize(&hyper), "{status}");
    }
}

/// The other tests would also pass if hyper served every request.
#[tokio::test]
async fn serves_plain_requests_without_hyper() {
    let post = "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\nx";
    let post_with_option = post.replace("host: a", "host: a\r\nconnection: x-nothing");
    let mut server = Server::start(9).await;
    // A connection returns to the fast path after a request at hyper.
    for first in [PLAIN, WITH_OPTION] {
        for (second, is_read_by_hyper) in [(post, false), (&post_with_option, true)] {
            let mut client = server.send(first).await;
            server.receive().await.1.send(build_reply("first")).unwrap();
            let mut received = Vec::new();
            while !received.ends_with(b"first") {
                received.push(client.read_u8().await.unwrap());
            }
            client.write_all(second.as_bytes()).await.unwrap();
            let (request, reply) = server.receive().await;
            let is_hyper_body = matches!(request.body(), ClientBody::Http1(_));
            assert_eq!(is_hyper_body, is_read_by_hyper, "{first}{second}");
            reply.send(build_reply("second")).unwrap();
        }
    }
}

/// Announces five bytes, whatever it contains.
struct FiveBytes(Full<Bytes>);

impl Body for FiveBytes {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(5)
    }
}

/// The client would read the next response as the rest of this one.
#[tokio::test]
async fn closes_the_connection_after_a_body_that_is_too_short() {
    let mut server = Server::start(9).await;
    let mut client = server.send(PLAIN).await;
    let (_, reply) = server.receive().await;
    reply.send(Response::new(FiveBytes(Full::from("abc")).boxed())).unwrap();
    let received = read_until_closed(&mut client).await;
    assert!(received.contains("content-length: 5\r\n") && received.ends_with("abc"), "{received}");
}

#[tokio::test]
async fn hyper_takes_over_a_request_that_arrives_during_a_plain_one() {
    let mut server = Server::start(9).await;
    let mut client = server.send(PLAIN).await;
    let (_, first) = server.receive().await;
    let upload = "PUT / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 9000\r\n\r\n";
    client.write_all((upload.to_owned() + &"x".repeat(9_000)).as_bytes()).await.unwrap();
    first.send(build_reply("first")).unwrap();
    let (request, second) = server.receive().await;
    assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), "x".repeat(9_000));
    second.send(build_reply("second")).unwrap();
    let received = read_until_closed(&mut client).await;
    assert!(received.contains("\r\n\r\nfirstHTTP/1.1 200 ") && received.ends_with("second"));
}

#[tokio::test]
async fn cancels_the_request_of_a_client_that_disconnects() {
    let mut server = Server::start(9).await;
    let client = server.send(PLAIN).await;
    let (_, mut reply) = server.receive().await;
    drop(client);
    timeout(DEADLINE, reply.closed()).await.unwrap();
}

#[tokio::test]
async fn closes_an_idle_connection_for_a_new_one() {
    let mut server = Server::start(1).await;
    let mut idle = server.send(PLAIN).await;
    server.receive().await.1.send(build_reply("first")).unwrap();
    let _new = server.send(PLAIN).await;
    assert!(read_until_closed(&mut idle).await.ends_with("first"));
    server.receive().await;
}

#[tokio::test]
async fn a_stop_ends_a_connection_after_its_response() {
    let mut server = Server::start(9).await;
    let mut client = server.send(PLAIN).await;
    let (_, reply) = server.receive().await;
    server.stop.cancel();
    reply.send(build_reply("last")).unwrap();
    let received = read_until_closed(&mut client).await;
    assert!(received.contains("connection: close\r\n") && received.ends_with("last"), "{received}");
}
