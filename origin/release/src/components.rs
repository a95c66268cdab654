//! Groups files with cyclic references: the strongly connected components of a site (Tarjan 1972).

use std::collections::BTreeMap;

/// The references of each file.
pub(crate) type Dependencies<'s> = BTreeMap<&'s str, Vec<&'s str>>;

/// The components, dependencies first, each with sorted members. A file without cyclic references
/// is its own component.
pub(crate) fn find_components<'s>(deps: &Dependencies<'s>) -> Vec<Vec<&'s str>> {
    let mut search =
        Search { deps, visited: BTreeMap::new(), stack: Vec::new(), components: Vec::new() };
    for file in deps.keys() {
        if !search.visited.contains_key(file) {
            search.visit(file);
        }
    }
    search.components
}

/// The order in which the search reached a file, and whether it is still on the stack.
struct NodeState {
    index: usize,
    on_stack: bool,
}

struct Search<'n, 's> {
    deps: &'n Dependencies<'s>,
    visited: BTreeMap<&'s str, NodeState>,
    stack: Vec<&'s str>,
    components: Vec<Vec<&'s str>>,
}

impl<'s> Search<'_, 's> {
    /// Visits `file` and returns its low-link: the lowest index reachable from it. The recursion is
    /// as deep as the longest chain of references.
    fn visit(&mut self, file: &'s str) -> usize {
        let index = self.visited.len();
        self.visited.insert(file, NodeState { index, on_stack: true });
        self.stack.push(file);
        let mut low = index;
        for next in self.deps.get(file).into_iter().flatten() {
            low = low.min(match self.visited.get(next) {
                None => self.visit(next),
                Some(node) if node.on_stack => node.index,
                Some(_) => low,
            });
        }
        if low == index {
            let start = self.stack.iter().rposition(|entry| *entry == file).unwrap_or_default();
            let mut members = self.stack.split_off(start);
            for member in &members {
                if let Some(node) = self.visited.get_mut(member) {
                    node.on_stack = false;
                }
            }
            members.sort_unstable();
            self.components.push(members);
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use super::{Dependencies, find_components};

    #[test]
    fn cycles_are_one_component_after_their_references() {
        let needs: Dependencies<'_> = [
            ("a", vec!["b", "d"]),
            ("b", vec!["c"]),
            ("c", vec!["a", "e"]),
            ("d", vec!["e"]),
            ("e", vec![]),
            ("f", vec!["f", "a"]),
        ]
        .into();
        let found = find_components(&needs);
        assert_eq!(found, [vec!["e"], vec!["d"], vec!["a", "b", "c"], vec!["f"]]);
    }
}
