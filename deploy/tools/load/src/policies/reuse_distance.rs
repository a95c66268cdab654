//! Computes the entire LRU curve in one pass (Mattson et al., 1970): a request hits in every cache
//! that is at least as large as all objects requested since the last request for the same one.
//!
//! With sizes this is exact only for capacities of at least the largest object: a smaller cache
//! never admits an object that does not fit, and so is not a subset of a larger one.

/// For each request, the size of the smallest LRU cache in which it hits; `None` for the first
/// request for an object.
pub(crate) fn reuse_distances(objects: &[u32], sizes: &[u64]) -> Vec<Option<u64>> {
    let mut last: Vec<Option<usize>> = vec![None; sizes.len()];
    let mut tree = FenwickTree::new(objects.len());
    let mut total = 0; // total size of all requested objects
    let distance = objects.iter().enumerate().map(|(now, object)| {
        let size = sizes[*object as usize];
        let before = last[*object as usize].replace(now);
        let distance = before.map(|before| {
            let older = tree.prefix_sum(before);
            tree.subtract(before, size);
            total - older
        });
        total += if before.is_none() { size } else { 0 };
        tree.add(now, size);
        distance
    });
    distance.collect()
}

/// Sizes by time of the last request, summed in logarithmic time (Fenwick, 1994).
struct FenwickTree(Vec<u64>);

impl FenwickTree {
    fn new(length: usize) -> Self {
        Self(vec![0; length + 1])
    }

    fn add(&mut self, index: usize, size: u64) {
        self.update(index, |sum| *sum += size);
    }

    fn subtract(&mut self, index: usize, size: u64) {
        self.update(index, |sum| *sum -= size);
    }

    fn update(&mut self, index: usize, change: impl Fn(&mut u64)) {
        let mut index = index + 1;
        while let Some(sum) = self.0.get_mut(index) {
            change(sum);
            index += index.isolate_lowest_one();
        }
    }

    /// The sum of all entries before `index`.
    fn prefix_sum(&self, mut index: usize) -> u64 {
        let mut sum = 0;
        while index > 0 {
            sum += self.0[index];
            index &= index - 1;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::reuse_distances;
    use crate::policies::Policy;

    #[test]
    fn distances_include_the_object_itself() {
        let found = reuse_distances(&[0, 1, 1, 2, 0, 0], &[5, 1, 2]);
        assert_eq!(found, [None, None, Some(1), None, Some(8), Some(5)]);
    }

    proptest! {
        #[test]
        fn one_pass_equals_separate_simulations(
            sizes in vec(1_u64..9, 12), asked in vec(0_u32..12, 0..200), more in 0_u64..50
        ) {
            let capacity = sizes.iter().max().unwrap() + more;
            let mut cache = Policy::Lru.build_cache(capacity, &sizes);
            for (object, distance) in asked.iter().zip(reuse_distances(&asked, &sizes)) {
                let hits = distance.is_some_and(|distance| distance <= capacity);
                prop_assert_eq!(cache.access(*object), hits);
            }
        }
    }
}
