//! Tasks are repeated until they are done, whatever messages are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::seed::{
    Digest, SeedOrder, SeedOutcome, SeedResult, SeedState, SeedTask, SeedUrl, Timestamp,
};
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

use super::{MAX_BACKOFF, SeedJob, SeedScheduler, Worker};

const TRIES: u32 = 3;

#[expect(clippy::disallowed_methods, reason = "any instant will do to count from")]
fn start() -> Instant {
    Instant::now()
}

fn job(id: &str, urls: usize, regions: &[&str]) -> Arc<SeedJob> {
    let url = |n: usize| SeedUrl::new(format!("/{n}")).unwrap();
    let order = SeedOrder {
        urls: (0..urls).map(url).collect(),
        regions: regions.iter().map(|region| region.parse().unwrap()).collect(),
        pin_until: Some(Timestamp { ms: 5_000 }),
        ..SeedOrder::default()
    };
    Arc::new(SeedJob {
        id: id.to_owned(),
        revision: 1,
        order,
        by: "ci".into(),
        at: Timestamp { ms: 0 },
    })
}

fn edge(name: &str) -> NodeName {
    name.parse().unwrap()
}

fn worker(name: &str, life: &str) -> Worker {
    let region = name.split('-').next().unwrap().parse().unwrap();
    Worker { name: edge(name), region, secret: Fingerprint::from_secret(life), is_lost: false }
}

fn stored(task: &SeedTask, sum: u8) -> SeedResult {
    let outcome = SeedOutcome::Stored { fetched: true, bytes: 10, sha256: Digest([sum; 32]) };
    SeedResult { seed: task.seed.clone(), number: task.number, outcome }
}

fn failed(task: &SeedTask, again: bool) -> SeedResult {
    let outcome = SeedOutcome::Failed { why: "no".to_owned(), again };
    SeedResult { seed: task.seed.clone(), number: task.number, outcome }
}

fn exchange(
    desk: &mut SeedScheduler,
    name: &str,
    reported: &[SeedResult],
    now: Instant,
) -> Vec<SeedTask> {
    desk.exchange_tasks(&edge(name), reported, TRIES, now, Duration::from_secs(1))
}

#[test]
fn orders_end_when_all_edges_have_everything() {
    let (mut desk, now) = (SeedScheduler::default(), start());
    desk.add_job(job("a", 40, &["fra"]));
    desk.set_workers(&[worker("fra-1", "x"), worker("nrt-1", "x")]);
    assert!(desk.has_work(&edge("fra-1"), now) && !desk.has_work(&edge("nrt-1"), now));
    let first = exchange(&mut desk, "fra-1", &[], now);
    assert_eq!((first.len(), first[0].pin_ms), (32, Some(4_000)));
    assert!(desk.finished_jobs().is_empty());
    let reported: Vec<_> = first.iter().map(|task| stored(task, 1)).collect();
    let rest = exchange(&mut desk, "fra-1", &reported, now);
    assert_eq!(rest.len(), 8);
    let reported: Vec<_> = rest.iter().map(|task| stored(task, 1)).collect();
    assert!(exchange(&mut desk, "fra-1", &reported, now).is_empty());
    let (_, view) = desk.finished_jobs().remove(0);
    assert_eq!((view.state, view.edges[0].stored, view.edges[0].bytes), (SeedState::Done, 40, 400));
}

#[test]
fn the_edges_share_a_rate_and_get_the_tasks_for_two_seconds() {
    let (mut desk, now) = (SeedScheduler::default(), start());
    let mut job = Arc::unwrap_or_clone(job("a", 40, &[]));
    job.order.rate = Some(6.0);
    desk.add_job(Arc::new(job));
    desk.set_workers(&["fra-1", "iad-1", "nrt-1"].map(|name| worker(name, "x")));

    let tasks = exchange(&mut desk, "fra-1", &[], now);

    assert_eq!(Vec::from_iter(tasks.iter().map(|task| task.interval_micros)), [Some(500_000); 4]);
}

#[test]
fn restarted_edges_begin_again_and_lost_ones_are_skipped() {
    let (mut desk, now) = (SeedScheduler::default(), start());
    desk.add_job(job("a", 2, &[]));
    desk.set_workers(&[worker("fra-1", "x"), worker("nrt-1", "x")]);
    let tasks = exchange(&mut desk, "fra-1", &[], now);
    let reported: Vec<_> = tasks.iter().map(|task| stored(task, 1)).collect();
    exchange(&mut desk, "fra-1", &reported, now);
    assert!(!desk.has_work(&edge("fra-1"), now));
    desk.set_workers(&[worker("fra-1", "y"), worker("nrt-1", "x")]);
    assert!(desk.has_work(&edge("fra-1"), now), "what it had is gone");
    let tasks = exchange(&mut desk, "fra-1", &[], now);
    let reported: Vec<_> = tasks.iter().map(|task| stored(task, 1)).collect();
    exchange(&mut desk, "fra-1", &reported, now);
    assert!(desk.finished_jobs().is_empty(), "nrt-1 may come back");
    desk.set_workers(&[worker("fra-1", "y"), Worker { is_lost: true, ..worker("nrt-1", "x") }]);
    let (_, view) = desk.finished_jobs().remove(0);
    assert_eq!((view.state, view.edges[1].left), (SeedState::Incomplete, 2));
}

#[test]
fn retries_with_growing_pauses_then_gives_up() {
    let (mut desk, mut now) = (SeedScheduler::default(), start());
    desk.add_job(job("a", 2, &[]));
    desk.set_workers(&[worker("fra-1", "x")]);
    let mut reported = Vec::new();
    for _ in 0..TRIES {
        let tasks = exchange(&mut desk, "fra-1", &reported, now);
        assert_ne!(tasks.is_empty(), reported.is_empty(), "it rests after a setback");
        now += MAX_BACKOFF;
        let tasks = if tasks.is_empty() { exchange(&mut desk, "fra-1", &[], now) } else { tasks };
        reported = tasks.iter().map(|task| failed(task, task.number == 0)).collect();
    }
    exchange(&mut desk, "fra-1", &reported, now);
    let (_, view) = desk.finished_jobs().remove(0);
    assert_eq!((view.state, view.edges[0].failed), (SeedState::Incomplete, 2));
    assert_eq!(view.failures[0].url, "/1", "the one that could not succeed was given up first");
}

#[test]
fn reports_edges_with_different_bytes() {
    let (mut desk, now) = (SeedScheduler::default(), start());
    desk.add_job(job("a", 2, &[]));
    desk.set_workers(&[worker("fra-1", "x"), worker("nrt-1", "x")]);
    for (name, sum) in [("fra-1", 1), ("nrt-1", 2)] {
        let tasks = exchange(&mut desk, name, &[], now);
        let reported = [stored(&tasks[0], 1), stored(&tasks[1], sum)];
        exchange(&mut desk, name, &reported, now);
    }
    let (_, view) = desk.finished_jobs().remove(0);
    assert_eq!((view.state, view.differing), (SeedState::Incomplete, vec!["/1".to_owned()]));
}

#[test]
fn drops_orders_whose_register_changed() {
    let mut desk = SeedScheduler::default();
    desk.add_job(job("a", 1, &[]));
    assert!(desk.has_job("a", 1) && !desk.has_job("a", 2));
    desk.retain_jobs(&BTreeMap::from([("a".to_owned(), 1)]));
    assert!(desk.view("a").is_some());
    desk.retain_jobs(&BTreeMap::from([("a".to_owned(), 2)]));
    assert!(desk.view("a").is_none());
}

proptest! {
    /// Whatever answers and reports are lost, and whatever fails temporarily, each URL counts once.
    #[test]
    fn lost_messages_do_not_lose_or_repeat_urls(
        urls in 1_usize..80,
        fate in proptest::collection::vec(any::<(bool, bool, bool)>(), 1..60),
    ) {
        let (mut desk, mut now) = (SeedScheduler::default(), start());
        desk.add_job(job("a", urls, &[]));
        desk.set_workers(&[worker("fra-1", "x")]);
        let (mut reported, mut has) = (Vec::new(), BTreeSet::new());
        let quiet = std::iter::repeat_n((false, false, false), urls + 10);
        for (answer_lost, report_lost, fails) in fate.into_iter().chain(quiet) {
            now += MAX_BACKOFF;
            let report = if report_lost { Vec::new() } else { std::mem::take(&mut reported) };
            // Enough attempts that no task is given up.
            let tasks =
                desk.exchange_tasks(&edge("fra-1"), &report, u32::MAX, now, Duration::from_secs(1));
            reported = if answer_lost {
                Vec::new()
            } else {
                has.extend(tasks.iter().filter(|_| !fails).map(|task| task.number));
                let result =
                    |task| if fails { failed(task, true) } else { stored(task, 1) };
                tasks.iter().map(result).collect()
            };
        }
        now += MAX_BACKOFF;
        prop_assert!(exchange(&mut desk, "fra-1", &reported, now).is_empty());
        let ended = desk.finished_jobs();
        prop_assert_eq!(ended.len(), 1);
        prop_assert_eq!(ended[0].1.edges[0].stored, urls as u64);
        prop_assert_eq!(has.len(), urls);
    }
}
