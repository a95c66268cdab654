//! How this edge identifies itself to the next node: `Via` (RFC 9110 §7.6.3) and `CDN-Loop` (RFC
//! 8586).

use http::header::{self, InvalidHeaderValue};
use http::{HeaderMap, HeaderValue, Version};
use meridian_edge_semantics::cdn_loop::{CDN_LOOP, is_loop};
use meridian_edge_semantics::lookup::has_header;

/// This edge's entries in `Via`, one for each HTTP version of a received message.
#[derive(Debug)]
pub struct Via {
    http10: HeaderValue,
    http11: HeaderValue,
    http2: HeaderValue,
    http3: HeaderValue,
}

impl Via {
    /// # Errors
    /// If `name` is not a valid header value.
    pub fn new(name: &str) -> Result<Self, InvalidHeaderValue> {
        let entry = |version| HeaderValue::from_str(&format!("{version} {name}"));
        let http10 = entry("1.0")?;
        let http11 = entry("1.1")?;
        Ok(Self { http10, http11, http2: entry("2")?, http3: entry("3")? })
    }

    /// The entry for a message received in this version.
    pub fn entry(&self, received: Version) -> &HeaderValue {
        match received {
            Version::HTTP_09 | Version::HTTP_10 => &self.http10,
            Version::HTTP_2 => &self.http2,
            Version::HTTP_3 => &self.http3,
            _ => &self.http11,
        }
    }

    /// Adds the entry after those of previous nodes.
    #[inline]
    pub fn add(&self, headers: &mut HeaderMap, received: Version) {
        headers.append(header::VIA, self.entry(received).clone());
    }
}

/// This edge's member of `CDN-Loop`: its name and an ID of this process, as another CDN may use the
/// same name.
#[derive(Debug)]
pub struct CdnLoop {
    name: String,
    id: String,
    member: Option<HeaderValue>,
}

impl CdnLoop {
    pub fn new(name: &str, instance: u64) -> Self {
        let id = format!("{instance:016x}");
        let member = HeaderValue::from_str(&format!("{name}; id={id}")).ok();
        Self { name: name.to_owned(), id, member }
    }

    /// The header value to add. `None` if the name is not a valid header value.
    pub fn member(&self) -> Option<&HeaderValue> {
        self.member.as_ref()
    }

    /// Whether these headers show that this process has already forwarded the request.
    #[inline]
    pub fn detects_loop(&self, headers: &HeaderMap) -> bool {
        has_header(headers, &CDN_LOOP) && is_loop(headers, &self.name, &self.id)
    }
}
