//! In an outage, a client without its own variant gets another encoding that it can decode.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::process::Signal;

use crate::origin_failures::outage::withdrawal::{NO_RULES, start_edge};
use crate::origin_failures::outage::{Headers, add_disk, page, start_tiers, wait_for_disk};

const VARYING: Headers<'_> =
    &[("cache-control", "max-age=600"), ("etag", "\"1\""), ("vary", "accept-encoding")];

async fn begin_outage(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    origin.script_default(page("page", VARYING));
    edge.get("/plain").await;
    for coding in ["gzip", "x-gzip"] {
        origin.script_default(page("page", VARYING).header("content-encoding", coding));
        edge.get_with(&format!("/{coding}"), &[("accept-encoding", "gzip, zstd")]).await;
    }
    origin.script_default(status(500));
}

async fn check_encodings(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    for (path, accepted, code, coding) in [
        ("/plain", "gzip, br", 200, None),
        ("/plain", "br, identity;q=0", 500, None),
        ("/gzip", "gzip, br", 200, Some("gzip")),
        ("/gzip", "br", 500, None),
        ("/x-gzip", "gzip", 200, Some("x-gzip")),
    ] {
        let reply = edge.get_with(path, &[("accept-encoding", accepted)]).await;
        let got = (reply.status.as_u16(), reply.header("content-encoding"));
        assert_eq!(got, (code, coding), "{path} for {accepted}: {reply:?}");
    }
    let range = [("accept-encoding", "zstd"), ("range", "bytes=1-2")];
    let reply = edge.get_with("/plain", &range).await;
    assert_eq!((reply.status.as_u16(), reply.text()), (206, "ag"), "{reply:?}");
    assert_eq!(edge.get_with("/gzip", &range).await.status, 500);

    // No edge has cached the substitute as the client's own variant.
    origin.script_default(page("own", VARYING));
    assert_eq!(edge.get_with("/plain", &[("accept-encoding", "gzip, br")]).await.text(), "own");
}

#[tokio::test]
async fn another_encoding_comes_from_the_disk() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = start_edge(&origin, NO_RULES, add_disk).await;
    wait_for_disk(&edge, 0).await;
    begin_outage(&origin, &edge).await;
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge, 3).await;
    check_encodings(&origin, &edge).await;
}

#[tokio::test]
async fn another_encoding_comes_from_a_shield() {
    let origin = ScriptedOrigin::start().await;
    let [shield, child] = start_tiers(&origin, NO_RULES).await;
    begin_outage(&origin, &shield).await;
    check_encodings(&origin, &child).await;
}
