//! A relay before any server that keeps a copy of all bytes, as who listens on the way between two nodes would.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The first byte of a TLS handshake (RFC 8446 §5.1); requests begin with a letter.
const HANDSHAKE: u8 = 22;

/// A relay on a free local port that records all bytes; it stops when dropped.
#[derive(Debug)]
pub struct Capture {
    address: SocketAddr,
    seen: Arc<Mutex<CapturedTraffic>>,
    _serving: JoinSet<()>,
}

/// The bytes that have passed through the relay.
#[derive(Debug, Default, Clone)]
pub struct CapturedTraffic {
    ways: Vec<Way>,
}

#[derive(Debug, Default, Clone)]
struct Way {
    bytes: Vec<u8>,
    /// From the client.
    asks: bool,
}

impl CapturedTraffic {
    /// Whether any connection carried this text, in either direction.
    pub fn contains(&self, text: &str) -> bool {
        let has = |way: &Way| way.bytes.windows(text.len()).any(|part| part == text.as_bytes());
        self.ways.iter().any(has)
    }

    /// The number of TLS connections, and the number of other connections.
    pub fn connections(&self) -> [usize; 2] {
        let firsts = self.ways.iter().filter(|way| way.asks).filter_map(|way| way.bytes.first());
        let (secured, others): (Vec<u8>, Vec<u8>) = firsts.partition(|first| **first == HANDSHAKE);
        [secured.len(), others.len()]
    }
}

impl Capture {
    /// Starts a relay in front of the server at `target`, which may start later.
    pub async fn in_front_of(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let seen = Arc::<Mutex<CapturedTraffic>>::default();
        let log = Arc::clone(&seen);
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            let mut open = JoinSet::new();
            loop {
                let Ok((near, _)) = listener.accept().await else { continue };
                open.spawn(relay(near, target, Arc::clone(&log)));
                while open.try_join_next().is_some() {}
            }
        });
        Self { address, seen, _serving: serving }
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The traffic captured so far.
    pub fn captured(&self) -> CapturedTraffic {
        self.seen.lock().unwrap().clone()
    }
}

async fn relay(near: TcpStream, target: SocketAddr, log: Arc<Mutex<CapturedTraffic>>) {
    let Ok(far) = TcpStream::connect(target).await else { return };
    for stream in [&near, &far] {
        stream.set_nodelay(true).unwrap();
    }
    let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
    // Either side may break a connection on purpose.
    drop(tokio::join!(copy(from_near, to_far, &log, true), copy(from_far, to_near, &log, false)));
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    log: &Mutex<CapturedTraffic>,
    asks: bool,
) -> io::Result<()> {
    let number = {
        let mut seen = log.lock().unwrap();
        seen.ways.push(Way { bytes: Vec::new(), asks });
        seen.ways.len() - 1
    };
    let mut part = vec![0; 16 << 10];
    while let length @ 1.. = from.read(&mut part).await? {
        let part = part.get(..length).unwrap();
        log.lock().unwrap().ways.get_mut(number).unwrap().bytes.extend_from_slice(part);
        to.write_all(part).await?;
    }
    to.shutdown().await
}
