//! What the cache that wrote a log did with a request.

/// The outcome in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// A fresh response was cached.
    Hit,
    /// A hit that says nothing about the TTL: it was stale, or shared another request's fetch.
    Shared,
    /// A cached response had to be revalidated or replaced.
    Expired,
    /// The URL was cached only for other headers or cookies.
    Variant,
    /// The request did not use the cache.
    Bypass,
    /// The request went upstream for another reason.
    Miss,
}

impl Outcome {
    /// Whether the client caused no fetch that it had to wait for.
    pub fn is_hit(self) -> bool {
        matches!(self, Self::Hit | Self::Shared)
    }

    /// Reads the words of Meridian, nginx, Varnish, Cloudflare, CloudFront and Fastly.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text == "STALE" {
            return Some(Self::Shared); // nginx has served it, while our `stale` is a revalidation
        }
        let text = text.to_ascii_lowercase();
        // Fastly appends how its servers cooperated.
        let end = ["-cluster", "-wait"].into_iter().filter_map(|suffix| text.find(suffix)).min();
        Some(match text.get(..end.unwrap_or(text.len()))? {
            "hit" | "originshieldhit" => Self::Hit,
            "hit-stale" | "collapsed" | "updating" | "stream_hit" => Self::Shared,
            "stale" | "expired" | "revalidated" | "refreshhit" => Self::Expired,
            "vary-miss" => Self::Variant,
            "request" | "bypass" | "dynamic" | "pass" | "hitpass" => Self::Bypass,
            "miss" | "uri-miss" | "partial" | "ignored" | "deferred" => Self::Miss,
            _ => return None,
        })
    }
}
