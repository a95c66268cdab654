//! The client of h2 against a connection: two implementations have to agree.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use h2::Reason;
use h2::client::{Builder, SendRequest};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use meridian_edge_http2::HeaderLimits;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::*;
use crate::client_body::ClientBody;
use crate::interim::Interims;

type Answer = BoxFuture<'static, Response<Full<Bytes>>>;

const LIMITS: Limits =
    Limits { streams: 128, headers: HeaderLimits { size: 32 << 10, count: 100 } };

impl Transport for DuplexStream {
    fn tcp(&self) -> Option<&sys::TcpStream> {
        None
    }
}

/// What a test sees of its connection, and asks of it.
#[derive(Default)]
struct Connection {
    ends: Notify,
    trims: Notify,
    trimmed: Notify,
    is_blocked: AtomicBool,
    has_ended: AtomicBool,
    /// The highest number of requests that the server has held at a time.
    peak_streams: AtomicUsize,
}

impl Connection {
    async fn blocks(&self) {
        while !self.is_blocked.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    }
}

struct Answering<'c, F>(F, &'c Connection);

impl<F: Fn(Request<ClientBody>) -> Answer + Unpin> Service for Answering<'_, F> {
    type Body = Full<Bytes>;
    type Future = Answer;

    fn call(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> Answer {
        if request.headers().contains_key("x-hint") {
            interims.forward(StatusCode::EARLY_HINTS, HeaderMap::new());
            let (kept, answer) = (Arc::clone(interims), self.0(request));
            return answer.map(|response| (kept, response).1).boxed();
        }
        self.0(request)
    }

    fn on_write(&self, motion: Poll<IoProgress>) {
        self.1.is_blocked.store(motion.is_pending(), Ordering::Relaxed);
    }
}

fn content(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251).to_le_bytes()[0]).collect()
}

/// `/echo` answers with its body and `x-echo`, `/never` not at all, `/panic` with a panic, `/N` with N bytes.
fn answer(request: Request<ClientBody>) -> Answer {
    async move {
        let (head, body) = request.into_parts();
        let body = match &head.uri.path()[1..] {
            "echo" => body.collect().await.unwrap().to_bytes(),
            "never" => std::future::pending().await,
            "panic" => panic!("on purpose"),
            length => content(length.parse().unwrap()),
        };
        let mut response = Response::new(Full::new(body));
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
    answer: impl Fn(Request<ClientBody>) -> Answer + Unpin,
    client: impl AsyncFnOnce(DuplexStream, &Connection),
) {
    let (near, far) = duplex(room);
    let connection = Connection::default();
    let linger = LingerLimits::for_download(Duration::from_secs(600));
    let served = async {
        let mut http2 =
            Http2::new(near, Http2State::new(LIMITS), &[], Answering(answer, &connection), linger);
        loop {
            let serving = poll_fn(|context| {
                let polled = Pin::new(&mut http2).poll(context);
                connection.peak_streams.fetch_max(http2.streams.len(), Ordering::Relaxed);
                polled
            });
            tokio::select! {
                _ended = serving => break,
                () = connection.ends.notified() => http2.graceful_shutdown(),
                () = connection.trims.notified() => {
                    assert!(http2.trim());
                    connection.trimmed.notify_one();
                }
            }
        }
        connection.has_ended.store(true, Ordering::Relaxed);
    };
    let both = async { tokio::join!(served, client(far, &connection)) };
    timeout(Duration::from_secs(60), both).await.expect("neither side hangs");
}

/// The same with the client of h2, which has these windows for a stream and for the connection.
async fn with_client(
    room: usize,
    windows: [u32; 2],
    answer: impl Fn(Request<ClientBody>) -> Answer + Unpin,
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
        let all: Vec<u8> = (b'!'..=255).filter(|byte| *byte != 0x7f).chain(*b" x").collect();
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
        connection.ends.notify_one();
        assert_eq!(whole(response.into_body()).await.len(), 100_000);
        assert!(requests.ready().await.unwrap_err().is_go_away());
    })
    .await;
}

#[tokio::test]
async fn a_trimmed_connection_goes_on() {
    with_client(1 << 16, [1 << 20; 2], answer, async |mut requests, connection| {
        for _ in 0..3 {
            let response = requests.send_request(get("100000"), true).unwrap().0.await.unwrap();
            assert_eq!(whole(response.into_body()).await.len(), 100_000);
            connection.trims.notify_one();
            connection.trimmed.notified().await;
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
        connection.blocks().await;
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

/// Reads frames until `is_last` accepts one, and returns the kind, the stream and the length of each.
async fn read_frames(
    socket: &mut DuplexStream,
    is_last: impl Fn(u8, u8, u32) -> bool,
) -> Vec<(u8, u32, usize)> {
    let mut frames = Vec::new();
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.unwrap();
        let [a, b, c, kind, flags, id @ ..] = head;
        let (id, length) = (u32::from_be_bytes(id), u32::from_be_bytes([0, a, b, c]) as usize);
        socket.read_exact(&mut vec![0; length]).await.unwrap();
        frames.push((kind, id, length));
        if is_last(kind, flags, id) {
            return frames;
        }
    }
}

fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &id.to_be_bytes(), payload].concat()
}

/// A GET for `path`, with an optional `priority`.
fn request(id: u32, path: &str, priority: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
    let header = if priority.is_empty() {
        Vec::new()
    } else {
        [&[0], &text("priority")[..], &text(priority)].concat()
    };
    frame(1, 5, id, &[b"\x82\x86\x04", &text(path)[..], &header].concat())
}

/// The start of a client whose windows never close.
fn greet() -> Vec<u8> {
    [asking(0), frame(4, 0, 0, &[0, 4, 0x40, 0, 0, 0]), frame(8, 0, 0, &[0x40, 0, 0, 0])].concat()
}

/// Bytes of stream 1 that come before the end of stream 3, if `second` follows when the socket is full.
async fn count_bytes_ahead(first: Vec<u8>, second: Vec<u8>) -> usize {
    let mut ahead = 0;
    with_socket(4_000, answer, async |mut socket, connection| {
        socket.write_all(&[greet(), first].concat()).await.unwrap();
        connection.blocks().await;
        socket.write_all(&second).await.unwrap();
        let frames =
            read_frames(&mut socket, |kind, flags, id| (kind, flags, id) == (0, 1, 3)).await;
        ahead =
            frames.iter().filter(|frame| (frame.0, frame.1) == (0, 1)).map(|frame| frame.2).sum();
    })
    .await;
    ahead
}

#[tokio::test]
async fn responses_are_sent_in_the_order_of_their_priorities() {
    let (buffered, all) = (0..2 * MAX_OUTPUT, 2_000_000..2_000_001);
    let rows = [
        ("u=5", "u=0", buffered.clone()),
        ("u=5, i", "", buffered.clone()),
        ("u=0, i", "u=5", all.clone()),
        ("u=3", "u=3", all),
        ("u=3, i", "u=3, i", 180_000..300_000),
        ("", "", 180_000..300_000),
    ];
    for (large, small, want) in rows {
        let ahead =
            count_bytes_ahead(request(1, "/2000000", large), request(3, "/200000", small)).await;
        assert!(want.contains(&ahead), "{large:?}, {small:?}: {ahead}");
    }
    let both = [request(1, "/2000000", "u=3"), request(3, "/200000", "u=5")].concat();
    let ahead = count_bytes_ahead(both, frame(0x10, 0, 0, b"\0\0\0\x03u=0")).await;
    assert!(buffered.contains(&ahead), "after PRIORITY_UPDATE: {ahead}");
}

#[tokio::test]
async fn a_client_that_does_not_read_cannot_pile_up_large_heads() {
    with_socket(10_000, answer, async |mut socket, connection| {
        socket.write_all(&[greet(), request(1, "/1000000", "")].concat()).await.unwrap();
        connection.blocks().await;
        // One header of 4,000 bytes in the table, and requests that refer to it seven times.
        let entry = [b"\x40\x01x\x7f\xa1\x1e".as_slice(), &[b'y'; 4_000]].concat();
        let head = |id, headers: &[u8]| frame(1, 5, id, &[b"\x82\x86\x04\x02/0", headers].concat());
        let heads = (5..=205).step_by(2).flat_map(|id| head(id, &[0xbe; 7]));
        socket.write_all(&[head(3, &entry), heads.collect()].concat()).await.unwrap();
        let frames = read_frames(&mut socket, |kind, _, id| (kind, id) == (1, 205)).await;
        assert_eq!(frames.iter().filter(|frame| frame.0 == 1).count(), 103, "none is lost");
        let peak = connection.peak_streams.load(Ordering::Relaxed);
        assert!(peak <= 6, "{peak}");
    })
    .await;
}

#[tokio::test]
async fn a_panic_ends_only_its_stream() {
    with_client(1 << 16, [1 << 20; 2], answer, async |mut requests, _| {
        let (other, mut upload) = requests.send_request(get("echo"), false).unwrap();
        let failed = requests.send_request(get("panic"), true).unwrap().0.await.unwrap_err();
        assert_eq!(failed.reason(), Some(Reason::INTERNAL_ERROR));
        upload.send_data(content(5), true).unwrap();
        assert_eq!(whole(other.await.unwrap().into_body()).await, content(5));
    })
    .await;
}

#[tokio::test]
async fn interim_responses_go_to_their_own_request() {
    let rows = [
        ("echo", ("expect", "100-continue"), Some(StatusCode::CONTINUE)),
        ("0", ("expect", "100-continue"), None), // its body is not read
        ("0", ("x-hint", "1"), Some(StatusCode::EARLY_HINTS)),
        ("0", ("x-other", "1"), None),
    ];
    with_client(1 << 16, [1 << 20; 2], answer, async |mut requests, _| {
        for (path, (name, value), want) in rows {
            let mut request = get(path);
            request.headers_mut().insert(name, HeaderValue::from_static(value));
            let (mut response, mut upload) = requests.send_request(request, false).unwrap();
            let interim = poll_fn(|context| response.poll_informational(context)).await;
            assert_eq!(interim.map(|interim| interim.unwrap().status()), want, "{path} {name}");
            drop(upload.send_data(Bytes::new(), true));
            assert_eq!(response.await.unwrap().status(), StatusCode::OK);
        }
    })
    .await;
}

#[tokio::test]
async fn the_socket_stays_open_until_the_client_has_read_the_last_response() {
    with_socket(1 << 20, answer, async |mut socket, connection| {
        socket.write_all(&[greet(), request(1, "/100000", "")].concat()).await.unwrap();
        connection.ends.notify_one();
        read_frames(&mut socket, |kind, _, _| kind == 6).await;
        socket.write_all(&frame(6, 1, 0, b"goodbye!")).await.unwrap();
        socket.read_to_end(&mut Vec::new()).await.unwrap();
        socket
            .write_all(&frame(8, 0, 0, &[0, 0, 1, 0]))
            .await
            .expect("a closed socket would reset");
        tokio::task::yield_now().await;
        assert!(!connection.has_ended.load(Ordering::Relaxed));
    })
    .await;
}
