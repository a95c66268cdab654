//! Two servers behind one address have the same file with different validators.

use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_config::units::ByteSize;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;

use super::{SLICE, range};
use crate::caching::origin_file::{File, bytes};

/// More than one default run of slices.
const LENGTH: usize = 40 << 20;

#[tokio::test]
async fn no_download_of_a_partly_cached_file_is_cut() {
    let origin = ScriptedOrigin::start().await;
    let content = bytes(SLICE, 1).repeat(LENGTH / SLICE);
    let content = bytes::Bytes::from(content);
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].slice_above = Some(ByteSize::mib(1))).await;
    // The mirror of each request in turn. The first leaves a part of the file in the cache.
    let rows = [
        ("/alternating", [0, 1, 0, 1], None),
        ("/pairs", [0, 0, 1, 1], None),
        ("/resumed", [0, 0, 1, 1], Some("1500000-")),
        ("/resumed-elsewhere", [0, 1, 0, 1], Some("1500000-")),
    ];
    for (path, order, wanted) in rows {
        let mirrors = ["\"a\"", "\"b\""].map(|tag| File::at(&origin, path, content.clone(), tag));
        mirrors.iter().for_each(|mirror| mirror.says("accept-ranges", "bytes"));
        let turn = AtomicUsize::new(0);
        origin.script_fn(path, move |seen| {
            mirrors[order[turn.fetch_add(1, Ordering::Relaxed) % order.len()]].answer(seen)
        });
        assert_eq!(range(&edge, path, "1048576-2097151").await.status, 206);

        for _ in 0..3 {
            let (reply, start) = match wanted {
                Some(wanted) => (range(&edge, path, wanted).await, 1_500_000),
                None => (edge.get(path).await, 0),
            };
            assert!(reply.body == content[start..], "{path}: {} bytes", reply.body.len());
        }
        let ranges = Vec::from_iter(
            origin.requests(path).iter().map(|seen| seen.header("range").map(str::to_owned)),
        );
        assert!(ranges.len() <= 3, "{path}: {ranges:?}");
    }
}
