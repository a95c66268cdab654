//! `range_fill = "auto"`: large files are cached in slices and fetched in runs.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge;
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok, status};
use meridian_tests::traffic::read_traffic;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{SLICE, asked, range};
use crate::caching::origin_file::{File, bytes};
use crate::caching::purges::{Followed, followed};
use crate::caching::shield::tiers;

/// The defaults at a 16th of their size.
fn scale_down(edge: &mut Edge) {
    edge.cache.max_body = ByteSize::mib(4);
    edge.cache.finish_abandoned = ByteSize::mib(1);
    let site = &mut edge.site[0];
    (site.slice_size, site.range_skip) = (ByteSize::kib(64), ByteSize::kib(256));
    (site.slice_above, site.slice_run) = (Some(ByteSize::mib(1)), Some(ByteSize::mib(2)));
}

fn publish(origin: &ScriptedOrigin, path: &str, content: &Bytes, etag: &str) -> File {
    let file = File::at(origin, path, content.clone(), etag);
    file.says("accept-ranges", "bytes");
    file.says("cache-control", "max-age=3600");
    file
}

async fn start(slices: usize) -> (ScriptedOrigin, EdgeProcess, Bytes, File) {
    let (origin, content) = (ScriptedOrigin::start().await, bytes(SLICE * slices - 7, 1));
    let file = publish(&origin, "/a", &content, "\"v1\"");
    let edge = EdgeProcess::start(&origin, scale_down).await;
    (origin, edge, content, file)
}

/// A response for all of `content` that has only its first bytes so far.
fn begin_file(content: &Bytes, sent: usize) -> Script {
    ok(content.slice(..sent))
        .header("content-length", &content.len().to_string())
        .header("accept-ranges", "bytes")
        .header("cache-control", "max-age=3600")
        .header("surrogate-key", "red")
        .header("etag", "\"v1\"")
}

/// Answers the first request with `first`, and all others from `file`.
fn answer_first(origin: &ScriptedOrigin, first: Script, file: &File) {
    let (file, is_first) = (file.clone(), AtomicBool::new(true));
    origin.script_fn("/a", move |seen| {
        if is_first.swap(false, Ordering::SeqCst) { first.clone() } else { file.answer(seen) }
    });
}

/// Fetches one whole slice, so that it is cached afterwards.
async fn get_slice(edge: &EdgeProcess, index: usize) -> Bytes {
    range(edge, "/a", &format!("{}-{}", index * SLICE, (index + 1) * SLICE - 1)).await.body
}

#[tokio::test]
async fn a_crowd_fills_a_file_above_max_body_with_one_request() {
    let (origin, edge, content, _) = start(80).await;
    for reply in join_all((0..10).map(|_| edge.get("/a"))).await {
        assert!(reply.status == 200 && reply.body == content, "{}", reply.cache_status());
    }
    let again = edge.get("/a").await;
    assert!(again.is_hit() && again.body == content);
    assert_eq!((origin.count("/a"), origin.requests("/a")[0].header("range")), (1, None));
}

#[tokio::test]
async fn only_files_with_ranges_and_a_strong_validator_are_sliced() {
    let (origin, edge, content, _) = start(80).await;
    publish(&origin, "/weak", &content, "W/\"v1\"");
    publish(&origin, "/no-ranges", &content, "\"v1\"").says("accept-ranges", "none");
    publish(&origin, "/private", &content, "\"v1\"").says("cache-control", "private");
    for path in ["/weak", "/no-ranges", "/private"] {
        for _ in 0..2 {
            let reply = edge.get(path).await;
            assert!(!reply.is_hit() && reply.body == content, "{path}");
        }
    }
    publish(&origin, "/text", &content.slice(..20 * SLICE), "\"v1\"")
        .says("content-type", "text/plain");
    eventually("a compressible file stays whole", WAIT_TIMEOUT, async || {
        let reply =
            Client::get_with(&format!("{}/text", edge.url()), &[("accept-encoding", "gzip")]).await;
        reply.header("content-encoding").map(drop)
    })
    .await;
}

#[tokio::test]
async fn any_first_range_leads_to_slices() {
    let (origin, edge, content, _) = start(80).await;
    let end = content.len();
    let rows = [
        ("0-9", 0..10),
        ("500000-", 500_000..end),
        ("2000000-2000009", 2_000_000..2_000_010),
        ("-9", end - 9..end),
    ];
    for (spec, wanted) in rows {
        let path = format!("/{spec}");
        publish(&origin, &path, &content, "\"v1\"");
        let reply = range(&edge, &path, spec).await;
        assert!(reply.status == 206 && reply.body == content.slice(wanted), "{spec}");
        assert!(edge.get(&path).await.body == content, "{spec}");
        assert!(edge.get(&path).await.is_hit(), "{spec}");
    }
    assert_eq!(range(&edge, "/a", "99999999-").await.status, 416);
}

#[tokio::test]
async fn runs_grow_and_stop_at_cached_slices() {
    let (origin, edge, content, _) = start(100).await;
    get_slice(&edge, 90).await;
    assert!(
        range(&edge, "/a", &format!("{}-", 20 * SLICE)).await.body == content.slice(20 * SLICE..)
    );
    let firsts: Vec<_> =
        (1..origin.count("/a")).map(|skip| asked(&origin, "/a", skip)[0]).collect();
    assert_eq!(firsts, [20, 24, 32, 48, 80, 91]);
    assert_eq!(asked(&origin, "/a", 0).len(), 80, "each slice once");
}

#[tokio::test]
async fn seeking_clients_fetch_each_slice_once() {
    let (origin, edge, content, _) = start(100).await;
    get_slice(&edge, 50).await;
    let seek = async |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..3 {
            let first = random.random_range(0..content.len());
            let last = (first + random.random_range(0..3 * SLICE)).min(content.len() - 1);
            assert!(
                range(&edge, "/a", &format!("{first}-{last}")).await.body
                    == content.slice(first..=last)
            );
        }
    };
    join_all((0..100).map(seek)).await;
    let mut slices = asked(&origin, "/a", 0);
    slices.sort_unstable();
    assert!(slices.windows(2).all(|pair| pair[0] != pair[1]), "{slices:?}");
}

#[tokio::test]
async fn a_client_far_ahead_does_not_wait_for_a_slow_run() {
    let (origin, edge, content, file) = start(60).await;
    let slow = begin_file(&content, 100).then_wait_for(&Gate::closed(), content.slice(100..));
    answer_first(&origin, slow, &file);
    let mut client = Client::http1(edge.url()).await.unwrap();
    let _download = client.send_streaming(get("/a")).await.unwrap();
    for index in [10, 50] {
        assert!(get_slice(&edge, index).await == content.slice(index * SLICE..(index + 1) * SLICE));
    }
    assert_eq!(asked(&origin, "/a", 1), [10, 50]);
}

#[tokio::test]
async fn a_purge_covers_slices_that_arrive_after_it() {
    // The last purge misses the file, as if slices were stamped on arrival: old bytes must show then.
    let rows = [(r#"{"url":"/a"}"#, true), (r#"{"tag":"red"}"#, true), (r#"{"url":"/b"}"#, false)];
    for (selector, is_purged) in rows {
        let Followed { origin, replica, edge, .. } = followed(scale_down).await;
        // The validator is unchanged, so only the content shows an old slice.
        let (old, new, gate) = (bytes(SLICE * 20, 1), bytes(SLICE * 20, 2), Gate::closed());
        let file = publish(&origin, "/a", &new, "\"v1\"");
        answer_first(&origin, begin_file(&old, 100).then_wait_for(&gate, old.slice(100..)), &file);
        let mut client = Client::http1(edge.url()).await.unwrap();
        let download = client.send_streaming(get("/a")).await.unwrap();
        replica.purged("purge", selector, false).await;
        gate.open();
        assert!(download.into_body().collect().await.unwrap().to_bytes() == old, "{selector}");
        let after = edge.get("/a").await.body;
        assert!(after == if is_purged { new } else { old }, "{selector}");
    }
}

#[tokio::test]
async fn a_running_download_keeps_its_version_while_the_next_one_is_cached() {
    for etag in ["\"v1\"", "\"v2\""] {
        let Followed { origin, replica, edge, .. } = followed(scale_down).await;
        let (old, new, gate) = (bytes(SLICE * 20, 1), bytes(SLICE * 20, 2), Gate::closed());
        let file = publish(&origin, "/a", &new, etag);
        answer_first(&origin, begin_file(&old, 100).then_wait_for(&gate, old.slice(100..)), &file);
        let mut client = Client::http1(edge.url()).await.unwrap();
        let download = client.send_streaming(get("/a")).await.unwrap();
        replica.purged("purge", r#"{"tag":"red"}"#, false).await;
        assert!(edge.get("/a").await.body == new, "{etag}");
        gate.open();
        assert!(download.into_body().collect().await.unwrap().to_bytes() == old, "{etag}");
        assert!(edge.get("/a").await.body == new, "{etag}");
    }
}

#[tokio::test]
async fn a_broken_run_resumes_unless_the_file_has_changed() {
    for has_changed in [false, true] {
        let (origin, edge, old, file) = start(20).await;
        let (new, gate) = (bytes(old.len(), 2), Gate::closed());
        let broken =
            begin_file(&old, 100).then_wait_for(&gate, old.slice(100..3 * SLICE + 9)).then_abort();
        answer_first(&origin, broken, &file);
        let mut client = Client::http1(edge.url()).await.unwrap();
        let download = client.send_streaming(get("/a")).await.unwrap();
        if has_changed {
            file.becomes(new.clone(), "\"v2\"");
        }
        gate.open();
        let body = download.into_body().collect().await.ok().map(|body| body.to_bytes());
        assert!(body == (!has_changed).then(|| old.clone()), "{has_changed}");
        assert!(edge.get("/a").await.body == if has_changed { new } else { old });
    }
}

#[tokio::test]
async fn origins_may_ignore_or_shorten_ranges() {
    let (origin, edge, content, file) = start(40).await;
    get_slice(&edge, 20).await;
    let short = status(206)
        .body(content.slice(..100_000))
        .header("content-range", &format!("bytes 0-99999/{}", content.len()))
        .header("cache-control", "max-age=3600")
        .header("etag", "\"v1\"");
    answer_first(&origin, short, &file);
    file.ignores_ranges();
    assert!(edge.get("/a").await.body == content);
    assert!(edge.get("/a").await.is_hit());
}

#[tokio::test]
async fn mirrors_with_different_validators_complete_a_download() {
    let (one, other) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    let (content, of_other) = (bytes(SLICE * 40, 1), bytes(SLICE * 40, 2));
    let file = publish(&one, "/a", &content, "\"one\"");
    publish(&other, "/a", &of_other, "\"other\"");
    // The head comes from the second origin, but every run tries the first one first.
    answer_first(&one, status(503), &file);
    let edge = EdgeProcess::start(&one, |edge| {
        scale_down(edge);
        edge.peers.insert("mirror".parse().unwrap(), other.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'mirror'").unwrap());
        edge.site[0].origins.push("mirror".parse().unwrap());
    })
    .await;
    get_slice(&edge, 20).await;
    assert!(range(&edge, "/a", "700000-").await.body == of_other.slice(700_000..));
    other.script("/a", status(503));
    assert!(edge.get("/a").await.body == content, "the version of the remaining mirror");
}

#[tokio::test]
async fn variants_with_one_validator_share_no_run() {
    let (origin, edge, ..) = start(1).await;
    let contents = [1, 2].map(|seed| bytes(SLICE * 40, seed));
    let files = contents.each_ref().map(|content| publish(&origin, "/a", content, "\"v1\""));
    origin.script_fn("/a", move |seen| {
        files[usize::from(seen.header("plan") == Some("1"))].answer(seen).header("vary", "plan")
    });
    let url = format!("{}/a", edge.url());
    let download = async |client: usize| {
        let headers = [("plan", &*(client % 2).to_string()), ("range", "bytes=1100000-")];
        assert!(
            Client::get_with(&url, &headers).await.body == contents[client % 2].slice(1_100_000..)
        );
    };
    join_all((0..8).map(download)).await;
}

#[tokio::test]
async fn a_stale_file_is_revalidated_or_replaced() {
    let (origin, edge, content, file) = start(20).await;
    file.says("cache-control", "no-cache");
    edge.get("/a").await;
    let again = edge.get("/a").await;
    assert!(again.body == content && again.cache_status().contains("fwd-status=304"));
    for (slices, etag) in [(30, "\"v2\""), (2, "\"v3\""), (25, "\"v4\"")] {
        let new = bytes(SLICE * slices, slices.try_into().unwrap());
        file.becomes(new.clone(), etag);
        assert!(edge.get("/a").await.body == new, "{etag}");
    }
    assert_eq!(origin.count("/a"), 5);
}

#[tokio::test]
async fn a_crowd_is_served_without_memory_for_a_slice() {
    let (origin, content, hog) =
        (ScriptedOrigin::start().await, bytes(SLICE * 20, 1), bytes(SLICE * 4, 2));
    publish(&origin, "/a", &content, "\"v1\"");
    origin.script("/hog", begin_file(&hog, 1).then_wait_for(&Gate::closed(), hog.slice(1..)));
    let edge = EdgeProcess::start(&origin, |edge| {
        scale_down(edge);
        edge.cache.in_flight = ByteSize::kib(256);
    })
    .await;
    get_slice(&edge, 18).await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    let _hog = client.send_streaming(get("/hog")).await.unwrap();
    for reply in join_all((0..10).map(|_| edge.get("/a"))).await {
        assert!(!reply.is_hit() && reply.body == content, "{}", reply.cache_status());
    }
}

#[tokio::test]
async fn cached_slices_skip_the_checks_for_misses() {
    let (origin, content) = (ScriptedOrigin::start().await, bytes(SLICE * 40, 1));
    publish(&origin, "/a", &content, "\"v1\"");
    origin.script("/auth", ok(""));
    let edge = EdgeProcess::start(&origin, |edge| {
        scale_down(edge);
        let rule = format!(
            "name = 'bots'\nforward_auth = {{ url = '{}/auth', on = 'misses', timeout = '1m' }}",
            origin.url()
        );
        edge.site[0].rule.push(toml::from_str(&rule).unwrap());
    })
    .await;
    get_slice(&edge, 20).await;
    origin.script("/auth", status(401));
    assert!(get_slice(&edge, 20).await == content.slice(20 * SLICE..21 * SLICE));
    assert_eq!(edge.get("/a").await.status, 401);
}

#[tokio::test]
async fn both_tiers_cache_slices() {
    let (tiers, content) = (tiers(scale_down).await, bytes(SLICE * 80, 1));
    publish(&tiers.origin, "/a", &content, "\"v1\"");
    get_slice(&tiers.child, 30).await;
    assert!(tiers.child.get("/a").await.body == content);
    for (edge, hit) in [(&tiers.child, "fra-1; hit"), (&tiers.shield, "iad-1; hit")] {
        let reply = edge.get("/a").await;
        assert!(
            reply.cache_statuses().contains(hit) && reply.body == content,
            "{}",
            reply.cache_statuses()
        );
    }
    assert_eq!(asked(&tiers.origin, "/a", 0).len(), 80, "each slice once");
}

#[tokio::test]
async fn blocked_playlist_requests_collapse() {
    let (origin, edge, ..) = start(1).await;
    let (path, gate) = ("/live.m3u8?_HLS_msn=7&_HLS_part=2", Gate::closed());
    origin.script(path, ok("#EXTM3U").header("cache-control", "max-age=600").wait_for(&gate));
    let next_part = async {
        eventually("the origin blocks", WAIT_TIMEOUT, async || {
            (origin.count(path) > 0).then_some(())
        })
        .await;
        gate.open();
    };
    let (replies, ()) = tokio::join!(join_all((0..20).map(|_| edge.get(path))), next_part);
    assert!(replies.iter().all(|reply| reply.text() == "#EXTM3U"));
    assert_eq!(origin.count(path), 1);
}

#[tokio::test]
async fn a_range_in_an_arriving_slice_is_no_miss() {
    let (origin, edge, content, file) = start(80).await;
    let gate = Gate::closed();
    answer_first(
        &origin,
        begin_file(&content, 1_000).then_wait_for(&gate, content.slice(1_000..)),
        &file,
    );
    let mut client = Client::http1(edge.url()).await.unwrap();
    let _download = client.send_streaming(get("/a")).await.unwrap();
    for spec in ["0-9", "10-19", "20-29"] {
        assert_eq!(range(&edge, "/a", spec).await.status, 206);
    }
    get_slice(&edge, 70).await;
    let report = read_traffic(edge.admin(), "").await;
    assert_eq!(report["totals"]["causes"]["first"], origin.count("/a"), "{report:#}");
    assert_eq!(report["totals"]["hits"], 3);
}
