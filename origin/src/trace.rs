//! Synthetic objects from a trace, generated on request with the size that the trace gives.
//!
//! # Invariants
//! - An object takes memory only for its key and size.

use std::collections::HashMap;
use std::path::Path;

use http::header::HeaderValue;
use meridian_config::hex;
use meridian_config::units::ByteSize;
use meridian_control_node::memory::find_process_limit;
use meridian_control_node::problem::{Code, Problem};
use meridian_edge_semantics::validate::{EntityTag, Validators};
use meridian_origin_trace::budget::ObjectBudget;
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::part::ObjectSize;
use meridian_origin_trace::reader::{Reader, SkippedLines};
use meridian_origin_trace::row::Row;
use sha2::{Digest, Sha256};

use crate::body::Source;
use crate::error::RunError;
use crate::listing::{Listing, PageCollector};
use crate::representation::{Lookup, Representation};
use crate::synthetic::Generator;
use crate::target::Target;

/// The default `Cache-Control`: objects of a trace never change.
pub(crate) const CACHE_CONTROL: HeaderValue = HeaderValue::from_static("public, max-age=86400");

/// The default size of objects without one.
const DEFAULT_SIZE: ByteSize = ByteSize::kib(1);

/// The objects of a trace.
#[derive(Debug)]
pub(crate) struct Trace {
    /// The objects by request target, as written in the trace.
    objects: HashMap<Box<str>, Object>,
    /// The objects by URL, if the trace has several hosts.
    by_url: HashMap<Box<str>, Object>,
    /// Maps a normalised target to its spelling in the trace, if the two differ.
    spellings: HashMap<Box<str>, Box<str>>,
    /// The size of objects for which the trace has no size.
    default_size: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Object {
    size: ObjectSize,
    /// TTL in seconds; `None` for the default.
    ttl: Option<u32>,
}

/// Adds `row` to the object with this `key`. Returns whether it contradicts an earlier size.
fn add_row(objects: &mut HashMap<Box<str>, Object>, key: &str, row: &Row) -> bool {
    let ttl = row.ttl.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
    let object = objects.entry(key.into()).or_insert(Object { size: ObjectSize::default(), ttl });
    if let Some((known, size)) = object.size.estimate().zip(row.size) {
        return known != size;
    }
    object.size.merge(row.measure_object());
    false
}

impl Trace {
    /// Reads the objects of a trace or log. An object gets its first size or, in a log, its
    /// largest. Blocks.
    pub(crate) fn read(path: &Path, default_size: Option<ByteSize>) -> Result<Self, RunError> {
        let to_error = |error| {
            let reason = match error {
                TraceError::Read { source, .. } => format!("cannot be read: {source}"),
                TraceError::Row { line, rule, .. } => format!("line {line}: {rule}"),
            };
            RunError::Trace { path: path.to_owned(), reason }
        };
        let mut reader = Reader::open(path).map_err(to_error)?;
        let mut objects = HashMap::<Box<str>, Object>::new();
        let mut by_url = HashMap::new();
        let mut resized = 0_u64;
        let mut budget = ObjectBudget::new(find_process_limit());
        while let Some(row) = reader.next_row().map_err(to_error)? {
            let known = objects.len() + by_url.len();
            let mut is_resized = add_row(&mut objects, row.path.as_str(), &row);
            if row.host.is_some() {
                is_resized = add_row(&mut by_url, &row.format_url(), &row);
            }
            resized += u64::from(is_resized);
            for _ in known..objects.len() + by_url.len() {
                let added = budget.add_object(row.format_url().len());
                added.map_err(|rule| to_error(reader.row_error(rule)))?;
            }
        }
        if !reader.has_several_hosts() {
            by_url = HashMap::new();
        }
        if objects.is_empty() {
            return Err(to_error(reader.no_requests_error()));
        }
        if resized > 0 {
            tracing::warn!(lines = resized, "ignoring further sizes of objects");
        }
        if let SkippedLines { unreadable, first: Some(first), .. } = reader.skipped() {
            tracing::warn!(lines = unreadable, first, "skipped unreadable lines of the trace");
        }
        let spellings = objects.keys().filter_map(|key| {
            let normalized = normalize(key);
            (normalized != **key).then(|| (normalized.into(), key.clone()))
        });
        let default_size = default_size.unwrap_or(DEFAULT_SIZE).get();
        Ok(Self { spellings: spellings.collect(), objects, by_url, default_size })
    }

    pub(crate) fn len(&self) -> usize {
        self.objects.len()
    }

    /// The object for a target. If its query is unknown, falls back to its path, as servers usually
    /// do.
    fn find_object(&self, target: &str) -> Option<(&str, Object)> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        self.find_exact(target).or_else(|| self.find_exact(path).filter(|_| !query.is_empty()))
    }

    /// Looks up `target` with its query. Also finds equivalent percent-encodings, because proxies
    /// may have changed the target.
    fn find_exact(&self, target: &str) -> Option<(&str, Object)> {
        let exact = self.objects.get_key_value(target);
        let (key, object) = exact.or_else(|| {
            let normalized = normalize(target);
            let spelling =
                self.spellings.get(&*normalized).map_or(&*normalized, |spelling| spelling);
            self.objects.get_key_value(spelling)
        })?;
        Some((key, *object))
    }

    /// A page of the list of objects.
    pub(crate) fn list(&self, after: Option<&str>) -> Listing {
        let mut collector = PageCollector::new(after);
        for (target, object) in &self.objects {
            collector.offer(target, object.size.estimate().unwrap_or(self.default_size));
        }
        collector.into_page()
    }

    pub(crate) fn find(&self, target: &Target, host: Option<&str>) -> Lookup {
        let Some((key, object)) = self.find_object(&target.raw) else {
            let detail = "the trace has no object with this path and query";
            return Lookup::Failed(Problem::new(Code::NotFound, detail));
        };
        let at_host = host.and_then(|host| self.by_url.get(&*format!("http://{host}{key}")));
        let object = at_host.unwrap_or(&object);
        let size = object.size.estimate().unwrap_or(self.default_size);
        let ttl = object.ttl;
        let mut tag = Sha256::new();
        tag.update(key.as_bytes());
        tag.update(b" "); // no key contains a space, so keys and sizes cannot be confused
        tag.update(size.to_string());
        let tag = hex::encode(&tag.finalize());
        Lookup::Found(Representation {
            validators: Validators { etag: EntityTag::strong(&tag), ..Validators::default() },
            content_type: HeaderValue::from_static("application/octet-stream"),
            ttl,
            is_live: false,
            is_growing: false,
            length: size,
            source: Source::Generated(Generator::new(key)),
        })
    }
}

/// Normalises a target (RFC 3986 §6.2.2): escapes in upper case, and only where needed.
fn normalize(target: &str) -> String {
    let mut parts = target.split('%');
    let mut normalized = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or((part, ""));
        match u8::from_str_radix(digits, 16) {
            Ok(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                normalized.push(char::from(byte));
            }
            _ => {
                normalized.push('%');
                normalized.push_str(&digits.to_ascii_uppercase());
            }
        }
        normalized.push_str(rest);
    }
    normalized
}

#[cfg(test)]
mod tests;
