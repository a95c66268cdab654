//! The memory of stored responses matches the edge's count, with a tolerance because tables grow by
//! doubling. Allocators with large pages need a fifth to a half more.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

/// Small responses, for which head and overhead dominate.
#[tokio::test]
async fn memory_matches_the_stores_count() {
    // The first responses are not measured, so that one-time allocations do not count.
    let (first, responses) = (3_000, 8_000); // with fewer, the steps of the allocator decide
    let origin = ScriptedOrigin::start().await;
    for n in 0..first + responses {
        let answer = ok(vec![b'x'; 512]).header("cache-control", "max-age=600");
        origin.script(&format!("/{n}"), answer.header("content-type", "text/plain"));
    }
    // Small, so that these tables of fixed size are full after the first responses.
    let traffic = toml::from_str("remembered = 250\ntop = 8").unwrap();
    let mut edge = EdgeProcess::start(&origin, |edge| edge.traffic = Some(traffic)).await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    let pid = edge.process().pid();
    let resident = || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<f64>().unwrap() * 1024.0
    };
    let mut before = (0.0, 0.0);
    for n in 0..first + responses {
        if n == first {
            before = (resident(), edge.metric("edge_store_bytes").await);
        }
        assert_eq!(client.get_path(&format!("/{n}")).await.status, 200);
    }
    let took = resident() - before.0;
    let counted = edge.metric("edge_store_bytes").await - before.1;
    let share = took / counted;
    println!(
        "{} bytes each, {} counted",
        took / f64::from(responses),
        counted / f64::from(responses)
    );
    assert!((0.85..1.2).contains(&share), "{took} bytes for {counted}");
}
