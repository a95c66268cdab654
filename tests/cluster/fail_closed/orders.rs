//! Only the sample site takes orders.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;

/// The statuses of a new order and of the list, for a visitor.
async fn try_orders(cluster: &Cluster) -> [u16; 2] {
    let url = format!("{}/v1/orders", cluster.file().site);
    let placed = Client::request(Method::POST, &url, &[], r#"{"item":"book"}"#.into()).await;
    [placed.status.as_u16(), Client::get(&url).await.status.as_u16()]
}

fn write_site() -> tempfile::TempDir {
    let site = tempfile::tempdir().unwrap();
    std::fs::write(site.path().join("index.html"), "<p>mine").unwrap();
    site
}

#[tokio::test]
async fn a_directory_has_no_orders() {
    let site = write_site();
    let cluster = Cluster::start(&[site.path().to_str().unwrap()]).await;
    assert_eq!(try_orders(&cluster).await, [501, 404]);
}

#[tokio::test]
async fn a_published_site_ends_the_orders_of_the_sample_and_keeps_those_stored() {
    let cluster = Cluster::start(&[]).await;
    assert_eq!(try_orders(&cluster).await, [201, 200]);
    let site = write_site();
    cluster.run_ok(&["publish", site.path().to_str().unwrap()]).await;
    assert_eq!(try_orders(&cluster).await, [405, 404]);
    let stored = Client::get(&format!("{}/v1/orders", cluster.file().origins[0].admin())).await;
    assert_eq!(stored.json()["count"], 1);
}
