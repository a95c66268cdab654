//! The old process finishes its transfers, unless the node stops.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal, is_meridian_process, send_signal, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, pause};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Service, replace_process};

const DRAIN_TIMEOUT: HumanDuration = HumanDuration::millis(100);
/// The clients' pause: longer than a stop may take with that timeout.
const PAUSE: Duration = Duration::from_secs(4);

/// Stops a process that is no child of the test.
struct NewProcess(u32);

impl Drop for NewProcess {
    fn drop(&mut self) {
        if is_meridian_process(self.0) {
            send_signal(self.0, Signal::KILL);
        }
    }
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let byte = stream.read_u8().await.unwrap_or_else(|error| panic!("{error} after {text:?}"));
        text.push(char::from(byte));
    }
    text
}

/// Sends the second half of a download when `may_end` is set.
async fn serve_transfer(mut stream: TcpStream, mut may_end: watch::Receiver<bool>) {
    if stream.peek(&mut [0]).await.unwrap_or(0) == 0 {
        return; // a check of the connection
    }
    let head = read_until(&mut stream, "\r\n\r\n").await;
    let response = "HTTP/1.1 200 OK\r\nContent-Length: 8\r\nConnection: close\r\n\r\nhalf";
    if head.starts_with("GET /socket") {
        let switch = "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(switch.as_bytes()).await.unwrap();
        let (mut reader, mut writer) = stream.split();
        drop(tokio::io::copy(&mut reader, &mut writer).await);
        return;
    }
    if head.starts_with("PUT") {
        read_until(&mut stream, "rest").await;
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    may_end.wait_for(|may_end| *may_end).await.unwrap();
    stream.write_all(b"rest").await.unwrap();
}

async fn start_origin(may_end: watch::Receiver<bool>) -> (String, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mut serving) = (listener.local_addr().unwrap().to_string(), JoinSet::new());
    serving.spawn(async move {
        let mut open = JoinSet::new();
        loop {
            open.spawn(serve_transfer(listener.accept().await.unwrap().0, may_end.clone()));
        }
    });
    (address, serving)
}

/// An upload, a download and a WebSocket that are half done.
async fn begin_transfers(url: &str) -> [TcpStream; 3] {
    let begin = async |line: &str, rest: &str, awaited: &str| {
        let mut stream = TcpStream::connect(url.strip_prefix("http://").unwrap()).await.unwrap();
        let request = format!("{line} HTTP/1.1\r\nHost: h\r\n{rest}");
        stream.write_all(request.as_bytes()).await.unwrap();
        read_until(&mut stream, awaited).await;
        stream
    };
    let switch = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    [
        begin("PUT /upload", "Content-Length: 8\r\n\r\nhalf", "").await,
        begin("GET /download", "\r\n", "half").await,
        begin("GET /socket", switch, "\r\n\r\n").await,
    ]
}

async fn finish_transfers([mut upload, mut download, mut socket]: [TcpStream; 3]) {
    upload.write_all(b"rest").await.unwrap();
    assert!(read_until(&mut upload, "halfrest").await.starts_with("HTTP/1.1 200"));
    read_until(&mut download, "rest").await;
    socket.write_all(b"echo").await.unwrap();
    read_until(&mut socket, "echo").await;
}

async fn start_edge(origin: &str) -> Service {
    Service::of(
        EdgeProcess::in_front_of(origin, |edge| edge.accept.drain_timeout = DRAIN_TIMEOUT).await,
    )
}

#[tokio::test]
async fn transfers_outlast_an_upgrade_of_the_front_door_and_two_of_the_edge() {
    let (may_end, receiver) = watch::channel(false);
    let (origin, _serving) = start_origin(receiver).await;
    let mut service = start_edge(&origin).await;
    let settings = format!("limits.drain_timeout = '{DRAIN_TIMEOUT}'\nlimits.lame_duck = '0s'");
    let front = FrontProcess::start(&[&service.edge], "h", &settings).await;
    let direct = begin_transfers(service.edge.url()).await;
    let through_front = begin_transfers(&front.site).await;

    let _new_front = NewProcess(replace_process(front.process.pid(), &front.process).await);
    let old = [service.begin_upgrade().await, service.begin_upgrade().await, front.process.pid()];
    pause(PAUSE).await;
    let status = Process::run(&["status", "--edge", service.edge.admin()]).await;
    may_end.send(true).unwrap();

    finish_transfers(direct).await;
    finish_transfers(through_front).await;
    assert!(status.stdout.contains("its old process still finishes"), "{status:?}");
    wait_for_exits(&old).await;
}

#[tokio::test]
async fn a_stop_of_either_process_ends_the_transfers_of_the_old_one() {
    let (_may_end, receiver) = watch::channel(false);
    let (origin, _serving) = start_origin(receiver).await;
    let mut service = start_edge(&origin).await;
    for stops_old in [true, false] {
        let _transfers = begin_transfers(service.edge.url()).await;
        let old = service.begin_upgrade().await;
        let stopped = if stops_old { old } else { std::mem::take(&mut service.pid) };
        send_signal(stopped, Signal::TERM);
        wait_for_exits(&[old, stopped]).await;
    }
}

#[tokio::test]
async fn a_download_outlasts_an_upgrade_of_the_origin_server() {
    const LENGTH: usize = 32 << 20;
    let (home, ports) = (tempfile::tempdir().unwrap(), [reserve_port(), reserve_port()]);
    let [listen, admin] = ports.each_ref().map(bound_address);
    fs::create_dir(home.path().join("public")).unwrap();
    fs::write(home.path().join("public/large.bin"), vec![7; LENGTH]).unwrap();
    let file = home.path().join("origin.toml");
    let config = format!(
        "name = 'origin-1'\nlisten = '{listen}'\nadmin = '{admin}'\nregion = 'iad'\ncontent.folder = 'public'\n\
         limits.drain_timeout = '{DRAIN_TIMEOUT}'"
    );
    fs::write(&file, config).unwrap();
    let mut process = Process::start(home.path(), &["origin", "--config", file.to_str().unwrap()]);
    let mut client = eventually("the origin listens", WAIT_TIMEOUT, async || {
        assert!(process.is_running(), "{}", process.stderr());
        Client::http1(&format!("http://{listen}")).await.ok()
    })
    .await;
    let download = client.send_streaming(get("/large.bin")).await.unwrap();

    let _new = NewProcess(replace_process(process.pid(), &process).await);
    pause(PAUSE).await;

    assert_eq!(download.into_body().collect().await.unwrap().to_bytes().len(), LENGTH);
}

#[tokio::test]
async fn posts_through_a_front_door_outlast_an_upgrade_of_their_edge() {
    const SECRET: &str = "only-for-the-test-of-posts";
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, SECRET).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    let setting = format!("secret_file = {:?}", secret.path());
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("done"));
    let shield = toml::from_str(&setting).unwrap();
    let mut service =
        Service::of(EdgeProcess::start(&origin, |edge| edge.shield = Some(shield)).await);
    let front = FrontProcess::start(&[&service.edge], "h", &setting).await;
    let mut client = Client::http1(&front.site).await.unwrap();
    let mut post = async || {
        let request = Request::post("/order").body(Bytes::from("order")).unwrap();
        let reply = client.send(request).await.unwrap();
        assert_eq!(reply.status, 200, "{reply:?}");
    };
    post().await;

    let (old, url) = (service.pid, format!("{}/order", service.edge.url()));
    let as_front = [("meridian-secret", SECRET), ("x-forwarded-for", "192.0.2.1")];
    let mut accepted_after_last_promise = 0;
    let posting = eventually("the old process has ended", WAIT_TIMEOUT, async || {
        post().await;
        let reply = Client::request(Method::POST, &url, &as_front, Bytes::new()).await;
        accepted_after_last_promise += usize::from(reply.header("keep-alive").is_none());
        (!is_meridian_process(old)).then_some(())
    });
    tokio::join!(posting, service.begin_upgrade());

    post().await;
    assert!(accepted_after_last_promise > 1, "new connections have waited for the promise to end");
}
