//! Open loops, warm-up, protocols, mixes, and other caches.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use meridian_load::compare::{compare, describe_comparison};
use meridian_load::mix::RequestMix;
use meridian_load::options::{CacheSettings, OriginStatsUrl, Pacing, Protocol};
use meridian_load::policies::Policy;
use meridian_load::predict::{Cause, CauseCount};
use meridian_load::report::document::describe_run;

use crate::run::server::Server;
use crate::run::setting::{filter_notes, finish, numbered, options, region, trace};

#[tokio::test]
async fn open_loops_keep_their_schedule() {
    let fra = Server::sized("fra-1", 10).await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(50, "10B"));
    options.requests = NonZeroU64::new(300);
    options.pacing = Pacing::Rate { per_second: 1_000.0, day: None };

    let report = finish(options).await;

    assert_eq!((report.total.requests, report.total.failed()), (300, 0));
    assert!(report.duration_seconds > 0.2, "{} s", report.duration_seconds);
    assert!(report.pace.contains("open loop, 1000 requests/s"), "{}", report.pace);
}

#[tokio::test]
async fn a_duration_ends_the_run_and_waits_for_slow_responses() {
    // Longer than a stopped run waits.
    let fra = Server::slow("fra-1", Duration::from_millis(1_500)).await;
    let folder = tempfile::tempdir().unwrap();
    let workload = trace(&folder, "t,key\n0,1\n0,2\n86400,3\n");
    let mut options = options(vec![region("fra", &[&fra])], workload);
    options.pacing = Pacing::Trace { speed: 1.0 };
    options.duration = Some(Duration::from_millis(200));

    let report = finish(options).await;

    assert_eq!((report.total.requests, report.total.served, report.stopped), (2, 2, false));
}

#[tokio::test]
async fn latency_counts_from_when_a_request_was_due() {
    // Nine simultaneous requests on one connection, 20 ms each: the last one waits for all others.
    let fra = Server::slow("fra-1", Duration::from_millis(20)).await;
    let folder = tempfile::tempdir().unwrap();
    let workload = trace(&folder, &format!("t,key\n{}", "5,1\n".repeat(9)));
    let mut options = options(vec![region("fra", &[&fra])], workload);
    options.connections = NonZeroU32::MIN;
    let closed = finish(options.clone()).await;
    options.pacing = Pacing::Trace { speed: 1.0 };

    let report = finish(options).await;

    let longest = report.total.latency_seconds.unwrap().max;
    assert!(longest >= 0.18, "{longest}");
    assert!(report.tool.queued >= 8, "{:?}", report.tool);
    assert!(
        report.notes.iter().any(|note| note.contains("every connection was busy")),
        "{report:?}"
    );
    // Negative control: a closed loop does not see the delay.
    let shortest = closed.latency.iter().map(|one| one.curve[0].1).fold(f64::MAX, f64::min);
    assert!(shortest < closed.duration_seconds / 4.0 && closed.tool.queued == 0, "{closed:?}");
}

#[tokio::test]
async fn warm_up_is_not_measured() {
    let fra = Server::start("fra-1").await;
    let origin = Server::origin(&[&fra]).await;
    let folder = tempfile::tempdir().unwrap();
    let rows: String = (0..100).map(|at| format!("{},{}\n", at % 20, at % 20 + 1)).collect();
    let mut options =
        options(vec![region("fra", &[&fra])], trace(&folder, &format!("key,size\n{rows}")));
    options.origins = vec![OriginStatsUrl::for_origin(origin.url())];
    options.warm_up = 20;
    options.caches =
        Some(CacheSettings { policy: Policy::Lru, memory: None, overhead: 0, disk: None });

    let report = finish(options).await;

    assert_eq!((report.total.requests, report.total.distinct), (80, 20));
    assert_eq!((report.total.hit_ratio, report.total.byte_hit_ratio), (Some(1.0), Some(1.0)));
    assert_eq!(report.predicted.unwrap().ratios.hit_ratio, 1.0);
    assert_eq!((fra.asked(), report.warm_up), (100, 20));
}

#[tokio::test]
async fn http2_shares_connections() {
    let fra = Server::http2("fra-1").await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(50, "10B"));
    options.requests = NonZeroU64::new(500);
    options.regions[0].edges[0].admin = None;
    options.connections = NonZeroU32::new(2).unwrap();
    options.protocol = Protocol::Http2 { streams: NonZeroU32::new(5).unwrap() };

    let report = finish(options).await;

    assert_eq!((report.total.served, report.total.failed()), (500, 0), "{:?}", report.total.errors);
    assert_eq!(fra.connections(), 3, "one looks whether it is there, two ask");
}

#[tokio::test]
async fn http2_servers_may_ask_clients_to_leave() {
    let fra = Server::http2_until("fra-1", 40).await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(50, "10B"));
    options.requests = NonZeroU64::new(1_000);
    options.regions[0].edges[0].admin = None;
    options.protocol = Protocol::Http2 { streams: NonZeroU32::new(10).unwrap() };

    let report = finish(options).await;

    assert_eq!(
        (report.total.served, report.total.failed()),
        (1_000, 0),
        "{:?}",
        report.total.errors
    );
    assert!(fra.connections() > 10, "{}", fra.connections());
}

#[tokio::test]
async fn other_caches_are_measured_by_their_origin() {
    let cache = Server::start("varnish").await;
    let origin = Server::origin(&[&cache]).await;
    let folder = tempfile::tempdir().unwrap();
    let rows: String = (0..100).map(|at| format!("{},{}\n", at % 25, at % 25 + 1)).collect();
    let mut options =
        options(vec![region("target", &[&cache])], trace(&folder, &format!("key,size\n{rows}")));
    options.regions[0].edges[0].name = "target-1".parse().unwrap();
    options.regions[0].edges[0].admin = None;
    options.is_third_party = true;
    options.caches =
        Some(CacheSettings { policy: Policy::Lru, memory: None, overhead: 0, disk: None });
    options.origins = vec![OriginStatsUrl::for_origin(origin.url())];

    let report = finish(options).await;

    assert_eq!((report.total.hit_ratio, report.total.origin_requests), (Some(0.75), Some(25)));
    assert_eq!(report.regions[0].figures.hit_ratio, Some(0.75));
    assert_eq!(report.predicted.unwrap().ratios.hit_ratio, 0.75);
    assert_eq!(report.causes, [CauseCount { cause: Cause::First, requests: 25 }]);
    assert!(filter_notes(&report.notes).is_empty(), "{:?}", report.notes);
}

#[tokio::test]
async fn missing_objects_count_as_served() {
    let fra = Server::start("fra-1").await;
    let mut options = options(vec![region("fra", &[&fra])], numbered(50, "10B"));
    let count = NonZeroU64::new(50).unwrap();
    options.workload = meridian_load::options::Workload::Zipf {
        objects: meridian_load::options::Objects::Numbered { count, sizes: None },
        alpha: "0.9".parse().unwrap(),
    };
    options.requests = NonZeroU64::new(1_000);
    options.mix = RequestMix { missing: 0.3, ..RequestMix::default() };

    let report = finish(options).await;

    assert_eq!(
        (report.total.served, report.total.failed()),
        (1_000, 0),
        "{:?}",
        report.total.errors
    );
}

#[tokio::test]
async fn reports_can_be_shown_and_compared() {
    let fra = Server::start("fra-1").await;
    let folder = tempfile::tempdir().unwrap();
    let workload = trace(&folder, "key,size\n1,2\n1,2\n2,3\n");
    let mut options = options(vec![region("fra", &[&fra])], workload);
    options.connections = NonZeroU32::MIN;
    options.caches =
        Some(CacheSettings { policy: Policy::Lru, memory: Some(100), overhead: 0, disk: None });
    let before = finish(options.clone()).await;
    options.seed = 2;
    let after = finish(options).await;

    let page = describe_run(&before).render_html();
    assert!(page.contains(">measured</text>") && page.contains("<polyline"), "{page}");
    for outside in ["<script", "<link", "src=", "@import", "url("] {
        assert!(!page.contains(outside), "{outside} in {page}");
    }
    let comparison = compare(&before, &after);
    assert_eq!(comparison.notes, ["the seeds differ"]);
    let row = comparison.rows.iter().find(|row| row.figure == "hit ratio, measured").unwrap();
    assert_eq!((row.before, row.after), (Some(1.0 - 2.0 / 3.0), Some(1.0)));
    let text = describe_comparison(&before, &after).render_text(false);
    assert!(text.lines().next().unwrap().contains("33 % to 100 %"), "{text}");
    assert!(text.contains("33.33 %  100.00 %  +66.67 points"), "{text}");

    let [mut short, mut long] = [before.clone(), before];
    (short.duration_seconds, long.duration_seconds) = (10.0, 10.0);
    (short.ttl_seconds, long.ttl_seconds) = (Some([3, 3]), Some([299, 300]));
    let comparison = compare(&short, &long);
    assert_eq!(comparison.settings, ["TTL: 3s before, 5m after"]);
    let row = comparison.rows.iter().find(|row| row.figure == "hit ratio, predicted").unwrap();
    assert!(row.before.is_none() && row.after.is_some(), "{row:?}");
}
