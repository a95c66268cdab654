//! An origin for each transport and protocol, which can stop, start and break its connections.

use std::io;
use std::net::Shutdown;
use std::sync::{Arc, Mutex, MutexGuard};

use meridian_config::edge::Upstream;
use meridian_config::edge::origin_tls::OriginTls;
use meridian_tests::ports::{bound_address, reserve_port};
use meridian_tests::tls::Stream;
use meridian_tests::tls_relay::{TestAuthority, with_http2};
use meridian_tests::wait::WAIT_TIMEOUT;
use socket2::{SockRef, Socket};
use tempfile::TempDir;
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy, sink,
};
use tokio::net::{TcpSocket, UnixListener};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

const NAME: &str = "shop.example";

// Frame types and error codes of RFC 9113.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
pub(super) const INTERNAL_ERROR: u32 = 2;
pub(super) const REFUSED_STREAM: u32 = 7;
pub(super) const ENHANCE_YOUR_CALM: u32 = 11;
pub(super) const HTTP_1_1_REQUIRED: u32 = 13;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    Tcp,
    Tls,
    Unix,
    TcpHttp2,
    TlsHttp2,
    UnixHttp2,
}

impl Link {
    pub(super) const ALL: [Self; 6] =
        [Self::Tcp, Self::Tls, Self::Unix, Self::TcpHttp2, Self::TlsHttp2, Self::UnixHttp2];

    fn is_http2(self) -> bool {
        matches!(self, Self::TcpHttp2 | Self::TlsHttp2 | Self::UnixHttp2)
    }

    fn is_tls(self) -> bool {
        matches!(self, Self::Tls | Self::TlsHttp2)
    }

    fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::UnixHttp2)
    }
}

/// What replaces a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Takes the request, and closes the connection.
    Close,
    /// Takes the request, and stays silent.
    Hang,
    /// Sends a 408, and closes the connection.
    Timeout,
    /// A `GOAWAY` that excludes the request, at its end or after this many bytes of its body.
    GoAway(usize),
    /// Takes the request, sends a `GOAWAY` with this code that includes it, and closes.
    GoAwayAndClose(u32),
    /// Resets the stream at the end of the request. With `INTERNAL_ERROR`, the request was taken.
    Reset(u32),
    /// A `GOAWAY` with `HTTP_1_1_REQUIRED` that excludes the request. It spares HTTP/1.1.
    RequireHttp1,
    /// Begins a response of 30 MB, and resets later streams of the connection, as Node.js does.
    Congest,
}

#[derive(Default)]
pub(super) struct State {
    /// For the next requests.
    pub(super) faults: Vec<Fault>,
    pub(super) closes_at_once: bool,
    /// The bodies of the requests that were taken.
    pub(super) taken: Vec<Vec<u8>>,
    /// Connections of this start that have not ended.
    pub(super) open: usize,
    /// All connections so far.
    pub(super) sockets: Vec<Arc<Socket>>,
    pub(super) listener: Option<Socket>,
}

pub(super) struct FaultyOrigin {
    link: Link,
    port: Socket,
    home: TempDir,
    tls: Option<(TlsAcceptor, OriginTls)>,
    state: Arc<Mutex<State>>,
    serving: JoinSet<()>,
}

impl FaultyOrigin {
    /// An origin that does not listen yet.
    pub(super) fn new(link: Link, authority: &TestAuthority, needs_identity: bool) -> Self {
        let tls = link.is_tls().then(|| {
            let server =
                if needs_identity { authority.mtls_server(NAME) } else { authority.server(NAME) };
            let name = Some(NAME.parse().unwrap());
            let client = OriginTls { name, http2: link.is_http2(), ..authority.origin_tls() };
            (Arc::new(with_http2(server)).into(), client)
        });
        let home = tempfile::tempdir().unwrap();
        Self {
            link,
            port: reserve_port(),
            home,
            tls,
            state: Arc::default(),
            serving: JoinSet::new(),
        }
    }

    pub(super) fn to_upstream(&self, name: &str) -> Upstream {
        let url = if self.link.is_unix() {
            format!("unix:{}/socket", self.home.path().display())
        } else {
            let scheme = if self.link.is_tls() { "https" } else { "http" };
            format!("{scheme}://{}", bound_address(&self.port))
        };
        Upstream {
            url: Some(url.parse().unwrap()),
            tls: self.tls.clone().map(|(_, client)| client),
            h2c: self.link.is_http2() && !self.link.is_tls(),
            always_reuse: true, // so that a stall does not change which connection is used
            connect_timeout: WAIT_TIMEOUT.into(),
            ..Upstream::from_name(name)
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn start(&mut self) {
        let listener = if self.link.is_unix() {
            let path = self.home.path().join("socket");
            drop(std::fs::remove_file(&path));
            Either::Left(UnixListener::bind(path).unwrap())
        } else {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.set_reuseport(true).unwrap();
            socket.bind(bound_address(&self.port)).unwrap();
            self.state().listener = SockRef::from(&socket).try_clone().ok();
            Either::Right(socket.listen(128).unwrap())
        };
        let tls = self.tls.clone().map(|(server, _)| server);
        let state = Arc::clone(&self.state);
        self.serving.spawn(async move {
            let mut open = JoinSet::new();
            loop {
                let (socket, stream): (_, Box<dyn Stream>) = match &listener {
                    Either::Left(listener) => {
                        let (stream, _) = listener.accept().await.unwrap();
                        (SockRef::from(&stream).try_clone(), Box::new(stream))
                    }
                    Either::Right(listener) => {
                        let (stream, _) = listener.accept().await.unwrap();
                        drop(stream.set_nodelay(true));
                        (SockRef::from(&stream).try_clone(), Box::new(stream))
                    }
                };
                let socket = Arc::new(socket.unwrap());
                state.lock().unwrap().sockets.push(Arc::clone(&socket));
                state.lock().unwrap().open += 1;
                let serving = serve_connection(stream, tls.clone(), Arc::clone(&state));
                let state = Arc::clone(&state);
                open.spawn(async move {
                    if serving.await.is_ok() {
                        drop(socket.shutdown(Shutdown::Both));
                    }
                    state.lock().unwrap().open -= 1;
                });
            }
        });
    }

    pub(super) fn shut_connections(&self, how: Shutdown) {
        self.state().sockets.iter().for_each(|socket| drop(socket.shutdown(how)));
    }

    pub(super) async fn stop(&mut self) {
        self.serving.shutdown().await;
        self.state().listener = None;
        self.state().open = 0;
        self.shut_connections(Shutdown::Both);
    }
}

type Connection = BufReader<Box<dyn Stream>>;

/// `Ok`: the origin closes the connection.
async fn serve_connection(
    mut stream: Box<dyn Stream>,
    tls: Option<TlsAcceptor>,
    state: Arc<Mutex<State>>,
) -> io::Result<()> {
    if state.lock().unwrap().closes_at_once {
        return Ok(());
    }
    if let Some(tls) = tls {
        match tls.accept(stream).into_fallible().await {
            Ok(accepted) => stream = Box::new(accepted),
            // Reads on, since a reset could overtake the alert.
            Err((_, mut plain)) => return copy(&mut plain, &mut sink()).await.map(drop),
        }
    }
    let mut conn = BufReader::new(stream);
    if conn.fill_buf().await?.starts_with(b"PRI") {
        return serve_http2(conn, &state).await;
    }
    loop {
        let body = read_http1_request(&mut conn).await?;
        state.lock().unwrap().faults.retain(|fault| *fault != Fault::RequireHttp1);
        match take_request(&state, body) {
            None => send(&mut conn, b"HTTP/1.1 204 \r\n\r\n").await?,
            Some(Fault::Timeout) => {
                let head = b"HTTP/1.1 408 \r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
                return send(&mut conn, head).await;
            }
            Some(Fault::Hang) => {}
            Some(_) => return Ok(()),
        }
    }
}

fn take_request(state: &Mutex<State>, body: Vec<u8>) -> Option<Fault> {
    let mut state = state.lock().unwrap();
    let fault = state.faults.pop();
    if !matches!(
        fault,
        Some(
            Fault::Timeout
                | Fault::RequireHttp1
                | Fault::GoAway(_)
                | Fault::Reset(REFUSED_STREAM | HTTP_1_1_REQUIRED)
        )
    ) {
        state.taken.push(body);
    }
    fault
}

async fn send(conn: &mut Connection, bytes: &[u8]) -> io::Result<()> {
    conn.write_all(bytes).await?;
    conn.flush().await
}

async fn read_line(conn: &mut Connection) -> io::Result<String> {
    conn.lines().next_line().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

async fn read_bytes(conn: &mut Connection, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    conn.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn read_http1_request(conn: &mut Connection) -> io::Result<Vec<u8>> {
    let mut length = 0;
    let mut has_chunks = false;
    loop {
        let line = read_line(conn).await?;
        if line.is_empty() {
            break;
        }
        has_chunks |= line == "transfer-encoding: chunked";
        length +=
            line.strip_prefix("content-length: ").map_or(0, |text| text.parse::<usize>().unwrap());
    }
    let mut body = read_bytes(conn, length).await?;
    while has_chunks {
        let length = usize::from_str_radix(&read_line(conn).await?, 16).unwrap();
        body.extend(read_bytes(conn, length).await?);
        read_line(conn).await?;
        has_chunks = length > 0;
    }
    Ok(body)
}

fn encode_frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
    [&head[..], &id.to_be_bytes(), payload].concat()
}

fn encode_goaway(last: u32, code: u32) -> Vec<u8> {
    encode_frame(GOAWAY, 0, 0, &[last.to_be_bytes(), code.to_be_bytes()].concat())
}

/// Only one request at a time may have a body.
async fn serve_http2(mut conn: Connection, state: &Mutex<State>) -> io::Result<()> {
    read_bytes(&mut conn, 24).await?; // the preface
    send(&mut conn, &encode_frame(SETTINGS, 0, 0, &[])).await?;
    let mut body = Vec::new();
    let mut is_congested = false;
    loop {
        let [a, b, c, kind] = conn.read_u32().await?.to_be_bytes();
        let is_end = conn.read_u8().await? & 1 == 1;
        let id = conn.read_u32().await?;
        let length = u32::from_be_bytes([0, a, b, c]);
        let payload = read_bytes(&mut conn, length as usize).await?;
        if kind == DATA && length > 0 {
            body.extend(payload);
            let updates =
                [0, id].map(|id| encode_frame(WINDOW_UPDATE, 0, id, &length.to_be_bytes()));
            send(&mut conn, &updates.concat()).await?;
        }
        let next = state.lock().unwrap().faults.last().copied();
        let is_due = is_end || matches!(next, Some(Fault::GoAway(bytes)) if body.len() >= bytes);
        if !is_due || kind > HEADERS {
            continue;
        }
        if is_congested {
            send(&mut conn, &encode_frame(RST_STREAM, 0, id, &ENHANCE_YOUR_CALM.to_be_bytes()))
                .await?;
            continue;
        }
        match take_request(state, std::mem::take(&mut body)) {
            // END_STREAM and END_HEADERS, with `:status: 204`.
            None => send(&mut conn, &encode_frame(HEADERS, 5, id, &[0x89])).await?,
            Some(Fault::Reset(code)) => {
                send(&mut conn, &encode_frame(RST_STREAM, 0, id, &code.to_be_bytes())).await?
            }
            Some(Fault::GoAway(_)) => {
                send(&mut conn, &encode_goaway(id.saturating_sub(2), 0)).await?;
                return copy(&mut conn, &mut sink()).await.map(drop);
            }
            Some(Fault::RequireHttp1) => {
                send(&mut conn, &encode_goaway(id.saturating_sub(2), HTTP_1_1_REQUIRED)).await?;
                return copy(&mut conn, &mut sink()).await.map(drop);
            }
            Some(Fault::Congest) => {
                is_congested = true;
                // `:status: 200` and `content-length`.
                send(&mut conn, &encode_frame(HEADERS, 4, id, b"\x88\x0f\x0d\x0830000000")).await?;
                send(&mut conn, &encode_frame(DATA, 0, id, b"start")).await?;
            }
            Some(Fault::GoAwayAndClose(code)) => {
                return send(&mut conn, &encode_goaway(id, code)).await;
            }
            Some(Fault::Hang) => {}
            Some(Fault::Close | Fault::Timeout) => return Ok(()),
        }
    }
}
