//! `[password_checks]`: limits for checking the passwords of `basic_auth` rules.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// Limits for checking basic auth passwords (`site.rule.basic_auth`).
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct PasswordChecks {
    /// Number of password hashes that are computed concurrently, on threads that serve no clients.
    /// Range: 1 to 256.
    pub workers: NonZeroU32,
    /// Maximum number of requests waiting for a password check. Further ones get a 503.
    /// Range: 1 to 65536.
    pub queue: NonZeroU32,
    /// Number of correct passwords that are remembered, so that the next request needs no hashing.
    /// Range: 1 to 10000000.
    pub remembered: NonZeroU32,
    /// How long a correct password is remembered after its last use.
    /// Range: 10ms to 1d.
    pub idle: HumanDuration,
    /// Maximum number of wrong passwords per minute from one address (or one /64 with IPv6).
    /// Further attempts get a 429.
    /// Range: 1 to 1000000.
    pub attempts: NonZeroU32,
}

impl Default for PasswordChecks {
    fn default() -> Self {
        let count = |count| NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN);
        Self {
            workers: count(2),         // 20 to 100 passwords per second
            queue: count(256),         // several clients loading a page with assets
            remembered: count(10_000), // 1 MB
            idle: HumanDuration::secs(900),
            attempts: count(10),
        }
    }
}

impl PasswordChecks {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let max = |count| NonZeroU32::new(count).unwrap_or(NonZeroU32::MAX);
        let counts = [
            ("workers", self.workers, max(256)),
            ("queue", self.queue, max(65_536)),
            ("remembered", self.remembered, max(10_000_000)),
            ("attempts", self.attempts, max(1_000_000)),
        ];
        for (key, count, max) in counts {
            check_range(&at.key(key), count, NonZeroU32::MIN, max, errors);
        }
        check_timeout(&at.key("idle"), self.idle, HumanDuration::secs(86_400), errors);
    }
}
