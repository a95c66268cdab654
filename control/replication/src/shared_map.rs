//! An ordered map whose clones share their entries, so that a transaction can change a copy of the
//! registers while readers keep the original.
//!
//! It is a treap: a search tree by key, and a heap by the hash of the key. Cloning costs O(1). A
//! change copies only the path to its entry, about 2 ln(n) nodes.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct SharedMap<K, V> {
    root: Tree<K, V>,
    len: usize,
}

type Tree<K, V> = Option<Arc<Node<K, V>>>;

#[derive(Debug)]
struct Node<K, V> {
    entry: Arc<(K, V)>,
    priority: u64,
    left: Tree<K, V>,
    right: Tree<K, V>,
}

impl<K, V> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        let left = self.left.clone();
        let right = self.right.clone();
        Self { entry: Arc::clone(&self.entry), priority: self.priority, left, right }
    }
}

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), len: self.len }
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { root: None, len: 0 }
    }
}

impl<K: Ord + Hash, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        find(&self.root, key).map(|node| &node.entry.1)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.remove(&key);
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let (left, right) = split(self.root.take(), &key);
        let entry = Arc::new((key, value));
        let priority = hasher.finish();
        let node = Arc::new(Node { entry, priority, left: None, right: None });
        self.root = join(join(left, Some(node)), right);
        self.len += 1;
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        if self.get(key).is_some() {
            remove(&mut self.root, key);
            self.len -= 1;
        }
    }

    /// All entries, ordered by key.
    pub(crate) fn iter(&self) -> Entries<'_, K, V> {
        Entries::new(&self.root)
    }

    /// The entries from `first` on.
    pub(crate) fn iter_from<Q: Ord + ?Sized>(&self, first: &Q) -> Entries<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let mut path = Vec::new();
        let mut tree = &self.root;
        while let Some(node) = tree {
            if node.entry.0.borrow() < first {
                tree = &node.right;
            } else {
                path.push(&**node);
                tree = &node.left;
            }
        }
        Entries(path)
    }

    /// The keys that were written or removed since `before` was cloned. Skips the subtrees that both
    /// share, so the cost follows the number of changes.
    pub(crate) fn find_changes<'m>(&'m self, before: &'m Self) -> Vec<&'m K> {
        let mut keys = Vec::new();
        compare(&before.root, &self.root, &mut keys);
        keys
    }
}

/// An iterator in the order of the keys.
pub(crate) struct Entries<'m, K, V>(Vec<&'m Node<K, V>>);

impl<'m, K, V> Entries<'m, K, V> {
    fn new(tree: &'m Tree<K, V>) -> Self {
        let mut entries = Self(Vec::new());
        entries.descend(tree);
        entries
    }

    fn descend(&mut self, mut tree: &'m Tree<K, V>) {
        while let Some(node) = tree {
            self.0.push(node);
            tree = &node.left;
        }
    }
}

impl<'m, K, V> Iterator for Entries<'m, K, V> {
    type Item = (&'m K, &'m V);

    fn next(&mut self) -> Option<Self::Item> {
        let node = self.0.pop()?;
        self.descend(&node.right);
        Some((&node.entry.0, &node.entry.1))
    }
}

fn find<'m, K: Borrow<Q>, V, Q: Ord + ?Sized>(
    mut tree: &'m Tree<K, V>,
    key: &Q,
) -> Option<&'m Node<K, V>> {
    loop {
        let node = tree.as_deref()?;
        tree = match key.cmp(node.entry.0.borrow()) {
            Ordering::Less => &node.left,
            Ordering::Equal => return Some(node),
            Ordering::Greater => &node.right,
        };
    }
}

/// Splits `tree` into the entries before `key`, and the rest.
fn split<K: Ord, V>(tree: Tree<K, V>, key: &K) -> (Tree<K, V>, Tree<K, V>) {
    let Some(mut root) = tree else { return (None, None) };
    let node = Arc::make_mut(&mut root);
    if node.entry.0 < *key {
        let (left, right) = split(node.right.take(), key);
        node.right = left;
        (Some(root), right)
    } else {
        let (left, right) = split(node.left.take(), key);
        node.left = right;
        (left, Some(root))
    }
}

/// Joins two trees. All keys of `left` are before those of `right`.
fn join<K, V>(left: Tree<K, V>, right: Tree<K, V>) -> Tree<K, V> {
    match (left, right) {
        (None, tree) | (tree, None) => tree,
        (Some(mut left), Some(right)) if left.priority >= right.priority => {
            let node = Arc::make_mut(&mut left);
            node.right = join(node.right.take(), Some(right));
            Some(left)
        }
        (left, Some(mut right)) => {
            let node = Arc::make_mut(&mut right);
            node.left = join(left, node.left.take());
            Some(right)
        }
    }
}

fn remove<K: Borrow<Q>, V, Q: Ord + ?Sized>(tree: &mut Tree<K, V>, key: &Q) {
    let Some(node) = tree.as_mut().map(Arc::make_mut) else { return };
    match key.cmp(node.entry.0.borrow()) {
        Ordering::Less => remove(&mut node.left, key),
        Ordering::Equal => *tree = join(node.left.take(), node.right.take()),
        Ordering::Greater => remove(&mut node.right, key),
    }
}

fn compare<'m, K: Ord, V>(before: &'m Tree<K, V>, after: &'m Tree<K, V>, keys: &mut Vec<&'m K>) {
    match (before, after) {
        (Some(old), Some(new)) if Arc::ptr_eq(old, new) => {}
        (Some(old), Some(new)) if old.entry.0 == new.entry.0 => {
            compare(&old.left, &new.left, keys);
            if !Arc::ptr_eq(&old.entry, &new.entry) {
                keys.push(&new.entry.0);
            }
            compare(&old.right, &new.right, keys);
        }
        // The root was added or removed. The subtree of a random key has O(log n) entries on average.
        _ => {
            let old = Entries::new(before);
            let new = Entries::new(after);
            keys.extend(old.map(|(key, _)| key).filter(|key| find(after, *key).is_none()));
            let is_shared = |key: &K| {
                let both = find(before, key).zip(find(after, key));
                both.is_some_and(|(old, new)| Arc::ptr_eq(&old.entry, &new.entry))
            };
            keys.extend(new.map(|(key, _)| key).filter(|key| !is_shared(key)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};

    use super::*;

    /// The nodes of `tree` that no other tree has.
    fn count_own_nodes(tree: &Tree<u32, ()>) -> usize {
        let own = tree.as_ref().filter(|node| Arc::strong_count(node) == 1);
        own.map_or(0, |node| 1 + count_own_nodes(&node.left) + count_own_nodes(&node.right))
    }

    #[test]
    fn a_write_copies_only_a_path() {
        let mut map = SharedMap::default();
        (0..10_000_u32).for_each(|key| map.insert(key * 2, ()));
        for key in (0..20_000).step_by(97) {
            let mut draft = map.clone();
            draft.insert(key, ());
            assert!(count_own_nodes(&draft.root) < 80, "{key}");
            assert_eq!(draft.find_changes(&map), [&key]);
        }
    }

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(batches in vec(vec((0..64_u8, any::<bool>()), 0..12), 1..20)) {
            let (mut map, mut model, mut version) = (SharedMap::default(), BTreeMap::new(), 0);
            for batch in batches {
                let (before, model_before) = (map.clone(), model.clone());
                for (key, is_write) in batch {
                    version += 1;
                    if is_write {
                        map.insert(key, version);
                        model.insert(key, version);
                    } else {
                        map.remove(&key);
                        model.remove(&key);
                    }
                    assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
                    assert!(map.iter_from(&key).eq(model.range(key..)));
                }
                assert!(map.iter().eq(&model) && before.iter().eq(&model_before));
                let changed: BTreeSet<u8> =
                    (0..64).filter(|key| model.get(key) != model_before.get(key)).collect();
                let mut found = map.find_changes(&before);
                found.sort_unstable();
                assert!(found.into_iter().eq(&changed));
            }
        }
    }
}
