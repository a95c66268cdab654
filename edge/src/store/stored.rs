//! One stored response: its head, body, coded forms and purge mark.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use http::HeaderMap;
use meridian_edge_rules::dictionary::USE_AS_DICTIONARY;
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::time::{Now, Span};

use crate::purge::epochs::Mark;
use crate::store::behind::Copied;
use crate::store::body::StoredBody;
use crate::store::encodings::{Bodies, Forms};
use crate::store::header_lines::{HeaderLines, share};
use crate::store::key::{CacheKey, is_within};

/// Memory of a stored response in addition to its bytes: the structures here and those of the
/// table.
const OVERHEAD: usize = 340;

/// A response that replaces a popular one goes to the tier behind at once if it is fresh for longer than
/// this, or small. The others follow when they are evicted, which spares writes.
const LASTING: Duration = Duration::from_secs(60);
pub(super) const SMALL: u32 = 64 << 10;
/// The largest body that is kept only for an outage, or is written to disk early for one.
pub(crate) const MAX_COPY: u64 = 8 << 20;

/// A stored response. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Stored(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    head: StoredHead<HeaderLines>,
    body: StoredBody,
    mark: Mark,
    /// Coded forms, if the response may be compressed.
    forms: Option<Box<Forms<StoredBody>>>,
    is_dictionary: bool,
    /// A [`Copied`].
    copied: AtomicU8,
    /// See [`crate::store::withdrawal`].
    is_withdrawn: AtomicBool,
    weight: u32,
}

impl AsRef<StoredHead<HeaderLines>> for Stored {
    fn as_ref(&self) -> &StoredHead<HeaderLines> {
        &self.0.head
    }
}

impl Stored {
    /// A response that is not for the cache: [`crate::store::commit::Entry`] makes those.
    ///
    /// `surrogate` holds the fields `Surrogate-Key`, `Cache-Tag` and `Surrogate-Control`, which
    /// clients do not get.
    pub(crate) fn new(
        key: &CacheKey,
        head: &StoredHead,
        surrogate: &HeaderMap,
        body: StoredBody,
        mark: Mark,
    ) -> Self {
        let head = head.keeping(|fields| HeaderLines::stored(key.as_str(), fields, surrogate));
        Self::of(head, body, mark)
    }

    pub(crate) fn of(mut head: StoredHead<HeaderLines>, body: StoredBody, mark: Mark) -> Self {
        let fields = share(&mut head) + mark.tags().weight();
        let bytes = OVERHEAD + fields + usize::try_from(body.weight()).unwrap_or(usize::MAX);
        let weight = u32::try_from(bytes).unwrap_or(u32::MAX);
        let copied = AtomicU8::new(Copied::No as u8);
        Self(Arc::new(Parts {
            head,
            body,
            mark,
            forms: None,
            is_dictionary: false,
            copied,
            is_withdrawn: AtomicBool::new(false),
            weight,
        }))
    }

    /// Adds coded forms. Call it before the response is shared.
    pub(crate) fn with_forms(mut self, forms: Option<Forms<StoredBody>>) -> Self {
        if let Some(parts) = Arc::get_mut(&mut self.0) {
            parts.is_dictionary = forms.is_some() && parts.head.headers.has(&USE_AS_DICTIONARY);
            parts.forms = forms.map(Box::new);
        }
        self
    }

    /// The same response with another head.
    fn with_head(&self, change: impl FnOnce(&mut StoredHead<HeaderLines>)) -> Self {
        let mut head = self.head().clone();
        change(&mut head);
        let mark = Mark::new(self.mark().stamp(), self.mark().tags().clone());
        let changed = Self::of(head, self.body().clone(), mark);
        changed.0.is_withdrawn.store(self.is_withdrawn(), Ordering::Relaxed);
        changed.with_forms(self.forms().map(Forms::renewed))
    }

    /// The response as if it had arrived `by` earlier.
    pub(crate) fn aged(&self, by: Duration) -> Self {
        self.with_head(|head| head.initial_age = head.initial_age.get().saturating_add(by).into())
    }

    /// The response after a soft purge: its lifetime is over, but stale use is still allowed.
    pub(crate) fn outdated(&self, now: Now) -> Self {
        let outdated = self.with_head(|head| end_lifetime(head, now));
        if self.copied() != Copied::No {
            outdated.set_copied(Copied::Older);
        }
        outdated
    }

    /// The response after a newer one that is not cached: it only covers failures. `None`: that is so already.
    pub(super) fn superseded(&self, now: Now) -> Option<Self> {
        let head = self.head();
        let is_served = head.ttl(now) > 0 || !head.stale_while_revalidate.get().is_zero();
        // The new value is not marked as copied, so the disk replaces or drops its record.
        is_served.then(|| {
            self.with_head(|head| {
                end_lifetime(head, now);
                head.stale_while_revalidate = Span::default();
            })
        })
    }

    /// How a request sees a withdrawn response.
    #[cold]
    pub(super) fn for_validation_only(&self) -> Self {
        self.with_head(|head| {
            head.bind_to_validation();
            head.last_resort = Span::default();
        })
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.0.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Requests that hold it already see the change, too.
    pub(super) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.0.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        self.set_copied(Copied::No);
    }

    /// The same response as `before`, with a new head. A copy of the old one can stay where it is if it is
    /// stale by now, and is selected, purged and used stale no more than this one.
    pub(crate) fn renewing(self, before: &Self, now: Now) -> Self {
        let (old, new) = (before.head(), self.head());
        let is_alike = old.vary == new.vary
            && before.mark().tags() == self.mark().tags()
            && old.stale_while_revalidate <= new.stale_while_revalidate
            && old.stale_if_error <= new.stale_if_error
            && old.stale_if_disconnected <= new.stale_if_disconnected
            && old.has_last_resort() == new.has_last_resort()
            && !before.is_due_for_disk(now);
        if before.copied() != Copied::No && old.ttl(now) <= 0 && is_alike {
            self.set_copied(Copied::Older);
        }
        self
    }

    /// A last-resort copy on disk ages although 304s confirm it, so it is rewritten in each tenth of its time.
    fn is_due_for_disk(&self, now: Now) -> bool {
        let period = self.head().last_resort.get().as_millis() / 10;
        let wall = now.wall.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let resident = now.mono.saturating_duration_since(self.head().arrived).as_millis();
        self.is_small_copy() && wall.checked_rem(period).is_none_or(|passed| passed < resident)
    }

    fn is_small_copy(&self) -> bool {
        self.head().has_last_resort() && self.body().len() <= MAX_COPY
    }

    /// What the tier behind the store has of it.
    pub(crate) fn copied(&self) -> Copied {
        self.0.copied.load(Ordering::Relaxed).into()
    }

    pub(crate) fn set_copied(&self, copied: Copied) {
        self.0.copied.store(copied as u8, Ordering::Relaxed);
    }

    pub(super) fn is_lasting(&self) -> bool {
        let (head, lasting) = (self.head(), LASTING);
        self.weight() <= SMALL
            || self.is_small_copy()
            || is_within(self.key()) // a slice outlives the TTL of its head
            || head.lifetime.get().saturating_sub(head.initial_age.get()) > lasting
    }

    /// Its key.
    pub(crate) fn key(&self) -> &str {
        str::from_utf8(self.head().headers.key()).unwrap_or_default()
    }

    /// Its state in regard to purges.
    pub(crate) fn mark(&self) -> &Mark {
        &self.0.mark
    }

    pub(crate) fn head(&self) -> &StoredHead<HeaderLines> {
        &self.0.head
    }

    /// Whether its fields state the length.
    pub(crate) fn has_content_length(&self) -> bool {
        self.head().headers.has_content_length()
    }

    /// Whether it may have deltas, and be the dictionary for those of others.
    pub(crate) fn is_dictionary(&self) -> bool {
        self.0.is_dictionary
    }

    pub(crate) fn surrogate(&self) -> HeaderMap {
        self.head().headers.apart()
    }

    pub(crate) fn body(&self) -> &StoredBody {
        &self.0.body
    }

    pub(crate) fn forms(&self) -> Option<&Forms<StoredBody>> {
        self.0.forms.as_deref()
    }

    /// Its current weight, with coded forms.
    pub(crate) fn weight(&self) -> u32 {
        let Some(forms) = &self.0.forms else { return self.0.weight };
        let heads = self.head().headers.length() + OVERHEAD;
        let made = forms.bodies().all().map(|(_, coded)| {
            let bytes = usize::try_from(coded.length).unwrap_or(usize::MAX);
            u32::try_from(bytes.saturating_add(heads)).unwrap_or(u32::MAX)
        });
        let deltas = u32::try_from(forms.bodies().weigh_deltas()).unwrap_or(u32::MAX);
        made.fold(self.0.weight.saturating_add(deltas), u32::saturating_add)
    }

    pub(super) fn has(&self, bodies: &Arc<Bodies<StoredBody>>) -> bool {
        self.forms().is_some_and(|forms| Arc::ptr_eq(forms.bodies(), bodies))
    }
}

fn end_lifetime(head: &mut StoredHead<HeaderLines>, now: Now) {
    head.lifetime = head.lifetime.min(head.current_age(now).into());
}
