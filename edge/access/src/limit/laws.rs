//! What holds of every sequence of requests, and broken counters that these laws catch.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use proptest::prelude::*;

use super::{Counter, Quota, Remaining};

/// A way to count: whether a request at `now` passes.
type Take<'t> = dyn FnMut(&Quota, u64) -> bool + 't;

/// The times at which requests pass that come after these pauses.
fn passed(quota: &Quota, pauses: &[u64], take: &mut Take<'_>) -> Vec<u64> {
    let mut now = 1_000;
    let times = pauses.iter().map(|pause| {
        now += pause;
        now
    });
    let times: Vec<u64> = times.collect();
    times.into_iter().filter(|now| take(quota, *now)).collect()
}

/// Whether in no time `t` more than `burst + t / interval` passed.
fn keeps_to(quota: &Quota, passed: &[u64]) -> bool {
    passed.iter().enumerate().all(|(first, from)| {
        let until = passed.iter().enumerate().skip(first);
        until.into_iter().all(|(last, to)| {
            let allowed = u64::from(quota.burst) + (to - from) / quota.interval;
            (last - first + 1) as u64 <= allowed
        })
    })
}

fn quotas() -> impl Strategy<Value = Quota> {
    (1_u64..50, 1_u32..8).prop_map(|(interval, burst)| Quota { interval, burst })
}

fn at(now: u64) -> Duration {
    Duration::from_nanos(now)
}

/// Requests at intervals from none to longer than a burst lasts.
fn pauses() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(prop_oneof![4 => Just(0_u64), 4 => 0_u64..60, 1 => 0_u64..1_000], 0..60)
}

proptest! {
    #[test]
    fn never_passes_more_than_burst_and_rate(quota in quotas(), pauses in pauses()) {
        let counter = Counter::default();
        let passed = passed(&quota, &pauses, &mut |quota, now| counter.take(quota, at(now)).is_ok());
        prop_assert!(keeps_to(&quota, &passed), "{passed:?}");
    }

    #[test]
    fn never_refuses_a_client_that_keeps_to_the_rate(quota in quotas(), more in pauses()) {
        let counter = Counter::default();
        let pauses: Vec<u64> = more.iter().map(|more| quota.interval + more).collect();
        let passed = passed(&quota, &pauses, &mut |quota, now| counter.take(quota, at(now)).is_ok());
        prop_assert_eq!(passed.len(), pauses.len());
    }

    #[test]
    fn says_what_is_left_and_when_there_is_more(quota in quotas(), pauses in pauses()) {
        let (counter, mut now) = (Counter::default(), 1_000);
        for pause in pauses {
            now += pause;
            let (requests, wait) = match counter.take(&quota, at(now)) {
                Ok(Remaining { requests, refill_in: more_in }) => (requests, more_in),
                Err(wait) => (0, wait),
            };
            prop_assert_eq!(counter.remaining(&quota, at(now)).requests, requests);
            let just_before = at(now) + wait - at(1);
            prop_assert_eq!(counter.remaining(&quota, just_before).requests, requests);
            prop_assert_eq!(counter.remaining(&quota, at(now) + wait).requests, requests + 1);
        }
    }

    #[test]
    fn a_request_given_back_leaves_no_trace(quota in quotas(), pauses in pauses()) {
        let (counter, other, mut now) = (Counter::default(), Counter::default(), 1_000);
        for pause in pauses {
            now += pause;
            if other.take(&quota, at(now)).is_ok() {
                other.refund(&quota);
            }
            prop_assert_eq!(other.take(&quota, at(now)), counter.take(&quota, at(now)));
        }
    }

    #[test]
    fn edges_that_tell_each_other_keep_to_the_rate_together(
        quota in quotas(),
        requests in prop::collection::vec((0_usize..3, 0_u64..40), 0..200),
    ) {
        const TELL: u64 = 100;
        let (edges, mut untold) = ([(); 3].map(|()| Counter::default()), [0_u32; 3]);
        let (mut now, mut told, mut passed) = (1_000, 1_000, 0_u64);
        for (edge, pause) in requests {
            now += pause;
            if now - told >= TELL {
                told = now;
                for (from, count) in untold.into_iter().enumerate() {
                    let others = edges.iter().enumerate().filter(|(to, _)| *to != from);
                    others.for_each(|(_, counter)| counter.add(&quota, at(now), count));
                }
                untold = [0; 3];
            }
            if edges[edge].take(&quota, at(now)).is_ok() {
                (untold[edge], passed) = (untold[edge] + 1, passed + 1);
            }
        }
        // Before they have told, each may use a burst, and what the rate allows meanwhile.
        let ahead = 3 * (u64::from(quota.burst) + (TELL + 40) / quota.interval + 1);
        prop_assert!(passed <= (now - 1_000) / quota.interval + ahead);
    }
}

/// A counter that saves up what was not used passes more than a burst after a pause.
#[test]
fn catches_a_counter_that_saves_up() {
    let (quota, mut full) = (Quota { interval: 10, burst: 2 }, 1_000_u64);
    let mut broken = |quota: &Quota, now: u64| {
        let next = full + quota.interval; // not from `now` on
        let passes = next.saturating_sub(now) <= quota.burst_nanos();
        full = if passes { next } else { full };
        passes
    };
    assert!(!keeps_to(&quota, &passed(&quota, &[500, 0, 0, 0, 0], &mut broken)));
}

/// A counter that begins anew with each window passes two bursts at the edge of two windows.
#[test]
fn catches_a_counter_of_fixed_windows() {
    let (quota, mut window) = (Quota { interval: 10, burst: 3 }, VecDeque::new());
    let mut broken = |quota: &Quota, now: u64| {
        let number = now / quota.burst_nanos();
        window.retain(|of| *of == number);
        window.push_back(number);
        window.len() <= quota.burst as usize
    };
    // 1,019 and 1,020 are in two windows of 30.
    assert!(!keeps_to(&quota, &passed(&quota, &[19, 0, 0, 1, 0, 0], &mut broken)));
}

#[test]
fn threads_together_pass_one_burst() {
    let (quota, counter) = (Quota::new(1_000, Duration::from_secs(1), 1_000), Counter::default());
    let take = || (0..1_000).filter(|_| counter.take(&quota, at(5)).is_ok()).count();
    let passed: usize = thread::scope(|scope| {
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(take)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(passed, 1_000);
}

#[test]
fn rates_are_never_exceeded_by_rounding() {
    let quota = Quota::new(7, Duration::from_secs(1), 1);
    assert!(quota.interval * 7 >= 1_000_000_000);
    assert_eq!(Quota::new(10, Duration::from_secs(1), 20).scaled(10).burst(), 200);
}
