//! The store before a slower tier ([`crate::store::behind`]): what it hands over, and takes back.

use crate::store::behind::Copied;
use crate::store::key::CacheKey;
use crate::store::key_history::Loss;
use crate::store::stored::SMALL;
use crate::store::table::{Change, Event, TableValue};
use crate::store::{Slot, Store, Stored};

impl Store {
    pub(super) fn changed(&self, event: Event, slot: &Slot, uses: u8) {
        if event == Event::Evicted {
            self.pins.evicted(slot.name(), slot, Slot::weight);
        }
        match event {
            Event::Placed => self.history.record(slot.key(), Loss::Purged),
            Event::Evicted => self.history.record(slot.key(), Loss::Evicted),
            Event::Popular | Event::Removed => {}
        }
        self.tell(event, slot, uses);
    }

    /// Why nothing usable is stored under `key`; `None`: it never was, or that is forgotten.
    pub(crate) fn find_loss(&self, key: &str) -> Option<Loss> {
        let loss = self.history.find(key.as_bytes())?;
        let has_left_disk = || self.slots.peek(key).is_some_and(|slot| !slot.is_there());
        Some(if loss == Loss::Purged && has_left_disk() { Loss::Evicted } else { loss })
    }

    /// Changes its size, and that of pinned responses in addition.
    pub(crate) fn resize(&self, capacity: u64, pinned: u64) {
        self.pins.set_most(pinned);
        self.set_capacity(capacity);
    }

    /// Changes its size, and evicts what no longer fits.
    pub(crate) fn set_capacity(&self, capacity: u64) {
        self.slots.resize(capacity, |event, slot, uses| self.changed(event, slot, uses));
    }

    /// Tells the tier behind what it can keep, and what is no longer right there.
    pub(super) fn tell(&self, event: Event, slot: &Slot, uses: u8) {
        let Some(behind) = &self.behind else { return };
        let variants = slot.variants();
        let is_wanted =
            || uses >= self.popular_from || variants.iter().any(|stored| behind.admits(stored));
        match event {
            Event::Placed if variants.iter().all(|stored| stored.copied() != Copied::No) => {}
            Event::Placed if is_wanted() && variants.iter().all(Stored::is_lasting) => {
                behind.keep(variants);
            }
            Event::Placed | Event::Removed => behind.forget(slot.name()),
            Event::Popular => behind.keep(variants),
            // Offering it again would count as a use of its record.
            Event::Evicted
                if uses < self.popular_from
                    && variants.iter().all(|stored| stored.copied() == Copied::Yes) => {}
            Event::Evicted if is_wanted() => behind.keep(variants),
            Event::Evicted => behind.remember_uses(slot.name(), uses),
        }
    }

    /// Offers all that is popular to the tier behind: before the store ends, or when that tier begins.
    pub(crate) fn offer_all(&self) {
        for slot in self.slots.popular(self.popular_from) {
            self.change(slot.name(), |held| {
                held.iter().for_each(|held| self.tell(Event::Popular, held, self.popular_from));
                Change::Keep
            });
        }
    }

    /// Offers `key` to the tier behind, however rarely it was used.
    pub(crate) fn offer(&self, key: &str) {
        self.slots.change_telling(
            key,
            |held| {
                let pinned = self.pins.get(key);
                if let Some(slot) = held.or(pinned.as_ref()) {
                    self.tell(Event::Popular, slot, self.popular_from);
                }
                Change::Keep
            },
            |_, _, _| {},
        );
    }

    /// Whether a small response has to evict another one, or soon will.
    pub(crate) fn is_full(&self) -> bool {
        self.slots.room() < SMALL.into()
    }

    /// The least stamp that the tier behind may have; `None`: it has nothing.
    pub(crate) fn oldest_behind(&self) -> Option<u64> {
        self.behind.as_ref().and_then(|behind| behind.oldest_stamp())
    }

    /// Drops what only the tier behind has for `key`. Call it under the lock of the key.
    pub(super) fn forget_behind(&self, key: &str) {
        if let Some(behind) = &self.behind {
            behind.forget(key);
        }
    }

    /// Puts back what the tier behind has kept, unless something newer is stored, or `is_right` says that
    /// it has been forgotten meanwhile.
    pub(crate) fn restore(
        &self,
        key: &CacheKey,
        variants: Vec<Stored>,
        is_right: impl FnOnce() -> bool,
    ) {
        self.change(key.as_str(), |held| match Slot::of(variants) {
            Some(slot) if !held.is_some_and(Slot::is_there) && is_right() => Change::Put(slot),
            Some(_) | None => Change::Keep,
        });
    }
}
