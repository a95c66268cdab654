//! What the cache that wrote a log did with a request.

/// The outcome in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// A fresh response was cached.
    Hit,
    /// A hit that says nothing about the TTL: it was stale, or shared another request's fetch.
    Shared,
    /// A cached response had to be revalidated or replaced.
    Expired,
    /// The request went upstream for another reason.
    Miss,
}

impl Outcome {
    /// Reads the words of Meridian, nginx and Cloudflare.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text == "STALE" {
            return Some(Self::Shared); // nginx has served it, while our `stale` is a revalidation
        }
        Some(match text.to_ascii_lowercase().as_str() {
            "hit" => Self::Hit,
            "hit-stale" | "collapsed" | "updating" => Self::Shared,
            "stale" | "expired" | "revalidated" => Self::Expired,
            "miss" | "uri-miss" | "vary-miss" | "partial" | "request" | "bypass" | "dynamic" => {
                Self::Miss
            }
            _ => return None,
        })
    }
}
