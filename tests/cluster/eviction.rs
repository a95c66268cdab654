//! What leaves a full store.

use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

const IMAGES: usize = 10;
/// URLs that do not exist: together as large as the store.
const MISSING: usize = 1_000;

#[tokio::test]
async fn requests_for_missing_urls_leave_popular_images_stored() {
    let origin = ScriptedOrigin::start().await;
    for n in 0..IMAGES {
        let image = ok(vec![b'x'; 50_000]).header("cache-control", "max-age=600");
        origin.script(&format!("/image/{n}"), image.header("content-type", "image/png"));
    }
    for n in 0..MISSING {
        let missing =
            status(404).body("not here ".repeat(80)).header("cache-control", "max-age=600");
        origin.script(&format!("/missing/{n}"), missing);
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.cache.capacity = ByteSize::mib(1);
        edge.cache.max_body = ByteSize::kib(512);
    })
    .await;
    let mut client = Client::http1(edge.url()).await.unwrap();
    for n in 0..3 * IMAGES {
        client.get_path(&format!("/image/{}", n % IMAGES)).await;
    }
    for n in 0..MISSING {
        for _ in 0..2 {
            assert_eq!(client.get_path(&format!("/missing/{n}")).await.status, 404);
        }
        if n % 20 == 0 {
            let image = client.get_path(&format!("/image/{}", n / 20 % IMAGES)).await;
            assert!(image.cache_status().contains("; hit"), "{n}: {}", image.cache_status());
        }
    }
    assert!(edge.metric("edge_store_evictions_total").await > 0.0);
}
