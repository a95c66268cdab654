//! A seeded comparison with the origin itself as the oracle.
//!
//! A [`case`] is one URL whose answers change while guests and users request it. Each response must
//! be the [`origin`]'s own answer to that request, or an earlier one that a rule of the [`oracle`]
//! allows. A run goes on until every kind of reuse has occurred, so caching nothing fails too.
//!
//! The origin always answers, and some of its URLs admit clients by address. Its errors open no
//! breaker, because an open one allows a copy at any URL. Each sixth batch has a breaker, and answers
//! that are late or long polls.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `MERIDIAN_FUZZ_CASES` | the min number of cases |
//! | `MERIDIAN_FUZZ_SEED` | other cases; default 1 |
//! | `MERIDIAN_FUZZ_CASE` | runs only the case with this number |

mod case;
mod oracle;
mod origin;
mod player;

use futures_util::future::join_all;

use self::oracle::{Fault, Reuse};
use self::player::{BATCH_SIZE, Report, play_batch};
use crate::differential::read_setting;

const MIN_CASES: usize = 360;
/// Ends the search for something that never occurs.
const MAX_CASES: usize = 3_000;
/// Batches overlap, so that their slow responses do.
const BATCHES_AT_ONCE: usize = 3;

fn read_seed() -> usize {
    read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1)
}

/// Plays cases on a site with these `settings` until `is_done`, or until `max_cases`.
async fn play_until(settings: &str, max_cases: usize, is_done: impl Fn(&Report) -> bool) -> Report {
    let mut report = Report::default();
    while report.cases < max_cases && !is_done(&report) {
        let batches = (0..BATCHES_AT_ONCE).map(|batch| {
            let first = report.cases + batch * BATCH_SIZE;
            play_batch(read_seed(), first..first + BATCH_SIZE, settings)
        });
        for batch in join_all(batches).await {
            report.merge(batch);
        }
    }
    report
}

#[tokio::test]
async fn every_response_is_the_origins_or_allowed_by_a_rule() {
    if let Some(number) = read_setting("MERIDIAN_FUZZ_CASE") {
        let report = play_batch(read_seed(), number..number + 1, "").await;
        assert!(report.faults.is_empty(), "{report}");
        return;
    }
    let cases = read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(MIN_CASES);
    let report = play_until("", cases.max(MAX_CASES), |report| {
        report.cases >= cases && (!report.faults.is_empty() || report.list_missing().is_empty())
    })
    .await;
    assert!(report.faults.is_empty() && report.list_missing().is_empty(), "{report}");
    println!("{report}");
}

#[tokio::test]
async fn settings_that_overrule_the_origin_are_caught() {
    let variants = [
        ("store_with_cookies = true", Fault::UsersResponse),
        ("negative = { 404 = '1m', 5xx = '1m' }", Fault::SharedError),
        ("serve_stale_after = '20ms'", Fault::ReplacedAnswer),
    ];
    for (settings, fault) in variants {
        let is_caught = |report: &Report| report.faults.contains_key(&fault);
        let report = play_until(settings, MAX_CASES, is_caught).await;
        assert!(is_caught(&report), "{settings}: {report}");
    }
}

#[tokio::test]
async fn a_cache_that_caches_nothing_is_caught() {
    let report = play_batch(read_seed(), 0..BATCH_SIZE, "[[rule]]\nbypass = true").await;
    assert!(report.faults.is_empty(), "{report}");
    assert_eq!(report.list_missing(), Reuse::ALL);
}
