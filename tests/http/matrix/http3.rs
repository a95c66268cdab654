//! An HTTP/3 client with one stream at a time, which sends any target.

use meridian_tests::raw_h3::{RawH3, decode_section, encode_h3_frame, encode_section, split_frame};
use quinn::{ReadError, RecvStream, SendStream};

use crate::matrix::exchange::{Event, Failure, HOST, Message, borrow_bytes, encode_values};

const DATA: u8 = 0;
const HEADERS: u8 = 1;

#[derive(Debug)]
pub(super) struct Http3 {
    raw: RawH3,
    stream: Option<(SendStream, RecvStream)>,
    /// Received, but not yet read.
    received: Vec<u8>,
    /// How the response has ended.
    end: Option<Result<(), ReadError>>,
}

impl Http3 {
    pub(super) async fn connect(url: &str) -> Self {
        Self { raw: RawH3::connect(url, HOST).await, stream: None, received: Vec::new(), end: None }
    }

    pub(super) async fn write_head(&mut self, request: &Message) -> Result<(), Failure> {
        self.stream = Some(self.raw.quic.open_bi().await?);
        self.end = None;
        let fields = request.list_request_fields("https");
        let head = encode_section(&borrow_bytes(&encode_values(&fields)));
        self.write_frame(HEADERS, &head).await;
        if !request.has_content() {
            self.write_end(&[]).await;
        }
        Ok(())
    }

    pub(super) async fn write_data(&mut self, data: &[u8]) {
        self.write_frame(DATA, data).await;
    }

    pub(super) async fn write_end(&mut self, trailers: &[(String, String)]) {
        if !trailers.is_empty() {
            self.write_frame(HEADERS, &encode_section(&borrow_bytes(trailers))).await;
        }
        if self.end.is_none() {
            drop(self.stream.as_mut().unwrap().0.finish()); // the server may have stopped it
        }
    }

    /// Stops early if the response has ended, or the server wants no more (RFC 9114 §4.1).
    async fn write_frame(&mut self, kind: u8, payload: &[u8]) {
        let bytes = encode_h3_frame(kind, payload);
        let mut rest = bytes.as_slice();
        while !rest.is_empty() && self.end.is_none() {
            let (to, from) = self.stream.as_mut().unwrap();
            tokio::select! {
                end = receive_chunk(from, &mut self.received) => self.end = end,
                written = to.write(rest) => rest = &rest[written.unwrap_or(rest.len())..],
            }
        }
    }

    pub(super) async fn read_event(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some((kind, payload, rest)) = split_frame(&self.received) {
                let event = match u8::try_from(kind) {
                    Ok(DATA) => Some(Event::Data(payload.to_vec())),
                    Ok(HEADERS) => Some(Event::Headers(decode_section(payload))),
                    _ => None,
                };
                self.received = rest.to_vec();
                match event {
                    Some(event) => return Ok(event),
                    None => continue,
                }
            }
            match &self.end {
                Some(Ok(())) if self.received.is_empty() => return Ok(Event::End),
                Some(Ok(())) => return Err("incomplete frame".into()),
                Some(Err(ReadError::Reset(code))) => {
                    return Err(format!("reset {:#x}", code.into_inner()).into());
                }
                Some(Err(error)) => return Err(format!("{error:?}").into()),
                None => {}
            }
            let (_, from) = self.stream.as_mut().unwrap();
            self.end = receive_chunk(from, &mut self.received).await;
        }
    }
}

/// Returns how the stream has ended, if it has. Cancel-safe.
async fn receive_chunk(from: &mut RecvStream, into: &mut Vec<u8>) -> Option<Result<(), ReadError>> {
    match from.read_chunk(1 << 20, true).await {
        Ok(Some(chunk)) => {
            into.extend_from_slice(&chunk.bytes);
            None
        }
        Ok(None) => Some(Ok(())),
        Err(error) => Some(Err(error)),
    }
}
