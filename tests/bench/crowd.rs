//! Many clients that request one uncached object at the same time, and its origin.
//!
//! Prints the origin's address on stdout. Each line `ADDRESS PATH COUNT` on stdin starts a crowd at
//! the cache with that address. It prints `asked` when all requests are sent, and the origin
//! answers after the next line on stdin. The result is a line of JSON with times from the origin's
//! first byte to the first and last byte at the clients.

use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, HeaderValue};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

const BODY: [u8; 1024] = [b'x'; 1024];
/// Clients without an answer after this time count as failed.
const PATIENCE: Duration = Duration::from_secs(30);

/// A crowd, as seen by its origin.
struct Crowd {
    /// Closed when all requests are sent.
    asked: Semaphore,
    fetches: AtomicUsize,
    answered: OnceLock<Instant>,
}

impl Crowd {
    fn new() -> Arc<Self> {
        let (asked, fetches) = (Semaphore::new(0), AtomicUsize::new(0));
        Arc::new(Self { asked, fetches, answered: OnceLock::new() })
    }

    async fn answer(self: Arc<Self>, _: Request<Incoming>) -> Result<Response<Full<Bytes>>, !> {
        self.fetches.fetch_add(1, Ordering::Relaxed);
        drop(self.asked.acquire().await); // fails when it is closed, which means that all have asked
        self.answered.get_or_init(Instant::now);
        let mut response = Response::new(Full::new(Bytes::from_static(&BODY)));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("max-age=86400"));
        Ok(response)
    }
}

pub(crate) async fn run() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    writeln!(io::stdout(), "{}", listener.local_addr()?)?;
    let mut line = String::new();
    while io::stdin().read_line(&mut line)? > 0 {
        let crowd = Crowd::new();
        let words: Vec<&str> = line.split_whitespace().collect();
        let [address, path, count] = words[..] else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let count = count.parse().map_err(io::Error::other)?;
        let reported = tokio::select! {
            reported = gather(&crowd, address, path, count) => reported?,
            error = serve(&listener, &crowd) => return Err(error),
        };
        writeln!(io::stdout(), "{reported}")?;
        line.clear();
    }
    Ok(())
}

/// The origin of a crowd.
async fn serve(listener: &TcpListener, crowd: &Arc<Crowd>) -> io::Error {
    let mut connections = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        let crowd = Arc::clone(crowd);
        let service = service_fn(move |request| Arc::clone(&crowd).answer(request));
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        connections.spawn(async { drop(connection.await) });
    }
}

async fn gather(crowd: &Crowd, address: &str, path: &str, count: usize) -> io::Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    let mut clients = Vec::with_capacity(count);
    for _ in 0..count {
        clients.push(TcpStream::connect(address).await?);
    }
    for client in &mut clients {
        client.write_all(request.as_bytes()).await?;
    }
    let (mut waiting, looking) = (JoinSet::new(), Arc::new(Semaphore::new(0)));
    for mut client in clients {
        let looking = Arc::clone(&looking);
        waiting.spawn(async move {
            looking.add_permits(1);
            let (mut answer, mut began) = (Vec::with_capacity(4096), None);
            while !answer.ends_with(&BODY) {
                client.read_buf(&mut answer).await.ok().filter(|read| *read > 0)?;
                began.get_or_insert_with(Instant::now);
            }
            let is_good = answer.starts_with(b"HTTP/1.1 200");
            is_good.then_some((began?, Instant::now(), client)) // keeps the connection until all have their answer
        });
    }
    for _ in 0..count {
        looking.acquire().await.map_err(io::Error::other)?.forget();
    }
    // Every client has polled once, and will be woken by its answer.
    writeln!(io::stdout(), "asked")?;
    tokio::task::spawn_blocking(|| io::stdin().read_line(&mut String::new())).await??;
    crowd.asked.close();
    let mut came: Vec<(Instant, Instant, TcpStream)> = Vec::with_capacity(count);
    let all = async {
        while let Some(one) = waiting.join_next().await {
            came.extend(one.ok().flatten());
        }
    };
    if timeout(PATIENCE, all).await.is_err() {
        waiting.shutdown().await;
    }
    let began = crowd.answered.get().copied().unwrap_or_else(Instant::now);
    let after = |time: Option<&Instant>| {
        time.map_or(f64::NAN, |time| time.saturating_duration_since(began).as_secs_f64() * 1e3)
    };
    Ok(format!(
        r#"{{"fetches": {}, "answered": {}, "first": {:.3}, "last": {:.3}}}"#,
        crowd.fetches.load(Ordering::Relaxed),
        came.len(),
        after(came.iter().map(|(began, ..)| began).min()),
        after(came.iter().map(|(_, ended, _)| ended).max()),
    ))
}
