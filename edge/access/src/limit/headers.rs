//! The `RateLimit-Policy` and `RateLimit` headers, which show clients a limit before they hit it
//! (draft-ietf-httpapi-ratelimit-headers-12).
//!
//! Drafts 08 to 11 call the parameters `r` and `t` instead of `a` and `w`. Both pairs are sent,
//! since clients ignore unknown parameters. The draft asks for a vendor prefix on other parameters,
//! hence `meridian-burst`.

use std::time::Duration;

use http::header::{HeaderName, HeaderValue};

use crate::limit::Remaining;
use crate::limit::decide::{Limit, LimitReason};

/// The header with the quota of a limit.
pub const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
/// The header with the remaining quota.
pub const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit");

/// The two headers for an admitted request.
pub fn admitted_headers(
    limit: &Limit,
    remaining: Remaining,
) -> [(HeaderName, Option<HeaderValue>); 2] {
    [
        (POLICY, format_policy(limit)),
        (RATE_LIMIT, format_remaining(limit, remaining.requests, remaining.refill_in)),
    ]
}

/// The two headers for a rejected request.
pub fn rejected_headers(
    limit: &Limit,
    reason: LimitReason,
) -> [(HeaderName, Option<HeaderValue>); 2] {
    match reason {
        LimitReason::Rate(wait) => {
            [(POLICY, format_policy(limit)), (RATE_LIMIT, format_remaining(limit, 0, wait))]
        }
        LimitReason::InFlight => {
            let max = limit.config.in_flight.map_or(0, |max| max.get());
            let policy = format!("\"{}\";q={max};qu=\"concurrent-requests\"", limit.name);
            [(POLICY, HeaderValue::try_from(policy).ok()), (RATE_LIMIT, None)]
        }
    }
}

/// How long a rejected client should wait, in whole seconds.
pub fn retry_after(reason: LimitReason) -> u64 {
    match reason {
        LimitReason::Rate(wait) => ceil_seconds(wait),
        LimitReason::InFlight => 1,
    }
}

fn format_policy(limit: &Limit) -> Option<HeaderValue> {
    let name = &limit.name;
    let rate = limit.config.rate?;
    let requests = rate.requests;
    let window = ceil_seconds(rate.time.get());
    let burst = limit.config.effective_burst();
    let policy = format!("\"{name}\";q={requests};w={window};meridian-burst={burst}");
    HeaderValue::try_from(policy).ok()
}

fn format_remaining(limit: &Limit, remaining: u32, refill_in: Duration) -> Option<HeaderValue> {
    let name = &limit.name;
    let window = ceil_seconds(refill_in);
    HeaderValue::try_from(format!("\"{name}\";a={remaining};w={window};r={remaining};t={window}"))
        .ok()
}

/// Rounds up, so that clients do not retry too early.
fn ceil_seconds(time: Duration) -> u64 {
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
        let policy = Some("\"login\";q=600;w=60;meridian-burst=20".to_owned());
        let left = Remaining { requests: 7, refill_in: Duration::from_millis(90) };
        let want = [policy.clone(), Some("\"login\";a=7;w=1;r=7;t=1".to_owned())];
        assert_eq!(text(admitted_headers(limit, left)), want);
        let reason = LimitReason::Rate(Duration::from_millis(1_001));
        let want = [policy, Some("\"login\";a=0;w=2;r=0;t=2".to_owned())];
        assert_eq!((text(rejected_headers(limit, reason)), retry_after(reason)), (want, 2));
        let want = [Some("\"login\";q=5;qu=\"concurrent-requests\"".to_owned()), None];
        assert_eq!(text(rejected_headers(limit, LimitReason::InFlight)), want);
    }
}
