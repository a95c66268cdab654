//! A link between two replicas that can be cut: bytes are dropped without an error. It can also
//! record what it carries.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::harness::{any_port, aside};

/// A link. While cut, it drops all bytes and connections; healing resets open connections.
pub(crate) struct Cable {
    pub(crate) address: SocketAddr,
    cut: watch::Sender<bool>,
    record: Record,
    _task: AbortOnDropHandle<()>,
}

impl Cable {
    pub(crate) async fn to(target: SocketAddr) -> Self {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let cut = watch::Sender::new(false);
        let record = Record::default();
        let watched = (cut.subscribe(), Arc::clone(&record));
        let task = aside(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(relay(stream, target, watched.clone()));
            }
        });
        Self { address, cut, record, _task: task }
    }

    pub(crate) fn set_cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }

    /// Records all bytes from now on.
    pub(crate) fn record(&self) {
        self.record.lock().unwrap().get_or_insert_default();
    }

    /// Whether `text` is in what it has carried in one piece since [`Self::record`].
    pub(crate) fn has_carried(&self, text: &str) -> bool {
        let record = self.record.lock().unwrap();
        let record = record.as_deref().expect("it records");
        record.windows(text.len()).any(|part| part == text.as_bytes())
    }

    /// Whether it has carried anything since then.
    pub(crate) fn is_used(&self) -> bool {
        self.record.lock().unwrap().as_ref().is_some_and(|record| !record.is_empty())
    }
}

/// The bytes of both directions, if they are recorded.
type Record = Arc<Mutex<Option<Vec<u8>>>>;

/// Whether the link is cut, and its record.
type Watched = (watch::Receiver<bool>, Record);

/// Forwards one connection, until either side closes it, or until the link is healed after a cut.
async fn relay(here: TcpStream, target: SocketAddr, watched: Watched) {
    let cut = watched.0.clone();
    let mut healed = cut.clone();
    let over = async {
        if healed.wait_for(|cut| *cut).await.is_ok() {
            drop(healed.wait_for(|cut| !*cut).await);
        }
    };
    let carried = async {
        if *cut.borrow() {
            std::future::pending::<()>().await;
        }
        let Ok(there) = TcpStream::connect(target).await else { return };
        let (from_here, to_here) = here.into_split();
        let (from_there, to_there) = there.into_split();
        tokio::select! {
            () = carry(from_here, to_there, watched.clone()) => {}
            () = carry(from_there, to_here, watched.clone()) => {}
        }
    };
    tokio::select! {
        () = carried => {}
        () = over => {}
    }
}

async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    watched: Watched,
) {
    let (cut, record) = watched;
    let mut bytes = vec![0; 64 << 10];
    while let Ok(taken @ 1..) = from.read(&mut bytes).await {
        if *cut.borrow() {
            std::future::pending::<()>().await;
        }
        if let Some(record) = record.lock().unwrap().as_mut() {
            record.extend_from_slice(&bytes[..taken]);
        }
        if to.write_all(&bytes[..taken]).await.is_err() {
            return;
        }
    }
}
