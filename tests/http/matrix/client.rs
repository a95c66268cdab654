//! The client's side of an exchange, over any protocol.

use std::time::Duration;

use meridian_control_tls::config::HTTP11;
use meridian_tests::tls;
use meridian_tests::wait::pause;

use crate::matrix::exchange::{Event, Exchange, Failure, HOST, Headers, Message, Timing};
use crate::matrix::http1::Http1;
use crate::matrix::http2::Http2;
use crate::matrix::http3::Http3;

/// The size of each part of a body in lockstep.
const STEP: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    /// HTTP/1.1, as the first request of a connection.
    First,
    FirstTls,
    /// HTTP/1.1 after a `PUT`, which takes a connection off the fast path.
    Later,
    LaterTls,
    H2c,
    H2,
    H3,
}

pub(super) const PROTOCOLS: [Protocol; 7] = [
    Protocol::First,
    Protocol::FirstTls,
    Protocol::Later,
    Protocol::LaterTls,
    Protocol::H2c,
    Protocol::H2,
    Protocol::H3,
];

impl Protocol {
    pub(super) const fn has_tls(self) -> bool {
        !matches!(self, Self::First | Self::Later | Self::H2c)
    }

    pub(super) const fn is_http1(self) -> bool {
        !matches!(self, Self::H2c | Self::H2 | Self::H3)
    }
}

/// What a client has received so far.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) interims: Vec<Message>,
    /// The final response, without its body.
    pub(super) response: Option<Message>,
    /// `None` if there was not even an empty frame.
    pub(super) body: Option<Vec<u8>>,
    pub(super) failure: Option<String>,
    has_ended: bool,
}

impl Received {
    fn add_headers(&mut self, mut headers: Headers) -> Result<(), Failure> {
        if let Some(response) = &mut self.response {
            response.trailers.append(&mut headers);
            return Ok(());
        }
        if headers.first().is_none_or(|first| first.0 != ":status") {
            return Err("no status".into());
        }
        let start = headers.remove(0).1;
        let head = Message { start, headers, ..Message::default() };
        if head.start.starts_with('1') {
            self.interims.push(head);
        } else {
            self.response = Some(head);
        }
        Ok(())
    }
}

#[derive(Debug)]
enum Connection {
    Http1(Box<Http1>),
    Http2(Box<Http2>),
    Http3(Box<Http3>),
}

impl Connection {
    async fn write_head(&mut self, request: &Message) -> Result<(), Failure> {
        match self {
            Self::Http1(http) => {
                let line = format!("{} HTTP/1.1\r\nhost: {HOST}", request.start);
                http.write_head(&line, request).await?;
            }
            Self::Http2(http) => http.write_head(request).await,
            Self::Http3(http) => http.write_head(request).await?,
        }
        Ok(())
    }

    /// Over HTTP/1.1 it writes everything before it reads, and fails on a broken pipe, as many
    /// clients do.
    async fn write_data(&mut self, data: &[u8]) -> Result<(), Failure> {
        match self {
            Self::Http1(http) => http.write_data(data).await?,
            Self::Http2(http) => http.write_data(data).await,
            Self::Http3(http) => http.write_data(data).await,
        }
        Ok(())
    }

    async fn write_end(&mut self, trailers: &[(String, String)]) -> Result<(), Failure> {
        match self {
            Self::Http1(http) => http.write_end(trailers).await?,
            Self::Http2(http) => http.write_end(trailers).await,
            Self::Http3(http) => http.write_end(trailers).await,
        }
        Ok(())
    }

    /// Reads the next part of a response into `received`.
    async fn read_part(&mut self, received: &mut Received) -> Result<(), Failure> {
        let event = match self {
            Self::Http1(http) => http.read_event().await?,
            Self::Http2(http) => http.read_event().await?,
            Self::Http3(http) => http.read_event().await?,
        };
        match event {
            Event::Headers(headers) => received.add_headers(headers)?,
            Event::Data(mut data) => received.body.get_or_insert_default().append(&mut data),
            Event::End => received.has_ended = true,
        }
        Ok(())
    }

    async fn send_request(
        &mut self,
        request: &Message,
        timing: Timing,
        received: &mut Received,
    ) -> Result<(), Failure> {
        if let Self::Http1(http1) = self {
            // In one write, a small POST takes the fast path.
            http1.holds_head = request.find_header("expect").is_none()
                && !request.is_late
                && (1..=2048).contains(&request.body.len());
        }
        self.write_head(request).await?;
        if request.is_late {
            pause(Duration::from_millis(50)).await;
            if request.body.is_empty() {
                self.write_data(&[]).await?; // an empty DATA frame over HTTP/3
            }
        }
        if request.find_header("expect").is_some() {
            self.read_part(received).await?;
        }
        if request.has_content() && received.response.is_none() {
            let is_lockstep = timing == Timing::Lockstep;
            let (size, mut sent) = (if is_lockstep { STEP } else { 50_000 }, 0);
            for part in request.body.chunks(size) {
                self.write_data(part).await?;
                sent += part.len();
                while is_lockstep
                    && !received.has_ended
                    && received.body.as_ref().map_or(0, Vec::len) < sent
                {
                    self.read_part(received).await?;
                }
            }
            self.write_end(&request.trailers).await?;
        }
        while !received.has_ended {
            self.read_part(received).await?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Client {
    protocol: Protocol,
    url: String,
    idle: Option<Connection>,
}

impl Client {
    pub(super) fn new(protocol: Protocol, url: &str) -> Self {
        Self { protocol, url: url.to_owned(), idle: None }
    }

    pub(super) async fn run_exchange(
        &mut self,
        exchange: &Exchange,
        received: &mut Received,
    ) -> Result<(), Failure> {
        let mut connection = match self.idle.take() {
            Some(connection) => connection,
            None => open_connection(self.protocol, &self.url).await?,
        };
        connection.send_request(&exchange.request, exchange.timing, received).await?;
        let is_reusable = received.response.as_ref().is_some_and(|head| {
            if self.protocol.is_http1() {
                return head.find_header("connection") != Some("close");
            }
            head.start.starts_with(['2', '3']) // after an error, the upload may be incomplete
        });
        if is_reusable && !matches!(self.protocol, Protocol::First | Protocol::FirstTls) {
            self.idle = Some(connection);
        }
        Ok(())
    }
}

async fn open_connection(protocol: Protocol, url: &str) -> Result<Connection, Failure> {
    let mut connection = match protocol {
        Protocol::H3 => Connection::Http3(Box::new(Http3::connect(url).await)),
        Protocol::H2 | Protocol::H2c => Connection::Http2(Box::new(Http2::connect(url).await)),
        _ => Connection::Http1(Box::new(Http1::new(tls::connect(url, &[HTTP11]).await?))),
    };
    if matches!(protocol, Protocol::Later | Protocol::LaterTls) {
        let put = Message::new("PUT /first").sized("x");
        connection.send_request(&put, Timing::AfterBody, &mut Received::default()).await?;
    }
    Ok(connection)
}
