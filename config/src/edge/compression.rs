//! Compression of cached responses for clients that accept it.

use std::num::{NonZeroU16, NonZeroU32};

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_unique};
use crate::media::MediaPattern;
use crate::units::ByteSize;
use crate::violation::{KeyPath, Violation};

/// Resources for compressing cached responses, shared by all sites. See `site.compression`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Compressor {
    /// Number of compression threads, in addition to the worker threads. On Linux they run with the
    /// priority of `nice 10`.
    /// Range: 1 to 256.
    pub workers: NonZeroU16,
    /// Maximum number of bodies waiting for compression. When the queue is full, the next request
    /// for a body tries again.
    /// Range: 1 to 1000000.
    pub queue: NonZeroU32,
}

impl Default for Compressor {
    fn default() -> Self {
        Self {
            workers: NonZeroU16::MIN, // at 50 MB/s: the text of a whole site within a minute
            queue: NonZeroU32::new(1_024).unwrap_or(NonZeroU32::MIN), // queue entries do not contain the body
        }
    }
}

/// Compression of cached responses. It runs in the background, once per requested encoding. Until
/// then, responses are compressed with gzip as they are sent. These are never compressed: responses with
/// `Cache-Control: no-transform`, with their own `Content-Encoding` or with a status other than
/// 200, and `text/event-stream`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Compression {
    /// The encodings, in order of preference for clients that accept several equally. `[]` turns
    /// compression off.
    /// Default: `["br", "zstd", "gzip"]` with profile `cdn`, `[]` with `rfc`.
    pub codings: Option<Vec<Coding>>,
    /// The media types to compress. `*` matches any characters.
    pub types: Vec<MediaPattern>,
    /// The smallest body to compress. It must not exceed `max_size`.
    pub min_size: ByteSize,
    /// The largest body to compress.
    /// Range: 1KiB to 256MiB.
    pub max_size: ByteSize,
    /// The compression level for gzip.
    /// Range: 1 to 9.
    pub gzip_level: u8,
    /// The compression level for Brotli.
    /// Range: 0 to 9.
    pub br_level: u8,
    /// The compression level for Zstandard.
    /// Range: 1 to 19.
    pub zstd_level: u8,
    /// Maximum number of deltas of one cached response, each from another version of it. See
    /// `site.rule.delta`. `0` turns deltas off.
    /// Range: 0 to 64.
    /// Default: 4.
    /// Example: `8`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deltas: Option<u8>,
    /// Also compresses responses that are not cached, with gzip and as they arrive. Leave it off for
    /// pages that have both a secret and input from the request, unless the secret is masked:
    /// their compressed length can reveal it (BREACH).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub uncacheable: bool,
}

/// A content coding that the edge can produce, by its registered name (RFC 9110 §8.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Coding {
    /// gzip (RFC 1952).
    Gzip,
    /// Brotli (RFC 7932).
    Br,
    /// Zstandard (RFC 8878).
    Zstd,
}

/// Text, and formats that compress as well. Images, videos, archives, `font/woff` and `font/woff2`
/// are compressed already.
const DEFAULT_TYPES: [&str; 12] = [
    "text/*",
    "application/json",
    "application/javascript",
    "application/x-javascript",
    "application/xml",
    "application/*+json",
    "application/*+xml",
    "application/wasm",
    "image/svg+xml",
    "image/bmp",
    "font/ttf",
    "font/otf",
];

impl Default for Compression {
    fn default() -> Self {
        Self {
            codings: None,
            max_deltas: None,
            uncacheable: false,
            types: DEFAULT_TYPES.into_iter().filter_map(|text| text.parse().ok()).collect(),
            min_size: ByteSize::kib(1), // a body that fits one packet gains nothing
            max_size: ByteSize::mib(10), // takes a worker 0.2 s
            // Higher levels cost more time than they save bytes.
            gzip_level: 6,
            br_level: 5,
            zstd_level: 7,
        }
    }
}

impl Coding {
    /// All encodings. Brotli is first: it compresses best, and each body is compressed only once.
    pub const ALL: [Self; 3] = [Self::Br, Self::Zstd, Self::Gzip];

    /// The registered name, as in `Content-Encoding`.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Br => "br",
            Self::Zstd => "zstd",
        }
    }
}

impl Compressor {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let max = NonZeroU16::new(256).unwrap_or(NonZeroU16::MAX);
        check_range(&at.key("workers"), self.workers, NonZeroU16::MIN, max, errors);
        let max = NonZeroU32::new(1_000_000).unwrap_or(NonZeroU32::MAX);
        check_range(&at.key("queue"), self.queue, NonZeroU32::MIN, max, errors);
    }
}

impl Compression {
    /// `max_deltas`, or its default.
    pub fn max_deltas(&self) -> u8 {
        self.max_deltas.unwrap_or(4)
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let codings = self.codings.as_deref().unwrap_or_default();
        check_unique(&at.key("codings"), None, codings.iter().map(|coding| coding.token()), errors);
        check_unique(&at.key("types"), None, self.types.iter().map(MediaPattern::as_str), errors);
        if self.min_size > self.max_size {
            let rule = format!("must be at most max_size = \"{}\"", self.max_size);
            let violation = at.key("min_size").invalid(&self.min_size, rule);
            errors.push(violation.with(&at.key("max_size")));
        }
        // Each worker keeps its output in memory.
        let max = ByteSize::mib(256);
        check_range(&at.key("max_size"), self.max_size, ByteSize::kib(1), max, errors);
        check_range(&at.key("gzip_level"), self.gzip_level, 1, 9, errors);
        // Above 9 a body takes seconds and gets hardly smaller.
        check_range(&at.key("br_level"), self.br_level, 0, 9, errors);
        check_range(&at.key("zstd_level"), self.zstd_level, 1, 19, errors);
        check_range(&at.key("max_deltas"), self.max_deltas(), 0, 64, errors);
    }
}
