//! The coded forms of a stored response, next to the original.
//!
//! They belong to the response: a purge, replacement or eviction removes them too, and they share
//! its freshness. When a 304 freshens the response, coded bodies stay and get new heads.
//!
//! # Invariants
//! - Each coding is made at most once. One that did not save enough is not tried again.
//! - A form is either complete or absent.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use meridian_edge_rules::coding::Coding;
use meridian_edge_rules::derived::{derived, derived_tag};
use meridian_edge_rules::stored::StoredHead;

use crate::store::deltas::Deltas;
use crate::store::header_lines::{HeaderLines, closed, opened, share};
use crate::store::key::CacheKey;

/// Memory of a delta in addition to its bytes.
const DELTA_OVERHEAD: u64 = 256;

/// The coded forms of a stored response. `B` is a body.
#[derive(Debug)]
pub(crate) struct Forms<B> {
    /// Built at their first use.
    heads: [OnceLock<Box<StoredHead<HeaderLines>>>; Coding::ALL.len()],
    bodies: Arc<Bodies<B>>,
}

/// The part that does not change when the response is freshened.
#[derive(Debug)]
pub(crate) struct Bodies<B> {
    pub(crate) key: CacheKey,
    /// The original body.
    pub(crate) identity: B,
    /// Boxed, as most are never made.
    coded: [OnceLock<Box<Coded<B>>>; Coding::ALL.len()],
    /// One bit for each coding that was ordered, whether or not it is finished.
    ordered: AtomicU8,
    /// Allocated when a client names a dictionary.
    deltas: OnceLock<Box<Deltas<Coded<B>>>>,
}

/// A coded body.
#[derive(Debug)]
pub(crate) struct Coded<B> {
    pub(crate) body: B,
    pub(crate) length: u64,
    /// Digest of the coded bytes.
    pub(crate) digest: u64,
}

impl<B> Forms<B> {
    pub(crate) fn new(key: CacheKey, identity: B) -> Self {
        let bodies = Bodies {
            key,
            identity,
            coded: Default::default(),
            ordered: AtomicU8::new(0),
            deltas: OnceLock::new(),
        };
        Self { heads: Default::default(), bodies: Arc::new(bodies) }
    }

    /// The same bodies, for a new head of the response.
    pub(crate) fn renewed(&self) -> Self {
        Self { heads: Default::default(), bodies: Arc::clone(&self.bodies) }
    }

    pub(crate) fn bodies(&self) -> &Arc<Bodies<B>> {
        &self.bodies
    }

    /// The form in `coding` of the response with the head `base`, if it exists.
    pub(crate) fn form(
        &self,
        base: &StoredHead<HeaderLines>,
        coding: Coding,
    ) -> Option<(&StoredHead<HeaderLines>, &B)> {
        let coded = self.bodies.coded(coding)?;
        let head = self.heads.get(coding.index())?.get_or_init(|| {
            let tag = base.validators.etag.as_ref();
            let tag = tag.map(|tag| derived_tag(tag, coding, coded.digest));
            let mut head = closed(&derived(&opened(base), coding, tag, coded.length));
            share(&mut head);
            Box::new(head)
        });
        Some((head, &coded.body))
    }
}

impl<B> Bodies<B> {
    /// All coded bodies.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Coding, &Coded<B>)> {
        let made = |coding: Coding| self.coded(coding).map(|coded| (coding, coded));
        Coding::ALL.into_iter().filter_map(made)
    }

    pub(crate) fn coded(&self, coding: Coding) -> Option<&Coded<B>> {
        self.coded.get(coding.index())?.get().map(Box::as_ref)
    }

    /// The length of the smallest coded body.
    pub(crate) fn smallest_coded(&self) -> Option<u64> {
        self.all().map(|(_, coded)| coded.length).min()
    }

    pub(crate) fn deltas(&self) -> &Deltas<Coded<B>> {
        self.deltas.get_or_init(|| Box::new(Deltas::new()))
    }

    /// The memory of its deltas, in bytes.
    pub(crate) fn weigh_deltas(&self) -> u64 {
        self.deltas.get().map_or(0, |deltas| deltas.sum(|delta| delta.length + DELTA_OVERHEAD))
    }

    /// Whether a coding is being made. One that does not save enough counts as such for ever.
    pub(crate) fn is_busy(&self) -> bool {
        let ordered = self.ordered.load(Ordering::Relaxed);
        Coding::ALL
            .into_iter()
            .any(|coding| ordered & (1 << coding.index()) != 0 && self.coded(coding).is_none())
    }

    /// Claims the work for `coding`: `true` for the first caller.
    pub(crate) fn order(&self, coding: Coding) -> bool {
        let bit = 1 << coding.index();
        // The bit is usually set, so that reading suffices.
        self.ordered.load(Ordering::Relaxed) & bit == 0
            && self.ordered.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    /// Releases a claim without a result, so that another caller can try again.
    pub(crate) fn give_back(&self, coding: Coding) {
        self.ordered.fetch_and(!(1 << coding.index()), Ordering::Relaxed);
    }

    /// Adds a finished body.
    pub(crate) fn put(&self, coding: Coding, coded: Coded<B>) {
        if let Some(place) = self.coded.get(coding.index()) {
            // Only the caller with the claim gets here, so the slot is empty.
            drop(place.set(Box::new(coded)));
        }
    }
}
