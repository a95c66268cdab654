//! Closes a connection in stages (RFC 9112 §9.6). Bytes that arrive at a closed socket cause a reset, which destroys
//! the part of the response that the client has not read. So a node shuts down its sending side, and discards input until
//! the client closes.

use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep_until};

/// How long a connection lingers.
#[derive(Debug, Clone, Copy)]
pub struct LingerLimits {
    total: Duration,
    /// Max time without input.
    idle: Duration,
}

impl LingerLimits {
    /// For API clients, and for clients that violated the protocol.
    pub const BRIEF: Self = Self { total: Duration::from_secs(1), idle: Duration::from_secs(1) };
    /// For an HTTP/1 client that may still be uploading. These are the limits of nginx.
    pub const UPLOAD: Self = Self { total: Duration::from_secs(30), idle: Duration::from_secs(5) };

    /// For an HTTP/2 client, which sends window updates at any interval while it reads.
    pub const fn for_download(total: Duration) -> Self {
        Self { total, idle: total }
    }
}

/// A connection whose sending side is shut down.
#[derive(Debug)]
pub struct Linger {
    deadline: Instant,
    idle: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Linger {
    /// Starts to linger. Boxed, so that open connections need no memory for it.
    pub fn start(limits: LingerLimits) -> Box<Self> {
        let now = sys::now();
        let LingerLimits { total, idle } = limits;
        let timer = Box::pin(sleep_until((now + idle).into()));
        Box::new(Self { deadline: now + total, idle, timer })
    }

    /// Ready when the socket may be closed.
    pub fn poll(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let mut storage = [const { MaybeUninit::uninit() }; 16 << 10];
        loop {
            let mut buf = ReadBuf::uninit(&mut storage);
            let Poll::Ready(read) = Pin::new(&mut *socket).poll_read(context, &mut buf) else {
                ready!(self.timer.as_mut().poll(context));
                return Poll::Ready(());
            };
            let now = sys::now();
            if read.is_err() || buf.filled().is_empty() || now >= self.deadline {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset((now + self.idle).min(self.deadline).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::interval;

    use super::*;

    /// Seconds until it ends, if the client sends a byte in each of so many seconds, and then closes or is silent.
    async fn measure_linger(sending: u32, closes: bool) -> u64 {
        let (mut near, mut far) = duplex(16);
        let (began, mut linger) = (sys::now(), Linger::start(LingerLimits::UPLOAD));
        let client = async {
            let mut seconds = interval(Duration::from_secs(1));
            for _ in 0..=sending {
                seconds.tick().await;
                far.write_all(b"x").await.unwrap();
            }
            if closes {
                far.shutdown().await.unwrap();
            }
            std::future::pending().await
        };
        tokio::select! {
            () = poll_fn(|context| linger.poll(&mut near, context)) => {}
            () = client => {}
        }
        (sys::now() - began).as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn ends_with_the_client_or_a_limit() {
        assert_eq!(measure_linger(8, true).await, 8);
        assert_eq!(measure_linger(8, false).await, 13);
        assert_eq!(measure_linger(99, false).await, 30);
    }
}
