//! Brings datagrams to the core of their connection.
//!
//! The kernel distributes datagrams among the cores by their addresses. When the address or port of a client
//! changes, its datagrams reach a core that does not know its connection. So connection IDs begin with the core
//! that has made them, and the core that gets such a datagram hands it over.
//!
//! # Invariants
//! - A core takes turns between its own socket and the other cores, so neither can keep it from the other.
//! - At most [`WAITING`] datagrams wait for a core. More are lost, as in any full queue of a network.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, ConnectionId, ConnectionIdGenerator, UdpPoller};
use quinn_proto::InvalidCid;
use tokio::sync::mpsc;

use crate::http3::offer::Http3;

/// Length of connection IDs.
const ID: usize = 8;
/// Datagrams that wait for a core.
const WAITING: usize = 1_024;
/// Set in the first byte of packets of a handshake (RFC 9000 §17.2).
const LONG_HEADER: u8 = 0x80;

/// A datagram of another core.
type Stray = (Vec<u8>, RecvMeta);

/// The ways from each core to all others.
pub struct Strays {
    to: Vec<mpsc::Sender<Stray>>,
    from: Vec<Mutex<mpsc::Receiver<Stray>>>,
}

impl Strays {
    /// Between so many cores; at most 256 of them can serve HTTP/3.
    pub fn between(cores: usize) -> Arc<Self> {
        let (to, from) = (0..cores).map(|_| mpsc::channel(WAITING)).unzip();
        Arc::new(Self { to, from: Vec::into_iter(from).map(Mutex::new).collect() })
    }
}

impl fmt::Debug for Strays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Strays between {} cores", self.to.len())
    }
}

/// Makes connection IDs of the core, a tag of this endpoint, and 40 random bits.
#[derive(Clone, Copy)]
pub(super) struct OwnIds([u8; 3]);

impl OwnIds {
    pub(super) fn new(core: u8) -> Self {
        Self([core, rand::random(), rand::random()])
    }
}

impl ConnectionIdGenerator for OwnIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id: [u8; ID] = rand::random();
        id[..3].copy_from_slice(&self.0);
        ConnectionId::new(&id)
    }

    /// Decides whether an unknown ID gets a stateless reset. One of this endpoint does not: after a migration, a late
    /// packet has a retired ID, and its reset would end a live connection of ngtcp2.
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        if id.starts_with(&self.0) { Err(InvalidCid) } else { Ok(()) }
    }

    fn cid_len(&self) -> usize {
        ID
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The socket of one core.
pub(super) struct CoreSocket {
    pub(super) socket: Arc<dyn AsyncUdpSocket>,
    pub(super) core: u8,
    pub(super) strays: Arc<Strays>,
    pub(super) http3: Arc<Http3>,
    /// Whether it is the turn of the other cores.
    pub(super) turn: AtomicBool,
}

impl fmt::Debug for CoreSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the socket of core {}", self.core)
    }
}

impl CoreSocket {
    /// The way to the core of this datagram, if it is another one. Addresses change only after the handshake (RFC
    /// 9000 §9), when a packet is one byte, the ID, and the rest (§17.3).
    fn owner(&self, datagram: &[u8]) -> Option<&mpsc::Sender<Stray>> {
        match datagram {
            [first, core, ..] if first & LONG_HEADER == 0 && *core != self.core => {
                self.strays.to.get(usize::from(*core))
            }
            _ => None,
        }
    }

    /// Hands over what belongs to other cores. The kernel may have joined datagrams of one length; the rest of them
    /// moves together.
    fn sort(&self, buffer: &mut [u8], meta: &mut RecvMeta) {
        let mut kept = 0;
        for start in (0..meta.len).step_by(meta.stride.max(1)) {
            let end = meta.len.min(start + meta.stride);
            let datagram = buffer.get(start..end).unwrap_or_default();
            if let Some(owner) = self.owner(datagram) {
                let meta = RecvMeta { len: datagram.len(), stride: datagram.len(), ..*meta };
                self.count(owner.try_send((datagram.to_vec(), meta)).is_ok());
            } else {
                buffer.copy_within(start..end, kept);
                kept += end - start;
            }
        }
        meta.len = kept;
    }

    fn count(&self, arrived: bool) {
        let count = if arrived { &self.http3.handed_over } else { &self.http3.dropped };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes what the other cores have handed over.
    fn poll_strays(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(strays) = self.strays.from.get(usize::from(self.core)) else {
            return Poll::Pending;
        };
        let mut strays = strays.lock();
        let mut took = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let Poll::Ready(Some((datagram, of))) = strays.poll_recv(context) else { break };
            *meta = of;
            match buffer.get_mut(..datagram.len()) {
                Some(room) => room.copy_from_slice(&datagram),
                None => meta.len = 0, // all cores have the same room
            }
            took += 1;
        }
        if took > 0 { Poll::Ready(Ok(took)) } else { Poll::Pending }
    }

    fn poll_own(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let came = self.socket.poll_recv(context, buffers, metas);
        if let Poll::Ready(Ok(came)) = came {
            for (buffer, meta) in buffers.iter_mut().zip(metas).take(came) {
                self.sort(buffer, meta);
            }
        }
        came
    }
}

impl AsyncUdpSocket for CoreSocket {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.turn.fetch_xor(true, Ordering::Relaxed) {
            let came = self.poll_strays(context, buffers, metas);
            if came.is_ready() { came } else { self.poll_own(context, buffers, metas) }
        } else {
            let came = self.poll_own(context, buffers, metas);
            if came.is_ready() { came } else { self.poll_strays(context, buffers, metas) }
        }
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_of_an_earlier_process_get_a_stateless_reset() {
        let mut own = OwnIds::new(0);
        let retired = own.generate_cid();
        assert!(own.validate(&retired).is_err());
        // Two tags are equal once in 65,536 starts.
        assert!((0..4).any(|_| own.validate(&OwnIds::new(0).generate_cid()).is_ok()));
    }
}
