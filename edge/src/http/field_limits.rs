//! Limits for the header and trailer fields of an origin's response.

use bytes::{Bytes, BytesMut};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use httparse::Header;

/// Limit of trailers in a response.
pub(crate) const MAX_TRAILERS: usize = 256;
/// Size limit of a response's trailer section.
pub(crate) const MAX_TRAILER_SECTION: usize = 64 * 1024;
/// Highest number of header fields that can be configured.
pub(crate) const ROOM_FOR_FIELDS: usize = 1_024;

/// Limits for the head of an origin's response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeadLimits {
    /// Number of header fields, at most [`ROOM_FOR_FIELDS`].
    pub(crate) fields: usize,
    /// Bytes of the status line and all fields.
    pub(crate) bytes: usize,
}

/// Why a response is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// It has more fields or bytes than the limits allow.
    TooLarge,
    /// The rule that it breaks.
    Malformed(&'static str),
}

/// The parsed fields, copied from the first `length` bytes of `came`.
pub(crate) fn fields(
    came: &BytesMut,
    length: usize,
    parsed: &[Header<'_>],
) -> Result<HeaderMap, Unreadable> {
    let malformed = || Unreadable::Malformed("malformed header");
    let section = Bytes::copy_from_slice(came.get(..length).unwrap_or_default());
    let mut fields = HeaderMap::with_capacity(parsed.len());
    for field in parsed {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_invalid| malformed())?;
        let value = if field.value.is_empty() {
            HeaderValue::from_static("")
        } else {
            let at = field.value.as_ptr().addr() - came.as_ptr().addr();
            let value = section.slice(at..at + field.value.len());
            HeaderValue::from_maybe_shared(value).map_err(|_invalid| malformed())?
        };
        fields.append(name, value);
    }
    Ok(fields)
}
