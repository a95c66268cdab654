//! Finds the rules that may match a request without looking at the others.
//!
//! Each rule is filed under the fixed start or end of its path patterns, or else under its hosts. Letter case is
//! ignored. The result is a superset: the caller still matches each candidate.

use crate::site::rules::matched::Matched;

/// Up to this many rules, matching all of them is cheaper than a lookup.
const FEW_RULES: usize = 4;

/// A text that all requests for one pattern have.
#[derive(Debug, Clone, Copy)]
pub(super) enum Anchor<'a> {
    PathStart(&'a [u8]),
    PathEnd(&'a [u8]),
    HostEnd(&'a [u8]),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct RuleIndex {
    /// Those that are candidates for every request.
    always: Matched,
    path_starts: Trie,
    path_ends: Trie,
    host_ends: Trie,
}

impl RuleIndex {
    /// From the index of each rule and its anchors. A matching request has one of them, if there are any.
    pub(super) fn new(rules: Vec<(usize, Vec<Anchor<'_>>)>) -> Self {
        let (mut index, is_small) = (Self::default(), rules.len() <= FEW_RULES);
        for (place, anchors) in rules {
            if is_small || anchors.is_empty() {
                index.always.insert(place);
                continue;
            }
            for anchor in anchors {
                match anchor {
                    Anchor::PathStart(text) => index.path_starts.insert(text.iter(), place),
                    Anchor::PathEnd(text) => index.path_ends.insert(text.iter().rev(), place),
                    Anchor::HostEnd(text) => index.host_ends.insert(text.iter().rev(), place),
                }
            }
        }
        index
    }

    /// The candidates for a request with this path and host.
    pub(super) fn find_candidates(&self, path: &[u8], host: &[u8]) -> Matched {
        let mut found = self.always;
        self.path_starts.collect(path.iter(), &mut found);
        self.path_ends.collect(path.iter().rev(), &mut found);
        self.host_ends.collect(host.iter().rev(), &mut found);
        found
    }

    /// Whether every request has the same candidates.
    pub(super) fn is_flat(&self) -> bool {
        self.path_starts.0.is_empty() && self.path_ends.0.is_empty() && self.host_ends.0.is_empty()
    }
}

/// The root is the first node.
#[derive(Debug, Default)]
struct Trie(Vec<Node>);

#[derive(Debug, Default)]
struct Node {
    /// The next byte and its node.
    children: Vec<(u8, usize)>,
    rules: Vec<usize>,
}

impl Trie {
    fn insert<'t>(&mut self, text: impl Iterator<Item = &'t u8>, place: usize) {
        let mut at = 0;
        for byte in text.map(u8::to_ascii_lowercase) {
            let new = self.0.len().max(1);
            let children = &mut self.node_mut(at).children;
            let known = children.iter().find(|(known, _)| *known == byte).map(|(_, child)| *child);
            children.extend(known.is_none().then_some((byte, new)));
            at = known.unwrap_or(new);
            self.node_mut(at);
        }
        self.node_mut(at).rules.push(place);
    }

    /// Creates the node if it is new.
    fn node_mut(&mut self, at: usize) -> &mut Node {
        self.0.resize_with(self.0.len().max(at + 1), Node::default);
        self.0.get_mut(at).expect("the vector was just extended")
    }

    /// Adds the rules of every prefix of `text`.
    fn collect<'t>(&self, mut text: impl Iterator<Item = &'t u8>, found: &mut Matched) {
        let mut next = self.0.first();
        while let Some(node) = next {
            node.rules.iter().for_each(|place| found.insert(*place));
            let Some(byte) = text.next().map(u8::to_ascii_lowercase) else { return };
            let child = node.children.iter().find(|(known, _)| *known == byte);
            next = child.and_then(|(_, at)| self.0.get(*at));
        }
    }
}
