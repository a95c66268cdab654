//! Frames (RFC 9113 §4, §6) and error codes (§7).

/// The client's connection preface (§3.4).
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of a frame header.
pub(crate) const HEADER_LEN: usize = 9;
/// Max payload size that every client accepts.
pub(crate) const MAX_SENT: usize = 16 << 10;
/// Max payload size that a client may send.
pub(crate) const MAX_READ: u32 = 16 << 10;
/// Max stream ID, and max window size.
pub(crate) const MAX_U31: u32 = u32::MAX >> 1;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
pub(crate) const PRIORITY_UPDATE: u8 = 0x10;

pub(crate) const END_STREAM: u8 = 0x01;
pub(crate) const ACK: u8 = 0x01;
pub(crate) const END_HEADERS: u8 = 0x04;
pub(crate) const PADDED: u8 = 0x08;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;
pub(crate) const NO_RFC7540_PRIORITIES: u16 = 9;

/// HTTP/2 error codes (§7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// `NO_ERROR`.
    NoError = 0,
    /// `PROTOCOL_ERROR`.
    Protocol = 1,
    /// `INTERNAL_ERROR`.
    Internal = 2,
    /// `FLOW_CONTROL_ERROR`.
    FlowControl = 3,
    /// `STREAM_CLOSED`.
    Closed = 5,
    /// `FRAME_SIZE_ERROR`.
    FrameSize = 6,
    /// `REFUSED_STREAM`: the client may send the request again.
    Refused = 7,
    /// `CANCEL`.
    Cancel = 8,
    /// `COMPRESSION_ERROR`.
    Compression = 9,
    /// `ENHANCE_YOUR_CALM`.
    EnhanceYourCalm = 11,
    /// `HTTP_1_1_REQUIRED`.
    Http1Required = 13,
}

/// A protocol violation by the peer that ends its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct ProtocolError {
    pub(crate) code: Code,
    what: &'static str,
}

impl ProtocolError {
    pub(crate) const fn new(code: Code, what: &'static str) -> Self {
        Self { code, what }
    }
}

/// A complete frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame<'b> {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    /// The stream ID; 0 for the connection.
    pub(crate) id: u32,
    pub(crate) payload: &'b [u8],
}

const WRONG_SIZE: ProtocolError = ProtocolError::new(Code::FrameSize, "a frame has a wrong size");

impl<'b> Frame<'b> {
    /// Consumes the first frame of `bytes`, if it is complete.
    pub(crate) fn parse(bytes: &mut &'b [u8]) -> Result<Option<Self>, ProtocolError> {
        let Some((head, rest)) = bytes.split_first_chunk::<HEADER_LEN>() else { return Ok(None) };
        let [a, b, c, kind, flags, id @ ..] = *head;
        let length = u32::from_be_bytes([0, a, b, c]);
        if length > MAX_READ {
            return Err(WRONG_SIZE);
        }
        let Some((payload, rest)) = rest.split_at_checked(length as usize) else { return Ok(None) };
        *bytes = rest;
        Ok(Some(Self { kind, flags, id: u32::from_be_bytes(id) & MAX_U31, payload }))
    }

    pub(crate) const fn has_flag(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// A payload of exactly `N` bytes.
    pub(crate) fn fixed_payload<const N: usize>(self) -> Result<[u8; N], ProtocolError> {
        self.payload.try_into().map_err(|_other| WRONG_SIZE)
    }

    /// The first `N` bytes of a payload that has at least as many, and the rest.
    pub(crate) fn split_payload<const N: usize>(
        self,
    ) -> Result<(&'b [u8; N], &'b [u8]), ProtocolError> {
        self.payload.split_first_chunk().ok_or(WRONG_SIZE)
    }

    /// The payload without padding, and without `skipped` bytes that come first.
    pub(crate) fn unpadded_payload(self, skipped: usize) -> Result<&'b [u8], ProtocolError> {
        let mut rest = self.payload;
        let padding =
            if self.has_flag(PADDED) { *rest.split_off_first().ok_or(WRONG_SIZE)? } else { 0 };
        let rest = rest.get(skipped..).ok_or(WRONG_SIZE)?;
        let content = rest.len().checked_sub(padding.into()).and_then(|end| rest.get(..end));
        content.ok_or(ProtocolError::new(Code::Protocol, "a frame is shorter than its padding"))
    }

    /// The names and values of `SETTINGS`.
    pub(crate) fn settings(self) -> Result<impl Iterator<Item = (u16, u32)>, ProtocolError> {
        let (settings, []) = self.payload.as_chunks::<6>() else { return Err(WRONG_SIZE) };
        let read = |setting: &[u8; 6]| {
            let [a, b, value @ ..] = *setting;
            (u16::from_be_bytes([a, b]), u32::from_be_bytes(value))
        };
        Ok(settings.iter().map(read))
    }

    pub(crate) fn encode_header(self) -> [u8; HEADER_LEN] {
        let [.., a, b, c] = self.payload.len().to_be_bytes();
        let [w, x, y, z] = self.id.to_be_bytes();
        [a, b, c, self.kind, self.flags, w, x, y, z]
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode_header());
        out.extend_from_slice(self.payload);
    }
}
