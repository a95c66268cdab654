//! Stale use by RFC 5861, and what forbids it (RFC 9111 §4.2.4).
//!
//! No row waits: a response can arrive stale because of its `Age`.

use crate::caching::freshness::Demand::{Optimal, Required};
use crate::caching::freshness::Second::{Asked, Reused};
use crate::caching::freshness::{Row, all_hold};

const SEVENTY: (&str, &str) = ("age", "70");

#[tokio::test]
async fn stale_while_revalidate_allows_stale_use() {
    const WITHIN: &str = "max-age=60, stale-while-revalidate=3600";
    let rows: [Row; 4] = [
        (Optimal, &[("cache-control", WITHIN), SEVENTY], Reused),
        (Required, &[("cache-control", "max-age=60, stale-while-revalidate=9"), SEVENTY], Asked),
        (Required, &[("cache-control", "max-age=60, stale-while-revalidate=x"), SEVENTY], Asked),
        (Required, &[("cache-control", WITHIN), ("age", "3700")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn prohibitions_prevent_stale_use() {
    let rows: [Row; 6] = [
        (
            Required,
            &[("cache-control", "max-age=60, stale-while-revalidate=90, must-revalidate"), SEVENTY],
            Asked,
        ),
        (
            Required,
            &[
                ("cache-control", "max-age=60, stale-while-revalidate=90, proxy-revalidate"),
                SEVENTY,
            ],
            Asked,
        ),
        (
            Required,
            &[
                ("cache-control", "s-maxage=60, stale-while-revalidate=90, must-revalidate"),
                SEVENTY,
            ],
            Asked,
        ),
        (Required, &[("cache-control", "max-age=600, stale-while-revalidate=90, no-cache")], Asked),
        (Required, &[("cache-control", "max-age=60, stale-if-error=90"), SEVENTY], Asked),
        (Required, &[("cache-control", "max-age=60"), SEVENTY], Asked),
    ];
    all_hold(&rows).await;
}
