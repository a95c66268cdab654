//! Random choices that depend only on the seed and the number of a case.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub(crate) struct Dice {
    rng: StdRng,
    /// The text of the case's sites, in lower case.
    hints: String,
}

impl Dice {
    pub(crate) fn new(seed: usize, number: usize) -> Self {
        let rng = StdRng::seed_from_u64((seed as u64).rotate_left(32) ^ number as u64);
        Self { rng, hints: String::new() }
    }

    pub(super) fn add_hints(&mut self, text: &str) {
        self.hints += &text.to_ascii_lowercase();
    }

    pub(super) fn has_hint(&self, word: &str) -> bool {
        self.hints.contains(word)
    }

    pub(crate) fn chance(&mut self, share: f64) -> bool {
        self.rng.random_bool(share)
    }

    /// Likely if the sites mention one of `words`, so that their rules meet the input that they are about.
    pub(super) fn chance_for(&mut self, words: &[&str]) -> bool {
        self.chance(if words.iter().any(|word| self.has_hint(word)) { 0.5 } else { 0.06 })
    }

    pub(crate) fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values.choose(&mut self.rng).unwrap().clone()
    }

    /// Prefers the values that the sites mention.
    pub(super) fn pick_hinted(&mut self, values: &[&'static str]) -> &'static str {
        let hinted: Vec<_> = values.iter().copied().filter(|word| self.has_hint(word)).collect();
        if !hinted.is_empty() && self.chance(0.7) { self.pick(&hinted) } else { self.pick(values) }
    }
}
