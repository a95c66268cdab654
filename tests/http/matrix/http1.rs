//! HTTP/1.1 messages on a connection, for clients and the origin.

use meridian_tests::tls::Stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::matrix::exchange::{Event, Failure, Headers, Message, encode_text};

/// What is left of the message that is being read.
#[derive(Debug, Clone, Copy)]
enum Rest {
    Bytes(usize),
    Chunks,
    /// Nothing, and its end was reported.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Http1 {
    stream: BufReader<Box<dyn Stream>>,
    rest: Rest,
    writes_chunks: bool,
    /// The last request that was written is a `HEAD`.
    sent_head: bool,
    /// The next head is written together with the data after it.
    pub(super) holds_head: bool,
    unsent: Vec<u8>,
}

fn format_headers(headers: &[(String, String)]) -> String {
    let lines: Vec<_> =
        headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    lines.concat()
}

impl Http1 {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream: BufReader::new(stream),
            rest: Rest::Nothing,
            writes_chunks: false,
            sent_head: false,
            holds_head: false,
            unsent: Vec::new(),
        }
    }

    async fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.unsent.extend_from_slice(bytes);
        if std::mem::take(&mut self.holds_head) {
            return Ok(());
        }
        self.stream.write_all(&std::mem::take(&mut self.unsent)).await?;
        Ok(self.stream.flush().await?)
    }

    /// Writes the first `line` and the headers of a message.
    pub(super) async fn write_head(
        &mut self,
        line: &str,
        message: &Message,
    ) -> Result<(), Failure> {
        self.sent_head = line.starts_with("HEAD ");
        self.writes_chunks =
            message.has_content() && message.find_header("content-length").is_none();
        let framing = if self.writes_chunks { "transfer-encoding: chunked\r\n" } else { "" };
        let head = format!("{line}\r\n{}{framing}\r\n", format_headers(&message.headers));
        self.write_bytes(&encode_text(&head)).await
    }

    pub(super) async fn write_data(&mut self, data: &[u8]) -> Result<(), Failure> {
        if !self.writes_chunks || data.is_empty() {
            return self.write_bytes(data).await;
        }
        let size = format!("{:x}\r\n", data.len());
        let chunk = [size.as_bytes(), data, b"\r\n".as_slice()].concat();
        self.write_bytes(&chunk).await
    }

    pub(super) async fn write_end(&mut self, trailers: &[(String, String)]) -> Result<(), Failure> {
        if !self.writes_chunks {
            return Ok(());
        }
        let end = format!("0\r\n{}\r\n", format_headers(trailers));
        self.write_bytes(end.as_bytes()).await
    }

    async fn read_line(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await?;
        Ok(line.strip_suffix("\r\n").ok_or("connection closed")?.to_owned())
    }

    async fn read_headers(&mut self) -> Result<Headers, Failure> {
        let mut headers = Headers::new();
        loop {
            let line = self.read_line().await?;
            if line.is_empty() {
                return Ok(headers);
            }
            let (name, value) = line.split_once(':').ok_or("header without a colon")?;
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
    }

    async fn read_data(&mut self, length: usize) -> Result<Event, Failure> {
        let mut data = vec![0; length];
        self.stream.read_exact(&mut data).await?;
        Ok(Event::Data(data))
    }

    /// Reads the first line and the headers of a message.
    pub(super) async fn read_head(&mut self) -> Result<Message, Failure> {
        let start = self.read_line().await?;
        let head = Message { start, headers: self.read_headers().await?, ..Message::default() };
        self.rest = match head.find_header("transfer-encoding") {
            Some(_) => Rest::Chunks,
            None => Rest::Bytes(head.find_header("content-length").unwrap_or("0").parse()?),
        };
        Ok(head)
    }

    /// Reads the next part of a body.
    pub(super) async fn read_body(&mut self) -> Result<Event, Failure> {
        match self.rest {
            Rest::Nothing | Rest::Bytes(0) => {
                self.rest = Rest::Nothing;
                Ok(Event::End)
            }
            Rest::Bytes(left) => {
                let length = left.min(1 << 16);
                self.rest = Rest::Bytes(left - length);
                self.read_data(length).await
            }
            Rest::Chunks => {
                let size = self.read_line().await?;
                let length = usize::from_str_radix(&size, 16)?;
                if length == 0 {
                    self.rest = Rest::Bytes(0);
                    return Ok(Event::Headers(self.read_headers().await?));
                }
                let data = self.read_data(length).await?;
                let end = self.read_line().await?;
                if end.is_empty() { Ok(data) } else { Err("chunk longer than its size".into()) }
            }
        }
    }

    /// Reads the next part of a response.
    pub(super) async fn read_event(&mut self) -> Result<Event, Failure> {
        if !matches!(self.rest, Rest::Nothing) {
            return self.read_body().await;
        }
        let mut head = self.read_head().await?;
        let status = head.start.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3));
        let status = status.ok_or("no status line")?.to_owned();
        if status.starts_with('1') {
            self.rest = Rest::Nothing;
        } else if self.sent_head || status == "204" || status == "304" {
            self.rest = Rest::Bytes(0);
        }
        head.headers.insert(0, (":status".to_owned(), status));
        Ok(Event::Headers(head.headers))
    }
}
