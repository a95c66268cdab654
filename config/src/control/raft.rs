//! `[raft]`: timing and limits of Raft replication.
//!
//! The replicas are listed in `replicas` and `[peers]`.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::{check_path, check_range, check_timeout};
use crate::shared::Peers;
use crate::units::{ByteSize, HumanDuration, deserialize_optional_listen};
use crate::violation::{KeyPath, Violation};

/// Replication by Raft. A single replica does not use it.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Raft {
    /// Time between the leader's heartbeats. Use at least twice the longest round trip between
    /// replicas, or the leader changes constantly. For Frankfurt and Tokyo, use `"500ms"` with
    /// `election_min = "1500ms"`, `election_max = "2500ms"`, `quorum_timeout = "1s"` and
    /// `rpc_timeout = "1s"`.
    /// Range: 10ms to 1m.
    pub heartbeat: HumanDuration,
    /// A follower without a leader starts an election after a random time between this and
    /// `election_max`. It must be above `heartbeat`.
    pub election_min: HumanDuration,
    /// The maximum election timeout, and also how long an isolated leader may keep accepting
    /// changes. It must be above `election_min`.
    /// Range: at most 1m.
    pub election_max: HumanDuration,
    /// A call fails (`no_quorum`) if it has no majority after this time. It must be below
    /// `limits.call_timeout`.
    /// Range: 10ms to 1m.
    pub quorum_timeout: HumanDuration,
    /// Timeout for a call to another replica. The measured round trip and the size of the message
    /// extend it.
    /// Range: 10ms to 1m.
    pub rpc_timeout: HumanDuration,
    /// Timeout for another replica to install a snapshot that it has received.
    /// Range: 10ms to 1h.
    pub snapshot_timeout: HumanDuration,
    /// Maximum size of a message with log entries or a part of a snapshot. A single entry always
    /// fits.
    /// Range: 64KiB to 64MiB.
    pub message_size: ByteSize,
    /// Answers requests with `Consistency: local` from the replica's own state, marked as such.
    pub allow_local_reads: bool,
    /// Number of log entries after which a snapshot is created.
    /// Range: 1 to 10000000.
    pub snapshot_every: NonZeroU32,
    /// Number of log entries that are kept after a snapshot, for replicas that were briefly down.
    /// Range: 1 to 10000000.
    pub keep_entries: NonZeroU32,
    /// The size of the log at which a snapshot replaces all of it.
    /// Range: 1MiB to 16GiB.
    pub log_size: ByteSize,
    /// The file with the secret that the replicas share: one line of at least 16 visible
    /// characters. Required with several replicas.
    /// Example: `"replicas"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<PathBuf>,
    /// A separate listener for the other replicas, so that heavy API traffic does not delay
    /// replication.
    /// Default: the replica's `listen`.
    /// Example: `"127.0.0.1:8190"`
    #[serde(
        deserialize_with = "deserialize_optional_listen",
        skip_serializing_if = "Option::is_none"
    )]
    pub listen: Option<SocketAddr>,
    /// The addresses of these listeners, by name. For replicas without an entry, `[peers]` is used.
    /// Example: `{ control-2 = "127.0.0.1:8191" }`
    pub peers: Peers,
}

impl Default for Raft {
    fn default() -> Self {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            heartbeat: HumanDuration::millis(150), // shorter ones cause elections on a busy small machine
            election_min: HumanDuration::millis(450), // tolerates two lost heartbeats
            election_max: HumanDuration::millis(750), // writes resume within 1.5 s after a crash
            quorum_timeout: HumanDuration::millis(800), // a lost quorum is reported within a second
            rpc_timeout: HumanDuration::millis(500), // a write to a busy disk and the round trip
            snapshot_timeout: HumanDuration::secs(60), // about a GB on a slow disk
            message_size: ByteSize::mib(4),        // a few milliseconds at a gigabit
            allow_local_reads: false,              // stale reads are opt-in
            snapshot_every: count(50_000),         // a minute at a thousand writes per second
            keep_entries: count(10_000),           // a restarted replica needs no snapshot
            log_size: ByteSize::mib(64),           // a snapshot is about as large
            secret: None,
            listen: None,
            peers: Peers::new(),
        }
    }
}

impl Raft {
    /// Raises the timeouts for replicas that are `round_trip` apart, so that heartbeats arrive in
    /// time and the leader stays stable.
    #[must_use]
    pub fn for_round_trip(self, round_trip: Duration) -> Self {
        let times = |n| HumanDuration::from(round_trip * n);
        Self {
            heartbeat: self.heartbeat.max(times(2)),
            election_min: self.election_min.max(times(6)), // tolerates two lost heartbeats
            election_max: self.election_max.max(times(10)),
            quorum_timeout: self.quorum_timeout.max(times(4)), // forwarding, replication and a margin
            rpc_timeout: self.rpc_timeout.max(times(4)),
            ..self
        }
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let minute = HumanDuration::secs(60);
        check_timeout(&key("heartbeat"), self.heartbeat, minute, errors);
        check_above(at, "election_min", self.election_min, "heartbeat", self.heartbeat, errors);
        check_above(
            at,
            "election_max",
            self.election_max,
            "election_min",
            self.election_min,
            errors,
        );
        check_range(
            &key("election_max"),
            self.election_max,
            HumanDuration::millis(0),
            minute,
            errors,
        );
        check_timeout(&key("quorum_timeout"), self.quorum_timeout, minute, errors);
        check_timeout(&key("rpc_timeout"), self.rpc_timeout, minute, errors);
        let hour = HumanDuration::secs(3_600);
        check_timeout(&key("snapshot_timeout"), self.snapshot_timeout, hour, errors);
        let min = ByteSize::kib(64);
        let max = ByteSize::mib(64);
        check_range(&key("message_size"), self.message_size, min, max, errors);
        check_range(
            &key("snapshot_every"),
            self.snapshot_every,
            count(1),
            count(10_000_000),
            errors,
        );
        check_range(&key("keep_entries"), self.keep_entries, count(1), count(10_000_000), errors);
        check_range(&key("log_size"), self.log_size, ByteSize::mib(1), ByteSize::gib(16), errors);
        if let Some(secret) = &self.secret {
            check_path(&key("secret"), secret, errors);
        }
    }
}

/// Checks that `value`, of the key `name`, is above `min`, the value of the key `other`.
fn check_above(
    at: &KeyPath<'_>,
    name: &str,
    value: HumanDuration,
    other: &str,
    min: HumanDuration,
    errors: &mut Vec<Violation>,
) {
    if value <= min {
        let rule = format!("must be above raft.{other} = \"{min}\"");
        errors.push(at.key(name).invalid(&value, rule).with(&at.key(other)));
    }
}

#[cfg(test)]
mod tests {
    use super::Raft;
    use crate::control::Limits;
    use crate::places::{places, round_trip};

    #[test]
    fn replicas_can_be_far_apart() {
        let codes = || places().iter().map(|place| place.code);
        for (a, b) in codes().flat_map(|a| codes().map(move |b| (a, b))) {
            let raft = Raft::default().for_round_trip(round_trip(a, b).unwrap());
            let call = Limits::default().call_timeout;
            assert!(raft.quorum_timeout < call, "{a} to {b}: {}", raft.quorum_timeout);
        }
    }
}
