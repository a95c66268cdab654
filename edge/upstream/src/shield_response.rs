//! The purge state and the lifetime of a response that came through a shield.
//!
//! A shield has normally applied all purges that this edge requires, and confirms it by returning
//! the same cursor. It returns an older one if a soft purge has made its response stale. Then the
//! response gets an older stamp here, and is stale here, too. A response with an unknown cursor
//! goes to the client that requested it, and is not stored.
//!
//! # Invariants
//! - A shield can only lower a stamp.
//! - It can also only shorten a lifetime; `Age` adds up on its own.

use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Response;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_cache::purge::cursors::Cursors;
use meridian_edge_semantics::verdict::Storable;

use crate::hop_response::{HopResponse, HopVerdict};
use crate::shield_protocol::ShieldCounters;

/// A shield's metadata for a response. A response from an origin has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShieldFill {
    /// The upper limit of the stamp; `None`: unknown.
    stamp: Option<u64>,
    /// The remaining lifetime at the shield.
    lifetime: Option<Duration>,
    pub verdict: HopVerdict,
    /// See [`HopResponse::has_rule_ttl`].
    pub has_rule_ttl: bool,
    /// See [`HopResponse::is_for_anyone`].
    pub is_for_anyone: bool,
    /// See [`HopResponse::is_fallback`].
    pub is_fallback: bool,
}

impl ShieldFill {
    /// Interprets the response to a request that required the cursor `required`.
    pub fn new(
        hop: &HopResponse,
        required: Option<&Cursor>,
        cursors: &Cursors,
        counters: &ShieldCounters,
    ) -> Self {
        let &HopResponse { verdict, lifetime, has_rule_ttl, is_for_anyone, is_fallback, .. } = hop;
        if verdict == HopVerdict::LastResort {
            return Self {
                stamp: None,
                lifetime,
                verdict,
                has_rule_ttl,
                is_for_anyone,
                is_fallback,
            };
        }
        let cursor = hop.fill_cursor.as_ref().and_then(|value| value.to_str().ok());
        let (stamp, counter) = match (cursor, required) {
            // An edge that requires no cursor has not caught up yet, and drops everything when it
            // does.
            (None, None) => (Some(u64::MAX), &counters.filled),
            (_, Some(required)) if cursors.is_before_restore(required) => (None, &counters.unknown),
            (Some(cursor), Some(required)) if cursor == required.as_str() => {
                (Some(u64::MAX), &counters.filled)
            }
            (None, Some(_)) => (None, &counters.unknown),
            (Some(cursor), _) => {
                let stamp =
                    cursor.parse().ok().and_then(|position| cursors.stamp_for_cursor(&position));
                (stamp, if stamp.is_some() { &counters.older } else { &counters.unknown })
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
        Self { stamp, lifetime, verdict, has_rule_ttl, is_for_anyone, is_fallback }
    }

    /// The information from a shield, if the response came through one.
    pub fn from_response<B>(response: &Response<B>) -> Option<Self> {
        response.extensions().get().copied()
    }

    /// The upper limit of the stamp; if unknown, the oldest possible one.
    pub fn stamp(self) -> u64 {
        self.stamp.unwrap_or(0)
    }

    /// Whether the response includes all purges that the request required.
    pub fn is_current(self) -> bool {
        self.stamp == Some(u64::MAX)
    }

    /// The lifetime at the shield.
    pub fn lifetime(self) -> Option<Duration> {
        self.lifetime
    }

    /// Whether the response may be stored.
    pub fn may_be_stored(self) -> bool {
        self.stamp.is_some() && self.verdict == HopVerdict::Shared
    }

    /// Whether the response is a last-resort copy, because the shield's origin has failed.
    pub fn is_last_resort(self) -> bool {
        self.verdict == HopVerdict::LastResort
    }

    /// Limits the lifetime to that at the shield, which alone knows whether the origin was quick.
    pub fn limit_lifetime<F>(self, head: &mut Storable<F>) {
        if let Some(lifetime) = self.lifetime {
            head.limit_lifetime(lifetime);
        }
        head.assume_slow_origin();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowers_the_stamp_or_forbids_storing() {
        let cursors = Cursors::new(16);
        let place = |n: usize| format!("c{n}").parse::<Cursor>().unwrap();
        for n in 1..=3 {
            cursors.announce(&place(n), n as u64 - 1);
            cursors.mark_applied(&place(n), n as u64);
        }
        let rows = [
            (Some("c3"), Some(3), Some(u64::MAX)),
            (Some("c2"), Some(3), Some(2)),
            (Some("c1"), Some(3), Some(1)),
            (Some("c9"), Some(9), Some(u64::MAX)), // returned unchanged, so it meets the requirement
            (Some("c9"), Some(3), None),
            (Some("no cursor!"), Some(3), None),
            (None, Some(3), None),
            (None, None, Some(u64::MAX)),
            (Some("c2"), None, Some(2)),
            (Some("c9"), None, None),
        ];
        for (cursor, need, want) in rows {
            let fill_cursor = cursor.map(|cursor| cursor.parse().unwrap());
            let answer =
                HopResponse { fill_cursor, ..HopResponse::uncacheable(HopVerdict::Shared) };
            let need = need.map(place);
            let fill =
                ShieldFill::new(&answer, need.as_ref(), &cursors, &ShieldCounters::default());
            assert_eq!(fill.stamp, want, "{cursor:?} {need:?}");
            assert_eq!(fill.may_be_stored(), want.is_some());
        }
    }
}
