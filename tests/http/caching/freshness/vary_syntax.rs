//! Spellings of `Vary` (RFC 9111 §4.1, RFC 9110 §12.5.5).

use crate::caching::freshness::Demand::{Optimal, Required};
use crate::caching::freshness::Second::{Asked, Reused};
use crate::caching::freshness::{Row, all_hold};

const MINUTE: (&str, &str) = ("cache-control", "max-age=60");

#[tokio::test]
async fn a_star_matches_no_request() {
    let rows: [Row; 7] = [
        (Required, &[MINUTE, ("vary", "*")], Asked),
        (Required, &[MINUTE, ("vary", "*"), ("vary", "*")], Asked),
        (Required, &[MINUTE, ("vary", "a, *")], Asked),
        (Required, &[MINUTE, ("vary", "*, a")], Asked),
        (Required, &[MINUTE, ("vary", "a"), ("vary", "*")], Asked),
        (Required, &[MINUTE, ("vary", "*"), ("vary", "a")], Asked),
        (Required, &[MINUTE, ("vary", ""), ("vary", "*")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn reads_lists_over_several_lines() {
    let rows: [Row; 5] = [
        (Optimal, &[MINUTE, ("vary", "a")], Reused),
        (Optimal, &[MINUTE, ("vary", "a, b")], Reused),
        (Optimal, &[MINUTE, ("vary", "a"), ("vary", "b")], Reused),
        (Optimal, &[MINUTE, ("vary", "a,, b ,")], Reused),
        (Optimal, &[MINUTE, ("vary", "")], Reused),
    ];
    all_hold(&rows).await;
}
