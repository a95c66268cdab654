//! A set of rules, by their indices in the site.

use meridian_config::site_rule::MAX_RULES;

const WORDS: usize = MAX_RULES / 64;

/// The rules that match a request. Some may still depend on the response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Matched {
    words: [u64; WORDS],
    /// A bit for each word that is not zero, so that the cost follows the rules in the set.
    used: u8,
}

impl Matched {
    pub(crate) const NONE: Self = Self { words: [0; WORDS], used: 0 };

    pub(crate) const fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Those of both.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.words.iter_mut().zip(other.words).for_each(|(own, other)| *own |= other);
        Self { used: self.used | other.used, ..self }
    }

    /// Those that `other` does not have.
    pub(crate) fn without(mut self, other: Self) -> Self {
        if self.used & other.used != 0 {
            other.places().for_each(|place| self.remove(place));
        }
        self
    }

    /// The indices, in ascending order.
    pub(crate) const fn places(self) -> Places {
        Places(self)
    }

    pub(crate) fn has(&self, place: usize) -> bool {
        self.words.get(place / 64).is_some_and(|word| word >> (place % 64) & 1 == 1)
    }

    /// With the rule at this place.
    pub(crate) fn with(mut self, place: usize) -> Self {
        self.insert(place);
        self
    }

    pub(crate) fn insert(&mut self, place: usize) {
        if let Some(word) = self.words.get_mut(place / 64) {
            *word |= 1 << (place % 64);
            self.used |= 1 << (place / 64);
        }
    }

    fn remove(&mut self, place: usize) {
        if let Some(word) = self.words.get_mut(place / 64) {
            *word &= !(1 << (place % 64));
            self.used &= !(u8::from(*word == 0) << (place / 64));
        }
    }
}

impl FromIterator<usize> for Matched {
    fn from_iter<I: IntoIterator<Item = usize>>(places: I) -> Self {
        let mut set = Self::NONE;
        places.into_iter().for_each(|place| set.insert(place));
        set
    }
}

/// See [`Matched::places`].
#[derive(Debug, Clone)]
pub(crate) struct Places(Matched);

impl Iterator for Places {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let index = self.0.used.trailing_zeros() as usize;
        let place = index * 64 + self.0.words.get(index)?.trailing_zeros() as usize;
        self.0.remove(place);
        Some(place)
    }
}

impl DoubleEndedIterator for Places {
    fn next_back(&mut self) -> Option<usize> {
        let index = self.0.used.checked_ilog2()? as usize;
        let place = index * 64 + self.0.words.get(index)?.checked_ilog2()? as usize;
        self.0.remove(place);
        Some(place)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_set(one in btree_set(0..MAX_RULES, 0..20), other in btree_set(0..MAX_RULES, 0..200)) {
            let set = |places: &BTreeSet<usize>| places.iter().copied().collect::<Matched>();
            prop_assert!(set(&one).places().eq(one.iter().copied()));
            prop_assert!(set(&one).places().rev().eq(one.iter().rev().copied()));
            prop_assert_eq!(set(&one).and(set(&other)), set(&(&one | &other)));
            prop_assert_eq!(set(&one).without(set(&other)), set(&(&one - &other)));
            prop_assert!(set(&one).without(set(&one)).is_empty());
        }
    }
}
