//! `[password_checks]`: limits for checking the passwords of `basic_auth` rules.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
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
    /// Maximum number of wrong passwords per minute from one address (or one /64 with IPv6).
    /// Further attempts get a 429.
    /// Range: 1 to 1000000.
    pub attempts: NonZeroU32,
}

impl Default for PasswordChecks {
    fn default() -> Self {
        let count = |count| NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN);
        Self {
            workers: count(2), // 20 to 100 passwords per second
            queue: count(256), // several clients loading a page with assets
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
            ("attempts", self.attempts, max(1_000_000)),
        ];
        for (key, count, max) in counts {
            check_range(&at.key(key), count, NonZeroU32::MIN, max, errors);
        }
    }
}
