//! The names of Raft members, for log lines and errors.
//!
//! openraft knows a member only by its random node ID, and formats its messages itself. So the IDs
//! are replaced in the finished text.

use std::collections::VecDeque;

use meridian_config::units::NodeName;
use parking_lot::Mutex;

/// Max members to remember. Each replaced disk adds one.
const MAX_NAMES: usize = 256;
/// Shorter numbers are terms, indexes and ports. A random ID is practically never that short.
const MIN_DIGITS: usize = 11;

/// Global, like the log that it serves.
static NAMES: Mutex<VecDeque<(u64, NodeName)>> = Mutex::new(VecDeque::new());

/// Remembers the name of the member with the ID `node`.
pub fn record_name(node: u64, name: &NodeName) {
    let mut names = NAMES.lock();
    names.retain(|(known, _)| *known != node);
    names.push_front((node, name.clone()));
    names.truncate(MAX_NAMES);
}

fn find_name(digits: &str) -> Option<NodeName> {
    let node: u64 = Some(digits).filter(|digits| digits.len() >= MIN_DIGITS)?.parse().ok()?;
    NAMES.lock().iter().find(|(known, _)| *known == node).map(|(_, name)| name.clone())
}

/// Replaces the node IDs of known members in `text` with their names.
pub fn replace_node_ids(text: &str) -> String {
    let mut replaced = String::with_capacity(text.len());
    for piece in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_digit());
        let digits = piece.strip_suffix(rest).unwrap_or_default();
        replaced.push_str(find_name(digits).as_ref().map_or(digits, NodeName::as_str));
        replaced.push_str(rest);
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::{record_name, replace_node_ids};

    #[test]
    fn replaces_only_known_ids() {
        record_name(14_795_289_689_100_821_070, &"control-2".parse().unwrap());
        record_name(7, &"control-3".parse().unwrap());
        let text = "T7-N14795289689100821070.5 → 6504107038561947632, target: 14795289689100821070";
        let want = "T7-Ncontrol-2.5 → 6504107038561947632, target: control-2";
        assert_eq!(replace_node_ids(text), want);
    }
}
