//! `[cp]` and `[etcd]`: selects the consensus engine, and configures etcd if it is selected.
//!
//! The replicas are listed in `replicas` and `[peers]`.

use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range, check_timeout};
use crate::units::{Address, ByteSize, HumanDuration};
use crate::violation::{KeyPath, Violation};

/// The engine behind the shared log of the `"cp"` classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Cp {
    /// The engine. It cannot be changed for an existing `data` directory.
    pub engine: CpEngine,
}

/// An engine with one agreed order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CpEngine {
    /// The replicas agree by Raft. A single replica decides alone.
    #[default]
    Raft,
    /// An etcd cluster orders the changes. The program must be built with the feature `etcd`.
    Etcd,
}

/// Settings for `cp.engine = "etcd"`.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Etcd {
    /// The client addresses of the etcd members. Connections are not encrypted, so use a private
    /// network.
    /// Example: `["127.0.0.1:2379"]`
    pub endpoints: Vec<Address>,
    /// The prefix of all keys, unique for each cluster of replicas: a slash, followed by letters,
    /// digits, `/`, `-`, `_` and `.`.
    pub prefix: String,
    /// The etcd user. It needs `password`. Without it there is no authentication.
    /// Example: `"meridian"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file with that user's password: one line.
    /// Example: `"etcd-password"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<PathBuf>,
    /// A call fails (`no_quorum`) if etcd has not answered after this time. It must be below
    /// `limits.call_timeout`.
    /// Range: 10ms to 1m.
    pub quorum_timeout: HumanDuration,
    /// How long the replica that observes the edges may be silent before another takes over. etcd
    /// needs at least 1.5 times its own election timeout.
    /// Range: 1s to 1m.
    pub lease: HumanDuration,
    /// Maximum size of a request to etcd, with the changes of one log entry or a part of a
    /// snapshot. Keep it below etcd's `--max-request-bytes`.
    /// Range: 64KiB to 64MiB.
    pub request_size: ByteSize,
    /// Answers requests with `Consistency: local` from the replica's own state, marked as such.
    pub allow_local_reads: bool,
    /// Number of log entries after which a snapshot replaces them.
    /// Range: 1 to 1000000.
    pub snapshot_every: NonZeroU32,
    /// Number of log entries that are kept after a snapshot, for replicas that were briefly down.
    /// Range: 1 to 1000000.
    pub keep_entries: NonZeroU32,
    /// The size of the log at which a snapshot replaces all of it.
    /// Range: 1MiB to 1GiB.
    pub log_size: ByteSize,
    /// Compacts etcd after each snapshot. This removes the old revisions of all keys, including
    /// those of other programs that use the same etcd. With `false`, set etcd's
    /// `--auto-compaction-retention`, or its quota fills up.
    pub compact: bool,
}

impl Default for Etcd {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            endpoints: Vec::new(),
            prefix: "/meridian".to_owned(),
            user: None,
            password: None,
            quorum_timeout: HumanDuration::millis(800), // a lost quorum is reported within a second
            lease: HumanDuration::secs(2),              // the minimum with etcd's own defaults
            request_size: ByteSize::mib(1),             // etcd accepts 1.5 MiB by default
            allow_local_reads: false,                   // stale reads are opt-in
            snapshot_every: count(10_000),              // etcd's storage quota is 2 GiB
            keep_entries: count(1_000),                 // a restarted replica needs no snapshot
            log_size: ByteSize::mib(64),
            compact: true, // by default etcd keeps all revisions until it rejects all writes
        }
    }
}

impl Etcd {
    pub(super) fn check(&self, engine: CpEngine, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        if engine == CpEngine::Etcd && self.endpoints.is_empty() {
            let rule = "must name an etcd member if cp.engine = \"etcd\"";
            errors.push(key("endpoints").invalid(&self.endpoints, rule));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
        if !self.prefix.starts_with('/')
            || self.prefix.ends_with('/')
            || self.prefix.len() > 200
            || !self.prefix.chars().all(is_allowed)
        {
            let rule = "must begin with a slash, not end with one, and have at most 200 of the \
                        characters a-z, A-Z, 0-9, /, -, _ and .";
            errors.push(key("prefix").invalid(&self.prefix, rule));
        }
        match (&self.user, &self.password) {
            (Some(user), None) if engine == CpEngine::Etcd => {
                errors.push(key("user").invalid(user, "requires etcd.password"));
            }
            (None, Some(password)) if engine == CpEngine::Etcd => {
                errors.push(key("password").invalid(password, "requires etcd.user"));
            }
            (Some(_) | None, Some(_) | None) => {}
        }
        if let Some(password) = &self.password {
            check_path(&key("password"), password, errors);
        }
        let minute = HumanDuration::secs(60);
        check_timeout(&key("quorum_timeout"), self.quorum_timeout, minute, errors);
        check_range(&key("lease"), self.lease, HumanDuration::secs(1), minute, errors);
        let min = ByteSize::kib(64);
        let max = ByteSize::mib(64);
        check_range(&key("request_size"), self.request_size, min, max, errors);
        check_range(
            &key("snapshot_every"),
            self.snapshot_every,
            count(1),
            count(1_000_000),
            errors,
        );
        check_range(&key("keep_entries"), self.keep_entries, count(1), count(1_000_000), errors);
        let min = ByteSize::mib(1);
        let max = ByteSize::mib(1024);
        check_range(&key("log_size"), self.log_size, min, max, errors);
    }
}
