//! The minimal server that the benchmark compares with: hyper, one thread, constant answers.
//!
//! It shows the cost of HTTP itself; the rest is the cost of the cache. It is also the origin of
//! the caches: `/N` and `/N/anything` have N bytes and are cacheable for a day, except `/N/private`.
//! Paths that end in `.html`, `.css`, `.js` or `/` are text that compresses to about a quarter.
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
    let text = generate_text();
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let filler = filler.clone();
        let text = text.clone();
        let service = service_fn(move |request| {
            let answer = answer(&request, &filler, &text);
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

fn generate_text() -> Bytes {
    let line = |number: u32| {
        let hash = number.wrapping_mul(2_654_435_761);
        format!("<li><a href=\"/{hash:x}\">Item {}</a></li>\n", hash % 10_000)
    };
    (0..20_000).map(line).collect::<String>().into()
}

fn answer(request: &Request<Incoming>, filler: &Bytes, text: &Bytes) -> Response<Full<Bytes>> {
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
    let is_text =
        size <= text.len() && [".html", ".css", ".js", "/"].iter().any(|end| path.ends_with(end));
    let (body, media_type) =
        if is_text { (text, "text/html") } else { (filler, "application/octet-stream") };
    let mut response = Response::new(Full::new(body.slice(..size)));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    let control = if path.contains("/private") { "no-store" } else { "max-age=86400" };
    headers.insert(CACHE_CONTROL, HeaderValue::from_static(control));
    response
}
