//! Forwards misrouted datagrams to the core that owns their connection.
//!
//! The kernel distributes datagrams among the cores by their addresses. When the address or port of
//! a client changes, its datagrams reach a core that does not know its connection. So connection
//! IDs begin with the core that issued them, and the core that receives such a datagram forwards
//! it.
//!
//! # Invariants
//! - A core alternates between its own socket and its queue, so neither can starve the other.
//! - At most [`MAX_QUEUED`] datagrams are queued for a core. More are dropped, as in any full
//!   network queue.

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

use crate::http3::shared::Http3Shared;

/// Length of connection IDs.
const ID_LEN: usize = 8;
/// Max queued datagrams per core.
const MAX_QUEUED: usize = 1_024;
/// Set in the first byte of packets of a handshake (RFC 9000 §17.2).
const LONG_HEADER: u8 = 0x80;

/// A datagram that belongs to another core.
type MisroutedDatagram = (Vec<u8>, RecvMeta);

/// One queue of misrouted datagrams for each core.
pub struct MisroutedQueues {
    senders: Vec<mpsc::Sender<MisroutedDatagram>>,
    receivers: Vec<Mutex<mpsc::Receiver<MisroutedDatagram>>>,
}

impl MisroutedQueues {
    /// At most 256 of the `cores` can serve HTTP/3.
    pub fn new(cores: usize) -> Arc<Self> {
        let (senders, receivers) = (0..cores).map(|_| mpsc::channel(MAX_QUEUED)).unzip();
        Arc::new(Self { senders, receivers: Vec::into_iter(receivers).map(Mutex::new).collect() })
    }
}

impl fmt::Debug for MisroutedQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Strays between {} cores", self.senders.len())
    }
}

/// Generates connection IDs from the core number, a tag of this endpoint, and 40 random bits.
#[derive(Clone, Copy)]
pub(super) struct CoreIdGenerator([u8; 3]);

impl CoreIdGenerator {
    pub(super) fn new(core: u8) -> Self {
        Self([core, rand::random(), rand::random()])
    }
}

impl ConnectionIdGenerator for CoreIdGenerator {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id: [u8; ID_LEN] = rand::random();
        id[..3].copy_from_slice(&self.0);
        ConnectionId::new(&id)
    }

    /// Decides whether an unknown ID gets a stateless reset. An ID issued by this endpoint does
    /// not: after a migration, a late packet has a retired ID, and the reset would make ngtcp2
    /// clients close a live connection.
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        if id.starts_with(&self.0) { Err(InvalidCid) } else { Ok(()) }
    }

    fn cid_len(&self) -> usize {
        ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// The socket of one core.
pub(super) struct CoreSocket {
    pub(super) socket: Arc<dyn AsyncUdpSocket>,
    pub(super) core: u8,
    pub(super) misrouted: Arc<MisroutedQueues>,
    pub(super) http3: Arc<Http3Shared>,
    /// Whether the next poll tries the queue before the socket.
    pub(super) misrouted_first: AtomicBool,
}

impl fmt::Debug for CoreSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the socket of core {}", self.core)
    }
}

impl CoreSocket {
    /// The queue of the core that owns this datagram, unless that is this core. Addresses change
    /// only after the handshake (RFC 9000 §9), so only short-header packets matter, whose ID starts
    /// at the second byte (§17.3).
    fn owner_queue(&self, datagram: &[u8]) -> Option<&mpsc::Sender<MisroutedDatagram>> {
        match datagram {
            [first, core, ..] if first & LONG_HEADER == 0 && *core != self.core => {
                self.misrouted.senders.get(usize::from(*core))
            }
            _ => None,
        }
    }

    /// Forwards the datagrams that belong to other cores. The kernel may have coalesced datagrams
    /// of equal length; the remaining ones are compacted.
    fn forward_misrouted(&self, buffer: &mut [u8], meta: &mut RecvMeta) {
        let mut retained = 0;
        for start in (0..meta.len).step_by(meta.stride.max(1)) {
            let end = meta.len.min(start + meta.stride);
            let datagram = buffer.get(start..end).unwrap_or_default();
            if let Some(owner) = self.owner_queue(datagram) {
                let meta = RecvMeta { len: datagram.len(), stride: datagram.len(), ..*meta };
                self.record_forward(owner.try_send((datagram.to_vec(), meta)).is_ok());
            } else {
                buffer.copy_within(start..end, retained);
                retained += end - start;
            }
        }
        meta.len = retained;
    }

    fn record_forward(&self, is_queued: bool) {
        let count = if is_queued { &self.http3.handed_over } else { &self.http3.dropped };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Receives the datagrams that other cores have forwarded.
    fn poll_misrouted(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(misrouted) = self.misrouted.receivers.get(usize::from(self.core)) else {
            return Poll::Pending;
        };
        let mut misrouted = misrouted.lock();
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let Poll::Ready(Some((datagram, source_meta))) = misrouted.poll_recv(context) else {
                break;
            };
            *meta = source_meta;
            match buffer.get_mut(..datagram.len()) {
                Some(slot) => slot.copy_from_slice(&datagram),
                None => meta.len = 0, // unreachable: all cores have buffers of the same size
            }
            count += 1;
        }
        if count > 0 { Poll::Ready(Ok(count)) } else { Poll::Pending }
    }

    fn poll_socket(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.socket.poll_recv(context, buffers, metas);
        if let Poll::Ready(Ok(received)) = received {
            for (buffer, meta) in buffers.iter_mut().zip(metas).take(received) {
                self.forward_misrouted(buffer, meta);
            }
        }
        received
    }
}

impl AsyncUdpSocket for CoreSocket {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.misrouted_first.fetch_xor(true, Ordering::Relaxed) {
            let received = self.poll_misrouted(context, buffers, metas);
            if received.is_ready() { received } else { self.poll_socket(context, buffers, metas) }
        } else {
            let received = self.poll_socket(context, buffers, metas);
            if received.is_ready() {
                received
            } else {
                self.poll_misrouted(context, buffers, metas)
            }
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
        let mut own = CoreIdGenerator::new(0);
        let retired = own.generate_cid();
        assert!(own.validate(&retired).is_err());
        // Two tags are equal once in 65,536 starts.
        assert!((0..4).any(|_| own.validate(&CoreIdGenerator::new(0).generate_cid()).is_ok()));
    }
}
