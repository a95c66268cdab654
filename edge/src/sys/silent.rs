//! Sockets that wait for their clients outside the runtime, which would take 256 bytes for each, and a future.
//!
//! They are in a poller of their own, and the runtime watches only that.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsRawFd as _;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpStream;

/// The most sockets that one look at the poller finds.
const AT_ONCE: usize = 64;

/// See the module. Each socket has a `T` with it.
pub(crate) struct Silent<T> {
    poller: AsyncFd<Poll>,
    sockets: Slab<(std::net::TcpStream, T)>,
    /// Those that have left the poller.
    awake: VecDeque<(std::net::TcpStream, T)>,
}

impl<T> Silent<T> {
    pub(crate) fn new() -> io::Result<Self> {
        #[expect(deprecated, reason = "what replaces it is unsafe; the poller owns its descriptor")]
        let poller = AsyncFd::with_interest(Poll::new()?, tokio::io::Interest::READABLE)?;
        Ok(Self { poller, sockets: Slab::new(), awake: VecDeque::new() })
    }

    /// # Errors
    /// If the system cannot watch another socket. This one is closed then.
    pub(crate) fn add(&mut self, stream: TcpStream, with: T) -> io::Result<()> {
        let (stream, place) = (stream.into_std()?, self.sockets.vacant_entry());
        let (registry, token) = (self.poller.get_ref().registry(), Token(place.key()));
        registry.register(&mut SourceFd(&stream.as_raw_fd()), token, Interest::READABLE)?;
        place.insert((stream, with));
        Ok(())
    }

    /// The next socket whose client has sent something or has left, or that was woken. Cancel safe.
    ///
    /// # Errors
    /// If the poller fails. An error in place of the socket: the runtime cannot watch it, and it is closed.
    pub(crate) async fn next(&mut self) -> io::Result<(io::Result<TcpStream>, T)> {
        loop {
            if let Some(awake) = self.next_awake() {
                return Ok(awake);
            }
            let mut ready = self.poller.readable_mut().await?;
            let found = with_news(ready.get_inner_mut())?;
            if found.len() < AT_ONCE {
                ready.clear_ready();
            }
            found.into_iter().for_each(|key| self.wake(key));
        }
    }

    /// The same without a wait, of those that are known.
    pub(crate) fn next_awake(&mut self) -> Option<(io::Result<TcpStream>, T)> {
        let (stream, with) = self.awake.pop_front()?;
        if self.awake.is_empty() {
            self.awake.shrink_to(AT_ONCE);
        }
        Some((TcpStream::from_std(stream), with))
    }

    /// Ends the wait of these.
    pub(crate) fn wake_if(&mut self, is_due: impl Fn(&mut T) -> bool) {
        let due =
            self.sockets.iter_mut().filter_map(|(key, (_, with))| is_due(with).then_some(key));
        Vec::from_iter(due).into_iter().for_each(|key| self.wake(key));
    }

    fn wake(&mut self, key: usize) {
        let Some((stream, with)) = self.sockets.try_remove(key) else { return };
        // If this fails, its news wake another socket, which then waits again.
        drop(self.poller.get_ref().registry().deregister(&mut SourceFd(&stream.as_raw_fd())));
        self.awake.push_back((stream, with));
    }
}

/// The keys of sockets with news.
fn with_news(poller: &mut Poll) -> io::Result<Vec<usize>> {
    let mut events = Events::with_capacity(AT_ONCE);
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
    async fn waiting(count: usize) -> (Silent<usize>, Vec<std::net::TcpStream>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (mut silent, mut clients) = (Silent::new().unwrap(), Vec::new());
        for number in 0..count {
            clients.push(std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            silent.add(listener.accept().await.unwrap().0, number).unwrap();
        }
        (silent, clients)
    }

    #[tokio::test]
    async fn exactly_those_with_news_come_back_however_many_they_are() {
        let (mut silent, mut clients) = waiting(3 * AT_ONCE).await;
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
        let (stream, number) = silent.next_awake().unwrap();
        assert!(number == 1 && silent.next_awake().is_none());
        let stream = stream.unwrap();
        clients[1].write_all(b"x").unwrap();
        stream.readable().await.unwrap();
        silent.add(stream, 7).unwrap();
        assert_eq!(silent.next().await.unwrap().1, 7);
    }
}
