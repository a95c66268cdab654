//! `Expires` (RFC 9111 §5.3) in the three date formats (RFC 9110 §5.6.7).

use crate::caching::freshness::Demand::{Optimal, Required};
use crate::caching::freshness::Second::{Asked, Reused};
use crate::caching::freshness::{Row, all_hold};

#[tokio::test]
async fn reads_all_three_date_formats() {
    let rows: [Row; 10] = [
        (Optimal, &[("expires", "Sat, 01 Jan 2039 00:00:00 GMT")], Reused),
        (Optimal, &[("expires", "Saturday, 01-Jan-39 00:00:00 GMT")], Reused),
        (Optimal, &[("expires", "Sat Jan  1 00:00:00 2039")], Reused),
        (Optimal, &[("expires", "Mon, 18 Aug 2050 02:01:18 GMT")], Reused), // a Thursday
        (Optimal, &[("expires", "Monday, 18-Aug-50 02:01:18 GMT")], Reused),
        (Optimal, &[("expires", "Mon Aug 18 02:01:18 2050")], Reused),
        (Required, &[("expires", "Mon, 01 Jan 2022 00:00:00 GMT")], Asked), // a Saturday
        (Required, &[("expires", "Sat, 01 Jan 2022 00:00:00 GMT")], Asked),
        (Required, &[("expires", "Saturday, 01-Jan-22 00:00:00 GMT")], Asked),
        (Required, &[("expires", "Sat Jan  1 00:00:00 2022")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn invalid_expires_means_expired() {
    let rows: [Row; 11] = [
        (Required, &[("expires", "Thu, 31 Feb 2039 00:00:00 GMT")], Asked),
        (Required, &[("expires", "Sat, 01 Jan 2039 25:00:00 GMT")], Asked),
        (Required, &[("expires", "0")], Asked),
        (Required, &[("expires", "-1")], Asked),
        (Required, &[("expires", "")], Asked),
        (Required, &[("expires", "2177452800")], Asked),
        (Required, &[("expires", "2039-01-01T00:00:00Z")], Asked),
        (Required, &[("expires", "Sat, 01 Jan 2039 00:00:00 +0000")], Asked),
        (Required, &[("expires", "Sat, 01 Jan 2039 00:00:00 PST")], Asked),
        (Required, &[("expires", "Sat, 1 Jan 2039 00:00:00 GMT")], Asked),
        (Required, &[("expires", "Sat, 01 Jan 2039 00:00 GMT")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn max_age_overrides_expires() {
    let rows: [Row; 3] = [
        (
            Required,
            &[("cache-control", "max-age=0"), ("expires", "Sat Jan  1 00:00:00 2039")],
            Asked,
        ),
        (Optimal, &[("cache-control", "max-age=60"), ("expires", "0")], Reused),
        (Optimal, &[("cache-control", "s-maxage=60, max-age=0"), ("expires", "0")], Reused),
    ];
    all_hold(&rows).await;
}
