//! The caches of a child and its shield after a restore of the control plane.

use std::sync::atomic::Ordering;

use meridian_config::control_loss::ControlLoss;
use meridian_config::units::HumanDuration;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::{tiers, versioned};
use crate::control_plane::mock_replica::Replica;

/// Moves the edge of `replica` to another log, without purges.
async fn restore(replica: &Replica) {
    replica.answer_with(
        "event: snap-begin\ndata: {\"cursor\":\"new\",\"purge_all\":true,\"restored\":true}\n\n\
         event: snap-end\nid: new\ndata: {}\n\n",
    );
    replica.cut();
    replica.acked("new").await;
}

async fn assert_unconfirmed(edge: &EdgeProcess, path: &str) {
    let reply = edge.get(path).await;
    assert_eq!(reply.text(), "0", "{reply:?}");
    assert!(reply.cache_statuses().contains("control-lag=unknown"), "{reply:?}");
}

#[tokio::test]
async fn a_child_gets_its_shields_pages_whichever_returns_first() {
    for is_child_first in [false, true] {
        let tiers = tiers(|edge| edge.site[0].failure_ttl = Some(HumanDuration::secs(0))).await;
        versioned(&tiers.origin, "/a", "red");
        tiers.shield.get("/a").await;
        tiers.origin.script("/a", status(503));
        let [first, second] = if is_child_first {
            [&tiers.below, &tiers.above]
        } else {
            [&tiers.above, &tiers.below]
        };
        restore(first).await;
        assert_eq!(tiers.child.get("/a").await.text(), "0", "{is_child_first}");
        restore(second).await;
        assert_unconfirmed(&tiers.child, "/a").await;
        // Now the child requires a position in the new log.
        for replica in [first, second] {
            replica.purged("other", r#"{"tag":"blue"}"#, false).await;
        }
        assert_unconfirmed(&tiers.child, "/a").await;

        // The purge for this change was lost with the former log.
        versioned(&tiers.origin, "/a", "red").store(1, Ordering::SeqCst);
        assert_eq!(tiers.child.get("/a").await.text(), "1");
        assert!(tiers.child.get("/a").await.cache_statuses().contains("fra-1; hit"));
    }
}

#[tokio::test]
async fn pages_on_disk_stay_unconfirmed_after_a_restart() {
    let mut tiers = tiers(|edge| {
        edge.site[0].failure_ttl = Some(HumanDuration::secs(0));
        edge.disk =
            Some(toml::from_str("folder = 'disk'\nkeep_free = '0B'\nmin_uses = 2").unwrap());
    })
    .await;
    // "/late" reaches the disk only after the restore.
    for (path, uses) in [("/early", 3), ("/purged", 3), ("/late", 1)] {
        versioned(&tiers.origin, path, "red");
        for _ in 0..uses {
            tiers.shield.get(path).await;
        }
        tiers.origin.script(path, status(503));
    }
    tiers.above.purged("before", r#"{"url":"/purged"}"#, false).await;
    restore(&tiers.above).await;
    tiers.above.purged("after", r#"{"tag":"blue"}"#, false).await;
    for _ in 0..2 {
        assert_unconfirmed(&tiers.shield, "/late").await;
    }
    tiers.shield.restart(Signal::TERM).await;
    eventually("the disk is loaded", WAIT_TIMEOUT, async || {
        (tiers.shield.metric("edge_disk_urls").await >= 2.0).then_some(())
    })
    .await;
    for path in ["/early", "/late"] {
        assert_unconfirmed(&tiers.shield, path).await;
        versioned(&tiers.origin, path, "red");
        let confirmed = tiers.shield.get(path).await;
        assert!(confirmed.cache_status().contains("fwd-status=304"), "{confirmed:?}");
        assert!(tiers.shield.get(path).await.is_hit());
    }
    assert_eq!(tiers.shield.get("/purged").await.status, 503);
}

#[tokio::test]
async fn control_loss_decides_whether_an_unconfirmed_page_replaces_an_error() {
    let rows = [
        (ControlLoss::ServeStale, "max-age=600, must-revalidate", 200),
        (ControlLoss::Revalidate, "max-age=600, must-revalidate", 503),
        (ControlLoss::FailClosed, "max-age=600, stale-if-error=600", 503),
    ];
    for (loss, cache_control, want) in rows {
        let tiers = tiers(|edge| edge.site[0].control_loss = loss).await;
        tiers.origin.script("/a", ok("0").header("cache-control", cache_control));
        eventually("the page is cached", WAIT_TIMEOUT, async || {
            tiers.shield.get("/a").await.is_hit().then_some(())
        })
        .await;
        tiers.origin.script("/a", status(503));
        restore(&tiers.above).await;
        assert_eq!(tiers.shield.get("/a").await.status, want, "{loss:?}");
    }
}
