//! What a console costs in front of a hundred busy edges: some bytes for each browser, and nothing for the edges.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::{Request, StatusCode};
use meridian_config::control::consistency::Consistency;
use meridian_console::load_tests::LoadCommand;
use meridian_console::{Settings, bind};
use meridian_control_node::response::{ApiResponse, Body, json};
use meridian_control_node::sys::{self, TcpStream};
use meridian_control_wire::cursor::Position;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::{ListenerConfig, serve};
use meridian_report::cluster::{Cluster, Node, Role};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const EDGES: u64 = 100;
const KEY: &str = "0123456789abcdef";

/// The events `second` that are measured: their number decides, not the time that they take.
const SECONDS: usize = 4;

/// Time limit for each of them, on a busy machine.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// A control replica that hears all edges. Each time it is asked, they have had many requests, and one of them has
/// changed its state: so each second tells the whole cluster again.
#[derive(Clone)]
struct Replica {
    asked: Arc<AtomicU64>,
    /// The admin listener of all edges.
    edges: String,
}

/// The admin listener of all edges. Counts who asks.
#[derive(Clone, Default)]
struct Edges(Arc<AtomicU64>);

impl Replica {
    fn status() -> Value {
        let (counts, position) = (json!({"total": EDGES, "healthy": EDGES}), Position::from_seq(1));
        json!({
            "name": "control-1", "region": "fra", "version": "0.8.0", "role": "leader", "term": 1,
            "leader": "control-1", "consistency": Consistency::default(), "uptime_ms": 1, "peers": [],
            "positions": {"agreed": 1, "applied": 1}, "edges": counts,
            "regions": {"total": EDGES, "active": EDGES, "degraded": 0, "down": 0, "drained": 0},
            "journal": {"sound": true, "incarnation": 1, "last": position, "low_water": position},
            "store": {"sound": true, "position": 1},
        })
    }

    fn edge(&self, number: u64, asked: u64) -> Value {
        let name = format!("r{number:03}-1");
        let total = 10_000_000 + 100_000 * asked;
        let intent = if asked % EDGES == number { "drained" } else { "active" };
        json!({
            "id": name, "name": name, "region": format!("r{number:03}"), "city": "Frankfurt am Main",
            "location": [-50.03, -108.57], "url": "http://198.51.100.100:50000", "admin": self.edges,
            "state": "healthy", "heard_ms_ago": 40, "intent": intent, "active_requests": 1_000,
            "requests_total": total, "hits_total": total, "stale_total": total, "errors_total": total,
            "attempts_total": total, "breakers_open": 0, "breakers_half_open": 0,
            "store_bytes": 1_u64 << 40, "store_entries": 1_000_000,
        })
    }
}

impl HttpService for Replica {
    type Body = Body;

    fn call(
        self,
        request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> impl Future<Output = ApiResponse> + Send + 'static {
        ready(match request.uri().path() {
            "/v1/status" => json(StatusCode::OK, &Self::status()),
            "/v1/edges" => {
                let asked = self.asked.fetch_add(1, Ordering::Relaxed);
                let edges: Vec<Value> = (0..EDGES).map(|n| self.edge(n, asked)).collect();
                json(StatusCode::OK, &json!({ "edges": edges }))
            }
            "/v1/regions" => json(StatusCode::OK, &json!({ "regions": [] })),
            _ => json(StatusCode::NOT_FOUND, &Value::Null),
        })
    }
}

impl HttpService for Edges {
    type Body = Body;

    fn call(
        self,
        _request: Request<ClientBody>,
        _connection: Arc<Connection>,
    ) -> impl Future<Output = ApiResponse> + Send + 'static {
        self.0.fetch_add(1, Ordering::Relaxed);
        ready(json(StatusCode::NOT_FOUND, &Value::Null))
    }
}

fn limits() -> ListenerConfig {
    ListenerConfig {
        connections: 64,
        tls: None,
        limits: Limits {
            head_size: 1 << 16,
            streams: 10,
            head_timeout: CLIENT_TIMEOUT,
            idle_timeout: CLIENT_TIMEOUT,
            send_timeout: CLIENT_TIMEOUT,
            ..Limits::default()
        },
    }
}

fn settings(replica: SocketAddr) -> Settings {
    let url = format!("http://{replica}");
    let node = Node::new("control-1", Role::Control, None, &url);
    let cluster = Cluster { nodes: vec![node], ..Cluster::default() };
    Settings {
        listen: ([127, 0, 0, 1], 0).into(),
        hosts: Vec::new(),
        key: KEY.to_owned(),
        describe: Arc::new(move || Some(cluster.clone())),
        web_dir: None,
        describe_at: Arc::new(|_folder| None),
        recovery_file: None,
        load: LoadCommand::default(),
    }
}

/// The bytes from one second to the next, with all that is told between them; `None`: not enough was read. Counted is
/// from when all edges are known.
fn of_a_second(read: &str) -> Option<usize> {
    let rest = &read[read.find("\"r099-1\":{\"requests\"")?..];
    let seconds: Vec<usize> = rest.match_indices("event: second\n").map(|(at, _)| at).collect();
    Some((seconds.get(SECONDS)? - seconds[0]) / SECONDS)
}

/// Follows the stream like a browser, and returns the bytes of a second.
async fn follow(console: SocketAddr) -> usize {
    let mut stream = TcpStream::connect(console).await.unwrap();
    let head =
        format!("GET /v1/live HTTP/1.1\r\nHost: {console}\r\nAuthorization: Bearer {KEY}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let (mut read, mut buffer) = (String::new(), vec![0; 1 << 16]);
    loop {
        let more =
            timeout(CLIENT_TIMEOUT, stream.read(&mut buffer)).await.expect("one each second");
        let more = more.unwrap();
        assert!(more > 0, "the stream has ended: {read}");
        read += &String::from_utf8_lossy(&buffer[..more]);
        if let Some(bytes) = of_a_second(&read) {
            return bytes;
        }
        assert!(read.matches("event: second\n").count() < 120, "the edges never appear");
    }
}

#[tokio::test]
async fn a_stream_of_a_hundred_edges_is_small_and_free_for_them() {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let [replicas, admins] = [sys::listen(any).await.unwrap(), sys::listen(any).await.unwrap()];
    let edges = Edges::default();
    let replica = Replica {
        asked: Arc::default(),
        edges: format!("http://{}", admins.local_addr().unwrap()),
    };
    let console = bind(settings(replicas.local_addr().unwrap())).await.unwrap();
    let (address, stop) = (console.address(), CancellationToken::new());
    let serving = async {
        tokio::join!(
            serve(replicas, limits(), replica, stop.clone()),
            serve(admins, limits(), edges.clone(), stop.clone()),
            console.serve(stop.clone()),
        )
    };
    let bytes = tokio::select! {
        _ = serving => panic!("the servers have ended"),
        bytes = follow(address) => bytes,
    };
    println!("{bytes} bytes each second");
    assert!((10_000..100_000).contains(&bytes), "{bytes} bytes each second");
    assert_eq!(edges.0.load(Ordering::Relaxed), 0, "edges are asked nothing");
}
