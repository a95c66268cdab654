//! Synthetic objects from a trace, with the size that it states, generated on request.
//!
//! # Invariants
//! - An object takes memory only for its key and size.

use std::collections::HashMap;
use std::path::Path;

use http::header::HeaderValue;
use meridian_config::hex;
use meridian_config::units::ByteSize;
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_rules::validate::{EntityTag, Validators};
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::reader::{LeftOut, Reader};
use sha2::{Digest, Sha256};

use crate::body::Source;
use crate::error::RunError;
use crate::listing::{Collector, Listing};
use crate::representation::{Found, Representation};
use crate::synthetic::Pattern;
use crate::target::Target;

/// The default `Cache-Control`: objects of a trace never change.
pub(crate) const CACHE_CONTROL: HeaderValue = HeaderValue::from_static("public, max-age=86400");

/// The default size of objects without one.
const DEFAULT_SIZE: ByteSize = ByteSize::kib(1);

/// The objects of a trace.
#[derive(Debug)]
pub(crate) struct Trace {
    /// By request target, as written in the trace.
    objects: HashMap<Box<str>, Object>,
    /// The trace's spelling by normalised target, where both differ.
    written: HashMap<Box<str>, Box<str>>,
    /// The size of objects without one.
    default_size: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Object {
    /// `None` for the default.
    size: Option<u64>,
    /// In seconds; `None` for the default.
    lifetime: Option<u32>,
}

impl Trace {
    /// Reads the objects of a trace or log. The first size of an object counts or, in a log, the
    /// largest. Blocks.
    pub(crate) fn read(path: &Path, default_size: Option<ByteSize>) -> Result<Self, RunError> {
        let broken = |error| {
            let why = match error {
                TraceError::Read { source, .. } => format!("cannot be read: {source}"),
                TraceError::Row { line, rule, .. } => format!("line {line}: {rule}"),
            };
            RunError::Trace { path: path.to_owned(), why }
        };
        let mut reader = Reader::open(path).map_err(broken)?;
        let (mut objects, mut resized) = (HashMap::<Box<str>, Object>::new(), 0_u64);
        while let Some(row) = reader.next_row().map_err(broken)? {
            let lifetime = row.lifetime.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
            let object = objects
                .entry(row.path.as_str().into())
                .or_insert(Object { size: row.size, lifetime });
            match row.size {
                None => object.size = object.size.max(row.sent),
                size if object.size.is_none() => object.size = size,
                size => resized += u64::from(object.size != size),
            }
        }
        if objects.is_empty() {
            return Err(broken(reader.without_requests()));
        }
        if resized > 0 {
            tracing::warn!(lines = resized, "ignoring further sizes of objects");
        }
        if let LeftOut { unreadable, first: Some(first), .. } = reader.left_out() {
            tracing::warn!(lines = unreadable, first, "skipped unreadable lines of the trace");
        }
        let written = objects.keys().filter_map(|key| {
            let normal = normalised(key);
            (normal != **key).then(|| (normal.into(), key.clone()))
        });
        let default_size = default_size.unwrap_or(DEFAULT_SIZE).get();
        Ok(Self { written: written.collect(), objects, default_size })
    }

    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    /// The object for a target or, as usual with an unknown query, for its path.
    fn object(&self, target: &str) -> Option<(&str, Object)> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        self.exactly(target).or_else(|| self.exactly(path).filter(|_| !query.is_empty()))
    }

    /// Also finds equivalent spellings, because proxies may have changed the target.
    fn exactly(&self, target: &str) -> Option<(&str, Object)> {
        let as_written = self.objects.get_key_value(target);
        let (key, object) = as_written.or_else(|| {
            let normal = normalised(target);
            let written = self.written.get(&*normal).map_or(&*normal, |written| written);
            self.objects.get_key_value(written)
        })?;
        Some((key, *object))
    }

    /// A page of the list of objects.
    pub(crate) fn list(&self, after: Option<&str>) -> Listing {
        let mut collector = Collector::new(after);
        for (target, object) in &self.objects {
            collector.offer(target, object.size.unwrap_or(self.default_size));
        }
        collector.page()
    }

    pub(crate) fn find(&self, target: &Target) -> Found {
        let Some((key, object)) = self.object(&target.written) else {
            let detail = "the trace has no object with this path and query";
            return Found::Nothing(Problem::new(Code::NotFound, detail));
        };
        let (size, lifetime) = (object.size.unwrap_or(self.default_size), object.lifetime);
        let mut tag = Sha256::new();
        tag.update(key.as_bytes());
        tag.update(b" "); // no key holds a space, so keys and sizes cannot be confused
        tag.update(size.to_string());
        let tag = hex::encode(&tag.finalize());
        Found::Here(Representation {
            validators: Validators { etag: EntityTag::strong(&tag), ..Validators::default() },
            content_type: HeaderValue::from_static("application/octet-stream"),
            lifetime,
            length: size,
            source: Source::Made(Pattern::of(key)),
        })
    }
}

/// Normalises a target (RFC 3986 §6.2.2): escapes in upper case, and only where needed.
fn normalised(target: &str) -> String {
    let mut pieces = target.split('%');
    let mut normal = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2).unwrap_or((piece, ""));
        match u8::from_str_radix(digits, 16) {
            Ok(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                normal.push(char::from(byte));
            }
            _ => {
                normal.push('%');
                normal.push_str(&digits.to_ascii_uppercase());
            }
        }
        normal.push_str(rest);
    }
    normal
}

#[cfg(test)]
mod tests;
