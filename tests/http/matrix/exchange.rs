//! Messages and exchanges, independent of the HTTP version.

use bytes::Bytes;

pub(super) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Names in lower case, and values.
pub(super) type Headers = Vec<(String, String)>;

/// The host of all requests, and the name in all certificates.
pub(super) const HOST: &str = "127.0.0.1";

/// In place of a status: the origin closes the connection, or resets the stream.
pub(super) const NO_ANSWER: &str = "no answer";

pub(super) const FORM: &str = "application/x-www-form-urlencoded";
/// The default of `retry_buffer`.
pub(super) const RETRY_BUFFER: usize = 64 << 10;

/// A request or a response. Without `Content-Length`, its body is streamed.
#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    /// Method and target, or the status.
    pub(super) start: String,
    pub(super) headers: Headers,
    pub(super) body: Bytes,
    pub(super) trailers: Headers,
    /// The client pauses after the headers, which do not end the request even if it has no body.
    pub(super) is_late: bool,
}

/// A part of a message, as it arrives.
#[derive(Debug)]
pub(super) enum Event {
    /// Headers, which start with `:status` in a response, or trailers.
    Headers(Headers),
    Data(Vec<u8>),
    End,
}

impl Message {
    pub(super) fn new(start: &str) -> Self {
        Self { start: start.to_owned(), ..Self::default() }
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(super) fn trailer(mut self, name: &str, value: &str) -> Self {
        self.trailers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.headers.retain(|header| header.0 != name);
        self.trailers.retain(|trailer| trailer.0 != name);
        self
    }

    /// Sets a body with `Content-Length`.
    pub(super) fn sized(self, body: impl Into<Bytes>) -> Self {
        let body: Bytes = body.into();
        self.header("content-length", &body.len().to_string()).streamed(body)
    }

    /// Sets a body without changing the headers.
    pub(super) fn streamed(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub(super) fn late(self) -> Self {
        Self { is_late: true, ..self }
    }

    pub(super) fn find_header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|header| header.0 == name).map(|header| header.1.as_str())
    }

    pub(super) fn has_content(&self) -> bool {
        !self.body.is_empty() || !self.trailers.is_empty() || self.is_late
    }

    /// The headers for HTTP/2 and HTTP/3, which have no hop-by-hop headers (RFC 9113 §8.2.2).
    pub(super) fn list_end_to_end(&self) -> Headers {
        let named = self.find_header("connection");
        let is_kept = |name: &str| name != "connection" && named != Some(name);
        self.headers.iter().filter(|header| is_kept(&header.0)).cloned().collect()
    }

    /// The same for a request, with pseudo-headers, and with cookies split as browsers do.
    pub(super) fn list_request_fields(&self, scheme: &str) -> Headers {
        let (method, target) = self.start.split_once(' ').unwrap();
        let pseudo =
            [(":method", method), (":scheme", scheme), (":authority", HOST), (":path", target)];
        let mut fields: Headers =
            pseudo.iter().map(|field| (field.0.to_owned(), field.1.to_owned())).collect();
        for (name, value) in self.list_end_to_end() {
            if name == "cookie" {
                fields.extend(value.split("; ").map(|crumb| (name.clone(), crumb.to_owned())));
            } else {
                fields.push((name, value));
            }
        }
        fields
    }

    fn with_id(&self, id: &str) -> Self {
        let mut message = Self { start: self.start.replace("$ID", id), ..self.clone() };
        for (_, value) in &mut message.headers {
            *value = value.replace("$ID", id);
        }
        message
    }
}

/// The bytes of `text`, in which `$E9` stands for that byte alone, which is not UTF-8.
pub(super) fn encode_text(text: &str) -> Vec<u8> {
    text.split("$E9").map(str::as_bytes).collect::<Vec<_>>().join(&0xe9)
}

pub(super) fn encode_values(headers: &[(String, String)]) -> Vec<(&str, Vec<u8>)> {
    headers.iter().map(|(name, value)| (name.as_str(), encode_text(value))).collect()
}

/// Headers as the raw clients take them.
pub(super) fn borrow_bytes(
    headers: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)],
) -> Vec<(&[u8], &[u8])> {
    headers.iter().map(|(name, value)| (name.as_ref(), value.as_ref())).collect()
}

/// When the origin responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    AfterBody,
    BeforeBody,
    /// It echoes each part of the body, and the client waits for that before it sends the next.
    Lockstep,
}

/// One request, its response, and what both ends must receive. In targets and header values,
/// `$ID` is replaced by a text that is unique to the row and cell.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) request: Message,
    pub(super) timing: Timing,
    /// The interim response that the client must get. The origin sends it, unless it is a 100.
    pub(super) interim: Option<Message>,
    pub(super) response: Message,
    pub(super) origin_gets: Vec<Message>,
    pub(super) client_gets: Message,
    /// A node writes the response, so only its status is compared.
    pub(super) is_refused: bool,
    /// The status with which an edge refuses the request if only the owner of its URL has the response.
    pub(super) refusal_at_peer: Option<&'static str>,
    /// The cache must see a `Host` header, which HTTP/2 and HTTP/3 get only at a further hop.
    pub(super) needs_host: bool,
}

impl Exchange {
    /// Both messages arrive as they were sent, apart from what the edge adds to fill its cache.
    pub(super) fn forward(request: Message, response: Message) -> Self {
        let exchange = Self {
            request: request.clone(),
            timing: Timing::AfterBody,
            interim: None,
            response: response.clone(),
            origin_gets: Vec::new(),
            client_gets: response,
            is_refused: false,
            refusal_at_peer: None,
            needs_host: false,
        };
        exchange.origin_gets(request)
    }

    /// The response comes from the cache.
    pub(super) fn hit(request: Message, response: Message) -> Self {
        let unused = Message::new("418").header("cache-control", "no-store");
        Self { origin_gets: Vec::new(), ..Self::forward(request, unused) }.client_gets(response)
    }

    /// A node refuses the request.
    pub(super) fn refuse(request: Message, status: &str) -> Self {
        Self { is_refused: true, ..Self::hit(request, Message::new(status)) }
    }

    pub(super) fn origin_gets(self, request: Message) -> Self {
        let mut request = request.header("host", HOST);
        if request.start.starts_with("GET ") {
            // The response may be shared, so it must not depend on what this client accepts.
            request = request.without("te");
            if request.find_header("range").is_none() {
                request = request.header("te", "trailers");
            }
            // A signature may cover `Accept-Encoding`, so that stays as it is with credentials.
            if ["accept-encoding", "authorization"]
                .iter()
                .all(|name| request.find_header(name).is_none())
            {
                request = request.header("accept-encoding", "identity");
            }
        }
        Self { origin_gets: vec![request], ..self }
    }

    pub(super) fn origin_also_gets(mut self, request: Message) -> Self {
        self.origin_gets.extend(self.clone().origin_gets(request).origin_gets);
        self
    }

    pub(super) fn client_gets(self, response: Message) -> Self {
        Self { client_gets: response, ..self }
    }

    pub(super) fn at_peer(&self) -> Self {
        let refuse = |status| Self::refuse(self.request.clone(), status);
        self.refusal_at_peer.map_or_else(|| self.clone(), refuse)
    }

    pub(super) fn with_id(&self, id: &str) -> Self {
        Self {
            request: self.request.with_id(id),
            response: self.response.with_id(id),
            origin_gets: self.origin_gets.iter().map(|request| request.with_id(id)).collect(),
            client_gets: self.client_gets.with_id(id),
            ..self.clone()
        }
    }
}

/// Exchanges that run in order, with the same `$ID`.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) exchanges: Vec<Exchange>,
}

impl Row {
    pub(super) fn new(name: &str, exchanges: impl Into<Vec<Exchange>>) -> Self {
        Self { name: name.to_owned(), exchanges: exchanges.into() }
    }
}

/// A body in which lost or swapped parts show.
pub(super) fn make_body(length: usize) -> Bytes {
    let cycle: Vec<u8> = (0..=250).collect();
    Bytes::from(cycle.repeat(length / cycle.len() + 1)).slice(..length)
}
