//! What reaches the disk when the content is much larger than memory.

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use meridian_config::edge::Edge;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::variant::keep_clients_on_http;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustix::process::Signal;
use tokio::process::Command;

use super::{ask, known, lasting, start, with_disk};
use crate::caching::origin_file::{File, bytes};

fn shrink_memory(edge: &mut Edge) {
    (edge.cache.capacity, edge.cache.max_body) = (ByteSize::mib(1), ByteSize::kib(512));
    edge.site.iter_mut().for_each(|site| site.slice_size = ByteSize::kib(128));
}

async fn wait_for_writes(edge: &EdgeProcess) {
    eventually("the write queue is empty", WAIT_TIMEOUT, async || {
        (edge.metric("edge_disk_queue_bytes").await == 0.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_catalogue_of_twenty_times_the_memory_reaches_the_disk() {
    const URLS: usize = 700;
    for (min_uses, cold_rounds) in [(None, 1), (Some(2), 2)] {
        let (origin, edge, _folder) = start(|edge| {
            shrink_memory(edge);
            edge.disk.as_mut().unwrap().min_uses =
                min_uses.map(|uses: u16| uses.try_into().unwrap());
        })
        .await;
        origin.script_default(lasting(vec![b'x'; 30_000]));
        let count_misses = async |first: usize| {
            let (mut client, mut misses) = (Client::http1(edge.url()).await.unwrap(), 0);
            for number in (first..URLS).step_by(20) {
                let reply = client.get_path(&format!("/{number}")).await;
                misses += usize::from(reply.cache_status().contains("fwd="));
            }
            misses
        };
        for round in 0..=cold_rounds {
            let misses: usize = join_all((0..20).map(&count_misses)).await.iter().sum();
            let expected = if round < cold_rounds { URLS * 8 / 10..=URLS } else { 0..=URLS / 20 };
            assert!(expected.contains(&misses), "{min_uses:?}: {misses} misses in round {round}");
            wait_for_writes(&edge).await;
        }
    }
}

#[tokio::test]
async fn a_file_larger_than_memory_is_fetched_once() {
    let (origin, mut edge, _folder) = start(shrink_memory).await;
    let (content, next) = (bytes(6 << 20, 1), bytes(6 << 20, 2));
    let file = File::at(&origin, "/film", content.clone(), "\"v1\"");
    for (name, value) in
        [("accept-ranges", "bytes"), ("cache-control", "max-age=3600"), ("surrogate-key", "red")]
    {
        file.says(name, value);
    }
    origin.script("/page", lasting(vec![b'x'; 20_000]));
    for _ in 0..2 {
        edge.get("/page").await;
    }
    for _ in 0..2 {
        assert!(edge.get("/film").await.body == content);
    }
    let page = edge.get("/page").await;
    assert!(page.cache_status().contains("; hit") && !page.cache_status().contains("disk"));
    known(&edge, 50).await;
    edge.restart(Signal::KILL).await;
    known(&edge, 50).await;
    assert!(edge.get("/film").await.body == content);
    assert_eq!(origin.count("/film"), 1);

    // The validator is unchanged, so only the content would show a slice that lost its tag on disk.
    file.becomes(next.clone(), "\"v1\"");
    let (url, purge) = (format!("{}/v1/purges", edge.admin()), Bytes::from(r#"{"tag":"red"}"#));
    assert_eq!(Client::request(Method::POST, &url, &[], purge).await.status, 200);
    edge.restart(Signal::KILL).await;
    known(&edge, 0).await;
    let rest = ask(&edge, Method::GET, "/film", &[("range", "bytes=1048576-")]).await;
    assert!(rest.body == next.slice(1 << 20..));
    assert!(origin.count("/film") <= 7, "purged slices on disk must not shorten runs");
}

#[tokio::test]
async fn slices_from_before_a_crash_are_not_mixed_with_a_new_version() {
    let (origin, mut edge, _folder) = start(shrink_memory).await;
    let (old, new) = (bytes(2 << 20, 1), bytes(2 << 20, 2));
    let file = File::at(&origin, "/film", old, "\"v1\"");
    ask(&edge, Method::GET, "/film", &[("range", "bytes=1048576-")]).await;
    known(&edge, 9).await;
    edge.restart(Signal::KILL).await;
    known(&edge, 9).await;
    file.becomes(new.clone(), "\"v2\"");
    assert!(edge.get("/film").await.body == new);
}

#[tokio::test]
async fn the_disk_of_a_release_still_serves_its_slices() {
    keep_clients_on_http();
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/released/6eb5281c/disk.tar.gz");
    let tar = Command::new("tar").args(["-xzf", archive]).current_dir(folder.path()).status();
    assert!(tar.await.unwrap().success());
    let edge = with_disk(&origin, folder.path(), |_| {}).await;
    known(&edge, 5).await;
    let film = ["a", "b", "c"].map(|letter| letter.repeat(128 << 10)).concat();
    for (path, content) in [("/small.bin", "small"), ("/film.bin", &film)] {
        // They have expired since the recording, and this origin has no content.
        origin.script_fn(path, |seen| {
            status(304).header("etag", seen.header("if-none-match").unwrap())
        });
        assert!(edge.get(path).await.text() == content, "{path}");
    }
}
