//! What a response is to a browser, by its `Content-Type`. The name in the URL proves nothing.

use http::header::{CONTENT_TYPE, HeaderMap};
use serde::{Deserialize, Serialize};

/// Disk records have the position, so only append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ContentKind {
    /// HTML, or a response without a type, which browsers display as a page.
    Page,
    Script,
    StyleSheet,
    Font,
    Image,
    /// Audio or video.
    Media,
    /// Data, such as JSON, plain text or a download.
    Other,
}

const TYPE_PREFIXES: [(&str, ContentKind); 14] = [
    ("text/html", ContentKind::Page),
    ("application/xhtml+xml", ContentKind::Page),
    ("application/ecmascript", ContentKind::Script),
    ("application/javascript", ContentKind::Script),
    ("application/x-javascript", ContentKind::Script),
    ("text/javascript", ContentKind::Script),
    ("text/css", ContentKind::StyleSheet),
    ("application/font-", ContentKind::Font),
    ("application/vnd.ms-fontobject", ContentKind::Font),
    ("application/x-font-", ContentKind::Font),
    ("font/", ContentKind::Font),
    ("image/", ContentKind::Image),
    ("audio/", ContentKind::Media),
    ("video/", ContentKind::Media),
];

impl ContentKind {
    pub fn from_headers(response: &HeaderMap) -> Self {
        let Some(value) = response.get(CONTENT_TYPE) else { return Self::Page };
        // A copy in lower case makes each comparison one with a constant. No prefix is longer.
        let mut start = [0; 32];
        let value = value.as_bytes().get(..start.len()).unwrap_or(value.as_bytes());
        start.get_mut(..value.len()).unwrap_or_default().copy_from_slice(value);
        start.make_ascii_lowercase();
        let found = TYPE_PREFIXES.iter().find(|(prefix, _)| start.starts_with(prefix.as_bytes()));
        found.map_or(Self::Other, |(_, kind)| *kind)
    }

    pub fn is_static_asset(self) -> bool {
        !matches!(self, Self::Page | Self::Other)
    }

    /// Whether it is an image, audio or video.
    #[inline]
    pub fn is_media(self) -> bool {
        matches!(self, Self::Image | Self::Media)
    }

    /// Whether it is a script, style sheet or font. Unlike images and videos, applications do not
    /// replace these with a placeholder for guests, or count their views.
    pub fn is_site_code(self) -> bool {
        matches!(self, Self::Script | Self::StyleSheet | Self::Font)
    }
}

#[cfg(test)]
mod tests {
    use super::{ContentKind, TYPE_PREFIXES};
    use crate::fixtures::headers;

    #[test]
    fn each_prefix_is_found_in_any_case_and_before_any_parameters() {
        let classify =
            |value: &str| ContentKind::from_headers(&headers(&format!("Content-Type: {value}")));
        for (prefix, kind) in TYPE_PREFIXES {
            assert_eq!(classify(prefix), kind, "{prefix}");
            assert_eq!(classify(&format!("{}; a={}", prefix.to_uppercase(), "b".repeat(40))), kind);
            assert_eq!(classify(prefix.get(..prefix.len() - 1).unwrap()), ContentKind::Other);
        }
    }
}
