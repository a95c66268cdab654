//! Front doors restart under load, while another process holds their listeners.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use meridian_config::control::Front;
use meridian_control_node::error::NodeError;
use meridian_edge_front as front;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{Door, FakeEdge, Replica, aside, ask, eventually, ms};

/// Restarts of each of two front doors under load.
const ROUNDS: usize = 5;

/// A holder of listeners, and a replica with an edge.
struct Stage {
    replica: Replica,
    _edge: FakeEdge,
    folder: TempDir,
    holder: AbortOnDropHandle<()>,
}

impl Stage {
    async fn set() -> Self {
        let replica = Replica::start_with(|_| ()).await;
        let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("holder");
        let holder = aside(async move { front::hold_sockets(&socket).await.unwrap() });
        let socket = folder.path().join("holder");
        eventually("the holder is there", async || UnixStream::connect(&socket).await.ok()).await;
        Self { replica, _edge: edge, folder, holder }
    }

    fn held(&self, config: &mut Front) {
        config.holder = Some(self.folder.path().join("holder"));
        config.limits.lame_duck = ms(5_000); // no client stays that long: each is told to leave
    }

    async fn door(&self) -> Door {
        let replicas = [("control-1", self.replica.address)];
        let door = Door::start(&replicas, |config| self.held(config)).await;
        door.until_ready().await;
        door
    }
}

/// Sends a request over an open connection. Returns the response head, or nothing.
async fn once(stream: &mut TcpStream) -> Option<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.ok()?;
    let mut got = Vec::new();
    while !got.ends_with(b"\r\n\r\n") {
        got.push(stream.read_u8().await.ok()?);
    }
    let head = String::from_utf8(got).unwrap().to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(0, |length| length.parse().unwrap());
    stream.read_exact(&mut vec![0; length]).await.ok()?;
    Some(head)
}

/// A client that keeps its connection until the server closes it, and counts redirects. Fails at
/// any other response, or without one.
async fn client(address: SocketAddr, answered: Arc<AtomicU32>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        for _ in 0..20 {
            let head = once(&mut stream).await.expect("an answer");
            assert!(head.starts_with("http/1.1 307 "), "{head}");
            answered.fetch_add(1, Ordering::Relaxed);
            if head.contains("connection: close") {
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_doors_restart_without_client_errors() {
    let stage = Stage::set().await;
    let (mut one, mut other) = (stage.door().await, stage.door().await);
    let (answered, stop) = (Arc::new(AtomicU32::new(0)), CancellationToken::new());
    let mut clients = JoinSet::new();
    for _ in 0..8 {
        clients.spawn(client(one.address, Arc::clone(&answered), stop.clone()));
    }
    for _ in 0..ROUNDS {
        for door in [&mut one, &mut other] {
            let before = answered.load(Ordering::Relaxed);
            let next = stage.door().await;
            std::mem::replace(door, next).stop().await;
            let more = async || (answered.load(Ordering::Relaxed) > before + 100).then_some(());
            eventually("clients go on", more).await;
        }
    }
    stop.cancel();
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
}

#[tokio::test]
async fn clients_wait_for_the_next_front_door() {
    let stage = Stage::set().await;
    let door = stage.door().await;
    let address = door.address;
    door.stop().await;
    let mut waiting = TcpStream::connect(address).await.unwrap();
    let (answer, next) = tokio::join!(once(&mut waiting), stage.door());
    assert!(answer.unwrap().starts_with("http/1.1 307 "));
    drop(waiting);

    // Without a holder, the port closes with its front door.
    let replicas = [("control-1", stage.replica.address)];
    let alone = Door::start(&replicas, |_| ()).await;
    let address = alone.address;
    alone.stop().await;
    assert!(TcpStream::connect(address).await.is_err());
    next.stop().await;
}

#[tokio::test]
async fn a_stopping_front_door_answers_open_connections_once_more() {
    let stage = Stage::set().await;
    let door = stage.door().await;
    let mut kept = TcpStream::connect(door.address).await.unwrap();
    assert!(!once(&mut kept).await.unwrap().contains("connection: close"));
    let admin = door.admin;
    let (stopped, last) = tokio::join!(door.stop(), async {
        let closed = async || ask(admin, "GET", "/healthz").try_send().await.is_none();
        eventually("it has been told to stop", async || closed().await.then_some(())).await;
        once(&mut kept).await
    });
    assert!(last.unwrap().contains("connection: close"), "it ended after {stopped:?}");
    assert_eq!(kept.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_front_door_stops_with_its_holder() {
    let stage = Stage::set().await;
    let mut config = Door::config(&[("control-1", stage.replica.address)]);
    stage.held(&mut config);
    let bound = front::bind(config.clone()).await.unwrap();
    let running = bound.serve(CancellationToken::new());
    drop(stage.holder);
    assert!(matches!(running.await, Err(NodeError::HolderExited)));
    let error = front::bind(config).await.unwrap_err();
    assert!(error.to_string().contains("meridian hold"), "{error}");
}
