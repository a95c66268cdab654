//! The client of h2 against a connection: two implementations have to agree.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use h2::Reason;
use h2::client::{Builder, SendRequest};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::*;
use crate::sys::clock::SystemClock;
use crate::sys::memory_file::MemoryFile;

type Answer = BoxFuture<'static, Response<Body>>;

impl Socket for DuplexStream {
    fn poll_send(
        &mut self,
        _: &mut Context<'_>,
        _: &[u8],
        _: &MemoryFile,
        _: u64,
    ) -> Poll<io::Result<usize>> {
        panic!("HTTP/2 sends no files")
    }
}

fn content(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251).to_le_bytes()[0]).collect()
}

/// `/echo` answers with its body and `x-echo`, `/never` not at all, `/N` with N bytes.
fn answer(request: Request<ClientBody>) -> Answer {
    async move {
        let (head, body) = request.into_parts();
        let body = match &head.uri.path()[1..] {
            "echo" => body.collect().await.unwrap().to_bytes(),
            "never" => std::future::pending().await,
            length => content(length.parse().unwrap()),
        };
        let mut response = Response::new(Body::whole(body));
        response
            .headers_mut()
            .extend(head.headers.get("x-echo").map(|value| (http::header::VARY, value.clone())));
        response
    }
    .boxed()
}

/// Runs `client` with the other end of a connection, whose socket has room for so many bytes.
async fn with_socket(
    room: usize,
    answer: impl Fn(Request<ClientBody>) -> Answer,
    client: impl AsyncFnOnce(DuplexStream, &Connection),
) {
    let (near, far) = duplex(room);
    let connection = Connection::new(Arc::new(SystemClock), Arc::default(), u32::MAX);
    let protocol = Protocol::new(&Accept::default(), &connection);
    let served = Http2::new(near, protocol, &connection, answer);
    let both = async { tokio::join!(served.serve(Bytes::new()), client(far, &connection)) };
    drop(timeout(Duration::from_secs(60), both).await.expect("neither side hangs"));
}

/// The same with the client of h2, which has these windows for a stream and for the connection.
async fn with_client(
    room: usize,
    windows: [u32; 2],
    answer: impl Fn(Request<ClientBody>) -> Answer,
    client: impl AsyncFnOnce(SendRequest<Bytes>, &Connection),
) {
    with_socket(room, answer, async |socket, connection| {
        let mut builder = Builder::new();
        builder.initial_window_size(windows[0]).initial_connection_window_size(windows[1]);
        let (requests, frames) = builder.handshake(socket).await.unwrap();
        drop(tokio::join!(frames, client(requests, connection)));
    })
    .await;
}

fn get(path: &str) -> Request<()> {
    Request::get(format!("http://h/{path}")).body(()).unwrap()
}

async fn whole(mut body: h2::RecvStream) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some(bytes) = body.data().await {
        let bytes = bytes.unwrap();
        body.flow_control().release_capacity(bytes.len()).unwrap();
        all.extend_from_slice(&bytes);
    }
    all
}

#[tokio::test]
async fn streams_share_any_windows_and_any_socket() {
    for (room, windows) in
        [(1 << 20, [1 << 20; 2]), (700, [1 << 20, 65_535]), (1 << 16, [1_000, 1 << 20])]
    {
        with_client(room, windows, answer, async |requests, _| {
            let one = async |length: usize| {
                let mut requests = requests.clone().ready().await.unwrap();
                let (response, _) = requests.send_request(get(&length.to_string()), true).unwrap();
                let response = response.await.unwrap();
                assert!(response.headers().contains_key("date"));
                assert!(whole(response.into_body()).await == content(length), "{length}");
            };
            join_all([0, 1, 16_384, 16_385, 200_000].repeat(8).into_iter().map(one)).await;
        })
        .await;
    }
}

#[tokio::test]
async fn uploads_beyond_the_window_and_fields_of_any_bytes_arrive() {
    with_client(50_000, [1 << 20; 2], answer, async |mut requests, _| {
        let all: Vec<u8> = (b' '..=255).filter(|byte| *byte != 0x7f).collect();
        for (length, repeats) in [(0, 1), (3_000_000, 1), (1, 100)] {
            let (mut request, value) =
                (get("echo"), HeaderValue::from_bytes(&all.repeat(repeats)).unwrap());
            request.headers_mut().insert("x-echo", value.clone());
            let (response, mut body) = requests.send_request(request, false).unwrap();
            body.send_data(content(length), true).unwrap();
            let response = response.await.unwrap();
            assert!(response.headers()["vary"] == value);
            assert!(whole(response.into_body()).await == content(length), "{length}");
        }
    })
    .await;
}

#[tokio::test]
async fn a_stream_that_stalls_does_not_hold_up_others() {
    with_client(1 << 16, [20_000, 1 << 20], answer, async |mut requests, _| {
        let _waits = requests.send_request(get("never"), true).unwrap();
        let _unread = requests.send_request(get("1000000"), true).unwrap().0.await.unwrap();
        let (response, _) = requests.send_request(get("100000"), true).unwrap();
        assert_eq!(whole(response.await.unwrap().into_body()).await.len(), 100_000);
    })
    .await;
}

#[tokio::test]
async fn an_upload_that_is_cancelled_fails_and_its_answer_is_dropped() {
    let (tell, mut told) = tokio::sync::mpsc::channel(1);
    let keeps = |request: Request<ClientBody>| {
        let (alive, dropped) = oneshot::channel::<()>();
        tell.try_send((request.into_body(), dropped)).unwrap();
        std::future::pending().map(|response| (alive, response).1).boxed()
    };
    with_client(1 << 16, [1 << 20; 2], keeps, async |mut requests, _| {
        let (_response, mut sending) = requests.send_request(get("never"), false).unwrap();
        sending.send_data(content(5), false).unwrap();
        let (mut body, dropped) = told.recv().await.unwrap();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), content(5));
        sending.send_reset(Reason::NO_ERROR);
        assert!(body.frame().await.unwrap().is_err() && dropped.await.is_err());
    })
    .await;
}

#[tokio::test]
async fn an_early_answer_stops_the_upload() {
    with_client(1 << 16, [1 << 20; 2], answer, async |mut requests, _| {
        let (response, mut sending) = requests.send_request(get("0"), false).unwrap();
        assert_eq!(response.await.unwrap().status(), StatusCode::OK);
        assert_eq!(poll_fn(|context| sending.poll_reset(context)).await.unwrap(), Reason::NO_ERROR);
    })
    .await;
}

#[tokio::test]
async fn a_connection_that_retires_finishes_its_requests() {
    with_client(1_000, [1_000, 1 << 20], answer, async |mut requests, connection| {
        let response = requests.send_request(get("100000"), true).unwrap().0.await.unwrap();
        connection.shutdown_gracefully();
        assert_eq!(whole(response.into_body()).await.len(), 100_000);
        assert!(requests.ready().await.unwrap_err().is_go_away());
    })
    .await;
}

#[tokio::test]
async fn a_silent_connection_over_tls_goes_on_in_its_task() {
    with_client(1 << 16, [1 << 20; 2], answer, async |mut requests, connection| {
        connection.is_secured_for(None);
        for _ in 0..3 {
            let response = requests.send_request(get("100000"), true).unwrap().0.await.unwrap();
            assert_eq!(whole(response.into_body()).await.len(), 100_000);
            connection.retire.raise(); // as the sweep does
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// The preface, settings, and a request for `/1000` on each stream.
fn asking(streams: u32) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for id in (1..).step_by(2).take(streams as usize) {
        bytes.extend(
            [b"\0\0\x09\x01\x05", &u32::to_be_bytes(id)[..], b"\x82\x86\x04\x05/1000"].concat(),
        );
    }
    bytes
}

#[tokio::test]
async fn a_client_that_does_not_read_gets_no_more_answers_than_fill_the_output() {
    let answered = AtomicUsize::new(0);
    let counts = |request| {
        answered.fetch_add(1, Ordering::Relaxed);
        answer(request)
    };
    with_socket(4_000, counts, async |mut socket, connection| {
        socket.write_all(&asking(120)).await.unwrap();
        while !connection.is_blocked() {
            tokio::task::yield_now().await;
        }
        let so_far = answered.load(Ordering::Relaxed);
        assert!((30..50).contains(&so_far), "{so_far}");
        socket.read_exact(&mut [0; 60_000]).await.unwrap();
        assert!(answered.load(Ordering::Relaxed) > so_far);
    })
    .await;
}

#[tokio::test]
async fn frames_may_come_byte_by_byte() {
    with_socket(1, answer, async |socket, _| {
        let (mut from, mut to) = tokio::io::split(socket);
        let (asked, mut came) = (asking(1), Vec::new());
        let reading = async {
            while !came.ends_with(&content(1_000)) {
                came.push(from.read_u8().await.unwrap());
            }
        };
        tokio::join!(to.write_all(&asked), reading).0.unwrap();
    })
    .await;
}
