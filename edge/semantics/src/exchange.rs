//! Views of an upstream request and its response, and their timestamps.

use http::{HeaderMap, Method, StatusCode};

use crate::time::Now;

/// The parts of a request that the caching rules need.
#[derive(Clone, Copy, Debug)]
pub struct RequestView<'a> {
    pub method: &'a Method,
    /// The client's headers, which `Vary` selects by.
    pub headers: &'a HeaderMap,
}

/// The unchanged head of an upstream response.
#[derive(Clone, Copy, Debug)]
pub struct ResponseView<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
}

impl ResponseView<'_> {
    /// The complete response that this one describes: a 206 or 304 has the caching headers of a 200.
    #[must_use]
    pub fn to_complete(self) -> Self {
        match self.status {
            StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED => {
                Self { status: StatusCode::OK, ..self }
            }
            _ => self,
        }
    }
}

/// When a request was sent and when the head of its response arrived (§4.2.3).
#[derive(Clone, Copy, Debug)]
pub struct ExchangeTimes {
    /// `request_time`: before the first byte of the request was sent.
    pub sent: Now,
    /// `response_time`: once the response's head was read.
    pub received: Now,
    /// No intermediate cache can have stored the response without adding `Age`. An old `Date` then
    /// only means that the origin's clock is behind (§4.2.3).
    pub is_age_reliable: bool,
}
