//! The windows that an edge grants to origins and clients.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::get;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::Http3;
use meridian_tests::process::measure_memory;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause, scaled};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const MIB: usize = 1 << 20;
const FILE: usize = 15 * MIB;
/// The edge measures a link by how late its SETTINGS are acknowledged.
const LONG_LINK: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Counts {
    sent: AtomicUsize,
    max_window: AtomicUsize,
}

/// Sends a file as fast as the window allows.
async fn send_file(mut stream: SendStream<Bytes>, counts: &Counts) -> Option<()> {
    static PART: [u8; 1 << 14] = [7; 1 << 14];
    let mut left = FILE;
    stream.reserve_capacity(FILE);
    while left > 0 {
        while stream.capacity() == 0 {
            poll_fn(|context| stream.poll_capacity(context)).await?.ok()?;
        }
        counts.max_window.fetch_max(stream.capacity(), Relaxed);
        let length = stream.capacity().min(PART.len());
        left -= length;
        stream.send_data(Bytes::from_static(&PART[..length]), left == 0).ok()?;
        counts.sent.fetch_add(length, Relaxed);
    }
    Some(())
}

async fn serve_stream(
    mut request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    counts: Arc<Counts>,
) -> Option<()> {
    if request.uri().path() == "/unread" {
        return pending().await;
    }
    if request.uri().path() == "/answered" {
        let _stream = respond.send_response(Response::new(()), true).ok()?;
        return pending().await;
    }
    while let Some(data) = request.body_mut().data().await {
        request.body_mut().flow_control().release_capacity(data.ok()?.len()).ok()?;
    }
    let head = Response::builder().header("cache-control", "no-store");
    if request.uri().path() != "/file" {
        return respond.send_response(head.body(()).unwrap(), true).ok().map(drop);
    }
    let head = head.header("content-length", FILE).body(()).unwrap();
    send_file(respond.send_response(head, false).ok()?, &counts).await
}

/// An edge in front of an HTTP/2 origin.
struct Setup {
    edge: EdgeProcess,
    origin: Arc<Counts>,
    tasks: JoinSet<()>,
}

impl Setup {
    async fn start(round_trip: Duration, memory: ByteSize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let origin = Arc::<Counts>::default();
        let counts = Arc::clone(&origin);
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let counts = Arc::clone(&counts);
                connections.spawn(async move {
                    socket.set_nodelay(true).unwrap();
                    pause(round_trip).await;
                    let mut builder = h2::server::Builder::new();
                    builder.max_send_buffer_size(2 * FILE).initial_connection_window_size(1 << 30);
                    builder.initial_window_size(1 << 20);
                    let mut connection = builder.handshake(socket).await.unwrap();
                    let mut streams = JoinSet::new();
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        streams.spawn(serve_stream(request, respond, Arc::clone(&counts)));
                    }
                });
            }
        });
        let edge = EdgeProcess::with_http3(&address, &[&["localhost"]], |edge| {
            edge.origin[0].buffer_uploads = Some(false); // the origin decides when an upload stalls
            edge.peers.insert("origin-1".parse().unwrap(), address.parse().unwrap());
            edge.memory.limit = Some(memory);
            edge.accept.min_rate = ByteSize::bytes(0);
            edge.accept.send_timeout = HumanDuration::secs(3_600);
            edge.origin[0].tls = None;
            edge.origin[0].h2c = true;
            edge.origin[0].connect_timeout = WAIT_TIMEOUT.into();
        })
        .await;
        Self { edge, origin, tasks }
    }

    async fn connect(&mut self, round_trip: Duration) -> SendRequest<Bytes> {
        let socket = TcpStream::connect(self.edge.address()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        builder.max_send_buffer_size(2 * FILE).initial_window_size(1_000);
        let (client, connection) = builder.handshake(socket).await.unwrap();
        pause(round_trip).await;
        self.tasks.spawn(async move { drop(connection.await) });
        client
    }

    /// Starts downloads that read only their heads.
    async fn stall_downloads(&mut self, count: usize) -> Vec<Response<RecvStream>> {
        let mut client = self.connect(Duration::ZERO).await;
        let mut downloads = Vec::new();
        for _ in 0..count {
            let request = Request::get("http://localhost/file").body(()).unwrap();
            let response = client.send_request(request, true).unwrap().0.await.unwrap();
            assert_eq!(response.status(), 200);
            downloads.push(response);
        }
        downloads
    }
}

#[tokio::test]
async fn only_a_response_that_is_read_gets_a_larger_window() {
    let mut setup = Setup::start(LONG_LINK, ByteSize::mib(2_048)).await;
    let _stalled = setup.stall_downloads(1).await;
    assert_eq!(setup.edge.get("/file").await.body.len(), FILE);
    let window = setup.origin.max_window.load(Relaxed);
    assert!(window > 2 * MIB, "{window}");
    let stalled = setup.origin.sent.load(Relaxed) - FILE;
    assert!(stalled <= 2 * MIB + MIB / 8, "{stalled}: more than the first window and one part");
}

#[tokio::test]
async fn a_thousand_stalled_downloads_stay_within_the_memory_limit() {
    let mut setup = Setup::start(LONG_LINK / 10, ByteSize::mib(256)).await;
    let mut stalled = Vec::new();
    for _ in 0..10 {
        stalled.push(setup.stall_downloads(100).await);
    }
    assert_eq!(setup.edge.get("/file").await.body.len(), FILE);
    let used = measure_memory(setup.edge.process().pid());
    assert!(used < 256 << 20, "{used} bytes");
}

#[tokio::test]
async fn the_window_of_an_upload_grows_next_to_a_stalled_one() {
    let mut setup = Setup::start(Duration::ZERO, ByteSize::mib(2_048)).await;
    let mut client = setup.connect(LONG_LINK).await;
    let mut post = |url| client.send_request(Request::post(url).body(()).unwrap(), false).unwrap();
    let (_waiting, mut stalled) = post("http://localhost/unread");
    stalled.send_data(vec![7; 4 * FILE].into(), true).unwrap();
    let (response, stream) = post("http://localhost/");
    let counts = Counts::default();
    timeout(scaled(WAIT_TIMEOUT), send_file(stream, &counts)).await.unwrap().unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
    let window = counts.max_window.load(Relaxed);
    assert!(window > MIB, "{window}");
}

/// Returns a connection whose upload the origin does not read.
async fn stall_http3_upload(
    setup: &Setup,
    path: &str,
    length: usize,
) -> (Http3, impl Sized + use<>) {
    let mut client = Http3::connect(setup.edge.https(), "localhost").await.unwrap();
    let request = Request::post(path).body(()).unwrap();
    let mut upload = client.requests.send_head(request).await.unwrap();
    timeout(scaled(WAIT_TIMEOUT), upload.send_data(vec![7; length].into())).await.unwrap().unwrap();
    (client, upload)
}

#[tokio::test]
async fn a_stalled_http3_upload_blocks_no_other_request() {
    let setup = Setup::start(Duration::ZERO, ByteSize::mib(2_048)).await;
    for path in ["/unread", "/answered"] {
        // The window of its stream, and the eighth that it gains when the origin's buffer fills.
        let length = 6 * MIB + 6 * MIB / 8 - 1_000;
        let (mut client, _upload) = stall_http3_upload(&setup, path, length).await;
        let request = Request::post("/").body(vec![7; 2 * MIB].into()).unwrap();
        assert_eq!(client.send(request).await.unwrap().status, 200);
        assert_eq!(client.send(get("/")).await.unwrap().status, 200);
        assert_eq!(setup.edge.metric("edge_fetch_errors_total").await, 0.0, "it has not timed out");
    }
}

/// Each case exceeds the first window of a connection: many small uploads, or one that the edge has
/// begun to read.
#[tokio::test]
async fn http3_uploads_that_wait_for_a_connection_get_room() {
    for (count, length, has_length) in [(6_u8, MIB / 2, true), (1, 3 * MIB, false)] {
        let setup = Setup::start(Duration::from_secs(3_600), ByteSize::mib(2_048)).await;
        let mut client = Http3::connect(setup.edge.https(), "localhost").await.unwrap();
        let mut uploads = Vec::new();
        for _ in 0..count {
            let mut request = Request::post("/").body(()).unwrap();
            if has_length {
                request.headers_mut().insert("content-length", length.into());
            }
            uploads.push(client.requests.send_head(request).await.unwrap());
        }
        let all_wait = async || {
            (setup.edge.metric("edge_upstream_in_flight").await == f64::from(count)).then_some(())
        };
        eventually("the uploads wait for the origin", WAIT_TIMEOUT, all_wait).await;
        for upload in &mut uploads {
            upload.send_data(vec![7; length].into()).await.unwrap();
        }
        assert!(all_wait().await.is_some());
    }
}

#[tokio::test]
async fn without_memory_a_stalled_http3_upload_sends_other_requests_to_a_new_connection() {
    let setup = Setup::start(Duration::ZERO, ByteSize::mib(64)).await;
    let (mut client, _upload) = stall_http3_upload(&setup, "/unread", 3 * MIB / 2).await;
    eventually("the client gets a GOAWAY", WAIT_TIMEOUT, async || {
        client.send(get("/")).await.err()
    })
    .await;
    assert!(client.quic.close_reason().is_none(), "the upload goes on");
}
