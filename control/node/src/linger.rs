//! Closes a connection in stages (RFC 9112 §9.6). Bytes that arrive at a closed socket cause a reset, which destroys
//! the part of the response that the client has not read. So a node shuts down its sending side, and discards input until
//! the client closes.

use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep_until};

use crate::sys;

/// How long a connection lingers.
#[derive(Debug, Clone, Copy)]
pub struct LingerLimits {
    total: Duration,
    /// Without input.
    silence: Duration,
}

impl LingerLimits {
    /// For the clients of an API, and for those that broke the protocol.
    pub const BRIEF: Self = Self { total: Duration::from_secs(1), silence: Duration::from_secs(1) };
    /// For an HTTP/1 client that may still be uploading. These are the limits of nginx.
    pub const UPLOAD: Self =
        Self { total: Duration::from_secs(30), silence: Duration::from_secs(5) };

    /// For an HTTP/2 client, which sends window updates at any interval while it reads.
    pub const fn of_download(total: Duration) -> Self {
        Self { total, silence: total }
    }
}

/// A connection whose sending side is shut down.
#[derive(Debug)]
pub struct Linger {
    end: Instant,
    silence: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Linger {
    /// Boxed, so that open connections need no memory for it.
    pub fn begin(limits: LingerLimits) -> Box<Self> {
        let (now, LingerLimits { total, silence }) = (sys::now(), limits);
        let timer = Box::pin(sleep_until((now + silence).into()));
        Box::new(Self { end: now + total, silence, timer })
    }

    /// Ready when the socket may be closed.
    pub fn poll(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let mut room = [const { MaybeUninit::uninit() }; 16 << 10];
        loop {
            let mut into = ReadBuf::uninit(&mut room);
            let Poll::Ready(read) = Pin::new(&mut *socket).poll_read(context, &mut into) else {
                ready!(self.timer.as_mut().poll(context));
                return Poll::Ready(());
            };
            let now = sys::now();
            if read.is_err() || into.filled().is_empty() || now >= self.end {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset((now + self.silence).min(self.end).into());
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
        let (began, mut linger) = (sys::now(), Linger::begin(LingerLimits::UPLOAD));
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
