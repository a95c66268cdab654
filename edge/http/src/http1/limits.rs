//! Limits for the headers and trailers of a response.

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use httparse::Header;

use crate::header_pool::take_map;

/// Max number of trailers in a response.
pub const MAX_TRAILERS: usize = 256;
/// Size limit of a response's trailer section.
pub const MAX_TRAILER_SECTION: usize = 64 * 1024;
/// Max headers of any response: the highest allowed `origin.max_headers`, plus the headers that
/// edges add.
pub const MAX_HEADERS: usize = 1_024 + 128;

/// Limits for the head of a message.
#[derive(Debug, Clone, Copy)]
pub struct HeadLimits {
    /// Max number of headers, at most [`MAX_HEADERS`].
    pub headers: usize,
    /// Max size of the first line and all headers.
    pub bytes: usize,
}

/// Why a response is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The response has more headers or bytes than the limits allow.
    #[error("response headers are too large")]
    TooLarge,
    /// Names the violated rule.
    #[error("invalid response: {0}")]
    Malformed(&'static str),
}

/// Copies headers that were `parsed` from `section`. The map has spare capacity for the headers
/// that a proxy adds.
pub(crate) fn build_map(section: &[u8], parsed: &[Header<'_>]) -> Result<HeaderMap, ParseError> {
    let malformed = ParseError::Malformed("malformed header");
    // One copy of the section backs all header values.
    let copy = Bytes::copy_from_slice(section);
    let mut headers = take_map(parsed.len() + 2);
    for header in parsed {
        let name = HeaderName::from_bytes(header.name.as_bytes()).map_err(|_invalid| malformed)?;
        let value = if header.value.is_empty() {
            HeaderValue::from_static("")
        } else {
            let at = header.value.as_ptr().addr() - section.as_ptr().addr();
            let value = copy.slice(at..at + header.value.len());
            HeaderValue::from_maybe_shared(value).map_err(|_invalid| malformed)?
        };
        headers.append(name, value);
    }
    Ok(headers)
}
