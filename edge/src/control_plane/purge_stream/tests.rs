//! Streams of an edge with a disk, before and after restarts.

mod batches;

use std::path::Path;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::frame::Hello;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_cache::purge::control_lag::ControlLag;
use meridian_edge_cache::purge::disk_validity::DiskUsability;
use meridian_edge_cache::purge::selector::{PurgeReach, Resource, Selector};
use meridian_edge_http::clock::SystemClock;
use serde_json::json;

use super::*;
use crate::control_plane::resume::resume;
use crate::run::build_edge;

const HEAD: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n\
                    [peers]\no = 'o:1'\nc = 'c:1'\n[[origin]]\nname = 'o'\n\
                    [control]\nreplicas = ['c']\ntoken_file = 't'\n";

/// The stream of a new process with the disk at `folder`, and one site in its file.
fn start(folder: &Path, site: &str) -> ChangeStream {
    let sites =
        format!("[[site]]\nname = 'filed'\nhosts = ['filed.example']\norigins = ['o']\n{site}\n");
    let disk = format!("folder = {folder:?}\ncapacity = '1GiB'\npurge_sync_timeout = '1m'\n");
    let text = format!("{HEAD}{sites}[disk]\n{disk}");
    let config: EdgeConfig = toml::from_str(&text).unwrap();
    let clock: SharedClock = Arc::new(SystemClock);
    let lag = Arc::new(ControlLag::new(clock.mono()));
    let book = SiteRegistry::open(&config, 1, &lag);
    let edge = build_edge(&config, &book, 1, clock, lag).unwrap();
    resume(&edge, &book);
    ChangeStream::new(edge, book, Duration::from_secs(1))
}

fn cursor(n: usize) -> Cursor {
    format!("c{n}").parse().unwrap()
}

impl ChangeStream {
    fn hear(&self, frames: impl IntoIterator<Item = Frame>) {
        let hello = Hello {
            server: "c".parse().unwrap(),
            mode: Mode::Cp,
            incarnation: 1,
            low_water: Position::from_seq(0),
            heartbeat_ms: 1_000,
        };
        let frames = [Frame::Hello(hello)].into_iter().chain(frames).collect();
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let mut batch = Batch::default();
            assert_eq!(self.receive(&mut batch, frames, 0).await.unwrap(), None);
            assert_eq!(self.apply_batch(&mut batch).await.unwrap(), None);
        });
    }

    /// The answer to a ping, from a replica at this position.
    fn pong(&self, n: usize) {
        let pong = Pong {
            probe_origin: None,
            withdrawn: false,
            cursor: cursor(n),
            lease: None,
            stale_ms: 0,
            seeds: false,
            counted: false,
            leader: None,
            peers: None,
        };
        self.handle_pong(pong, self.edge.clock.mono(), RouteDeclaration::default());
    }

    fn old(&self) -> DiskUsability {
        self.edge.disk_validity.usability(self.edge.clock.mono())
    }

    fn dropped_all(&self) -> u64 {
        self.edge.purger.counters.dropped_all.load(Ordering::Relaxed)
    }
}

/// The first life: a site of the control plane, and a purge.
fn begun(folder: &Path) {
    let stream = start(folder, "");
    let value = Some(json!({"hosts": ["shop.example"], "origins": ["o"]}));
    let purge = json!({"id": "x", "selectors": [{"url": "http://shop.example/a"}], "at_ms": 0});
    stream.hear([
        Frame::Config { cursor: cursor(0), key: "site/shop".to_owned(), value },
        Frame::Bookmark { cursor: cursor(1) },
        Frame::Op { cursor: cursor(2), operation: serde_json::from_value(purge).unwrap() },
    ]);
    assert_eq!(stream.dropped_all(), 0, "there was nothing");
}

#[test]
fn goes_on_after_a_restart_with_all_that_was_told() {
    let folder = tempfile::tempdir().unwrap();
    begun(folder.path());
    let stream = start(folder.path(), "");
    let edge = &stream.edge;
    assert_eq!(
        (stream.cursor(), edge.cursors.required_cursor()),
        (Some(cursor(2)), Some(cursor(2)))
    );
    assert!(edge.sites.load().by_name("shop").is_some());
    let url = Resource { site: "shop", host: "", target: "/a" };
    assert!(edge.epochs.newest_for_selector(Selector::Url(url), PurgeReach::Every).hard > 0);
    assert_eq!(
        edge.epochs.newest_for_selector(Selector::Site("filed"), PurgeReach::Every).latest(),
        0
    );

    let is_attached = || edge.counters.caught_up.load(Ordering::Relaxed) == 1;
    assert!(matches!(stream.old(), DiskUsability::WaitUntil(_)) && !is_attached());
    stream.pong(3); // there was a purge meanwhile
    assert!(matches!(stream.old(), DiskUsability::WaitUntil(_)) && !is_attached());
    stream.hear([Frame::Bookmark { cursor: cursor(3) }]);
    assert!(stream.old() == DiskUsability::Usable && is_attached());
    assert_eq!(stream.dropped_all(), 0);
}

#[test]
fn drops_everything_for_another_history() {
    let folder = tempfile::tempdir().unwrap();
    begun(folder.path());
    let stream = start(folder.path(), "");
    stream.hear([
        Frame::SnapBegin { cursor: cursor(9), purge_all: true, restored: false },
        Frame::SnapEnd { cursor: cursor(9) },
    ]);
    assert_eq!((stream.dropped_all(), stream.cursor()), (1, Some(cursor(9))));
    assert!(stream.edge.sites.load().by_name("shop").is_none(), "it has no such site");
    drop(stream);
    let stream = start(folder.path(), "");
    assert_eq!(stream.cursor(), Some(cursor(9)));
    assert!(stream.edge.sites.load().by_name("shop").is_none());
}

#[test]
fn purges_sites_whose_keys_have_changed_while_it_was_away() {
    let folder = tempfile::tempdir().unwrap();
    begun(folder.path());
    for (site, is_purged) in [("", false), ("preserve_host = true", true), ("", true)] {
        let stream = start(folder.path(), site);
        let before =
            stream.edge.epochs.newest_for_selector(Selector::Site("filed"), PurgeReach::Every).hard;
        assert_eq!(before > 0, is_purged, "{site}");
        assert_eq!(
            stream.edge.epochs.newest_for_selector(Selector::Site("shop"), PurgeReach::Every).hard,
            0
        );
    }
}

#[test]
fn a_new_log_purges_only_the_sites_that_it_lacks() {
    let folder = tempfile::tempdir().unwrap();
    begun(folder.path());
    let stream = start(folder.path(), "");
    stream.edge.counters.caught_up.store(1, Ordering::Relaxed);
    stream.hear([
        Frame::SnapBegin { cursor: cursor(7), purge_all: true, restored: true },
        Frame::SnapEnd { cursor: cursor(7) },
    ]);
    let is_purged = |site| {
        stream.edge.epochs.newest_for_selector(Selector::Site(site), PurgeReach::Every).hard > 0
    };
    assert_eq!((is_purged("shop"), is_purged("filed"), stream.dropped_all()), (true, false, 0));
}

fn build_tag_purge(position: usize, site: &str) -> Frame {
    let purge = json!({"id": site, "selectors": [{"tag": "t"}], "site": site, "at_ms": 0});
    Frame::Op { cursor: cursor(position), operation: serde_json::from_value(purge).unwrap() }
}

#[test]
fn a_new_log_may_reuse_the_id_of_a_purge() {
    for restored in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let stream = start(folder.path(), "");
        stream.hear([Frame::Bookmark { cursor: cursor(1) }, build_tag_purge(2, "filed")]);
        stream.hear([
            Frame::SnapBegin { cursor: cursor(7), purge_all: true, restored },
            Frame::SnapEnd { cursor: cursor(7) },
        ]);
        stream.hear([build_tag_purge(8, "filed"), build_tag_purge(9, "filed")]);
        assert_eq!(stream.edge.purger.applied_count(), 2, "once in each log");
    }
}
