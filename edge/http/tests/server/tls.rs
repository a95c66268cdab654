//! TLS at a listener over real sockets.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_config::network::ProxyProtocol;
use meridian_control_node::server_tls::Tls;
use meridian_control_node::stream::Stream;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::config::{api_server_config, node_client_config};
use meridian_control_tls::roots::from_pem;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, serve};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Longer than any step takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

const HOUR: Duration = Duration::from_secs(3_600);
const MINUTE: Duration = Duration::from_secs(60);

/// Tells clients what it knows about them.
#[derive(Debug, Clone)]
struct Service;

impl HttpService for Service {
    type Body = Full<Bytes>;

    async fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Full<Bytes>> {
        let version = request.version();
        let text = match connection.handshake() {
            None => format!("{version:?} from {} in clear text", connection.client_ip()),
            Some(handshake) => {
                let (name, peer) = (handshake.server_name.as_deref(), &handshake.peer_names);
                format!("{version:?} from {} to {name:?} by {peer:?}", connection.client_ip())
            }
        };
        Response::new(Full::from(text))
    }

    fn find_proxy_protocol(&self, _peer: IpAddr) -> ProxyProtocol {
        ProxyProtocol::Optional
    }
}

/// Issued a minute ago.
fn certificate(authority: &Authority, name: &str, lifetime: Duration) -> Certificate {
    let made = authority.issue(&[name], lifetime, sys::wall() - MINUTE).unwrap();
    Certificate::from_pem(made.chain.as_bytes(), made.key.as_bytes()).unwrap()
}

struct Running {
    address: SocketAddr,
    authority: Authority,
    _serving: JoinSet<()>,
}

impl Running {
    /// A listener that has a certificate for `control-1`, unless `tls` takes it away.
    async fn start(tls: impl FnOnce(Tls) -> Option<Tls>) -> Self {
        let authority = Authority::new("ours", Scope::Everything, sys::wall()).unwrap();
        let roots = from_pem(authority.certificate.as_bytes()).unwrap();
        let own = certificate(&authority, "control-1", HOUR);
        let config = Arc::new(api_server_config(&own, roots).unwrap());
        let listener = sys::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let limits = ListenerConfig {
            connections: 64,
            tls: tls(Tls::new(move || Arc::clone(&config))),
            limits: Limits {
                head_size: 8 << 10,
                head_timeout: HOUR,
                idle_timeout: HOUR,
                send_timeout: HOUR,
                ..Limits::default()
            },
        };
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, limits, Service, CancellationToken::new()));
        Self { address, authority, _serving: serving }
    }

    /// A client that has a certificate of `authority`, and trusts that of the listener.
    fn client(&self, authority: &Authority, lifetime: Duration) -> ClientConfig {
        let roots = from_pem(self.authority.certificate.as_bytes()).unwrap();
        node_client_config(&certificate(authority, "fra-1", lifetime), roots).unwrap()
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn secure(&self, config: ClientConfig, name: &'static str) -> std::io::Result<Stream> {
        let (stream, name) = (Stream::from(self.connect().await), name.try_into().unwrap());
        timeout(DEADLINE, stream.connect_tls(Arc::new(config), name)).await.unwrap()
    }
}

/// The whole answer to one request.
async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<String> {
    let exchange = async {
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.map(|_length| answer)
    };
    timeout(DEADLINE, exchange).await.expect("no answer")
}

#[tokio::test]
async fn one_port_takes_clear_text_and_tls() {
    let running = Running::start(Some).await;
    let answer = ask(running.connect().await).await.unwrap();
    assert!(answer.ends_with("HTTP/1.1 from 127.0.0.1 in clear text"), "{answer}");
    let stream = running.secure(running.client(&running.authority, HOUR), "control-1").await;
    let answer = ask(stream.unwrap()).await.unwrap();
    let want = r#"HTTP/1.1 from 127.0.0.1 to Some("control-1") by ["fra-1"]"#;
    assert!(answer.ends_with(want), "{answer}");
}

#[tokio::test]
async fn certificates_that_do_not_count_end_the_handshake() {
    let running = Running::start(Some).await;
    let theirs = Authority::new("theirs", Scope::Everything, sys::wall()).unwrap();
    let rows = [
        ("a stranger", running.client(&theirs, HOUR), "control-1"),
        ("expired", running.client(&running.authority, Duration::ZERO), "control-1"),
        ("not the node that was meant", running.client(&running.authority, HOUR), "control-2"),
    ];
    for (why, config, name) in rows {
        let outcome = match running.secure(config, name).await {
            Ok(stream) => ask(stream).await, // a client learns of a refusal when it reads
            Err(error) => Err(error),
        };
        assert!(outcome.is_err(), "{why}: {outcome:?}");
    }
}

#[tokio::test]
async fn both_sides_agree_on_http2_in_the_handshake() {
    let running = Running::start(Some).await;
    let mut config = running.client(&running.authority, HOUR);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TokioIo::new(running.secure(config, "control-1").await.unwrap());
    let client = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await;
    let (mut client, connection) = client.unwrap();
    let mut driving = JoinSet::new();
    driving.spawn(async move { drop(connection.await) });
    let request = Request::get("https://control-1/").body(Full::<Bytes>::default()).unwrap();
    let answer = timeout(DEADLINE, client.send_request(request)).await.unwrap().unwrap();
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    assert!(body.starts_with(b"HTTP/2.0 from 127.0.0.1 to"), "{body:?}");
}

#[tokio::test]
async fn the_header_of_a_proxy_comes_before_the_handshake() {
    let running = Running::start(Some).await;
    let mut stream = running.connect().await;
    stream.write_all(b"PROXY TCP4 192.0.2.7 127.0.0.1 12345 80\r\n").await.unwrap();
    let config = Arc::new(running.client(&running.authority, HOUR));
    let stream = Stream::from(stream).connect_tls(config, "control-1".try_into().unwrap()).await;
    let answer = ask(stream.unwrap()).await.unwrap();
    assert!(answer.contains("from 192.0.2.7 to"), "{answer}");
}

#[tokio::test]
async fn slow_handshakes_make_room_for_others() {
    let running = Running::start(|mut tls| {
        tls.max_handshakes = 2;
        Some(tls)
    })
    .await;
    let mut slow = [running.connect().await, running.connect().await];
    for client in &mut slow {
        client.write_all(&[0x16, 3, 1]).await.unwrap();
    }
    let stream = running.secure(running.client(&running.authority, HOUR), "control-1").await;
    ask(stream.unwrap()).await.unwrap();
}

#[tokio::test]
async fn ends_handshakes_that_take_too_long() {
    let limit = Duration::from_millis(50);
    let running = Running::start(|mut tls| {
        tls.handshake_timeout = limit;
        Some(tls)
    })
    .await;
    let mut slow = running.connect().await;
    slow.write_all(&[0x16, 3, 1]).await.unwrap();
    let end = timeout(DEADLINE, slow.read(&mut [0])).await.expect("the connection stays open");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn a_listener_without_tls_answers_handshakes_in_clear_text() {
    let running = Running::start(|_tls| None).await;
    let mut client = running.connect().await;
    client.write_all(&[0x16, 3, 1, 0, 1, 1]).await.unwrap();
    let mut answer = String::new();
    timeout(DEADLINE, client.read_to_string(&mut answer)).await.expect("no answer").unwrap();
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
}
