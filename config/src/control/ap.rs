//! `[ap]`: timing and limits of replicas that accept changes without a majority.
//!
//! The replicas are listed in `replicas` and `[peers]`. `raft.secret` is their shared secret in
//! every mode.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::stored_site::find_new_top_level_name;
use crate::units::{ByteSize, HumanDuration};
use crate::violation::{KeyPath, Violation};

/// Max number of merge rules.
const MAX_RULES: usize = 1_000;

/// Replication for the classes of data with `"ap"` in `[consistency]`. It also uses `raft.secret`.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Ap {
    /// Timeout for one exchange with another replica. The measured round trip and the size of the
    /// message extend it.
    /// Range: 10ms to 1m.
    pub rpc_timeout: HumanDuration,
    /// Timeout for calls with the consistency `quorum` or `all`, which then fail or report the
    /// level that they have reached. It must be below `limits.call_timeout`.
    /// Range: 10ms to 1m.
    pub quorum_timeout: HumanDuration,
    /// Number of operations that are kept for a replica that is down, in addition to
    /// `journal.keep`. After a longer absence, the replica merges a full copy from another one into
    /// its own data.
    /// Range: 1 to 100000000.
    pub keep_absent: NonZeroU32,
    /// Maximum size of these operations, in addition to `journal.keep_size`.
    /// Range: 1MiB to 4GiB.
    pub keep_absent_size: ByteSize,
    /// Maximum size of a full copy. Keep it above the sum of `keep_absent_size` and
    /// `journal.keep_size`.
    /// Range: 1MiB to 4GiB.
    pub copy_size: ByteSize,
    /// The value that edges use while a register has a conflict: up to 1000 merge rules, by the
    /// dotted path of a field. `*` matches any one name. A field without a rule keeps its value
    /// from before the conflict. Use the same rules on all replicas.
    /// Example: `{ default_ttl = "min", hosts = "union" }`
    pub merge: BTreeMap<String, MergeRule>,
}

/// How to merge conflicting values of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MergeRule {
    /// The value from before the conflict.
    Hold,
    /// The smallest number, duration or size.
    Min,
    /// The largest number, duration or size.
    Max,
    /// The most restrictive value: `drained` over `active`, `deny` over `allow`, `false` over
    /// `true`, or the shorter duration.
    Safest,
    /// The elements of all lists.
    Union,
}

impl Default for Ap {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            rpc_timeout: HumanDuration::millis(500), // a write to a busy disk and the round trip
            quorum_timeout: HumanDuration::millis(800), // a lost quorum is reported within a second
            keep_absent: count(1_000_000),           // one night at tens of operations per second
            keep_absent_size: ByteSize::mib(128), // fits into `copy_size` together with `journal.keep_size`
            copy_size: ByteSize::mib(256),        // brief memory use after a long outage
            merge: BTreeMap::new(),
        }
    }
}

impl Ap {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let minute = HumanDuration::secs(60);
        check_timeout(&key("rpc_timeout"), self.rpc_timeout, minute, errors);
        check_timeout(&key("quorum_timeout"), self.quorum_timeout, minute, errors);
        check_range(&key("keep_absent"), self.keep_absent, count(1), count(100_000_000), errors);
        let max = ByteSize::gib(4);
        check_range(&key("keep_absent_size"), self.keep_absent_size, ByteSize::mib(1), max, errors);
        check_range(&key("copy_size"), self.copy_size, ByteSize::mib(1), max, errors);
        if self.merge.len() > MAX_RULES {
            let rule = format!("must have at most {MAX_RULES} rules");
            errors.push(key("merge").invalid(&self.merge.len(), rule));
        }
        for path in self.merge.keys().filter(|path| path.split('.').any(str::is_empty)) {
            let rule = "must be a dotted path of field names or *";
            errors.push(key("merge").invalid(path, rule));
        }
        for path in self.merge.keys() {
            // Any path is valid for other registers, but this rule is surely meant for sites.
            if let Some(new) = find_new_top_level_name(path) {
                let rule = format!("unknown key; did you mean `{new}`?");
                errors.push(key("merge").key(path).key_error(rule));
            }
        }
    }
}
