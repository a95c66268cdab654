//! The minimal server that the benchmark compares with: hyper, one thread, constant answers.
//!
//! It shows the cost of HTTP itself; the rest is the cost of the cache. It is also the origin of
//! the caches: `/N` and `/N/anything` have N bytes and are cacheable for a day, except `/N/private`.
//! `/count` is the number of such requests. It prints its address on stdout and runs until it is killed. With `--http2`
//! it speaks only HTTP/2.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// The largest answer.
const LARGEST: usize = 64 << 20;

static REQUESTS: AtomicU64 = AtomicU64::new(0);

pub(crate) async fn run(arguments: &[String]) -> std::io::Result<()> {
    let speaks_http2 = arguments.first().is_some_and(|argument| argument == "--http2");
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    writeln!(std::io::stdout(), "{}", listener.local_addr()?)?;
    let filler = Bytes::from(vec![b'x'; LARGEST]);
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let filler = filler.clone();
        let service = service_fn(move |request| {
            let answer = answer(&request, &filler);
            async move { request.into_body().collect().await.map(|_upload| answer) }
        });
        let stream = TokioIo::new(stream);
        // Errors of the benchmark's connections do not matter.
        if speaks_http2 {
            let builder = http2::Builder::new(TokioExecutor::new());
            connections.spawn(async move { drop(builder.serve_connection(stream, service).await) });
        } else {
            let connection = http1::Builder::new().serve_connection(stream, service);
            connections.spawn(async { drop(connection.await) });
        }
        while connections.try_join_next().is_some() {}
    }
}

fn answer(request: &Request<Incoming>, filler: &Bytes) -> Response<Full<Bytes>> {
    let path = request.uri().path();
    if path == "/count" {
        return Response::new(REQUESTS.load(Ordering::Relaxed).to_string().into());
    }
    REQUESTS.fetch_add(1, Ordering::Relaxed);
    let size = path.split('/').nth(1).and_then(|size| size.parse::<usize>().ok());
    let Some(size) = size.filter(|size| *size <= LARGEST) else {
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    };
    let mut response = Response::new(Full::new(filler.slice(..size)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    let control = if path.contains("/private") { "no-store" } else { "max-age=86400" };
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(control));
    response
}
