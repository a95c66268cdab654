//! A set of rules, by their indices in the site.

use meridian_config::site_rule::MAX_RULES;

const WORDS: usize = MAX_RULES / 64;

/// The rules that match a request. Some may still depend on the response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RuleSet {
    words: [u64; WORDS],
    /// One bit per non-zero word, so that iteration cost depends only on the rules in the set.
    used: u8,
    /// The request bypasses the cache because of the rules for another URL of its page.
    inherits_bypass: bool,
}

impl RuleSet {
    pub const NONE: Self = Self { words: [0; WORDS], used: 0, inherits_bypass: false };

    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.used == 0 && !self.inherits_bypass
    }

    #[inline]
    pub const fn inherits_bypass(&self) -> bool {
        self.inherits_bypass
    }

    #[inline]
    pub(crate) const fn inherit_bypass(mut self, bypass: bool) -> Self {
        self.inherits_bypass |= bypass;
        self
    }

    #[inline]
    pub fn union(mut self, other: Self) -> Self {
        self.words.iter_mut().zip(other.words).for_each(|(word, other)| *word |= other);
        Self { used: self.used | other.used, ..self }
    }

    /// The rules of `self` that are not in `other`.
    #[inline]
    pub fn without(mut self, other: Self) -> Self {
        if self.used & other.used != 0 {
            other.indices().for_each(|index| self.remove(index));
        }
        Self { inherits_bypass: false, ..self }
    }

    /// The indices, in ascending order.
    #[inline]
    pub const fn indices(self) -> RuleIndices {
        RuleIndices(self)
    }

    #[inline]
    pub fn contains(&self, index: usize) -> bool {
        self.words.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
    }

    /// Adds the rule with this index.
    #[inline]
    pub fn with(mut self, index: usize) -> Self {
        self.insert(index);
        self
    }

    #[inline]
    pub fn insert(&mut self, index: usize) {
        if let Some(word) = self.words.get_mut(index / 64) {
            *word |= 1 << (index % 64);
            self.used |= 1 << (index / 64);
        }
    }

    #[inline]
    fn remove(&mut self, index: usize) {
        if let Some(word) = self.words.get_mut(index / 64) {
            *word &= !(1 << (index % 64));
            self.used &= !(u8::from(*word == 0) << (index / 64));
        }
    }
}

impl FromIterator<usize> for RuleSet {
    fn from_iter<I: IntoIterator<Item = usize>>(indices: I) -> Self {
        let mut set = Self::NONE;
        indices.into_iter().for_each(|index| set.insert(index));
        set
    }
}

/// See [`RuleSet::indices`].
#[derive(Debug, Clone)]
pub struct RuleIndices(RuleSet);

impl Iterator for RuleIndices {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let word_index = self.0.used.trailing_zeros() as usize;
        let index = word_index * 64 + self.0.words.get(word_index)?.trailing_zeros() as usize;
        self.0.remove(index);
        Some(index)
    }
}

impl DoubleEndedIterator for RuleIndices {
    #[inline]
    fn next_back(&mut self) -> Option<usize> {
        let word_index = self.0.used.checked_ilog2()? as usize;
        let index = word_index * 64 + self.0.words.get(word_index)?.checked_ilog2()? as usize;
        self.0.remove(index);
        Some(index)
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
            let set = |places: &BTreeSet<usize>| places.iter().copied().collect::<RuleSet>();
            prop_assert!(set(&one).indices().eq(one.iter().copied()));
            prop_assert!(set(&one).indices().rev().eq(one.iter().rev().copied()));
            prop_assert_eq!(set(&one).union(set(&other)), set(&(&one | &other)));
            prop_assert_eq!(set(&one).without(set(&other)), set(&(&one - &other)));
            prop_assert!(set(&one).without(set(&one)).is_empty());
        }
    }
}
