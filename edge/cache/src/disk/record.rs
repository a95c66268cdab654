//! The on-disk record of one URL: all of its variants, with their compressed encodings and ranges.
//!
//! It stores text, not hashes or derived structures: tags and groups are hashed again for the
//! purges of this process, and the selecting headers are parsed again.
//!
//! # Invariants
//! - Records up to [`VERSION`] stay readable forever: a new format gets a new number, and a fixture
//!   of this one stays in the tests. A record may be padded with zeros.
//! - A response keeps ageing on disk: by the boot clock, or by the wall clock after a reboot. If
//!   the wall clock went back, the response is stale.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use meridian_config::site_rule::is_covered_by_ttl;
use meridian_edge_base::sys::memory_file::CHUNK_SIZE;
use meridian_edge_disk::{FileRange, RecordBody};
use meridian_edge_semantics::cache_meta::{Audience, Delay, LastResort};
use meridian_edge_semantics::coding::Coding;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::migration::migrate_head;
use meridian_edge_semantics::partial::{ContentRange, PartLimits};
use meridian_edge_semantics::persisted::{HeadFlags, PersistedHead};
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::ranges::ByteRange;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::oneshot;

use crate::purge::epochs::{Epochs, PurgeMark, Tags};
use crate::purge::tags::hash_labels;
use crate::store::CacheObject;
use crate::store::body::{Rope, StoredBody};
use crate::store::disk_body::DiskBody;
use crate::store::encodings::{EncodedBody, Encodings};
use crate::store::header_lines::{HeaderLines, unpack_head};
use crate::store::key::{CacheKey, split_subkey};
use crate::store::lower_tier::CopyState;

/// The first byte of a record. Version 2 is version 1 followed by each variant's `last_resort` in
/// milliseconds. Version 3 has a [`LastResortRecord`] in place of each of those, and version 4 a
/// [`UsageRecord`]. Version 5 is version 4 followed by each variant's [`ContentRecord`].
const VERSION: u8 = 5;

/// Content codings, indexed by their number in records. Append only.
const CODINGS: [Coding; 3] = [Coding::Gzip, Coding::Br, Coding::Zstd];

/// The current time on all clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timestamp {
    pub(super) now: Now,
    pub(super) since_boot: Duration,
    /// Identifies the current boot of the machine.
    pub(super) boot: [u8; 16],
    /// The wall clock is earlier than the modification time of files from before the reboot.
    pub(super) clock_went_back: bool,
}

impl Timestamp {
    /// Milliseconds since 1970, and since boot.
    pub(super) fn encode_instant(&self, at: Instant) -> [u64; 2] {
        let elapsed = self.now.mono.saturating_duration_since(at);
        let wall = self.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        [wall, self.since_boot].map(|clock| millis(clock.saturating_sub(elapsed)))
    }

    /// How long ago an encoded instant was. `None` if the clock has gone back since.
    pub(super) fn elapsed_since(&self, at: [u64; 2], boot: [u8; 16]) -> Option<Duration> {
        let [wall, since_boot] = at.map(Duration::from_millis);
        // Use the boot clock unless the value is zero, which stands for any time before that boot.
        if boot == self.boot && !since_boot.is_zero() {
            return Some(self.since_boot.saturating_sub(since_boot));
        }
        let now = self.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        now.checked_sub(wall).filter(|_| !self.clock_went_back)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct UrlRecord<'a> {
    boot: [u8; 16],
    #[serde(borrow)]
    variants: Vec<VariantRecord<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct VariantRecord<'a> {
    head: PersistedHead,
    /// The headers sent to clients, as HTTP/1 lines.
    #[serde(borrow, deserialize_with = "borrow_bytes")]
    fields: Cow<'a, [u8]>,
    /// The surrogate headers, which are not sent to clients.
    #[serde(borrow, deserialize_with = "borrow_bytes")]
    surrogate: Cow<'a, [u8]>,
    /// When the response arrived: milliseconds since 1970, and since boot.
    arrived: [u64; 2],
    shape: BodyLayout,
    /// Whether it may have compressed encodings.
    has_forms: bool,
    /// Coding and digest of each encoding. Their bodies follow the original body.
    coded: Vec<(u8, u64)>,
}

/// Whether a variant is a last-resort copy, or becomes one if a rule asks for that later.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct LastResortRecord {
    limit_millis: u64,
    is_public: bool,
}

/// Who may get a variant, and when.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct UsageRecord {
    last_resort: LastResortRecord,
    /// `None` before version 4.
    audience: Option<Audience>,
    is_superseded: bool,
    /// `None` before version 5, when other rules decided what was cached.
    #[serde(skip)]
    content: Option<ContentRecord>,
}

/// What decides which failures a variant replaces.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct ContentRecord {
    kind: ContentKind,
    has_user_headers: bool,
    is_stale_use_stated: bool,
    delay: Delay,
}

/// What decoding needs to know about the site of a record.
pub trait RecordSite: Sync {
    fn policy(&self) -> &Policy;

    /// The policy that the current rules give the response under `key`.
    fn apply_rules(&self, key: &str, status: StatusCode, headers: &HeaderMap) -> Policy;
}

/// A site without rules.
impl RecordSite for Policy {
    fn policy(&self) -> &Policy {
        self
    }

    fn apply_rules(&self, _key: &str, _status: StatusCode, _headers: &HeaderMap) -> Policy {
        self.clone()
    }
}

/// Deserializes bytes without copying. As a `Vec` they would be copied one by one.
fn borrow_bytes<'de: 'a, 'a, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Cow<'a, [u8]>, D::Error> {
    <&'a [u8]>::deserialize(deserializer).map(Cow::Borrowed)
}

/// Which bodies belong to a variant.
#[derive(Debug, Serialize, Deserialize)]
enum BodyLayout {
    /// One complete body.
    Whole,
    /// One body for each range, given by its first and last byte.
    Parts { length: u64, ranges: Vec<(u64, u64)> },
    /// No body: each slice has its own record.
    Sliced { length: u64, size: u64 },
}

/// The metadata and the bodies of a record.
pub(super) type EncodedRecord = (Vec<u8>, Vec<Vec<Bytes>>);

/// Encodes the variants of a URL. `None` if all of them have to stay in memory.
pub(super) fn encode(variants: &[CacheObject], timestamp: &Timestamp) -> Option<EncodedRecord> {
    let mut bodies = Vec::new();
    let mut usages = Vec::new();
    let variants = variants.iter().filter_map(|stored| {
        let body_count = bodies.len();
        let record = encode_variant(stored, timestamp, &mut bodies);
        if record.is_none() {
            bodies.truncate(body_count); // otherwise they would be decoded as the next variant's bodies
        } else {
            let head = stored.head();
            let limit_millis = millis(head.last_resort_limit());
            let flags = HeadFlags::from_head(head);
            usages.push(UsageRecord {
                last_resort: LastResortRecord {
                    limit_millis,
                    is_public: head.may_be_last_resort(),
                },
                audience: Some(flags.audience),
                is_superseded: flags.is_superseded,
                content: Some(ContentRecord {
                    kind: head.kind,
                    has_user_headers: flags.has_user_headers,
                    is_stale_use_stated: flags.is_stale_use_stated,
                    delay: head.delay,
                }),
            });
        }
        record
    });
    let url = UrlRecord { boot: timestamp.boot, variants: variants.collect() };
    if url.variants.is_empty() {
        return None;
    }
    let contents: Vec<_> = usages.iter().filter_map(|usage| usage.content).collect();
    Some((postcard::to_vec(&(VERSION, url, usages, contents)).ok()?, bodies))
}

fn encode_variant(
    stored: &CacheObject,
    timestamp: &Timestamp,
    bodies: &mut Vec<Vec<Bytes>>,
) -> Option<VariantRecord<'static>> {
    let head = stored.head();
    let record = PersistedHead::from_head(head).filter(|_| !stored.is_withdrawn())?;
    let shape = match stored.body() {
        StoredBody::Parts(parts) => {
            bodies.extend(parts.ranges().map(|range| stored.body().slice(range).into()));
            let ranges = parts.ranges().map(|range| (range.first, range.last));
            BodyLayout::Parts { length: parts.complete_length(), ranges: ranges.collect() }
        }
        StoredBody::Sliced { len, size } => BodyLayout::Sliced { length: *len, size: *size },
        body => {
            bodies.push(body.load()?.into_owned());
            BodyLayout::Whole
        }
    };
    let mut coded = Vec::new();
    for (coding, encoded) in
        stored.encodings().iter().flat_map(|encodings| encodings.bodies().iter())
    {
        let number = CODINGS.iter().position(|other| *other == coding);
        coded.push((u8::try_from(number?).ok()?, encoded.digest));
        bodies.push(encoded.body.load()?.into_owned());
    }
    Some(VariantRecord {
        head: record,
        fields: head.headers.to_lines().into(),
        surrogate: head.headers.surrogate_bytes().to_vec().into(),
        arrived: timestamp.encode_instant(head.arrived),
        shape,
        has_forms: stored.encodings().is_some(),
        coded,
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The context for decoding a record.
pub(super) struct RecordDecoder<'a> {
    pub(super) key: &'a CacheKey,
    pub(super) epochs: &'a Arc<Epochs>,
    /// The stamp of the record, mapped to this process's epochs.
    pub(super) stamp: u64,
    pub(super) site: &'a dyn RecordSite,
    pub(super) timestamp: Timestamp,
}

/// Decodes the variants of a URL. `None` if this release cannot read the record, or must not use it.
pub(super) async fn decode(
    meta: &[u8],
    bodies: Vec<RecordBody>,
    decoder: &RecordDecoder<'_>,
) -> Option<Vec<CacheObject>> {
    let (url, usages) = parse_meta(meta)?;
    let mut usages = usages.into_iter();
    let mut bodies = bodies.into_iter();
    let mut variants = Vec::with_capacity(url.variants.len());
    for record in &url.variants {
        let usage = usages.next().unwrap_or_default();
        variants.push(decoder.decode_variant(record, usage, url.boot, &mut bodies).await?);
    }
    Some(variants)
}

fn parse_meta(meta: &[u8]) -> Option<(UrlRecord<'_>, Vec<UsageRecord>)> {
    let (version, meta) = meta.split_first()?;
    let upgrade = |last_resort| UsageRecord { last_resort, ..UsageRecord::default() };
    match *version {
        1 => Some((postcard::from_bytes(meta).ok()?, Vec::new())),
        2 => {
            let (url, limits): (_, Vec<u64>) = postcard::from_bytes(meta).ok()?;
            let convert = |limit_millis| LastResortRecord { limit_millis, is_public: false };
            Some((url, limits.into_iter().map(convert).map(upgrade).collect()))
        }
        3 => {
            let (url, copies): (_, Vec<LastResortRecord>) = postcard::from_bytes(meta).ok()?;
            Some((url, copies.into_iter().map(upgrade).collect()))
        }
        4 => postcard::from_bytes(meta).ok(),
        VERSION => {
            let (url, mut usages, contents): (_, Vec<UsageRecord>, Vec<_>) =
                postcard::from_bytes(meta).ok()?;
            for (usage, content) in usages.iter_mut().zip(contents) {
                usage.content = Some(content);
            }
            Some((url, usages))
        }
        _ => None,
    }
}

impl RecordDecoder<'_> {
    /// Whether the record is readable, and no hard purge has removed any of its variants.
    pub(super) fn is_unpurged(&self, meta: &[u8]) -> bool {
        let is_unpurged = |record: &VariantRecord<'_>| {
            let any = Some(Audience::AfterRevalidation); // only the tags are read
            let Some(head) = self.decode_head(record, Duration::ZERO, any) else { return false };
            self.epochs.newest(&self.key.resource(), &self.hash_tags(&head)).hard <= self.stamp
        };
        parse_meta(meta).is_some_and(|(url, _)| url.variants.iter().all(is_unpurged))
    }

    fn decode_head(
        &self,
        record: &VariantRecord<'_>,
        elapsed: Duration,
        audience: Option<Audience>,
    ) -> Option<StoredHead<HeaderLines>> {
        let lines = HeaderLines::from_bytes(self.key.as_str(), &record.fields, &record.surrogate)?;
        let language = self.site.policy().language;
        let find_audience = |head: &mut _| audience.or_else(|| self.infer_audience(head));
        record.head.restore(lines, language, elapsed, self.timestamp.now, find_audience)
    }

    /// The audience of a variant from before version 4. `None`: it may have been cached for a
    /// login. Not even a 304 clears it, as a guest's page may have the same validator.
    fn infer_audience(&self, head: &mut StoredHead<HeaderLines>) -> Option<Audience> {
        let headers = unpack_head(head).original_headers();
        // Check that the rule with the TTL still exists: those releases kept a response after its
        // removal.
        let rules = self.site.apply_rules(self.key.as_str(), head.status, &headers).overrides;
        let has_lost_rule = head.lifetime_source == LifetimeSource::Rule
            && rules.lifetime.is_none_or(|ttl| ttl.is_zero());
        if self.site.policy().store_with_identity != Some(false)
            && (!head.has_stated_ttl() || has_lost_rule)
        {
            return None;
        }
        head.kind = ContentKind::from_headers(&headers);
        Some(Audience::for_anonymous(head, false))
    }

    /// Whether a rule has given its TTL to a redirect that no rule names. Before 0.9.0, a guest's
    /// redirect to the login got the TTL of the file.
    fn is_unnamed_redirect(&self, head: &StoredHead<HeaderLines>) -> bool {
        if head.lifetime_source != LifetimeSource::Rule
            || !head.status.is_redirection()
            || is_covered_by_ttl(head.status.as_u16())
        {
            return false;
        }
        let headers = unpack_head(head).original_headers();
        self.site.apply_rules(self.key.as_str(), head.status, &headers).overrides.lifetime.is_none()
    }

    /// Applies the current rules to a variant from before version 5. `None`: it must not be used.
    fn migrate(&self, head: &mut StoredHead<HeaderLines>) -> Option<()> {
        // Skip subkeys: a slice is reached only through the head of its file, and an error page is
        // the edge's own.
        if split_subkey(self.key.as_str()).1.is_some() {
            return Some(());
        }
        let headers = unpack_head(head).original_headers();
        let policy = self.site.apply_rules(self.key.as_str(), head.status, &headers);
        migrate_head(head, &headers, &policy)
    }

    fn hash_tags(&self, head: &StoredHead<HeaderLines>) -> Tags {
        let surrogate = head.headers.surrogate();
        hash_labels(self.epochs, || self.key.resource(), &surrogate, &unpack_head(head))
    }

    async fn decode_variant(
        &self,
        record: &VariantRecord<'_>,
        usage: UsageRecord,
        boot: [u8; 16],
        bodies: &mut impl Iterator<Item = RecordBody>,
    ) -> Option<CacheObject> {
        let now = self.timestamp.now;
        let elapsed = self.timestamp.elapsed_since(record.arrived, boot);
        let mut head = self.decode_head(record, elapsed.unwrap_or_default(), usage.audience)?;
        if self.is_unnamed_redirect(&head) {
            return None;
        }
        let tags = self.hash_tags(&head);
        let LastResortRecord { limit_millis, is_public } = usage.last_resort;
        let flags = HeadFlags {
            last_resort: LastResort::new(is_public, Duration::from_millis(limit_millis)),
            is_superseded: usage.is_superseded,
            has_user_headers: usage.content.is_some_and(|content| content.has_user_headers),
            is_stale_use_stated: usage.content.is_some_and(|content| content.is_stale_use_stated),
            ..HeadFlags::from_head(&head)
        };
        flags.restore(&mut head);
        match usage.content {
            Some(content) => {
                head.kind = content.kind;
                head.delay = content.delay;
            }
            None => self.migrate(&mut head)?,
        }
        let body = self.decode_body(&record.shape, bodies).await?;
        let mark = PurgeMark::new(self.stamp, tags);
        let encodings = record.has_forms.then(|| Encodings::new(self.key.clone(), body.clone()));
        for (number, digest) in &record.coded {
            let coding = *CODINGS.get(usize::from(*number))?;
            let body = complete_body(bodies.next()?);
            let encoded = encodings.as_ref()?.bodies();
            encoded.claim(coding);
            encoded.insert(coding, EncodedBody { length: body.len(), body, digest: *digest });
        }
        let stored = CacheObject::from_parts(head, body, mark).with_encodings(encodings);
        stored.set_copy_state(CopyState::Current);
        Some(if elapsed.is_none() { stored.to_outdated(now) } else { stored })
    }

    async fn decode_body(
        &self,
        shape: &BodyLayout,
        bodies: &mut impl Iterator<Item = RecordBody>,
    ) -> Option<StoredBody> {
        let (length, ranges) = match shape {
            BodyLayout::Whole => return Some(complete_body(bodies.next()?)),
            BodyLayout::Sliced { length, size } if *size > 0 => {
                return Some(StoredBody::Sliced { len: *length, size: *size });
            }
            BodyLayout::Sliced { .. } => return None,
            BodyLayout::Parts { length, ranges } => (*length, ranges),
        };
        let limits = PartLimits { parts: ranges.len(), bytes: u64::MAX };
        let mut all: Option<StoredBody> = None;
        for (first, last) in ranges {
            let content_range = ContentRange {
                range: ByteRange { first: *first, last: *last },
                complete_length: length,
            };
            let content = Rope::compact(&load_body(bodies.next()?).await?).await;
            let len: usize = content.chunks().iter().map(Bytes::len).sum();
            if first > last || *last >= length || content_range.range.length() != len as u64 {
                return None;
            }
            all = Some(match all {
                None => StoredBody::from_part(content_range, content),
                Some(previous) => previous.with_part(content_range, content, limits)?,
            });
        }
        all
    }
}

/// Wraps a complete body. A large one stays on disk.
fn complete_body(body: RecordBody) -> StoredBody {
    match body {
        RecordBody::Memory(bytes) => StoredBody::One(bytes),
        RecordBody::File(file) => StoredBody::Disk(Arc::new(DiskBody::new(file))),
    }
}

/// Reads a body fully into memory.
async fn load_body(body: RecordBody) -> Option<Vec<Bytes>> {
    let file = match body {
        RecordBody::Memory(bytes) => return Some(vec![bytes]),
        RecordBody::File(file) => file,
    };
    let mut chunks = Vec::new();
    let mut offset = 0;
    while offset < file.len() {
        let bytes = read_chunk(&file, offset).await?;
        offset += bytes.len() as u64;
        chunks.push(bytes);
    }
    Some(chunks)
}

/// Reads the chunk of a body that starts at `offset`.
async fn read_chunk(file: &FileRange, offset: u64) -> Option<Bytes> {
    let (sender, receiver) = oneshot::channel();
    let end = file.len().min(offset + CHUNK_SIZE as u64);
    file.read(offset..end, move |read| drop(sender.send(read)));
    receiver.await.ok()?.ok().filter(|bytes| !bytes.is_empty())
}

#[cfg(test)]
pub(super) mod tests {
    use meridian_edge_base::sys::clock::Clock;
    use meridian_edge_http::clock::SystemClock;

    use super::*;
    use crate::purge::epochs::{EpochLimits, PurgeState};
    use crate::purge::selector::{PurgeStrength, Selector};
    use crate::store::tests::judge_page;

    const KEY: &str = "s http  /k";

    /// A record as the first release wrote it.
    const VERSION_1: &[u8] =
        b"\x01\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x07\x03\xc8\x01\x00\
        \x00\x01\x00\x01a\x00\x01\x80\xa4\xa7\xda\x06\x80\xc0\xe2\x85\xe3h\x04\x00\x00\x00\
        \x00\x00\x80\x80\xbc\x8a\xc9\xd2\x13\x80\x80\xbc\x8a\xc9\xd2\x13\x00Mcache-control: \
        max-age=3600\r\netag: \"a\"\r\ndate: Fri, 15 Jan 2027 08:00:00 GMT\r\n\x19surrogate-\
        key: red blue\r\n\x80\xa0\xf1\xc2\xb14\xc0\x84=\x00\x01\x01\x01\t\xc8\x01\x00\x00\
        \x01\x00\x01a\x00\x01\x80\xa4\xa7\xda\x06\x80\xc0\xe2\x85\xe3h\x04\x00\x00\x00\x00\
        \x00\x80\x80\xbc\x8a\xc9\xd2\x13\x80\x80\xbc\x8a\xc9\xd2\x13\x00Mcache-control: max-\
        age=3600\r\netag: \"a\"\r\ndate: Fri, 15 Jan 2027 08:00:00 GMT\r\n\x19surrogate-key: \
        red blue\r\n\x80\xa0\xf1\xc2\xb14\xc0\x84=\x01d\x02\n\x132;\x00\x00\xc8\x01\x00\x00\
        \x01\x00\x01a\x00\x01\x80\xa4\xa7\xda\x06\x80\xc0\xe2\x85\xe3h\x04\x00\x00\x00\x00\
        \x00\x80\x80\xbc\x8a\xc9\xd2\x13\x80\x80\xbc\x8a\xc9\xd2\x13\x00Mcache-control: max-\
        age=3600\r\netag: \"a\"\r\ndate: Fri, 15 Jan 2027 08:00:00 GMT\r\n\x19surrogate-key: \
        red blue\r\n\x80\xa0\xf1\xc2\xb14\xc0\x84=\x02\x80\x80\x80\x80\x04\x80\x80@\x00\x00";

    /// A copy with `last_resort = "10h"`, as 0.4.0 wrote it.
    const VERSION_2: &[u8] =
        b"\x02\xf5\xbco\x1a\xf4_G\xdb\xbe\x1c3\xd8\xc6\xd7G/\x01\xc8\x01\x00\x00\x00\x01\xb6\xad\
        \xde\xd9\x06\x01\xb9\xad\xde\xd9\x06\x89\xb9\x9a\x8a\xe3h\x00\x89\xf9\xb7\x04\x00\x00\
        \x00\x00\x80\x80\xbc\x8a\xc9\xd2\x13\x80\x80\xbc\x8a\xc9\xd2\x13\x01\x01\x06rule-1\x8f\
        \xc8\xfe\x8c\xc7\xe6\xad\xca\xc7\x01\x00\x00\xc4\x01server: SimpleHTTP/0.6 Python/3\
        .11.7\r\ndate: Fri, 01 Jan 2027 12:06:17 GMT\r\ncontent-type: application/octet-str\
        eam\r\ncontent-length: 8\r\nlast-modified: Fri, 01 Jan 2027 12:06:14 GMT\r\nvia: 1.\
        0 fra-1\r\n\x00\x94\x8a\x93\x89\xad4\x89\x82\xf9\x14\x00\x00\x00\x01\x80\xa2\x95\x11";

    pub(in crate::disk) fn stored(epochs: &Arc<Epochs>, body: StoredBody, now: Now) -> CacheObject {
        let key = CacheKey::from(KEY);
        let (mut fields, mut surrogate) = (HeaderMap::new(), HeaderMap::new());
        fields.insert("cache-control", "max-age=3600".parse().unwrap());
        fields.insert("etag", "\"a\"".parse().unwrap());
        surrogate.insert("surrogate-key", "red blue".parse().unwrap());
        let head = judge_page(&HeaderMap::new(), &fields, now);
        let mark = PurgeMark::new(0, hash_labels(epochs, || key.resource(), &surrogate, &head));
        CacheObject::new(&key, &head, &surrogate, body, mark)
    }

    fn moment(now: Now, later: u64) -> Timestamp {
        let later = Duration::from_secs(later);
        Timestamp {
            now: Now { wall: now.wall + later, mono: now.mono + later },
            since_boot: Duration::from_secs(1_000) + later,
            boot: [7; 16],
            clock_went_back: false,
        }
    }

    async fn again(
        written: &EncodedRecord,
        epochs: &Arc<Epochs>,
        timestamp: Timestamp,
    ) -> Option<Vec<CacheObject>> {
        read_with(written, epochs, timestamp, &Policy::cdn()).await
    }

    async fn read_with(
        written: &EncodedRecord,
        epochs: &Arc<Epochs>,
        timestamp: Timestamp,
        site: &dyn RecordSite,
    ) -> Option<Vec<CacheObject>> {
        let key = CacheKey::from(KEY);
        let goal = RecordDecoder { key: &key, epochs, stamp: 0, site, timestamp };
        let bodies = written.1.iter().map(|chunks| RecordBody::Memory(chunks.concat().into()));
        decode(&written.0, bodies.collect(), &goal).await
    }

    fn part(first: u64, last: u64) -> (ContentRange, Rope) {
        let range = ByteRange { first, last };
        let bytes = vec![u8::try_from(first).unwrap(); usize::try_from(range.length()).unwrap()];
        let rope = futures_now(Rope::compact(&[bytes.into()]));
        (ContentRange { range, complete_length: 100 }, rope)
    }

    fn futures_now<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(future)
    }

    /// One variant of each shape, one of them with a compressed form.
    fn each_shape(epochs: &Arc<Epochs>, now: Now) -> [CacheObject; 3] {
        let whole = StoredBody::One(Bytes::from_static(b"body"));
        let forms = Encodings::new(CacheKey::from(KEY), whole.clone());
        let coded = StoredBody::One(Bytes::from_static(b"br"));
        forms.bodies().insert(Coding::Br, EncodedBody { body: coded, length: 2, digest: 9 });
        let (of, content) = part(10, 19);
        let (more, rest) = part(50, 59);
        let limits = PartLimits { parts: 9, bytes: 1_000 };
        let parts = StoredBody::from_part(of, content).with_part(more, rest, limits).unwrap();
        let sliced = StoredBody::Sliced { len: 1 << 30, size: 1 << 20 };
        [
            stored(epochs, whole, now).with_encodings(Some(forms)),
            stored(epochs, parts, now),
            stored(epochs, sliced, now),
        ]
    }

    /// If this fails, disks of earlier releases cannot be read: give the new format a new number.
    #[test]
    fn all_versions_stay_readable() {
        let (epochs, wall) = (
            Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1),
            UNIX_EPOCH + Duration::from_secs(1_800_000_000),
        );
        let now = Now { wall, ..SystemClock.now() };
        let all = each_shape(&epochs, now);
        let (text, bodies) = encode(&all, &moment(now, 10)).unwrap();
        let version_3 = [&[3], &VERSION_1[1..], &[3], &[0, 1].repeat(3)].concat();
        let version_4 = [&[4], &VERSION_1[1..], &[3], &[0, 1, 1, 0, 0].repeat(3)].concat();
        let version_5 = [&[5], &version_4[1..], &[3], &[0, 0, 0, 0].repeat(3)].concat();
        assert_eq!(text.escape_ascii().to_string(), version_5.escape_ascii().to_string());
        for (old, is_public) in [(VERSION_1, false), (&version_3, true), (&version_4, true)] {
            let written = (old.to_vec(), bodies.clone());
            let back = futures_now(again(&written, &epochs, moment(now, 10))).unwrap();
            assert_eq!(back.len(), all.len());
            assert!(back.iter().all(|stored| stored.head().may_be_last_resort() == is_public));
            assert!(
                back.iter()
                    .all(|stored| HeadFlags::from_head(stored.head()).audience == Audience::Anyone)
            );
        }
    }

    /// The TTL of this record is that of a rule, which the site no longer has.
    #[test]
    fn an_old_record_that_may_be_for_a_login_is_dropped() {
        let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1);
        let written = (VERSION_2.to_vec(), vec![vec!["recorded".into()]]);
        let now = SystemClock.now();
        for store_with_identity in [true, false] {
            let site = Policy { store_with_identity: Some(store_with_identity), ..Policy::cdn() };
            let back = futures_now(read_with(&written, &epochs, moment(now, 10), &site));
            assert_eq!(back.is_none(), store_with_identity);
            for stored in back.iter().flatten() {
                assert_eq!(stored.head().last_resort_limit(), Duration::from_secs(36_000));
                assert_eq!(stored.body().chunks().concat(), b"recorded");
            }
        }
    }

    #[test]
    fn variants_come_back_with_bodies_forms_and_tags() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let all = each_shape(&epochs, now);
        let written = encode(&all, &moment(now, 10)).unwrap();
        assert_eq!(written.1.len(), 4);
        let back = futures_now(again(&written, &epochs, moment(now, 70))).unwrap();
        for (before, after) in all.iter().zip(&back) {
            let later = moment(now, 70).now;
            assert_eq!(format!("{:?}", after.head()), format!("{:?}", before.head()));
            assert_eq!((after.head().ttl(later), after.key()), (3_530, KEY));
            assert_eq!(format!("{:?}", after.body()), format!("{:?}", before.body()));
            assert_eq!(after.surrogate(), before.surrogate());
            assert_eq!(after.copy_state(), CopyState::Current);
        }
        let forms = back[0].encodings().unwrap().bodies();
        assert_eq!(forms.get(Coding::Br).unwrap().body.chunks().concat(), b"br");
        epochs.apply([Selector::Tag("blue")], PurgeStrength::Hard);
        let key = CacheKey::from(KEY);
        let state = epochs.purge_state(back[0].mark(), || key.resource());
        assert_eq!(state, PurgeState::Purged);
    }

    #[test]
    fn ages_follow_the_clock_that_can_be_trusted() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let one = [stored(&epochs, StoredBody::One(Bytes::new()), now)];
        let written = encode(&one, &moment(now, 0)).unwrap();
        let ttl = |moment: Timestamp| {
            let back = futures_now(again(&written, &epochs, moment)).unwrap();
            back[0].head().ttl(moment.now)
        };
        let hour = Duration::from_hours(1);
        let later = moment(now, 100);
        let stepped = |wall| Timestamp { now: Now { wall, ..later.now }, ..later };
        let again = |wall| Timestamp { boot: [8; 16], since_boot: Duration::ZERO, ..stepped(wall) };
        assert_eq!(ttl(later), 3_500);
        assert_eq!(ttl(stepped(now.wall - hour)), 3_500, "the boot clock went on");
        assert_eq!(ttl(again(later.now.wall)), 3_500);
        assert!([-100, -101].contains(&ttl(again(later.now.wall + hour))), "in milliseconds");
        assert_eq!(ttl(again(now.wall - hour)), 0, "nothing is known");
        assert_eq!(ttl(Timestamp { clock_went_back: true, ..again(later.now.wall) }), 0);
    }

    #[test]
    fn each_variant_keeps_whether_it_may_be_a_last_resort() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let plain = stored(&epochs, StoredBody::One("a".into()), now);
        let mut head = plain.head().clone();
        let last_resort = LastResort::For(Duration::from_secs(36_000).into());
        HeadFlags { last_resort, ..HeadFlags::from_head(&head) }.restore(&mut head);
        let copy =
            CacheObject::from_parts(head, plain.body().clone(), PurgeMark::new(0, Tags::default()));
        for (variants, has_copy) in [(vec![plain.clone()], false), (vec![plain, copy], true)] {
            let written = encode(&variants, &moment(now, 0)).unwrap();
            let read = futures_now(again(&written, &epochs, moment(now, 0))).unwrap();
            let list = |all: &[CacheObject]| {
                all.iter().map(|one| HeadFlags::from_head(one.head())).collect::<Vec<_>>()
            };
            assert_eq!(list(&read), list(&variants));
            // After a 304 an hour later, only a copy has to be written again.
            let (old, later) = (read.last().unwrap(), moment(now, 3_700).now);
            let renewed = old.with_added_age(Duration::ZERO).mark_refresh_of(old, later);
            assert_eq!(renewed.copy_state() == CopyState::Missing, has_copy);
        }
    }

    #[test]
    fn damaged_records_are_refused() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let (of, content) = part(10, 19);
        let one = [stored(&epochs, StoredBody::from_part(of, content), now)];
        let (text, bodies) = encode(&one, &moment(now, 0)).unwrap();
        let reads = |text: &[u8], bodies: &[Vec<Bytes>]| {
            let written = (text.to_vec(), bodies.to_vec());
            futures_now(again(&written, &epochs, moment(now, 0))).is_some()
        };
        assert!(reads(&text, &bodies) && reads(&[&text[..], &[0; 63]].concat(), &bodies));
        assert!(!reads(&text, &[]) && !reads(&text, &[vec![Bytes::from_static(b"short")]]));
        assert!(!reads(&[&[VERSION + 1], &text[1..]].concat(), &bodies));
        for end in 0..text.len() {
            assert!(!reads(&text[..end], &bodies), "{end}");
        }
        for at in 0..text.len() {
            let mut text = text.clone();
            text[at] ^= 0x55;
            reads(&text, &bodies); // whatever it says: no panic
        }
    }
}
