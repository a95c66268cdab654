//! `RateLimit-Policy` and `RateLimit`, by which clients see a limit before they meet it
//! (draft-ietf-httpapi-ratelimit-headers-12).
//!
//! The drafts 08 to 11 call what is left `r` and `t` in place of `a` and `w`: both are sent, since
//! clients ignore unknown parameters. `burst` is a parameter of our own.

use std::time::Duration;

use http::header::{HeaderName, HeaderValue};

use crate::limit::Left;
use crate::limit::decide::{Limit, Reason};

/// What a limit allows.
pub const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
/// What is left of it.
pub const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");

/// The two fields for a request that passed.
pub fn of_passed(limit: &Limit, left: Left) -> [(HeaderName, Option<HeaderValue>); 2] {
    [(POLICY, policy(limit)), (RATE_LIMIT, item(limit, left.requests, left.more_in))]
}

/// The same for a request that is refused.
pub fn of_refused(limit: &Limit, reason: Reason) -> [(HeaderName, Option<HeaderValue>); 2] {
    match reason {
        Reason::Rate(wait) => [(POLICY, policy(limit)), (RATE_LIMIT, item(limit, 0, wait))],
        Reason::InFlight => {
            let most = limit.config.in_flight.map_or(0, |most| most.get());
            let policy = format!("\"{}\";q={most};qu=\"concurrent-requests\"", limit.name);
            [(POLICY, HeaderValue::try_from(policy).ok()), (RATE_LIMIT, None)]
        }
    }
}

/// How long a refused client should wait, in whole seconds.
pub fn retry_after(reason: Reason) -> u64 {
    match reason {
        Reason::Rate(wait) => whole_seconds(wait),
        Reason::InFlight => 1,
    }
}

fn policy(limit: &Limit) -> Option<HeaderValue> {
    let (name, rate) = (&limit.name, limit.config.rate?);
    let (requests, window) = (rate.requests, whole_seconds(rate.time.get()));
    let burst = limit.config.effective_burst();
    HeaderValue::try_from(format!("\"{name}\";q={requests};w={window};burst={burst}")).ok()
}

fn item(limit: &Limit, left: u32, more_in: Duration) -> Option<HeaderValue> {
    let (name, window) = (&limit.name, whole_seconds(more_in));
    HeaderValue::try_from(format!("\"{name}\";a={left};w={window};r={left};t={window}")).ok()
}

/// Rounded up, so that clients do not come back too early.
fn whole_seconds(time: Duration) -> u64 {
    (time.as_secs() + u64::from(time.subsec_nanos() > 0)).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::decide::Limits;

    #[test]
    fn fields_have_the_form_of_the_draft() {
        let config = toml::from_str("rate = \"600/min\"\nburst = 20\nin_flight = 5").unwrap();
        let limits = Limits::new("login", &[config]).unwrap();
        let limit = limits.iter().next().unwrap();
        let text = |fields: [(HeaderName, Option<HeaderValue>); 2]| {
            fields.map(|(_, value)| value.map(|value| value.to_str().unwrap().to_owned()))
        };
        let policy = Some("\"login\";q=600;w=60;burst=20".to_owned());
        let left = Left { requests: 7, more_in: Duration::from_millis(90) };
        let want = [policy.clone(), Some("\"login\";a=7;w=1;r=7;t=1".to_owned())];
        assert_eq!(text(of_passed(limit, left)), want);
        let reason = Reason::Rate(Duration::from_millis(1_001));
        let want = [policy, Some("\"login\";a=0;w=2;r=0;t=2".to_owned())];
        assert_eq!((text(of_refused(limit, reason)), retry_after(reason)), (want, 2));
        let want = [Some("\"login\";q=5;qu=\"concurrent-requests\"".to_owned()), None];
        assert_eq!(text(of_refused(limit, Reason::InFlight)), want);
    }
}
