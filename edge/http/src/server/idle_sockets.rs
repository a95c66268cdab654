//! Parks idle client sockets outside the runtime, which would need 256 bytes and a future for each.
//!
//! They are registered with a separate poller, and the runtime watches only that poller.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsRawFd as _;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;

/// Max events per poll.
const MAX_EVENTS: usize = 64;

/// Parked sockets, each with associated data `T`.
pub(super) struct IdleSockets<T> {
    poller: AsyncFd<Poll>,
    sockets: Slab<(std::net::TcpStream, T)>,
    /// Sockets that were woken and removed from the poller.
    woken: VecDeque<(std::net::TcpStream, T)>,
}

impl<T> IdleSockets<T> {
    pub(super) fn new() -> io::Result<Self> {
        #[expect(deprecated, reason = "what replaces it is unsafe; the poller owns its descriptor")]
        let poller = AsyncFd::with_interest(Poll::new()?, tokio::io::Interest::READABLE)?;
        Ok(Self { poller, sockets: Slab::new(), woken: VecDeque::new() })
    }

    /// # Errors
    /// If the system cannot watch another socket. This one is closed then.
    pub(super) fn add(&mut self, stream: TcpStream, data: T) -> io::Result<()> {
        let stream = stream.into_std()?;
        let entry = self.sockets.vacant_entry();
        let registry = self.poller.get_ref().registry();
        let token = Token(entry.key());
        registry.register(&mut SourceFd(&stream.as_raw_fd()), token, Interest::READABLE)?;
        entry.insert((stream, data));
        Ok(())
    }

    /// The next socket whose client has sent data or disconnected, or that was woken. Cancel safe.
    ///
    /// # Errors
    /// If the poller fails. An error in place of the socket means that the runtime could not
    /// register it, and it is closed.
    pub(super) async fn next(&mut self) -> io::Result<(io::Result<TcpStream>, T)> {
        loop {
            if let Some(woken) = self.pop_ready() {
                return Ok(woken);
            }
            let mut ready = self.poller.readable_mut().await?;
            let found = poll_ready_keys(ready.get_inner_mut())?;
            if found.len() < MAX_EVENTS {
                ready.clear_ready();
            }
            found.into_iter().for_each(|key| self.wake(key));
        }
    }

    /// The next socket that is already woken, without waiting.
    pub(super) fn pop_ready(&mut self) -> Option<(io::Result<TcpStream>, T)> {
        let (stream, data) = self.woken.pop_front()?;
        if self.woken.is_empty() {
            self.woken.shrink_to(MAX_EVENTS);
        }
        Some((TcpStream::from_std(stream), data))
    }

    /// The data of the parked sockets.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.sockets.iter().map(|(_, (_, data))| data)
    }

    /// Wakes the sockets for which `is_due` returns true.
    pub(super) fn wake_if(&mut self, is_due: impl Fn(&mut T) -> bool) {
        let due =
            self.sockets.iter_mut().filter_map(|(key, (_, data))| is_due(data).then_some(key));
        Vec::from_iter(due).into_iter().for_each(|key| self.wake(key));
    }

    fn wake(&mut self, key: usize) {
        let Some((stream, data)) = self.sockets.try_remove(key) else { return };
        // If this fails, its events wake another socket spuriously, which is then parked again.
        drop(self.poller.get_ref().registry().deregister(&mut SourceFd(&stream.as_raw_fd())));
        self.woken.push_back((stream, data));
    }
}

/// The keys of sockets with pending events.
fn poll_ready_keys(poller: &mut Poll) -> io::Result<Vec<usize>> {
    let mut events = Events::with_capacity(MAX_EVENTS);
    loop {
        match poller.poll(&mut events, Some(std::time::Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            polled => return polled.map(|()| events.iter().map(|event| event.token().0).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::Ipv4Addr;

    use futures_util::FutureExt as _;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// So many sockets with their numbers, and their clients.
    async fn waiting(count: usize) -> (IdleSockets<usize>, Vec<std::net::TcpStream>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (mut silent, mut clients) = (IdleSockets::new().unwrap(), Vec::new());
        for number in 0..count {
            clients.push(std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            silent.add(listener.accept().await.unwrap().0, number).unwrap();
        }
        (silent, clients)
    }

    #[tokio::test]
    async fn exactly_those_with_news_come_back_however_many_they_are() {
        let (mut silent, mut clients) = waiting(3 * MAX_EVENTS).await;
        clients.iter_mut().skip(1).for_each(|client| client.write_all(b"x").unwrap());
        let mut numbers = Vec::new();
        for _ in 1..clients.len() {
            let (stream, number) = silent.next().await.unwrap();
            assert_eq!(stream.unwrap().read_u8().await.unwrap(), b'x');
            numbers.push(number);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..clients.len()));
        assert!(silent.next().now_or_never().is_none());
        drop(clients);
        assert_eq!(silent.next().await.unwrap().1, 0, "its client has left");
    }

    #[tokio::test]
    async fn a_byte_that_came_before_the_wait_ends_it() {
        let (mut silent, mut clients) = waiting(2).await;
        silent.wake_if(|number| *number == 1);
        let (stream, number) = silent.pop_ready().unwrap();
        assert!(number == 1 && silent.pop_ready().is_none());
        let stream = stream.unwrap();
        clients[1].write_all(b"x").unwrap();
        stream.readable().await.unwrap();
        silent.add(stream, 7).unwrap();
        assert_eq!(silent.next().await.unwrap().1, 7);
    }
}
