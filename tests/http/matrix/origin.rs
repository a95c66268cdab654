//! The origin's side of an exchange, over HTTP/1.1 or cleartext HTTP/2.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::matrix::exchange::{Event, Exchange, Failure, Headers, Message, NO_ANSWER, Timing};
use crate::matrix::http1::Http1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OriginProtocol {
    Http1,
    H2c,
}

#[derive(Debug)]
struct Script {
    exchange: Exchange,
    requests: Vec<Message>,
}

/// The current exchange for each ID, and the requests that arrived for it.
#[derive(Debug, Clone, Default)]
pub(super) struct Scripts(Arc<Mutex<HashMap<String, Script>>>);

fn find_id(request: &Message) -> &str {
    request.start.split(['/', '?']).find(|segment| segment.starts_with("id-")).unwrap_or_default()
}

impl Scripts {
    pub(super) fn set_script(&self, id: &str, exchange: &Exchange) {
        let script = Script { exchange: exchange.clone(), requests: Vec::new() };
        self.0.lock().unwrap().insert(id.to_owned(), script);
    }

    pub(super) fn list_requests(&self, id: &str) -> Vec<Message> {
        self.0.lock().unwrap()[id].requests.clone()
    }

    pub(super) fn take_requests(&self, id: &str) -> Vec<Message> {
        self.0.lock().unwrap().remove(id).unwrap().requests
    }

    /// A request without a script gets a 204.
    fn find_exchange(&self, request: &Message) -> Exchange {
        let found = self.0.lock().unwrap().get(find_id(request)).map(|one| one.exchange.clone());
        found.unwrap_or_else(|| Exchange::forward(request.clone(), Message::new("204")))
    }

    /// Must be called before the response ends, because the comparison starts then.
    fn record_request(&self, request: Message) {
        if let Some(script) = self.0.lock().unwrap().get_mut(find_id(&request)) {
            script.requests.push(request);
        }
    }
}

#[derive(Debug)]
pub(super) struct Origin {
    pub(super) protocol: OriginProtocol,
    pub(super) address: String,
    _server: JoinSet<()>,
}

impl Origin {
    pub(super) async fn start(protocol: OriginProtocol, scripts: &Scripts) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut server = JoinSet::new();
        server.spawn(accept_connections(listener, protocol, scripts.clone()));
        Self { protocol, address, _server: server }
    }
}

/// Errors on a connection need no report: they show in the comparison.
async fn accept_connections(listener: TcpListener, protocol: OriginProtocol, scripts: Scripts) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        drop(stream.set_nodelay(true));
        match protocol {
            OriginProtocol::Http1 => connections.spawn(serve_http1(stream, scripts.clone())),
            OriginProtocol::H2c => connections.spawn(serve_http2(stream, scripts.clone())),
        };
    }
}

async fn serve_http1(stream: TcpStream, scripts: Scripts) -> Result<(), Failure> {
    let mut http = Http1::new(Box::new(stream));
    loop {
        let mut request = http.read_head().await?;
        request.start = request.start.replace(" HTTP/1.1", "");
        let Exchange { timing, interim, mut response, .. } = scripts.find_exchange(&request);
        if response.start == NO_ANSWER {
            scripts.record_request(request);
            return Ok(());
        }
        let has_length = response.find_header("content-length").is_some();
        if !response.has_content() && !has_length && response.start != "204" {
            response = response.sized("");
        }
        if let Some(hints) = interim.filter(|interim| interim.start == "103") {
            http.write_head("HTTP/1.1 103 Early Hints", &hints).await?;
        }
        let line = format!("HTTP/1.1 {} Status", response.start);
        if timing == Timing::Lockstep {
            http.write_head(&line, &response).await?;
        }
        if timing != Timing::BeforeBody {
            read_http1_body(&mut http, &mut request, timing).await?;
        }
        scripts.record_request(request);
        if timing != Timing::Lockstep {
            http.write_head(&line, &response).await?;
            http.write_data(&response.body).await?;
        }
        http.write_end(&response.trailers).await?;
        // Closing with an unread body would reset the connection, and could lose the response.
        read_http1_body(&mut http, &mut Message::default(), timing).await?;
    }
}

async fn read_http1_body(
    http: &mut Http1,
    request: &mut Message,
    timing: Timing,
) -> Result<(), Failure> {
    let mut body = Vec::new();
    loop {
        let event = http.read_body().await?;
        match event {
            Event::Data(data) => {
                if timing == Timing::Lockstep {
                    http.write_data(&data).await?;
                }
                body.extend_from_slice(&data);
            }
            Event::Headers(trailers) => request.trailers = trailers,
            Event::End => break,
        }
    }
    request.body = body.into();
    Ok(())
}

async fn serve_http2(stream: TcpStream, scripts: Scripts) -> Result<(), Failure> {
    let mut connection = h2::server::handshake(stream).await?;
    let mut streams = JoinSet::new();
    while let Some(accepted) = connection.accept().await {
        let (request, respond) = accepted?;
        streams.spawn(serve_stream(request, respond, scripts.clone()));
    }
    Ok(())
}

async fn serve_stream(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    scripts: Scripts,
) -> Result<(), Failure> {
    let (head, mut from) = request.into_parts();
    let target = head.uri.path_and_query().ok_or("no target")?;
    let mut request = Message::new(&format!("{} {target}", head.method));
    request.headers = list_headers(&head.headers);
    request.headers.extend(head.uri.authority().map(|host| ("host".to_owned(), host.to_string())));
    let Exchange { timing, interim, response, .. } = scripts.find_exchange(&request);
    if let Some(hints) = interim.filter(|interim| interim.start == "103") {
        respond.send_informational(build_response(&hints))?;
    }
    let mut echo = match timing {
        Timing::Lockstep => Some(respond.send_response(build_response(&response), false)?),
        Timing::AfterBody | Timing::BeforeBody => None,
    };
    if timing != Timing::BeforeBody {
        let mut body = Vec::new();
        while let Some(data) = from.data().await {
            let data = data?;
            from.flow_control().release_capacity(data.len())?;
            body.extend_from_slice(&data);
            // The edge's h2 closes a connection after 100 empty frames that do not end a stream.
            if let Some(to) = echo.as_mut().filter(|_| !data.is_empty()) {
                to.send_data(data, false)?;
            }
        }
        request.body = body.into();
        request.trailers = list_headers(&from.trailers().await?.unwrap_or_default());
    }
    scripts.record_request(request);
    if response.start == NO_ANSWER {
        respond.send_reset(h2::Reason::INTERNAL_ERROR);
        return Ok(());
    }
    let mut to = match echo {
        Some(to) => to,
        None => {
            let mut to =
                respond.send_response(build_response(&response), !response.has_content())?;
            if !response.has_content() {
                return Ok(());
            }
            to.send_data(response.body.clone(), false)?;
            to
        }
    };
    if response.trailers.is_empty() {
        to.send_data(Bytes::new(), true)?;
    } else {
        to.send_trailers(build_map(&response.trailers))?;
    }
    Ok(())
}

fn list_headers(map: &HeaderMap) -> Headers {
    let to_text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    map.iter().map(|(name, value)| (name.to_string(), to_text(value))).collect()
}

fn build_map(headers: &[(String, String)]) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(
            name.parse::<HeaderName>().unwrap(),
            HeaderValue::from_bytes(value.as_bytes()).unwrap(),
        );
    }
    map
}

fn build_response(message: &Message) -> Response<()> {
    let mut response = Response::new(());
    *response.status_mut() = message.start.parse().unwrap();
    *response.headers_mut() = build_map(&message.list_end_to_end());
    response
}
