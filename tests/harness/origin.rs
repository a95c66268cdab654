//! A scripted origin that records requests.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use socket2::Socket;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::ports::{bound_address, reserve_port};
use crate::wait::pause;

/// Bounds the file descriptors of a process that starts many origins.
const MAX_RESERVED_PORTS: usize = 128;

/// The ports of the latest origins. Without a reservation, another test could get the port of a
/// dropped origin and accept connections that must be refused.
static RESERVED_PORTS: Mutex<VecDeque<Socket>> = Mutex::new(VecDeque::new());

/// An origin on a free local port. When dropped, it stops and its port refuses connections.
#[derive(Debug)]
pub struct ScriptedOrigin {
    address: SocketAddr,
    state: Arc<State>,
    _stop: DropGuard,
}

/// A received request.
#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    /// The method.
    pub method: Method,
    /// Path and query.
    pub path: String,
    /// The headers.
    pub headers: HeaderMap,
    /// The complete body.
    pub body: Bytes,
}

impl ReceivedRequest {
    /// The first value of a request header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// Use it in place of a path to script the probe with which `up` recognises an application.
pub const PROBE: &str = "probe";

type Answers = Arc<dyn Fn(&ReceivedRequest) -> Script + Send + Sync>;

#[derive(Default)]
struct State {
    scripts: Mutex<HashMap<String, Answers>>,
    seen: Mutex<Vec<ReceivedRequest>>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("seen", &self.seen).finish_non_exhaustive()
    }
}

/// A scripted response.
#[derive(Debug, Clone)]
pub struct Script {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    delay: Duration,
    gate: Option<Gate>,
    parts: Vec<Part>,
    /// Whether the length of the body is announced.
    sized: bool,
}

#[derive(Debug, Clone)]
enum Part {
    Data(Bytes),
    Wait(Gate),
    Drip(Duration),
    Cut,
}

/// Holds back a response until the test opens it.
#[derive(Debug, Clone)]
pub struct Gate(Arc<watch::Sender<bool>>);

impl Gate {
    /// A closed gate.
    pub fn closed() -> Self {
        Self(Arc::new(watch::Sender::new(false)))
    }

    /// Opens it permanently.
    pub fn open(&self) {
        self.0.send_replace(true);
    }

    async fn passed(&self) {
        let mut state = self.0.subscribe();
        state.wait_for(|open| *open).await.expect("the gate holds its sender");
    }
}

/// 200 with a body and its length.
pub fn ok(body: impl Into<Bytes>) -> Script {
    status(200).body(body)
}

/// A status without a body.
pub fn status(code: u16) -> Script {
    Script {
        status: StatusCode::from_u16(code).unwrap(),
        headers: Vec::new(),
        delay: Duration::ZERO,
        gate: None,
        parts: Vec::new(),
        sized: true,
    }
}

impl Script {
    /// Sets the body, which is sent with `Content-Length`.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.parts = vec![Part::Data(body.into())];
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.parse().unwrap(), value.parse().unwrap()));
        self
    }

    /// Adds a header whose value need not be ASCII.
    #[must_use]
    pub fn header_bytes(mut self, name: &str, value: &[u8]) -> Self {
        self.headers.push((name.parse().unwrap(), HeaderValue::from_bytes(value).unwrap()));
        self
    }

    /// Delays the response by `delay`.
    #[must_use]
    pub fn with_delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Delays the response until `gate` is open.
    #[must_use]
    pub fn wait_for(mut self, gate: &Gate) -> Self {
        self.gate = Some(gate.clone());
        self
    }

    /// Adds a part of the body that is sent when `gate` is open. The body is then chunked, unless
    /// the script sets a length.
    #[must_use]
    pub fn then_wait_for(mut self, gate: &Gate, part: impl Into<Bytes>) -> Self {
        self.parts.extend([Part::Wait(gate.clone()), Part::Data(part.into())]);
        self.sized = false;
        self
    }

    /// Then sends a byte after each `pause`, forever.
    #[must_use]
    pub fn then_drip(mut self, pause: Duration) -> Self {
        self.parts.push(Part::Drip(pause));
        self.sized = false;
        self
    }

    /// Then aborts the connection in the middle of the body.
    #[must_use]
    pub fn then_abort(mut self) -> Self {
        self.parts.push(Part::Cut);
        self.sized = false;
        self
    }
}

impl ScriptedOrigin {
    /// Starts an origin that responds with 404 to everything.
    pub async fn start() -> Self {
        Self::with_send_buffer(None).await
    }

    /// Like [`Self::start`], with a fixed send buffer. Thousands of stalled responses would
    /// otherwise use up the TCP memory of the machine, which the edge needs too.
    pub async fn with_send_buffer(size: Option<usize>) -> Self {
        Self::listen(reserve_address(), size).await
    }

    /// Starts an origin at the `address` of one that was dropped and has closed its port.
    pub async fn start_at(address: &str) -> Self {
        Self::listen(address.parse().unwrap(), None).await
    }

    async fn listen(address: SocketAddr, size: Option<usize>) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        if let Some(size) = size {
            socket2::SockRef::from(&listener).set_send_buffer_size(size).unwrap();
        }
        let state = Arc::new(State::default());
        let stop = CancellationToken::new();
        let accepting = accept(listener, Arc::clone(&state), stop.clone());
        #[expect(clippy::disallowed_methods, reason = "ends with the guard that the origin holds")]
        tokio::spawn(accepting);
        Self { address, state, _stop: stop.drop_guard() }
    }

    /// Its address, `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Its URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets the response for `path`, which includes the query.
    pub fn script(&self, path: &str, script: Script) {
        self.script_fn(path, move |_| script.clone());
    }

    /// Sets a function that builds the responses for `path`.
    pub fn script_fn(
        &self,
        path: &str,
        answer: impl Fn(&ReceivedRequest) -> Script + Send + Sync + 'static,
    ) {
        self.state.scripts.lock().unwrap().insert(path.to_owned(), Arc::new(answer));
    }

    /// Sets the response for all paths that have no script.
    pub fn script_default(&self, script: Script) {
        self.script("", script);
    }

    /// All requests so far.
    pub fn all_requests(&self) -> Vec<ReceivedRequest> {
        self.state.seen.lock().unwrap().clone()
    }

    /// All requests for `path` so far.
    pub fn requests(&self, path: &str) -> Vec<ReceivedRequest> {
        let seen = self.state.seen.lock().unwrap();
        seen.iter().filter(|seen| seen.path == path).cloned().collect()
    }

    /// The number of requests for `path`.
    pub fn count(&self, path: &str) -> usize {
        self.requests(path).len()
    }
}

fn reserve_address() -> SocketAddr {
    let socket = reserve_port();
    let address = bound_address(&socket);
    let mut reserved = RESERVED_PORTS.lock().unwrap();
    reserved.push_front(socket);
    reserved.truncate(MAX_RESERVED_PORTS);
    address
}

async fn accept(listener: TcpListener, state: Arc<State>, stop: CancellationToken) {
    let mut connections = JoinSet::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((stream, _)) = accepted else { continue };
        let state = Arc::clone(&state);
        connections.spawn(async move {
            let service = service_fn(move |request| answer(Arc::clone(&state), request));
            // Tests may break connections on purpose.
            drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
        });
        while connections.try_join_next().is_some() {}
    }
}

async fn answer(
    state: Arc<State>,
    request: Request<Incoming>,
) -> Result<Response<ScriptedBody>, !> {
    let (head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("*", |path| path.as_str()).to_owned();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let seen = ReceivedRequest { method: head.method, path, headers: head.headers, body };
    let answers = {
        let scripts = state.scripts.lock().unwrap();
        scripts.get(&seen.path).or_else(|| scripts.get("")).cloned()
    };
    // `up` looks at the home page at a time that no test knows.
    let is_probe = seen.header("user-agent") == Some("Meridian-probe");
    let answers =
        if is_probe { state.scripts.lock().unwrap().get(PROBE).cloned() } else { answers };
    state.seen.lock().unwrap().extend((!is_probe).then(|| seen.clone()));
    let script = answers.map_or_else(|| status(404), |answers| answers(&seen));

    if !script.delay.is_zero() {
        pause(script.delay).await;
    }
    if let Some(gate) = &script.gate {
        gate.passed().await;
    }
    let mut response = Response::new(ScriptedBody::new(script.parts, script.sized));
    *response.status_mut() = script.status;
    for (name, value) in script.headers {
        response.headers_mut().append(name, value);
    }
    Ok(response)
}

/// The body of a script.
struct ScriptedBody {
    parts: std::vec::IntoIter<Part>,
    length: Option<u64>,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    drip: Option<Duration>,
}

impl ScriptedBody {
    fn new(parts: Vec<Part>, sized: bool) -> Self {
        let length = parts.iter().map(|part| match part {
            Part::Data(data) => data.len() as u64,
            Part::Wait(_) | Part::Drip(_) | Part::Cut => 0,
        });
        Self {
            length: sized.then(|| length.sum()),
            parts: parts.into_iter(),
            waiting: None,
            drip: None,
        }
    }
}

impl Body for ScriptedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        loop {
            if let Some(waiting) = &mut self.waiting {
                std::task::ready!(waiting.as_mut().poll(context));
                self.waiting = None;
                if self.drip.is_some() {
                    let byte = Bytes::from_static(b".");
                    self.waiting = self.drip.map(|every| Box::pin(pause(every)) as _);
                    return Poll::Ready(Some(Ok(Frame::data(byte))));
                }
            }
            match self.parts.next() {
                Some(Part::Data(data)) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Some(Part::Wait(gate)) => {
                    self.waiting = Some(Box::pin(async move { gate.passed().await }));
                }
                Some(Part::Drip(every)) => {
                    self.drip = Some(every);
                    self.waiting = Some(Box::pin(pause(every)));
                }
                Some(Part::Cut) => {
                    return Poll::Ready(Some(Err(io::Error::other("cut by the script"))));
                }
                None => return Poll::Ready(None),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.parts.len() == 0
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
