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
        self.path_starts.visit(path.iter(), |place| found.insert(place));
        self.path_ends.visit(path.iter().rev(), |place| found.insert(place));
        self.host_ends.visit(host.iter().rev(), |place| found.insert(place));
        found
    }

    /// Whether the candidates for a path include those for each of its prefixes.
    pub(super) fn has_only_path_starts(&self) -> bool {
        self.path_ends.0.is_empty() && self.host_ends.0.is_empty()
    }

    /// Whether there is a candidate for `path`, if the index [has only starts](Self::has_only_path_starts).
    pub(super) fn has_candidate(&self, path: &[u8]) -> bool {
        let mut has_one = !self.always.is_empty();
        self.path_starts.visit(path.iter(), |_| has_one = true);
        has_one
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

    /// Visits the rules of every prefix of `text`.
    fn visit<'t>(&self, mut text: impl Iterator<Item = &'t u8>, mut visit: impl FnMut(usize)) {
        let mut next = self.0.first();
        while let Some(node) = next {
            node.rules.iter().copied().for_each(&mut visit);
            let Some(byte) = text.next().map(u8::to_ascii_lowercase) else { return };
            let child = node.children.iter().find(|(known, _)| *known == byte);
            next = child.and_then(|(_, at)| self.0.get(*at));
        }
    }
}
