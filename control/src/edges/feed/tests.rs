//! Throughput of the stream, from disk to bytes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use meridian_config::control::{Control, Stream};
use meridian_config::load::parse;
use meridian_config::units::HumanDuration;
use meridian_control_replication::command::PurgeRequest;
use meridian_control_replication::edge_observer::Unwatched;
use meridian_control_replication::single;
use meridian_control_replication::store::{ControlStore, LogPosition};
use meridian_control_wire::frame::{Frame, FrameDecoder};
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Broadcaster, StreamStart};
use crate::metrics::ControlMetrics;

#[tokio::test]
async fn catches_up_with_many_purges() {
    /// If the cost grew faster than the number of purges, the full size would take many minutes.
    const PATIENCE: Duration = Duration::from_secs(60);
    let is_full_size = std::env::var_os("MERIDIAN_TEST_FULL_SIZE").is_some();
    let purges: u64 = if is_full_size { 100_000 } else { 5_000 };
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n",
        folder.path().display()
    );
    let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
    let (store, writer) = single::open(&config, Arc::new(Unwatched)).unwrap();
    let writer = tokio::task::spawn_blocking(move || writer.run());
    let store = Arc::new(store);
    let mut writers = JoinSet::new();
    for n in 0..purges {
        let selectors = vec![Selector::Url(format!("http://shop.example/products/{n}"))];
        let order = PurgeSpec::new(selectors, false);
        let writing = Arc::clone(&store);
        // Writers share syncs; they start in order, and each waits for its position.
        writers.spawn(async move {
            writing.purge(PurgeRequest { order, by: "ci".to_owned(), key: None }).await
        });
        if writers.len() == 1_000 {
            while let Some(done) = writers.join_next().await {
                assert!(done.unwrap().is_ok());
            }
        }
    }
    let shared: Arc<dyn ControlStore> = Arc::clone(&store) as _;
    let metrics = Arc::new(ControlMetrics::new(&[]));
    let hub = Broadcaster::new(
        Arc::clone(&shared),
        shared,
        None,
        "c".parse().unwrap(),
        Stream::default(),
        Duration::from_secs(3),
        metrics,
    );
    let mut body = hub.open_stream(
        "fra-1".parse().unwrap(),
        StreamStart::After(LogPosition { numbering: 0, seq: 0 }, "start".parse().unwrap()),
    );
    let (mut decoder, mut seen) = (FrameDecoder::default(), 0);
    let catching_up = async {
        while seen < purges {
            let piece = body.frame().await.unwrap().unwrap().into_data().unwrap();
            for frame in decoder.push(&piece).unwrap() {
                if let Frame::Op { operation, .. } = frame {
                    seen += 1;
                    assert!(operation.id.starts_with(&format!("{seen:x}-")), "{operation:?}");
                }
            }
        }
    };
    assert!(timeout(PATIENCE, catching_up).await.is_ok(), "only {seen} purges came");
    drop(body);
    hub.close_and_wait().await;
    store.shutdown().await;
    writer.await.unwrap();
}

/// The paused clock does not advance by itself while the writer's thread runs.
#[tokio::test(start_paused = true)]
async fn many_changes_are_sent_together() {
    let folder = tempfile::tempdir().unwrap();
    let text = format!(
        "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n",
        folder.path().display()
    );
    let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
    let (store, writer) = single::open(&config, Arc::new(Unwatched)).unwrap();
    let writer = tokio::task::spawn_blocking(move || writer.run());
    let store = Arc::new(store);
    let shared: Arc<dyn ControlStore> = Arc::clone(&store) as _;
    // Without bookmarks in between, and with a gathering time of one second.
    let limits = Stream {
        heartbeat: HumanDuration::secs(60),
        batch_delay: HumanDuration::secs(1),
        ..Stream::default()
    };
    let metrics = Arc::new(ControlMetrics::new(&[]));
    let hub = Broadcaster::new(
        Arc::clone(&shared),
        shared,
        None,
        "c".parse().unwrap(),
        limits,
        Duration::from_secs(3),
        metrics,
    );
    let mut body = hub.open_stream(
        "fra-1".parse().unwrap(),
        StreamStart::After(LogPosition { numbering: 0, seq: 0 }, "start".parse().unwrap()),
    );
    let mut decoder = FrameDecoder::default();
    let mut operations = Vec::new(); // each with any number of operations
    while operations.iter().sum::<usize>() < 4 {
        let piece = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let frames = decoder.push(&piece).unwrap();
        let some = frames.iter().filter(|frame| matches!(frame, Frame::Op { .. })).count();
        if some > 0 {
            operations.push(some);
        }
        let is_told = frames.iter().any(|frame| matches!(frame, Frame::Bookmark { .. }));
        if !is_told {
            continue;
        }
        for n in 0..4 {
            let selectors = vec![Selector::Tag(format!("t{n}"))];
            let order = PurgeSpec::new(selectors, false);
            let request = PurgeRequest { order, by: "ci".to_owned(), key: None };
            assert!(store.purge(request).await.is_ok());
        }
        tokio::time::advance(Duration::from_secs(2)).await;
    }
    assert_eq!(operations, [4], "all within a second of the bookmark before them");
    drop(body);
    hub.close_and_wait().await;
    store.shutdown().await;
    writer.await.unwrap();
}
