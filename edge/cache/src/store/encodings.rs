//! The compressed encodings of a stored response, next to the original.
//!
//! They belong to the response: a purge, replacement or eviction removes them too, and they share
//! its freshness. When a 304 freshens the response, encoded bodies stay and get new heads.
//!
//! # Invariants
//! - Each encoding is produced at most once. One that did not save enough is not tried again.
//! - An encoding is either complete or absent.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use meridian_edge_semantics::coding::Coding;
use meridian_edge_semantics::derived::{derive_encoded, derive_encoded_tag};
use meridian_edge_semantics::stored::StoredHead;

use crate::store::deltas::Deltas;
use crate::store::header_lines::{HeaderLines, intern_head, pack_head, unpack_head};
use crate::store::key::CacheKey;

/// Memory of a delta in addition to its bytes.
const DELTA_OVERHEAD: u64 = 256;

/// The encodings of a stored response. `B` is a body.
#[derive(Debug)]
pub struct Encodings<B> {
    /// The response head for each coding, built on first use.
    heads: [OnceLock<Box<StoredHead<HeaderLines>>>; Coding::ALL.len()],
    bodies: Arc<EncodedBodies<B>>,
}

/// The bodies of a response in all codings. They do not change when the response is freshened.
#[derive(Debug)]
pub struct EncodedBodies<B> {
    pub key: CacheKey,
    /// The original body.
    pub(crate) identity: B,
    /// The body for each coding. Boxed, as most are never produced.
    encoded: [OnceLock<Box<EncodedBody<B>>>; Coding::ALL.len()],
    /// One bit for each coding whose job was claimed, whether or not it has finished.
    claimed: AtomicU8,
    is_incompressible: AtomicBool,
    /// Allocated when a client names a dictionary.
    deltas: OnceLock<Box<Deltas<EncodedBody<B>>>>,
}

#[derive(Debug)]
pub struct EncodedBody<B> {
    pub body: B,
    pub length: u64,
    /// Digest of the coded bytes.
    pub digest: u64,
}

impl<B> Encodings<B> {
    pub fn new(key: CacheKey, identity: B) -> Self {
        let bodies = EncodedBodies {
            key,
            identity,
            encoded: Default::default(),
            claimed: AtomicU8::new(0),
            is_incompressible: AtomicBool::new(false),
            deltas: OnceLock::new(),
        };
        Self { heads: Default::default(), bodies: Arc::new(bodies) }
    }

    /// The same bodies, for a new head of the response.
    pub fn for_new_head(&self) -> Self {
        Self { heads: Default::default(), bodies: Arc::clone(&self.bodies) }
    }

    pub fn bodies(&self) -> &Arc<EncodedBodies<B>> {
        &self.bodies
    }

    /// The head and body for `coding`, if that encoding exists. `base` is the head of the unencoded
    /// response.
    pub fn get(
        &self,
        base: &StoredHead<HeaderLines>,
        coding: Coding,
    ) -> Option<(&StoredHead<HeaderLines>, &B)> {
        let encoded = self.bodies.get(coding)?;
        let head = self.heads.get(coding.index())?.get_or_init(|| {
            let tag = base.validators.etag.as_ref();
            let tag = tag.map(|tag| derive_encoded_tag(tag, coding, encoded.digest));
            let mut head =
                pack_head(&derive_encoded(&unpack_head(base), coding, tag, encoded.length));
            intern_head(&mut head);
            Box::new(head)
        });
        Some((head, &encoded.body))
    }
}

impl<B> EncodedBodies<B> {
    /// All encoded bodies.
    pub fn iter(&self) -> impl Iterator<Item = (Coding, &EncodedBody<B>)> {
        let existing = |coding: Coding| self.get(coding).map(|encoded| (coding, encoded));
        Coding::ALL.into_iter().filter_map(existing)
    }

    pub fn get(&self, coding: Coding) -> Option<&EncodedBody<B>> {
        self.encoded.get(coding.index())?.get().map(Box::as_ref)
    }

    pub fn min_encoded_len(&self) -> Option<u64> {
        self.iter().map(|(_, encoded)| encoded.length).min()
    }

    pub fn deltas(&self) -> &Deltas<EncodedBody<B>> {
        self.deltas.get_or_init(|| Box::new(Deltas::new()))
    }

    /// Memory used by the deltas, in bytes.
    pub(crate) fn deltas_weight(&self) -> u64 {
        self.deltas
            .get()
            .map_or(0, |deltas| deltas.total_weight(|delta| delta.length + DELTA_OVERHEAD))
    }

    /// Whether a compression job is pending. A job that did not save enough appears pending
    /// forever.
    pub(crate) fn is_compressing(&self) -> bool {
        let claimed = self.claimed.load(Ordering::Relaxed);
        Coding::ALL
            .into_iter()
            .any(|coding| claimed & (1 << coding.index()) != 0 && self.get(coding).is_none())
    }

    /// Whether a job has found that compression does not save enough.
    pub fn is_incompressible(&self) -> bool {
        self.is_incompressible.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_incompressible(&self) {
        self.is_incompressible.store(true, Ordering::Relaxed);
    }

    /// Claims the work for `coding`: `true` for the first caller.
    pub(crate) fn claim(&self, coding: Coding) -> bool {
        let bit = 1 << coding.index();
        // The bit is usually set already, so a load avoids the atomic write.
        self.claimed.load(Ordering::Relaxed) & bit == 0
            && self.claimed.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }

    /// Releases a claim without a result, so that another caller can try again.
    pub(crate) fn release(&self, coding: Coding) {
        self.claimed.fetch_and(!(1 << coding.index()), Ordering::Relaxed);
    }

    /// Adds a finished body.
    pub(crate) fn insert(&self, coding: Coding, encoded: EncodedBody<B>) {
        if let Some(slot) = self.encoded.get(coding.index()) {
            // Only the caller with the claim gets here, so the slot is empty.
            drop(slot.set(Box::new(encoded)));
        }
    }
}
