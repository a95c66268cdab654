//! Site changes in batches: their work, the purges among them, and readiness.

use std::sync::atomic::AtomicU64;
use std::time::{Instant, SystemTime};

use meridian_edge_base::sys::clock::Clock;
use meridian_edge_http::clock::TimeSource;
use meridian_edge_semantics::time::Now;
use serde_json::Value;

use super::*;

#[derive(Debug)]
struct TestClock {
    start: Now,
    seconds: AtomicU64,
}

impl TimeSource for TestClock {
    fn wall(&self) -> SystemTime {
        self.start.wall + Duration::from_millis(self.millis())
    }

    fn mono(&self) -> Instant {
        self.start.mono + Duration::from_millis(self.millis())
    }

    fn millis(&self) -> u64 {
        self.seconds.load(Ordering::Relaxed) * 1_000
    }
}

/// A new edge without a disk, with a default site.
fn start_new() -> (ChangeStream, Arc<TestClock>) {
    let text = format!("{HEAD}[[site]]\nname = 'rest'\ndefault = true\norigins = ['o']\n");
    let config: EdgeConfig = toml::from_str(&text).unwrap();
    let clock = Arc::new(TestClock { start: SystemClock.now(), seconds: AtomicU64::new(0) });
    let lag = Arc::new(ControlLag::new(clock.mono()));
    let book = SiteRegistry::open(&config, 1, &lag);
    let edge = build_edge(&config, &book, 1, Arc::clone(&clock) as _, lag).unwrap();
    (ChangeStream::new(edge, book, Duration::from_secs(1)), clock)
}

/// The same once it has the site `a` with the host `a`, at position 1.
fn start_with_site() -> ChangeStream {
    let (stream, _) = start_new();
    stream.hear([put(0, "a", "a"), Frame::Bookmark { cursor: cursor(1) }]);
    stream
}

fn set(n: usize, name: &str, value: Option<Value>) -> Frame {
    Frame::Config { cursor: cursor(n), key: format!("site/{name}"), value }
}

fn put(n: usize, name: &str, host: &str) -> Frame {
    set(n, name, Some(json!({"hosts": [host], "origins": ["o"]})))
}

fn purge(n: usize, selector: &Value) -> Frame {
    let operation = json!({"id": format!("p{n}"), "selectors": [selector], "at_ms": 0});
    Frame::Op { cursor: cursor(n), operation: serde_json::from_value(operation).unwrap() }
}

impl ChangeStream {
    fn count_swaps(&self) -> u64 {
        self.next_declaration().version
    }

    fn find_owner(&self, host: &str) -> Option<String> {
        self.edge.sites.load().by_host(host).map(|site| site.name.clone())
    }

    fn find_purge(&self, selector: Selector<'_>) -> u64 {
        self.edge.epochs.newest_for_selector(selector, PurgeReach::Every).hard
    }
}

#[test]
fn many_changes_cost_one_swap_and_build_only_their_sites() {
    let stream = start_with_site();
    let (swaps, before) = (stream.count_swaps(), stream.edge.sites.load_full());
    stream.hear((1..=100).flat_map(|n| {
        let name = format!("s{n}");
        [put(2 * n, &name, &name), purge(2 * n + 1, &json!({"host": name}))]
    }));
    assert_eq!((stream.count_swaps(), stream.cursor()), (swaps + 1, Some(cursor(201))));
    let after = stream.edge.sites.load_full();
    assert_eq!(after.all().len(), 102);
    assert!(Arc::ptr_eq(before.by_name("a").unwrap(), after.by_name("a").unwrap()));
    assert!(stream.find_purge(Selector::Site("s100")) > 0);
    assert_eq!(stream.find_purge(Selector::Site("rest")), 0, "it had these hosts before");
}

#[test]
fn each_change_of_a_batch_is_validated_in_its_turn() {
    let stream = start_with_site();
    stream.hear([
        put(2, "too-early", "a"),
        put(3, "a", "moved"),
        put(4, "b", "a"),
        put(5, "too-late", "a"),
        set(6, "no-origin", Some(json!({"hosts": ["c"], "origins": ["unknown"]}))),
        set(7, "second-default", Some(json!({"default": true, "origins": ["o"]}))),
    ]);
    let owners = ["a", "moved", "c"].map(|host| stream.find_owner(host));
    assert_eq!(owners, [Some("b".to_owned()), Some("a".to_owned()), None]);
    assert_eq!(stream.edge.counters.site_rejections.load(Ordering::Relaxed), 4);
}

#[test]
fn a_site_that_is_removed_and_added_again_is_purged() {
    let folder = tempfile::tempdir().unwrap();
    let with_disk = start(folder.path(), "");
    with_disk.hear([put(0, "a", "a"), Frame::Bookmark { cursor: cursor(1) }]);
    for stream in [start_with_site(), with_disk] {
        assert_eq!(stream.find_purge(Selector::Site("a")), 0);
        stream.hear([set(2, "a", None), put(3, "a", "a")]);
        assert!(stream.find_purge(Selector::Site("a")) > 0);
    }
}

#[tokio::test]
async fn a_purge_overtakes_changes_but_is_acknowledged_after_them() {
    let (stream, _) = start_new();
    let mut batch = Batch::default();
    let first = vec![put(0, "a", "a"), Frame::Bookmark { cursor: cursor(1) }];
    stream.receive(&mut batch, first, 0).await.unwrap();
    let url = |site| Selector::Url(Resource { site, host: "", target: "/x" });
    let frames =
        vec![put(2, "a", "moved"), put(3, "b", "a"), purge(4, &json!({"url": "http://a/x"}))];
    stream.receive(&mut batch, frames, 0).await.unwrap();
    assert!(stream.find_purge(url("a")) > 0, "the site that serves the host now");
    assert_eq!((stream.find_purge(url("b")), stream.cursor()), (0, Some(cursor(1))));
    let early = stream.edge.epochs.current();
    stream.apply_batch(&mut batch).await.unwrap();
    assert!(stream.find_purge(url("b")) > early, "also what was fetched meanwhile");
    assert_eq!((stream.edge.purger.applied_count(), stream.cursor()), (1, Some(cursor(4))));
}

#[test]
fn a_tag_of_one_site_is_never_purged_in_others() {
    let limited =
        |site: &str| json!({"id": "p", "selectors": [{"tag": "t"}], "site": site, "at_ms": 0});
    let op = |site| Frame::Op {
        cursor: cursor(3),
        operation: serde_json::from_value(limited(site)).unwrap(),
    };
    let item = Frame::SnapItem(serde_json::from_value(limited("a")).unwrap());
    let begin = Frame::SnapBegin { cursor: cursor(3), purge_all: false, restored: false };
    for (case, site, frames) in [
        ("behind a change", "a", vec![put(2, "b", "b"), op("a")]),
        ("behind its own site", "b", vec![put(2, "b", "b"), op("b")]),
        ("unknown site", "c", vec![op("c")]),
        ("snapshot", "a", vec![begin, item]),
    ] {
        let stream = start_with_site();
        stream.hear(frames);
        assert!(stream.find_purge(Selector::SiteTag { site, tag: "t" }) > 0, "{case}");
        assert_eq!(stream.find_purge(Selector::Tag("t")), 0, "{case}");
    }
}

fn put_hosts(n: usize, hosts: &[&str], origin: &str) -> Frame {
    set(n, "a", Some(json!({"hosts": hosts, "origins": [origin], "preserve_host": true})))
}

#[test]
fn a_purge_that_precedes_its_host_covers_the_other_hosts() {
    for (selector, want) in [
        (json!({"host": "new"}), true),
        (json!({"prefix": "new/x"}), true),
        (json!({"url": "new/x"}), false),
        (json!({"host": "unknown"}), false),
    ] {
        for restarts in [false, true] {
            let folder = tempfile::tempdir().unwrap();
            let mut stream = start(folder.path(), "");
            stream.hear([put_hosts(0, &["a"], "o"), Frame::Bookmark { cursor: cursor(1) }]);
            stream.hear([purge(2, &json!({"url": "new/first"})), purge(3, &selector)]);
            if restarts {
                drop(stream);
                stream = start(folder.path(), "");
            }
            stream.hear([put_hosts(4, &["a", "new"], "o")]);
            assert_eq!(stream.find_purge(Selector::Site("a")) > 0, want, "{selector} {restarts}");
        }
    }
}

#[test]
fn a_new_wildcard_is_purged_for_the_hosts_that_it_takes() {
    let stream = start_with_site();
    stream.hear([put(2, "b", "b.one.test"), purge(3, &json!({"host": "b.one.test"}))]);
    stream.hear([purge(4, &json!({"host": "c.two.test"}))]);
    stream.hear([put_hosts(5, &["a"], "o")]);
    let before = stream.find_purge(Selector::Site("a"));
    stream.hear([put_hosts(6, &["a", "*.one.test"], "o")]);
    stream.hear([set(7, "b", None)]);
    assert_eq!(stream.find_purge(Selector::Site("a")), before, "that purge was for b");
    stream.hear([put_hosts(8, &["a", "*.one.test", "*.two.test"], "o")]);
    assert!(stream.find_purge(Selector::Site("a")) > before);
}

#[test]
fn only_a_newer_reset_purges_a_site() {
    let reset = |time: u64| Frame::Config {
        cursor: cursor(1),
        key: "site_reset/a".to_owned(),
        value: Some(json!({"at": time})),
    };
    let folder = tempfile::tempdir().unwrap();
    let stream = start(folder.path(), "");
    stream.hear([put(0, "a", "a"), reset(5), Frame::Bookmark { cursor: cursor(1) }]);
    drop(stream);
    let stream = start(folder.path(), "");
    for (time, want) in [(5, false), (4, false), (6, true)] {
        stream.hear([reset(time)]);
        assert_eq!(stream.find_purge(Selector::Site("a")) > 0, want, "{time}");
    }
}

#[test]
fn a_site_gets_the_purges_of_a_host_in_its_rejected_version() {
    let stream = start_with_site();
    stream.hear([put(2, "b", "b"), put_hosts(3, &["a", "b", "new"], "unknown")]);
    for (n, host, want) in [(4, "b", false), (5, "other", false), (6, "new", true)] {
        stream.hear([purge(n, &json!({"host": host}))]);
        assert_eq!(stream.find_purge(Selector::Site("a")) > 0, want, "{host}");
    }
}

#[test]
fn a_site_gets_the_purges_of_a_host_whose_move_is_rejected() {
    let stream = start_with_site();
    let b = json!({"hosts": ["b", "a"], "origins": ["o"]});
    stream.hear([put(2, "b", "b"), put_hosts(3, &["other"], "unknown"), set(4, "b", Some(b))]);
    assert_eq!(stream.find_owner("a").as_deref(), Some("a"));
    assert_eq!(stream.find_purge(Selector::Site("b")), 0);
    stream.hear([purge(5, &json!({"host": "a"}))]);
    for site in ["a", "b"] {
        assert!(stream.find_purge(Selector::Site(site)) > 0, "{site}");
    }
}

#[test]
fn a_full_table_of_purged_hosts_loses_no_purge() {
    let stream = start_with_site();
    stream.hear((2..10_003).map(|n| purge(n, &json!({"host": format!("h{n}")}))));
    for (n, hosts, want) in [(10_003, json!(["a"]), false), (10_004, json!(["a", "h10002"]), true)]
    {
        let site = json!({"hosts": hosts, "origins": ["o"], "stale_max": "2d"});
        stream.hear([set(n, "a", Some(site))]);
        assert_eq!(stream.find_purge(Selector::Site("a")) > 0, want, "{hosts}");
    }
}

#[test]
fn a_later_change_does_not_redirect_a_purge() {
    let stream = start_with_site();
    let frames = [put(2, "b", "b"), purge(3, &json!({"host": "A:80"})), put(4, "a", "moved")];
    stream.hear(frames);
    assert!(stream.find_purge(Selector::Site("a")) > 0);
    assert_eq!(stream.find_purge(Selector::Site("rest")), 0);
    assert_eq!((stream.find_owner("a"), stream.cursor()), (None, Some(cursor(4))));
}

#[tokio::test]
async fn is_ready_only_with_its_sites_or_without_a_control_plane() {
    let (stream, clock) = start_new();
    let is_ready_at = |seconds| {
        clock.seconds.store(seconds, Ordering::Relaxed);
        stream.edge.is_attached()
    };
    let mut batch = Batch::default();
    stream.receive(&mut batch, vec![put(0, "a", "a")], 0).await.unwrap();
    assert!(!is_ready_at(60), "sites are arriving");
    drop(batch); // the stream fails
    assert!(!is_ready_at(62) && is_ready_at(64), "control.ready_after begins again");
    let mut batch = Batch::default();
    stream.receive(&mut batch, vec![put(0, "a", "a")], 0).await.unwrap();
    assert!(is_ready_at(65), "it stays ready when the control plane returns");

    let (stream, clock) = start_new();
    let mut batch = Batch::default();
    stream.receive(&mut batch, vec![put(0, "a", "a")], 0).await.unwrap();
    clock.seconds.store(3_600, Ordering::Relaxed);
    assert!(stream.edge.is_attached(), "the sites never end");
}
