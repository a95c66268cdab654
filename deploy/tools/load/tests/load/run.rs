//! The load generator against scripted servers, over sockets.

#![expect(clippy::unwrap_used, reason = "a failing helper of a test fails the test")]

use std::num::NonZeroU64;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_load::catalogue::list_origin;
use meridian_load::options::{CacheSettings, OriginStatsUrl, Pacing, Workload};
use meridian_load::policies::Policy;
use meridian_load::progress::{NoProgress, Progress};
use meridian_load::report::CountedBy;
use meridian_load::run::run;
use tokio_util::sync::CancellationToken;

use crate::run::server::Server;
use crate::run::setting::{filter_notes, finish, numbered, options, region, render, trace};

mod pacing;
mod server;
mod setting;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn measured_values_equal_those_of_the_servers() {
    let (fra, iad) = (Server::start("fra-1").await, Server::start("iad-1").await);
    let origin = Server::origin(&[&fra, &iad]).await;
    let folder = tempfile::tempdir().unwrap();
    // 300 requests for 30 objects of 1 to 30 bytes, two thirds of them in fra.
    let rows: String = (0..300)
        .map(|at| {
            format!("{},{},{}\n", if at % 3 == 0 { "iad" } else { "fra" }, at % 30, at % 30 + 1)
        })
        .collect();
    let workload = trace(&folder, &format!("region,key,size\n{rows}"));
    let mut options = options(vec![region("fra", &[&fra]), region("iad", &[&iad])], workload);
    options.origins = vec![OriginStatsUrl::for_origin(origin.url())];

    let report = finish(options).await;

    // fra gets the 20 objects whose number is not a multiple of 3, iad the other 10.
    let [in_fra, in_iad] = report.regions.as_slice() else { panic!("{report:?}") };
    assert_eq!((in_fra.figures.requests, in_iad.figures.requests), (200, 100));
    assert_eq!((in_fra.figures.distinct, in_iad.figures.distinct), (20, 10));
    assert_eq!(
        (in_fra.figures.origin_requests, in_iad.figures.origin_requests),
        (Some(20), Some(10))
    );
    assert_eq!((in_fra.figures.hit_ratio, in_iad.figures.hit_ratio), (Some(0.9), Some(0.9)));
    assert_eq!(report.counted_by, CountedBy::Origin);
    assert_eq!((report.total.requests, report.total.served, report.total.failed()), (300, 300, 0));
    assert_eq!(report.total.bytes, 10 * (1..=30).sum::<u64>());
    assert_eq!(report.total.origin_bytes, Some((1..=30).sum()));
    assert_eq!(report.total.hit_ratio, Some(0.9));
    assert_eq!(report.total.byte_hit_ratio, Some(0.9));
    assert_eq!(report.total.claimed_hit_ratio, Some(0.9));
    assert!(filter_notes(&report.notes).is_empty() && !report.stopped, "{report:?}");
    assert_eq!((fra.asked(), iad.asked()), (200, 100));
    let text = render(&report);
    assert!(
        Vec::from_iter(text.split_whitespace())
            .join(" ")
            .contains("fra 200 0 90.00 % 90.00 % 90.00 %"),
        "{text}"
    );
}

#[tokio::test]
async fn a_path_uses_one_edge_of_a_region() {
    let (one, two) = (Server::sized("fra-1", 100).await, Server::sized("fra-2", 100).await);
    let mut options = options(vec![region("fra", &[&one, &two])], numbered(200, "100B"));
    options.requests = NonZeroU64::new(2_000);

    let report = finish(options).await;

    let [fra] = report.regions.as_slice() else { panic!("{report:?}") };
    let distinct: Vec<u64> = fra.edges.iter().map(|edge| edge.figures.distinct).collect();
    assert_eq!(distinct.iter().sum::<u64>(), one.stored().union(&two.stored()).count() as u64);
    assert!(one.stored().is_disjoint(&two.stored()) && distinct.iter().all(|count| *count > 40));
    assert_eq!(fra.figures.bytes, 2_000 * 100);
    let text = render(&report);
    assert!(text.contains("\n    fra-2 "), "{text}");
}

#[tokio::test]
async fn uses_the_edges_counters_without_an_origin() {
    let fra = Server::sized("fra-1", 10).await;
    let mut with_metrics = options(vec![region("fra", &[&fra])], numbered(50, "10B"));
    with_metrics.requests = NonZeroU64::new(500);
    let mut blind = with_metrics.clone();
    blind.regions[0].edges[0].admin = None;

    let report = finish(with_metrics).await;
    assert_eq!(report.counted_by, CountedBy::Edges);
    assert_eq!(report.total.origin_requests, Some(report.total.distinct));
    assert_eq!(report.total.origin_bytes, Some(report.total.distinct * 10));

    let report = finish(blind).await;
    assert_eq!(report.counted_by, CountedBy::Nobody);
    assert_eq!((report.total.hit_ratio, report.total.origin_requests), (None, None));
    assert_eq!(report.total.claimed_hit_ratio, Some(1.0), "everything is stored by now");
}

#[tokio::test]
async fn counts_errors_by_kind() {
    let fra = Server::start("fra-1").await;
    let folder = tempfile::tempdir().unwrap();
    let rows = "key,size\n1,2\n/status/404,\n/status/502,\n/status/502,\n2,99\n/cut,\n1,2\n";
    let mut options = options(vec![region("fra", &[&fra])], trace(&folder, rows));

    let report = finish(options.clone()).await;

    let errors: Vec<(&str, u64)> =
        report.total.errors.iter().map(|(kind, count)| (kind.as_str(), *count)).collect();
    let want = [("broken", 1), ("status-404", 1), ("status-502", 2), ("wrong-size", 1)];
    assert_eq!(errors, want);
    assert_eq!((report.total.requests, report.total.served, report.total.bytes), (7, 2, 4));
    let text = render(&report);
    assert!(text.starts_with("5 of "), "failures are the answer: {text}");
    for errors in ["1 broken", "1 status-404", "2 status-502", "1 wrong-size"] {
        assert!(text.contains(errors), "{text}");
    }

    // Separately, because a timeout that must fire could also hit the requests above.
    options.workload = trace(&folder, "key,size\n/silent,\n");
    options.timeout = Duration::from_millis(100);
    let total = run(options, &NoProgress, CancellationToken::new()).await.unwrap().total;
    assert_eq!((total.requests, total.failed(), total.errors.get("timeout")), (1, 1, Some(&1)));
    assert!(total.latency_seconds.is_none(), "failed requests have no latency");
}

#[tokio::test]
async fn errors_are_not_hits() {
    let fra = Server::start("fra-1").await;
    let origin = Server::origin(&[&fra]).await;
    let folder = tempfile::tempdir().unwrap();
    let rows = format!("key\n1\n1\n2\n2\n{}", "/status/502\n".repeat(6));
    let mut options = options(vec![region("fra", &[&fra])], trace(&folder, &rows));
    options.origins = vec![OriginStatsUrl::for_origin(origin.url())];

    let report = finish(options).await;

    let total = &report.total;
    assert_eq!((total.answered, total.refused, total.relayed), (10, 6, 0));
    assert_eq!((total.hit_ratio, total.claimed_hit_ratio), (Some(0.5), Some(0.5)), "not 80 %");
    assert!(report.notes.iter().any(|note| note.starts_with("6 of 10 requests failed")));
    assert!(render(&report).contains("status-502, such as /status/502"));
}

/// Resets a server after 150 requests.
struct RestartAt150<'a>(&'a Server, AtomicBool);

impl Progress for RestartAt150<'_> {
    fn advance(&self, done: u64, _failed: u64, _total: u64) {
        if done >= 150 && !self.1.swap(true, Ordering::Relaxed) {
            self.0.forget();
        }
    }
}

#[tokio::test]
async fn reset_counters_give_no_measured_ratio() {
    let fra = Server::start("fra-1").await;
    let origin = Server::origin(&[&fra]).await;
    let folder = tempfile::tempdir().unwrap();
    // A hundred objects within the first second, then a single one.
    let rows: String =
        (0..250).map(|at| format!("{},{}\n", at as f64 / 100.0, at.min(100))).collect();
    let mut options =
        options(vec![region("fra", &[&fra])], trace(&folder, &format!("t,key\n{rows}")));
    options.origins = vec![OriginStatsUrl::for_origin(origin.url())];
    options.pacing = Pacing::Trace { speed: 1.0 };
    let restart = RestartAt150(&fra, AtomicBool::new(false));

    let report = run(options, &restart, CancellationToken::new()).await.unwrap();

    assert_eq!(report.total.hit_ratio, None, "{report:?}");
    assert!(
        report.notes.iter().any(|note| note.contains("counters were reset")),
        "{:?}",
        report.notes
    );
}

#[tokio::test]
async fn unknown_sizes_come_from_answers() {
    let fra = Server::start("fra-1").await; // /o/5 has 6 bytes, /o/7 has 8
    let folder = tempfile::tempdir().unwrap();
    let rows = format!("key\n{}", "5\n7\n".repeat(10));
    let mut options = options(vec![region("fra", &[&fra])], trace(&folder, &rows));
    options.caches =
        Some(CacheSettings { policy: Policy::Lru, memory: Some(10), overhead: 0, disk: None });
    let predicted = finish(options).await.predicted.unwrap();
    assert_eq!(
        (predicted.memory, predicted.ratios.hit_ratio),
        (Some(10), 0.0),
        "one at a time fits"
    );
}

#[tokio::test]
async fn closed_idle_connections_cause_no_errors() {
    let fra = Server::closing("fra-1", 10).await; // closes after 10 answers without announcing it
    let mut options = options(vec![region("fra", &[&fra])], numbered(5, "10B"));
    options.requests = NonZeroU64::new(400);

    let report = finish(options).await;
    assert_eq!((report.total.served, report.total.failed()), (400, 0), "{:?}", report.total.errors);
}

/// Stops the run after a hundred requests.
struct StopAt100(CancellationToken);

impl Progress for StopAt100 {
    fn advance(&self, done: u64, _failed: u64, _total: u64) {
        if done >= 100 {
            self.0.cancel();
        }
    }
}

#[tokio::test]
async fn a_stopped_run_returns_a_report() {
    let fra = Server::sized("fra-1", 10).await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(5, "10B"));
    options.requests = NonZeroU64::new(u64::MAX);
    let stop = CancellationToken::new();

    let report = run(options, &StopAt100(stop.clone()), stop).await.unwrap();

    assert!(report.stopped && report.total.requests >= 100);
    assert_eq!(report.total.failed(), 0, "{:?}", report.total.errors);
    assert_eq!(report.total.requests, fra.asked());
}

/// Stops the server after a hundred requests, and the run after ten failures.
struct EndAt100(Mutex<Option<Server>>, CancellationToken);

impl Progress for EndAt100 {
    fn advance(&self, done: u64, failed: u64, _total: u64) {
        if done >= 100 {
            drop(self.0.lock().unwrap().take());
        }
        if failed >= 10 {
            self.1.cancel();
        }
    }
}

#[tokio::test]
async fn a_dead_edge_does_not_use_up_the_workload() {
    let fra = Server::sized("fra-1", 10).await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(5, "10B"));
    options.requests = NonZeroU64::new(u64::MAX);
    options.regions[0].edges[0].admin = None; // it cannot be asked at the end
    let stop = CancellationToken::new();
    let end = EndAt100(Mutex::new(Some(fra)), stop.clone());

    let report = run(options, &end, stop).await.unwrap();

    let refused = report.total.errors.get("connect").copied().unwrap_or_default();
    // Four connections, each refused at most once in 50 ms.
    let most = 4.0 * (report.duration_seconds / 0.05 + 1.0);
    assert!(refused >= 6 && refused as f64 <= most, "{refused} in {} s", report.duration_seconds);
}

#[tokio::test]
async fn impossible_runs_fail_at_once() {
    let fra = Server::start("fra-1").await;
    let gone = Server::start("iad-1").await;
    let nobody = region("iad", &[&gone]);
    drop(gone);
    let both = options(vec![region("fra", &[&fra]), nobody], numbered(5, "10B"));
    let mut no_origin = options(vec![region("fra", &[&fra])], numbered(5, "10B"));
    no_origin.origins = vec![OriginStatsUrl::for_origin(both.regions[1].edges[0].url.clone())];
    let mut twice = both.clone();
    twice.regions[1] = twice.regions[0].clone();
    let none = options(Vec::new(), numbered(5, "10B"));
    let no_file = options(vec![region("fra", &[&fra])], Workload::Trace { file: "/none".into() });

    let rows = [
        (both, "edge iad-1 at http://127.0.0.1:"),
        (no_origin, "cannot read the origin's request counts from http://127.0.0.1:"),
        (twice, "two edges are named fra-1"),
        (none, "there is no region to send requests to"),
        (no_file, "cannot read /none"),
    ];
    for (options, want) in rows {
        let error =
            run(options, &NoProgress, CancellationToken::new()).await.unwrap_err().to_string();
        assert!(error.starts_with(want), "{error}");
    }
    assert_eq!(fra.asked(), 0);
}

#[tokio::test]
async fn reads_all_pages_of_an_origins_list() {
    let origin = Server::start("origin-1").await;
    let listed = list_origin(&origin.url()).await.unwrap();
    let found: Vec<_> = listed.iter().map(|one| (one.path.as_str(), one.size)).collect();
    assert_eq!(found, [("/", Some(5)), ("/a", Some(6)), ("/b?c", None)]);
}
