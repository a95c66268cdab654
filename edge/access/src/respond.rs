//! The fixed response of a rule.

use std::sync::Arc;

use http::{HeaderValue, StatusCode};
use meridian_config::site_rule::respond::Respond as Config;

/// A response that a rule sends without contacting the cache or the origin.
#[derive(Debug, Clone)]
pub struct FixedResponse {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The body and its `Content-Type`, if any.
    pub content: Option<(Arc<[u8]>, HeaderValue)>,
}

impl FixedResponse {
    /// Compiles a validated config. `None` cancels the fixed response of earlier rules.
    pub fn new(config: &Config) -> Option<Self> {
        let status =
            StatusCode::from_u16(config.effective_status()?).unwrap_or(StatusCode::FORBIDDEN);
        let media_type = config
            .content_type
            .as_deref()
            .and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
        let media_type =
            media_type.unwrap_or(HeaderValue::from_static("text/plain; charset=utf-8"));
        Some(Self {
            status,
            content: config.body.as_ref().map(|body| (body.as_bytes().into(), media_type)),
        })
    }

    /// Whether it denies access: the status is 400 or above.
    pub fn is_rejection(&self) -> bool {
        self.status.as_u16() >= 400
    }
}
