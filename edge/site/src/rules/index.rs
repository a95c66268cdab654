//! Finds the rules that may match a request without checking the others.
//!
//! Each rule is indexed by the fixed prefix or suffix of its path patterns, or else by its hosts.
//! Letter case is ignored. The result is a superset: the caller still matches each candidate.

use std::num::NonZeroUsize;

use crate::rules::rule_set::RuleSet;

/// Up to this many rules, matching all of them is cheaper than a lookup.
const FEW_RULES: usize = 4;

/// A literal that every request that matches a pattern contains.
#[derive(Debug, Clone, Copy)]
pub(super) enum Anchor<'a> {
    PathStart(&'a [u8]),
    PathEnd(&'a [u8]),
    HostEnd(&'a [u8]),
}

#[derive(Debug, Default)]
pub(super) struct RuleIndex {
    /// The rules that are candidates for every request.
    always: RuleSet,
    path_starts: Trie,
    path_ends: Trie,
    host_ends: Trie,
}

impl RuleIndex {
    /// Takes the index and the anchors of each rule. A matching request contains one of a rule's
    /// anchors, if it has any.
    pub(super) fn new(rules: Vec<(usize, Vec<Anchor<'_>>)>) -> Self {
        let mut index = Self::default();
        let is_small = rules.len() <= FEW_RULES;
        for (rule, anchors) in rules {
            if is_small || anchors.is_empty() {
                index.always.insert(rule);
                continue;
            }
            for anchor in anchors {
                match anchor {
                    Anchor::PathStart(text) => index.path_starts.insert(text.iter(), rule),
                    Anchor::PathEnd(text) => index.path_ends.insert(text.iter().rev(), rule),
                    Anchor::HostEnd(text) => index.host_ends.insert(text.iter().rev(), rule),
                }
            }
        }
        index
    }

    /// The candidates for a request with this path and host.
    pub(super) fn find_candidates(&self, path: &[u8], host: &[u8]) -> RuleSet {
        let mut found = self.always;
        self.path_starts.visit(path.iter(), |rule| found.insert(rule));
        self.path_ends.visit(path.iter().rev(), |rule| found.insert(rule));
        self.host_ends.visit(host.iter().rev(), |rule| found.insert(rule));
        found
    }

    /// Whether the candidates for a path include those for each of its prefixes.
    pub(super) fn has_only_path_starts(&self) -> bool {
        self.path_ends.0.is_empty() && self.host_ends.0.is_empty()
    }

    /// Whether there is a candidate for `path`, if the index [has only starts](Self::has_only_path_starts).
    pub(super) fn has_candidate(&self, path: &[u8]) -> bool {
        let mut found = !self.always.is_empty();
        self.path_starts.visit(path.iter(), |_| found = true);
        found
    }

    /// Whether every request has the same candidates.
    pub(super) fn is_flat(&self) -> bool {
        self.path_starts.0.is_empty() && self.path_ends.0.is_empty() && self.host_ends.0.is_empty()
    }
}

/// A byte trie from anchors to rules. The root is the first node.
#[derive(Debug, Default)]
struct Trie(Vec<Node>);

#[derive(Debug, Default)]
struct Node {
    /// The node for each next byte from `first_byte` on, so that a step costs the same for any
    /// number of children.
    children: Vec<Option<NonZeroUsize>>,
    first_byte: u8,
    rules: Vec<usize>,
}

impl Node {
    fn find_child(&self, byte: u8) -> Option<NonZeroUsize> {
        *self.children.get(usize::from(byte.checked_sub(self.first_byte)?))?
    }

    fn add_child(&mut self, byte: u8, child: NonZeroUsize) {
        let old_first = if self.children.is_empty() { byte } else { self.first_byte };
        self.first_byte = old_first.min(byte);
        self.children.splice(..0, (self.first_byte..old_first).map(|_| None));
        let position = usize::from(byte - self.first_byte);
        self.children.resize(self.children.len().max(position + 1), None);
        self.children.splice(position..=position, [Some(child)]);
    }
}

impl Trie {
    fn insert<'t>(&mut self, text: impl Iterator<Item = &'t u8>, rule: usize) {
        let mut node_index = 0;
        for byte in text.map(u8::to_ascii_lowercase) {
            let new_index = NonZeroUsize::new(self.0.len()).unwrap_or(NonZeroUsize::MIN);
            let node = self.node_mut(node_index);
            let existing = node.find_child(byte);
            if existing.is_none() {
                node.add_child(byte, new_index);
            }
            node_index = existing.unwrap_or(new_index).get();
            self.node_mut(node_index);
        }
        self.node_mut(node_index).rules.push(rule);
    }

    /// The node at `node_index`, created if it is new.
    fn node_mut(&mut self, node_index: usize) -> &mut Node {
        self.0.resize_with(self.0.len().max(node_index + 1), Node::default);
        self.0.get_mut(node_index).expect("the vector was just extended")
    }

    /// Visits the rules of every prefix of `text`.
    fn visit<'t>(&self, mut text: impl Iterator<Item = &'t u8>, mut visit: impl FnMut(usize)) {
        let mut next = self.0.first();
        while let Some(node) = next {
            node.rules.iter().copied().for_each(&mut visit);
            let Some(byte) = text.next().map(u8::to_ascii_lowercase) else { return };
            next = node.find_child(byte).and_then(|child| self.0.get(child.get()));
        }
    }
}
