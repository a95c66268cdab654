//! The origins over HTTP/1.1. Each serves the current [`Page`] of the case that a URL names, and
//! records the fetch. They evaluate conditions and ranges, and mark every response.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::privacy::auth;
use crate::privacy::history::Fetch;
use crate::privacy::page::{Answer, Page, Protection, TTL};
use crate::privacy::request::Headers;
use crate::privacy::response::Mark;
use crate::privacy::url::{find_case, split_target};
use crate::privacy::world::{CaseState, Gate, HeldPart, World};

/// The start of each body, which a range may cut off. It makes the body worth compressing, and a
/// delta of another page smaller still.
static PADDING: LazyLock<String> = LazyLock::new(|| {
    let noise = (0..4_u8).map(|index| STANDARD.encode(Sha256::digest([index])));
    noise.chain([".".repeat(128)]).collect()
});

/// `cache.max_body`, and so the size of a slice.
const SLICE: usize = 64 << 10;

/// A server on a free local port. It stops when dropped.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    _tasks: JoinSet<()>,
}

struct Received {
    method: String,
    target: String,
    headers: Headers,
}

impl Origin {
    /// `auth` is the auth service, `failing` always answers 503, and `bucket` is an S3 bucket.
    pub(super) async fn start(name: &'static str, world: World) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, mut tasks) = (listener.local_addr().unwrap(), JoinSet::new());
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                connections.spawn(serve_connection(name, world.clone(), stream));
                while let Some(ended) = connections.try_join_next() {
                    ended.unwrap();
                }
            }
        });
        Self { address, _tasks: tasks }
    }
}

async fn serve_connection(name: &'static str, world: World, stream: TcpStream) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut stream = BufReader::new(stream);
    loop {
        let request = read_request(&mut stream).await?;
        let (response, gate) = respond(name, &world, request)?;
        let mut rest = response.as_bytes();
        if let Some(gate) = gate {
            let sent = if gate.part == HeldPart::Head { 0 } else { rest.len() - 1 };
            stream.write_all(rest.split_off(..sent)?).await.ok()?;
            gate.reached.cancel();
            gate.opened.cancelled().await;
        }
        stream.write_all(rest).await.ok()?;
    }
}

/// Clients send no bodies, but an edge may frame an empty one as chunks.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<Received> {
    let head = read_lines(stream).await?;
    let mut lines = head.lines();
    let mut words = lines.next()?.split(' ').map(str::to_owned);
    let headers = lines.filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()));
    let headers = Headers(headers.collect());
    if headers.get("transfer-encoding").is_some() {
        read_lines(stream).await?;
    }
    Some(Received { method: words.next()?, target: words.next()?, headers })
}

/// Reads up to an empty line.
async fn read_lines(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        stream.read_line(&mut text).await.ok().filter(|length| *length > 0)?;
    }
    Some(text)
}

/// `None` closes the connection. `/go/PATH` redirects to `/PATH`.
fn respond(
    name: &'static str,
    world: &World,
    mut request: Received,
) -> Option<(String, Option<Gate>)> {
    if name == "bucket" {
        request.target = request.target.strip_prefix("/media")?.to_owned();
    }
    let Received { method, target, headers } = &request;
    let response = if name == "auth" {
        auth::respond(target, headers)
    } else if name == "failing" {
        format_response(method, 503, "", "")
    } else if split_target(target).0.rsplit('.').next() == Some("none") {
        format_response(method, 404, "", "")
    } else if let Some(rest) = target.strip_prefix("/go/") {
        let location = rest.trim_start_matches(['/', '\\']);
        let head = format!("location: /{location}\r\ncache-control: max-age={TTL}\r\n");
        format_response(method, 307, &head, "")
    } else if let Some(case) = find_case(target) {
        return world.with_case(case, |state| serve_page(name, state, request));
    } else {
        let is_error_page = target.ends_with("/sorry.html");
        let body = if is_error_page { format!("<error|{name}|{target}>") } else { String::new() };
        format_response(method, 200, &format!("cache-control: max-age={TTL}\r\n"), &body)
    };
    Some((response, None))
}

fn serve_page(
    origin: &'static str,
    state: &mut CaseState,
    request: Received,
) -> Option<(String, Option<Gate>)> {
    let (Received { method, target, headers }, history) = (request, &mut state.history);
    let (page, index) = (*history.pages.last()?, history.fetches.len());
    let answer = page.answer(&headers);
    let resource = (origin, headers.get("x-original-url").unwrap_or(&target));
    let etag = compute_etag(resource, &page, &answer);
    let status = evaluate_conditions(&page, &answer, etag.as_deref(), &headers);
    let gate = state.gate.take_if(|gate| headers.get("x-request") == Some(&gate.request));
    let step = history.pages.len() - 1;
    let fetch = Fetch { index, step, origin, method, target, headers, answer, etag, status };
    let response = format_page(&page, &fetch, Mark { case: history.case, fetch: index });
    history.fetches.push(fetch);
    (status != 0).then_some((response, gate))
}

/// A response that is declared personal has the `ETag` of the public one, like a static file to
/// which a middleware adds a token. Other contents mostly have their own (RFC 9110 §8.8.1).
fn compute_etag(resource: (&str, &str), page: &Page, answer: &Answer) -> Option<String> {
    let mut hasher = DefaultHasher::new();
    let is_declared = answer.is_private()
        || page.login.is_some_and(|login| login.protection == Protection::SetCookie);
    let user = answer.content.user.as_ref().filter(|_| !is_declared && !page.has_common_etag);
    (resource, page.version, user, &answer.content.variant).hash(&mut hasher);
    (page.has_etag && answer.content.status == 200).then(|| format!("\"{:x}\"", hasher.finish()))
}

/// The status by RFC 9110 §13.2.2.
fn evaluate_conditions(page: &Page, answer: &Answer, etag: Option<&str>, headers: &Headers) -> u16 {
    let matches = |name| headers.get(name).map(|tags| etag.is_some_and(|own| tags.contains(own)));
    if answer.content.status != 200 {
        answer.content.status
    } else if matches("if-match") == Some(false) {
        412
    } else if matches("if-none-match") == Some(true) && !page.has_common_etag {
        304
    } else if page.is_large && headers.get("range").is_some() && matches("if-range") != Some(false)
    {
        206
    } else {
        200
    }
}

fn format_page(page: &Page, fetch: &Fetch, mark: Mark) -> String {
    let (answer, has_page) = (&fetch.answer, fetch.has_page());
    let content = match page.is_static {
        true => format!("{:5}", answer.content.user.as_deref().unwrap_or("guest")),
        false => mark.to_string(),
    };
    let mut body = format!("{}{content}", *PADDING);
    if page.is_large && has_page {
        body = format!("{body}{}{content}{}", ".".repeat(SLICE), ".".repeat(8000));
    }
    let mut content_range = None;
    if fetch.status == 206 {
        let range = fetch.headers.get("range").unwrap().strip_prefix("bytes=").unwrap();
        let (first, last) = range.split_once('-').unwrap();
        let (first, last) = (first.parse().unwrap(), last.parse().unwrap_or(usize::MAX));
        let last = last.min(body.len() - 1);
        content_range = Some(format!("bytes {first}-{last}/{}", body.len()));
        body = body[first..=last].to_owned();
    }
    // Clients get only standard headers from a bucket.
    let mark_header = if fetch.origin == "bucket" { "content-disposition" } else { "x-csrf-token" };
    let age = if page.is_expired { 2 * TTL } else { 0 };
    let vary = page.list_vary().collect::<Vec<_>>().join(", ");
    let headers = [
        (mark_header, Some(mark.to_string())),
        ("cache-control", (fetch.status != 412).then(|| answer.cache_control.to_owned())),
        ("age", (has_page && page.has_directive("age=")).then(|| age.to_string())),
        ("content-type", has_page.then(|| page.kind.content_type().to_owned())),
        ("etag", fetch.etag.clone()),
        ("last-modified", (has_page && page.has_date).then(|| format_date(page))),
        ("vary", has_page.then_some(vary)),
        ("set-cookie", answer.sets_cookie.then(|| format!("visit={mark}"))),
        ("location", matches!(fetch.status, 301..=303).then(|| "/login".to_owned())),
        ("accept-ranges", (page.is_large && has_page).then(|| "bytes".to_owned())),
        ("content-range", content_range),
    ];
    let mut head = String::new();
    for (name, value) in headers {
        let value = value.filter(|value| !value.is_empty());
        head.extend(value.map(|value| format!("{name}: {value}\r\n")));
    }
    format_response(&fetch.method, fetch.status, &head, &body)
}

/// The origin ignores `If-Modified-Since`, as many applications do.
fn format_date(page: &Page) -> String {
    format!("Wed, 01 Jan 2020 00:{:02}:00 GMT", page.version)
}

fn format_response(method: &str, status: u16, head: &str, body: &str) -> String {
    if status == 304 {
        return format!("HTTP/1.1 304 Not Modified\r\n{head}\r\n");
    }
    let html = if head.contains("content-type") { "" } else { "content-type: text/html\r\n" };
    format!(
        "HTTP/1.1 {status} Status\r\n{head}{html}content-length: {}\r\n\r\n{}",
        body.len(),
        if method == "HEAD" { "" } else { body }
    )
}
