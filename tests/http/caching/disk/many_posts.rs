//! Visitors POST to more URLs than the purge table has room for.

use bytes::Bytes;
use http::{Method, Request};
use meridian_tests::client::Client;
use meridian_tests::origin::status;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::{ask, keep, known, lasting, start};

#[tokio::test]
async fn posts_invalidate_only_their_own_pages_however_many_there_are() {
    let (origin, mut edge, _folder) = start(|edge| {
        edge.purge.max_selectors = 1_000.try_into().unwrap();
        let rule = "name = 'moved'\nwhen.path = ['/alias']\nrewrite = '/posted'";
        edge.site[0].rule.push(toml::from_str(rule).unwrap());
    })
    .await;
    origin.script("/kept", lasting("kept"));
    origin.script("/posted", lasting("old"));
    origin.script("/grouped", lasting("old").header("cache-groups", "\"news\""));
    keep(&edge, &["/kept", "/posted", "/alias", "/grouped"]).await;
    // From now on they are only on disk, the last two under keys that no POST names.
    edge.restart(Signal::TERM).await;
    known(&edge, 4).await;
    origin.script("/unhealthy", status(404));
    origin.script_default(status(204));
    origin.script("/posted", status(204).header("cache-group-invalidation", "\"news\""));
    assert_eq!(ask(&edge, Method::POST, "/posted", &[]).await.status, 204);

    let mut visitors = JoinSet::new();
    for visitor in 0..16 {
        let mut client = Client::http1(edge.url()).await.unwrap();
        visitors.spawn(async move {
            for n in 0..64 {
                let post = Request::post(format!("/cart/{visitor}/{n}")).body(Bytes::new());
                assert_eq!(client.send(post.unwrap()).await.unwrap().status, 204);
            }
        });
    }
    visitors.join_all().await;
    assert_eq!(edge.metric("edge_purge_folded_selectors_total").await, 0.0);
    eventually("the invalidations are forgotten", WAIT_TIMEOUT, async || {
        (edge.metric("edge_purge_selectors").await < 500.0).then_some(())
    })
    .await;
    assert_eq!(edge.metric(super::URLS).await, 1.0);

    for path in ["/kept", "/posted", "/grouped"] {
        origin.script(path, status(503));
    }
    for restarts in [false, true] {
        if restarts {
            edge.restart(Signal::KILL).await;
            known(&edge, 1).await;
        }
        assert_eq!(edge.get("/kept").await.text(), "kept");
        for path in ["/posted", "/alias", "/grouped"] {
            assert_eq!(edge.get(path).await.status, 503, "{path}");
        }
    }
}
