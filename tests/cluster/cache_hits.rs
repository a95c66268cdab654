//! Complete answers, from the store for the second request.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::site::Site;

#[tokio::test]
async fn the_second_request_is_a_hit() {
    let cluster = Cluster::with_defaults_of_up().await;
    let front = Client::get(&format!("{}/", cluster.file().front)).await;
    assert_eq!(front.status, 307);
    let url = front.header("location").unwrap().to_owned();

    let first = Client::get(&url).await;
    assert_eq!(first.status, 200, "{first:?}");
    assert!(first.text().contains("<html"), "{}", first.text());
    assert!(first.cache_status().contains("fwd=uri-miss"), "{}", first.cache_status());
    assert!(first.cache_status().contains("stored"), "{}", first.cache_status());

    let second = Client::get(&url).await;
    assert_eq!((second.status, &second.body), (first.status, &first.body));
    let edge = cluster.file().edges.iter().find(|edge| url.starts_with(&edge.url)).unwrap().clone();
    let status = second.cache_status();
    assert!(status.starts_with(&format!("{}; hit; ttl=", edge.name)), "{status}");
    let age: u64 = second.header("age").expect("a hit has an age").parse().unwrap();
    assert!(age < 60, "{age}");
    assert!(second.header("via").unwrap().ends_with(&edge.name), "{second:?}");
}

#[tokio::test]
async fn every_edge_serves_files_unchanged_and_cuts_ranges_from_them() {
    let site = Site::small();
    let cluster = Cluster::start(&[site.argument(), "--regions", "fra,iad"]).await;
    check_files(&cluster, &site).await;
    check_ranges_of_a_stored_file(&cluster).await;
}

/// Every file through every edge, three times: uncached, cached, and over HTTP/2.
async fn check_files(cluster: &Cluster, site: &Site) {
    for edge in cluster.file().edges {
        let mut http1 = Client::http1(&edge.url).await.unwrap();
        let mut http2 = Client::http2(&edge.url).await.unwrap();
        for (path, body) in site.files() {
            let cold = http1.get_path(path).await;
            let warm = http1.get_path(path).await;
            let other = http2.get_path(path).await;
            for reply in [&cold, &warm, &other] {
                assert_eq!(reply.status, 200, "{path}: {reply:?}");
                assert!(reply.body == *body, "{path} at {}: another body", edge.name);
            }
            assert!(cold.cache_status().contains("fwd=uri-miss"), "{path}: {cold:?}");
            assert!(warm.cache_status().contains("; hit"), "{path}: {warm:?}");
            assert!(other.cache_status().contains("; hit"), "{path}: {other:?}");
            assert_eq!(warm.header("etag"), cold.header("etag"), "{path}");
        }
        assert_eq!(http1.get_path("/index.html").await.body, http1.get_path("/").await.body);
    }
    // Each edge has requested each file once, and `/` once.
    let asked = cluster.origin_requests(None).await;
    assert_eq!(asked, 2 * (site.files().count() as u64 + 1));
}

async fn check_ranges_of_a_stored_file(cluster: &Cluster) {
    let url = format!("{}/style.css", cluster.edge("fra").url);
    assert_eq!(Client::get(&url).await.text(), "body { margin: 0 }\n");
    let part = Client::get_with(&url, &[("range", "bytes=1-3")]).await;
    assert_eq!((part.status.as_u16(), part.text()), (206, "ody"));
    assert_eq!(part.header("content-range"), Some("bytes 1-3/19"));
    let tag = part.header("etag").unwrap().to_owned();
    let same = Client::get_with(&url, &[("if-none-match", &tag)]).await;
    assert_eq!((same.status.as_u16(), same.body.len()), (304, 0));
    assert_eq!(cluster.origin_requests(Some("/style.css")).await, 2, "once for each edge");
}
