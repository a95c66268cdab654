//! `CDN-Cache-Control` overrides `Cache-Control` and `Expires` (RFC 9213 §2).

use meridian_config::edge::Profile;
use meridian_tests::origin::ok;

use crate::caching::freshness::Demand::{Optimal, Required};
use crate::caching::freshness::Second::{Asked, Reused};
use crate::caching::freshness::{Row, all_hold, hold};

const PAST: (&str, &str) = ("expires", "Thu, 01 Jan 1970 00:00:00 GMT");
const FUTURE: (&str, &str) = ("expires", "Fri, 01 Jan 2100 00:00:00 GMT");

#[tokio::test]
async fn targeted_fields_set_the_lifetime() {
    let rows: [Row; 6] = [
        (Optimal, &[("cdn-cache-control", "max-age=3600")], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=2147483648")], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=99999999999")], Reused),
        (Optimal, &[("cdn-cache-control", "foobar, max-age=3600")], Reused),
        (Required, &[("cdn-cache-control", "max-age=0")], Asked),
        (Required, &[("cdn-cache-control", "max-age=3600"), ("age", "7200")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn targeted_fields_override_the_others() {
    let rows: [Row; 11] = [
        (Optimal, &[("cdn-cache-control", "max-age=60"), ("cache-control", "max-age=0")], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=60"), ("cache-control", "no-store")], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=60"), ("cache-control", "private")], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=60"), PAST], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=60"), ("expires", "0")], Reused),
        (Required, &[("cdn-cache-control", "max-age=0"), ("cache-control", "max-age=60")], Asked),
        (Required, &[("cdn-cache-control", "max-age=0"), ("cache-control", "s-maxage=9")], Asked),
        (Required, &[("cdn-cache-control", "max-age=0"), FUTURE], Asked),
        (Required, &[("cdn-cache-control", "private"), ("cache-control", "max-age=60")], Asked),
        (Required, &[("cdn-cache-control", "no-cache"), ("cache-control", "max-age=60")], Asked),
        (Required, &[("cdn-cache-control", "no-store"), ("cache-control", "max-age=60")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn invalid_targeted_fields_are_ignored() {
    const NO: (&str, &str) = ("cache-control", "no-store");
    const LONG: (&str, &str) = ("cache-control", "max-age=60");
    let rows: [Row; 8] = [
        (Required, &[("cdn-cache-control", "max-age=60, &&&&&"), NO], Asked),
        (Required, &[("cdn-cache-control", "max-age=\"60\""), NO], Asked),
        (Required, &[("cdn-cache-control", "max-age= 60"), NO], Asked),
        (Required, &[("cdn-cache-control", "MAX-AGE=60"), NO], Asked), // keys are lower case
        (Required, &[("cdn-cache-control", ""), NO], Asked),
        (Required, &[("cdn-cache-control", "max-age=0, &&&&&"), LONG], Reused),
        (Required, &[("cdn-cache-control", ""), LONG], Reused),
        (Optimal, &[("cdn-cache-control", "max-age=60"), ("cdn-cache-control", "a=1"), NO], Reused),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn prohibitions_count_in_malformed_targeted_fields() {
    const LONG: (&str, &str) = ("cache-control", "max-age=3600");
    let rows: [Row; 17] = [
        (Required, &[LONG, ("cache-control", "must-revalidate private")], Asked),
        (Required, &[LONG, ("cache-control", "public no-store")], Asked),
        (Required, &[LONG, ("cache-control", "public\tno-cache")], Asked),
        (Required, &[LONG, ("cache-control", "public; private")], Asked),
        (Required, &[LONG, ("cache-control", "x=\"1, no-store")], Asked),
        (Required, &[LONG, ("cache-control", "public=private")], Asked),
        (Required, &[LONG, ("cdn-cache-control", "No-Store")], Asked),
        (Required, &[LONG, ("cdn-cache-control", "must-revalidate private")], Asked),
        (Required, &[LONG, ("cdn-cache-control", "max-age=3600; no-store")], Asked),
        (Optimal, &[LONG, ("cache-control", "x=\"no-store\"")], Reused),
        (Optimal, &[LONG, ("cache-control", "x=\"no-store\"; y=\"private\"")], Reused),
        (Optimal, &[LONG, ("cache-control", "x=no-store")], Reused),
        (Optimal, &[LONG, ("cache-control", "no-storefoo x-private")], Reused),
        (Optimal, &[LONG, ("cdn-cache-control", "max-age=3600, x=\"no-store\"")], Reused),
        (Optimal, &[LONG, ("cdn-cache-control", "max-age=3600;x=\"private\"")], Reused),
        (Optimal, &[LONG, ("surrogate-control", "max-age=3600, x=\"no-store\"")], Reused),
        (Optimal, &[LONG, ("surrogate-control", "no-store;one")], Reused),
    ];
    all_hold(&rows).await;
    let surrogate = ["max-age=3600 no-store", "max-age=3600; no-store", "max-age=3600 private"];
    let answers = surrogate.map(|said| {
        let answer = ok("body").header("cache-control", "max-age=3600");
        (said, answer.header("surrogate-control", said), Asked)
    });
    hold(Profile::Cdn, answers.into()).await;
}
