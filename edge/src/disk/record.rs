//! What a record on disk says of one URL: all of its variants, with compressed forms and parts.
//!
//! Text, not hashes and derived structures: tags and groups are hashed again for the purges of this
//! life, and the selecting fields are read again.
//!
//! # Invariants
//! - A record up to [`VERSION`] is read for good: another format gets another number, and a fixture of
//!   this one stays in the tests. Zeros may follow it.
//! - The age of a response goes on while it is on disk: by the boot clock, or by the time of day if
//!   the machine was started again. If the time of day contradicts that, the response is stale.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use meridian_edge_disk::{FileRange, KeptBody};
use meridian_edge_rules::coding::Coding;
use meridian_edge_rules::groups::CACHE_GROUPS;
use meridian_edge_rules::kept::KeptHead;
use meridian_edge_rules::language::Reading;
use meridian_edge_rules::partial::{ContentRange, Limits};
use meridian_edge_rules::ranges::ByteRange;
use meridian_edge_rules::time::Now;
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::oneshot;

use crate::purge::epochs::{Epochs, Mark, Tags};
use crate::purge::tags::labels;
use crate::store::Stored;
use crate::store::behind::Copied;
use crate::store::body::{Rope, StoredBody};
use crate::store::disk_body::DiskBody;
use crate::store::encodings::{Coded, Forms};
use crate::store::header_lines::{Fields as _, HeaderLines};
use crate::store::key::CacheKey;
use crate::sys::memory_file::PIECE;

/// The first byte of a record. Version 2 is version 1 followed by each variant's `last_resort` in milliseconds. It is
/// written only for last-resort copies, so that an earlier release still reads all other records.
const VERSION: u8 = 2;

/// Codings by their number. Add at the end, and remove none.
const CODINGS: [Coding; 3] = [Coding::Gzip, Coding::Br, Coding::Zstd];

/// This moment on all clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    pub(super) now: Now,
    pub(super) since_boot: Duration,
    /// Which run of the machine this is.
    pub(super) boot: [u8; 16],
    /// The time of day is earlier than that of files from before the machine was started.
    pub(super) went_back: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeptUrl<'a> {
    boot: [u8; 16],
    #[serde(borrow)]
    variants: Vec<KeptVariant<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeptVariant<'a> {
    head: KeptHead,
    /// The fields for clients as lines.
    #[serde(borrow, deserialize_with = "in_place")]
    fields: Cow<'a, [u8]>,
    /// Those that clients do not get.
    #[serde(borrow, deserialize_with = "in_place")]
    surrogate: Cow<'a, [u8]>,
    /// When it arrived: milliseconds since 1970, and since the machine was started.
    arrived: [u64; 2],
    shape: Shape,
    /// Whether it may have compressed forms.
    has_forms: bool,
    /// Their codings and digests. Their bodies follow its own.
    coded: Vec<(u8, u64)>,
}

/// Reads bytes where they are. As a `Vec` they would be copied one by one.
fn in_place<'de: 'a, 'a, D: Deserializer<'de>>(from: D) -> Result<Cow<'a, [u8]>, D::Error> {
    <&'a [u8]>::deserialize(from).map(Cow::Borrowed)
}

/// Which bodies belong to a variant.
#[derive(Debug, Serialize, Deserialize)]
enum Shape {
    /// One: all of it.
    Whole,
    /// One for each range, with its first and last byte.
    Parts { length: u64, ranges: Vec<(u64, u64)> },
    /// None: each slice has a record of its own.
    Sliced { length: u64, size: u64 },
}

/// The text and the bodies of a record.
pub(super) type Written = (Vec<u8>, Vec<Vec<Bytes>>);

/// Writes the variants of a URL. `None` if all of them have to stay in memory.
pub(super) fn write(variants: &[Stored], moment: &Moment) -> Option<Written> {
    let (mut bodies, mut last_resort) = (Vec::new(), Vec::new());
    let variants = variants.iter().filter_map(|stored| {
        let before = bodies.len();
        let kept = variant(stored, moment, &mut bodies);
        if kept.is_none() {
            bodies.truncate(before); // the next variant would get them
        } else {
            last_resort.push(millis(stored.head().last_resort.get()));
        }
        kept
    });
    let url = KeptUrl { boot: moment.boot, variants: variants.collect() };
    if url.variants.is_empty() {
        return None;
    }
    let text = if last_resort.iter().all(|limit| *limit == 0) {
        postcard::to_allocvec(&(1_u8, url))
    } else {
        postcard::to_allocvec(&(VERSION, url, last_resort))
    };
    Some((text.ok()?, bodies))
}

fn variant(
    stored: &Stored,
    moment: &Moment,
    bodies: &mut Vec<Vec<Bytes>>,
) -> Option<KeptVariant<'static>> {
    let head = stored.head();
    let kept = KeptHead::of(head).filter(|_| !stored.is_withdrawn())?;
    let shape = match stored.body() {
        StoredBody::Parts(parts) => {
            bodies.extend(parts.ranges().map(|range| stored.body().slice(range).into()));
            let ranges = parts.ranges().map(|range| (range.first, range.last));
            Shape::Parts { length: parts.complete_length(), ranges: ranges.collect() }
        }
        StoredBody::Sliced { len, size } => Shape::Sliced { length: *len, size: *size },
        body => {
            bodies.push(body.load()?.into_owned());
            Shape::Whole
        }
    };
    let mut coded = Vec::new();
    for (coding, form) in stored.forms().iter().flat_map(|forms| forms.bodies().all()) {
        let number = CODINGS.iter().position(|known| *known == coding);
        coded.push((u8::try_from(number?).ok()?, form.digest));
        bodies.push(form.body.load()?.into_owned());
    }
    let resident = moment.now.mono.saturating_duration_since(head.arrived);
    let day = moment.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    let arrived = [day, moment.since_boot].map(|clock| millis(clock.saturating_sub(resident)));
    Some(KeptVariant {
        head: kept,
        fields: head.headers.to_lines().into(),
        surrogate: head.headers.apart_as_bytes().to_vec().into(),
        arrived,
        shape,
        has_forms: stored.forms().is_some(),
        coded,
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// What a record is read for.
pub(super) struct Goal<'a> {
    pub(super) key: &'a CacheKey,
    pub(super) epochs: &'a Arc<Epochs>,
    /// The stamp of the record as it counts in this life.
    pub(super) stamp: u64,
    pub(super) reading: Reading,
    pub(super) moment: Moment,
}

/// Reads the variants of a URL. `None` if it is no record that this version can read.
pub(super) async fn read(
    text: &[u8],
    bodies: Vec<KeptBody>,
    goal: &Goal<'_>,
) -> Option<Vec<Stored>> {
    let (version, text) = text.split_first()?;
    let (url, last_resort): (KeptUrl<'_>, Vec<u64>) = match *version {
        1 => (postcard::from_bytes(text).ok()?, Vec::new()),
        VERSION => postcard::from_bytes(text).ok()?,
        _ => return None,
    };
    let mut last_resort = last_resort.into_iter().map(Duration::from_millis);
    let mut bodies = bodies.into_iter();
    let mut variants = Vec::with_capacity(url.variants.len());
    for kept in &url.variants {
        variants.push(goal.variant(kept, last_resort.next(), url.boot, &mut bodies).await?);
    }
    Some(variants)
}

impl Goal<'_> {
    async fn variant(
        &self,
        kept: &KeptVariant<'_>,
        last_resort: Option<Duration>,
        boot: [u8; 16],
        bodies: &mut impl Iterator<Item = KeptBody>,
    ) -> Option<Stored> {
        let now = self.moment.now;
        let ago = self.ago(kept.arrived, boot);
        let lines = HeaderLines::kept(self.key.as_str(), &kept.fields, &kept.surrogate)?;
        // Most responses have no labels, and need no map.
        let tags = if lines.apart_as_bytes().is_empty() && !lines.has(&CACHE_GROUPS) {
            Tags::default()
        } else {
            labels(self.epochs, || self.key.resource(), &lines.apart(), &lines.to_map())
        };
        let mut head = kept.head.head(lines, self.reading, ago.unwrap_or_default(), now)?;
        if let Some(limit) = last_resort {
            head.last_resort = limit.into();
        }
        let body = self.body(&kept.shape, bodies).await?;
        let mark = Mark::new(self.stamp, tags);
        let forms = kept.has_forms.then(|| Forms::new(self.key.clone(), body.clone()));
        for (number, digest) in &kept.coded {
            let coding = *CODINGS.get(usize::from(*number))?;
            let body = whole(bodies.next()?);
            let made = forms.as_ref()?.bodies();
            made.order(coding);
            made.put(coding, Coded { length: body.len(), body, digest: *digest });
        }
        let stored = Stored::of(head, body, mark).with_forms(forms);
        stored.set_copied(Copied::Yes);
        Some(if ago.is_none() { stored.outdated(now) } else { stored })
    }

    /// How long ago a response arrived. `None` if the clock has gone back since.
    fn ago(&self, arrived: [u64; 2], boot: [u8; 16]) -> Option<Duration> {
        let [day, since_boot] = arrived.map(Duration::from_millis);
        if boot == self.moment.boot {
            return Some(self.moment.since_boot.saturating_sub(since_boot));
        }
        let now = self.moment.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        now.checked_sub(day).filter(|_| !self.moment.went_back)
    }

    async fn body(
        &self,
        shape: &Shape,
        bodies: &mut impl Iterator<Item = KeptBody>,
    ) -> Option<StoredBody> {
        let (length, ranges) = match shape {
            Shape::Whole => return Some(whole(bodies.next()?)),
            Shape::Sliced { length, size } if *size > 0 => {
                return Some(StoredBody::Sliced { len: *length, size: *size });
            }
            Shape::Sliced { .. } => return None,
            Shape::Parts { length, ranges } => (*length, ranges),
        };
        let limits = Limits { parts: ranges.len(), bytes: u64::MAX };
        let mut all: Option<StoredBody> = None;
        for (first, last) in ranges {
            let of = ContentRange {
                range: ByteRange { first: *first, last: *last },
                complete_length: length,
            };
            let content = Rope::compact(&load(bodies.next()?).await?).await;
            let held: usize = content.pieces().iter().map(Bytes::len).sum();
            if first > last || *last >= length || of.range.length() != held as u64 {
                return None;
            }
            all = Some(match all {
                None => StoredBody::part(of, content),
                Some(before) => before.with(of, content, limits)?,
            });
        }
        all
    }
}

/// A complete body: a large one stays on disk.
fn whole(body: KeptBody) -> StoredBody {
    match body {
        KeptBody::Memory(bytes) => StoredBody::One(bytes),
        KeptBody::File(file) => StoredBody::Disk(Arc::new(DiskBody::new(file))),
    }
}

/// All bytes of a body.
async fn load(body: KeptBody) -> Option<Vec<Bytes>> {
    let file = match body {
        KeptBody::Memory(bytes) => return Some(vec![bytes]),
        KeptBody::File(file) => file,
    };
    let (mut chunks, mut at) = (Vec::new(), 0);
    while at < file.len() {
        let bytes = part(&file, at).await?;
        at += bytes.len() as u64;
        chunks.push(bytes);
    }
    Some(chunks)
}

/// The piece of a body that begins at `from`.
async fn part(file: &FileRange, from: u64) -> Option<Bytes> {
    let (tell, told) = oneshot::channel();
    let end = file.len().min(from + PIECE as u64);
    file.read(from..end, move |read| drop(tell.send(read)));
    told.await.ok()?.ok().filter(|bytes| !bytes.is_empty())
}

#[cfg(test)]
pub(super) mod tests {
    use http::HeaderMap;
    use meridian_edge_rules::policy::Policy;

    use super::*;
    use crate::purge::epochs::{Limits as EpochLimits, PurgeState};
    use crate::purge::selector::{Selector, Strength};
    use crate::store::tests::judge_page;
    use crate::sys::clock::{Clock, SystemClock};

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

    pub(in crate::disk) fn stored(epochs: &Arc<Epochs>, body: StoredBody, now: Now) -> Stored {
        let key = CacheKey::from(KEY);
        let (mut fields, mut surrogate) = (HeaderMap::new(), HeaderMap::new());
        fields.insert("cache-control", "max-age=3600".parse().unwrap());
        fields.insert("etag", "\"a\"".parse().unwrap());
        surrogate.insert("surrogate-key", "red blue".parse().unwrap());
        let head = judge_page(&HeaderMap::new(), &fields, now);
        let mark = Mark::new(0, labels(epochs, || key.resource(), &surrogate, &head.headers));
        Stored::new(&key, &head, &surrogate, body, mark)
    }

    fn moment(now: Now, later: u64) -> Moment {
        let later = Duration::from_secs(later);
        Moment {
            now: Now { wall: now.wall + later, mono: now.mono + later },
            since_boot: Duration::from_secs(1_000) + later,
            boot: [7; 16],
            went_back: false,
        }
    }

    async fn again(written: &Written, epochs: &Arc<Epochs>, moment: Moment) -> Option<Vec<Stored>> {
        let key = CacheKey::from(KEY);
        let reading = Policy::cdn().language;
        let goal = Goal { key: &key, epochs, stamp: 0, reading, moment };
        let bodies = written.1.iter().map(|chunks| KeptBody::Memory(chunks.concat().into()));
        read(&written.0, bodies.collect(), &goal).await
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
    fn each_shape(epochs: &Arc<Epochs>, now: Now) -> [Stored; 3] {
        let whole = StoredBody::One(Bytes::from_static(b"body"));
        let forms = Forms::new(CacheKey::from(KEY), whole.clone());
        let coded = StoredBody::One(Bytes::from_static(b"br"));
        forms.bodies().put(Coding::Br, Coded { body: coded, length: 2, digest: 9 });
        let (of, content) = part(10, 19);
        let (more, rest) = part(50, 59);
        let limits = Limits { parts: 9, bytes: 1_000 };
        let parts = StoredBody::part(of, content).with(more, rest, limits).unwrap();
        let sliced = StoredBody::Sliced { len: 1 << 30, size: 1 << 20 };
        [
            stored(epochs, whole, now).with_forms(Some(forms)),
            stored(epochs, parts, now),
            stored(epochs, sliced, now),
        ]
    }

    /// If this fails, disks of earlier releases cannot be read: give the new format a new number.
    #[test]
    fn version_1_stays() {
        let (epochs, wall) = (
            Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1),
            UNIX_EPOCH + Duration::from_secs(1_800_000_000),
        );
        let now = Now { wall, ..SystemClock.now() };
        let all = each_shape(&epochs, now);
        let (text, bodies) = write(&all, &moment(now, 10)).unwrap();
        assert_eq!(text.escape_ascii().to_string(), VERSION_1.escape_ascii().to_string());
        let back = futures_now(again(&(VERSION_1.to_vec(), bodies), &epochs, moment(now, 10)));
        assert_eq!(back.unwrap().len(), all.len());
    }

    #[test]
    fn variants_come_back_with_bodies_forms_and_tags() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let all = each_shape(&epochs, now);
        let written = write(&all, &moment(now, 10)).unwrap();
        assert_eq!(written.1.len(), 4);
        let back = futures_now(again(&written, &epochs, moment(now, 70))).unwrap();
        for (before, after) in all.iter().zip(&back) {
            let later = moment(now, 70).now;
            assert_eq!(format!("{:?}", after.head()), format!("{:?}", before.head()));
            assert_eq!((after.head().ttl(later), after.key()), (3_530, KEY));
            assert_eq!(format!("{:?}", after.body()), format!("{:?}", before.body()));
            assert_eq!(after.surrogate(), before.surrogate());
            assert_eq!(after.copied(), Copied::Yes);
        }
        let forms = back[0].forms().unwrap().bodies();
        assert_eq!(forms.coded(Coding::Br).unwrap().body.pieces().concat(), b"br");
        epochs.apply([Selector::Tag("blue")], Strength::Hard);
        let key = CacheKey::from(KEY);
        let state = epochs.purge_state(back[0].mark(), || key.resource());
        assert_eq!(state, PurgeState::Purged);
    }

    #[test]
    fn ages_follow_the_clock_that_can_be_trusted() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let one = [stored(&epochs, StoredBody::One(Bytes::new()), now)];
        let written = write(&one, &moment(now, 0)).unwrap();
        let ttl = |moment: Moment| {
            let back = futures_now(again(&written, &epochs, moment)).unwrap();
            back[0].head().ttl(moment.now)
        };
        let hour = Duration::from_secs(3_600);
        let later = moment(now, 100);
        let stepped = |wall| Moment { now: Now { wall, ..later.now }, ..later };
        let again = |wall| Moment { boot: [8; 16], since_boot: Duration::ZERO, ..stepped(wall) };
        assert_eq!(ttl(later), 3_500);
        assert_eq!(ttl(stepped(now.wall - hour)), 3_500, "the boot clock went on");
        assert_eq!(ttl(again(later.now.wall)), 3_500);
        assert!([-100, -101].contains(&ttl(again(later.now.wall + hour))), "in milliseconds");
        assert_eq!(ttl(again(now.wall - hour)), 0, "nothing is known");
        assert_eq!(ttl(Moment { went_back: true, ..again(later.now.wall) }), 0);
    }

    #[test]
    fn only_last_resort_copies_need_version_2() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let plain = stored(&epochs, StoredBody::One("a".into()), now);
        let mut head = plain.head().clone();
        head.last_resort = Duration::from_secs(36_000).into();
        let copy = Stored::of(head, plain.body().clone(), Mark::new(0, Tags::default()));
        for (variants, version) in [(vec![plain.clone()], 1), (vec![plain, copy], 2)] {
            let written = write(&variants, &moment(now, 0)).unwrap();
            assert_eq!(written.0[0], version);
            let read = futures_now(again(&written, &epochs, moment(now, 0))).unwrap();
            let list =
                |all: &[Stored]| all.iter().map(|one| one.head().last_resort).collect::<Vec<_>>();
            assert_eq!(list(&read), list(&variants));
            // After a 304 an hour later, only a copy has to be written again.
            let (old, later) = (read.last().unwrap(), moment(now, 3_700).now);
            let renewed = old.aged(Duration::ZERO).renewing(old, later);
            assert_eq!(renewed.copied() == Copied::No, version == 2);
        }
    }

    #[test]
    fn damaged_records_are_refused() {
        let (epochs, now) =
            (Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1), SystemClock.now());
        let (of, content) = part(10, 19);
        let one = [stored(&epochs, StoredBody::part(of, content), now)];
        let (text, bodies) = write(&one, &moment(now, 0)).unwrap();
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
