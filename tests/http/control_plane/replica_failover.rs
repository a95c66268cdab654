//! Which control replica an edge uses, and when it changes.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use tempfile::TempDir;

use crate::caching::purges::follow;
use crate::control_plane::mock_replica::Replica;

/// An edge with several replicas of one log.
struct Rotating {
    replicas: Vec<Replica>,
    edge: EdgeProcess,
    _origin: ScriptedOrigin,
    _home: TempDir,
}

/// The edge starts at the first replica, because the others are down.
async fn rotating(count: usize) -> Rotating {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let mut replicas = vec![Replica::start().await];
    for _ in 1..count {
        let other = replicas[0].beside().await;
        other.down(true);
        replicas.push(other);
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        follow(edge, home.path(), &replicas.iter().collect::<Vec<_>>());
    })
    .await;
    replicas[0].acked("c0").await;
    replicas[0].pinged().await;
    for other in &replicas[1..] {
        other.down(false);
    }
    Rotating { replicas, edge, _origin: origin, _home: home }
}

#[tokio::test]
async fn changes_the_replica_with_identity_and_cursor() {
    let Rotating { replicas, edge, _origin, _home } = rotating(3).await;
    replicas[0].purged("first", r#"{"tag":"red"}"#, false).await;
    replicas[0].down(true);
    let last = replicas[0].purge("second", r#"{"tag":"blue"}"#, false);
    eventually("another replica hears of it", WAIT_TIMEOUT, async || {
        let reported = |replica: &Replica| {
            let opened = replica.opened();
            (opened == [Some("c1".to_owned())]).then_some(())
        };
        replicas[1..].iter().find_map(reported)
    })
    .await;
    let ping = eventually("its pings say how far it is", WAIT_TIMEOUT, async || {
        let pings = replicas[1..].iter().flat_map(Replica::pings);
        pings.into_iter().find(|ping| ping["cursor"] == last.as_str())
    })
    .await;
    assert!(ping["sequence"].as_u64().unwrap() > 1, "it goes on counting: {ping}");
    assert_eq!(replicas[0].registrations(), 1, "it has its secret already");
    assert_eq!(edge.metric("edge_purge_operations_total").await, 2.0);
    assert_eq!(edge.metric("edge_purge_drops_total").await, 0.0, "nothing was missed");
    eventually("it knows all again", WAIT_TIMEOUT, async || {
        (edge.metric("edge_control_staleness_seconds").await < 1.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn reconnects_when_another_replica_has_taken_an_address() {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let first = Replica::start().await;
    let second = first.beside().await;
    first.rename("control-2");
    second.rename("control-1");
    second.refuse("/v1/edges", Some((503, "no_quorum"))); // so the pings go to the first
    let _edge =
        EdgeProcess::start(&origin, |edge| follow(edge, home.path(), &[&first, &second])).await;
    first.answered_as("control-2", "/ping").await;
    second.answered_as("control-1", "/beat").await;

    first.rename("control-1");
    second.rename("control-2");
    second.answered_as("control-2", "/beat").await;
    first.answered_as("control-1", "/ping").await;
}

#[tokio::test]
async fn follows_the_replica_that_accepted_its_registration() {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let mut replicas = vec![Replica::start().await];
    for _ in 1..5 {
        let other = replicas[0].beside().await;
        other.refuse("/v1/edges", Some((503, "no_quorum")));
        replicas.push(other);
    }
    let all = Vec::from_iter(&replicas);
    let _edge = EdgeProcess::start(&origin, |edge| follow(edge, home.path(), &all)).await;
    let followed = eventually("it opens a stream", WAIT_TIMEOUT, async || {
        replicas.iter().position(|replica| !replica.opened().is_empty())
    });
    assert_eq!(followed.await, 0);
}

#[tokio::test]
async fn heartbeats_and_stream_fail_independently() {
    let Rotating { replicas, edge, _origin, _home } = rotating(2).await;
    let [first, second] = &replicas[..] else { panic!("two were asked for") };
    first.refuse("/ping", Some((503, "no_quorum")));
    second.pinged().await;
    first.purged("first", r#"{"tag":"red"}"#, false).await;
    assert_eq!((first.opened().len(), second.opened().len()), (1, 0));

    // Now the stream fails, but heartbeats stay at their replica.
    let beats = first.pings().len();
    first.refuse("/stream", Some((503, "no_quorum")));
    first.cut();
    second.purged("second", r#"{"tag":"red"}"#, false).await;
    assert_eq!(second.opened(), [Some("c1".to_owned())]);
    second.pinged().await;
    assert_eq!(first.pings().len(), beats);
    assert_eq!(first.registrations(), 1);
    assert!(edge.metric("edge_control_rotations_total").await >= 2.0);
}

#[tokio::test]
async fn follows_alternatives_of_a_leaving_replica() {
    let Rotating { replicas, edge: _edge, _origin, _home } = rotating(3).await;
    let [first, second, third] = &replicas[..] else { panic!("three were asked for") };
    let bye = |reason: &str, alternatives: &[&str]| json!({"reason": reason, "retry_after_ms": 20, "alternatives": alternatives});
    first.say_goodbye(&bye("stopping", &["unknown", "control-3", "control-1"]));
    third.purged("first", r#"{"tag":"red"}"#, false).await;
    third.say_goodbye(&bye("slow", &["control-2"]));
    let last = third.purge("second", r#"{"tag":"red"}"#, false);
    third.acked(&last).await;
    assert_eq!(third.opened().len(), 2);
    third.say_goodbye(&bye("no_quorum", &[]));
    first.purged("third", r#"{"tag":"red"}"#, false).await;
    let opened = [first, second, third].map(|replica| replica.opened().len());
    assert_eq!(opened, [2, 0, 2], "the next one in the ring is the first");
}

#[tokio::test]
async fn leaves_a_replica_that_lags_behind() {
    let Rotating { replicas, edge, _origin, _home } = rotating(2).await;
    let [first, second] = &replicas[..] else { panic!("two were asked for") };
    first.refuse("/ping", Some((503, "no_quorum")));
    second.pinged().await;
    first.lag(true);
    // It may stay as long as it has what other replicas have.
    for _ in 0..10 {
        second.pinged().await;
    }
    assert_eq!(second.opened().len(), 0);
    second.purged("first", r#"{"tag":"red"}"#, false).await;
    assert_eq!(second.opened(), [Some("c0".to_owned())]);
    assert_eq!(edge.metric("edge_purge_operations_total").await, 1.0);
}

#[tokio::test]
async fn registers_again_only_if_heartbeats_are_rejected() {
    let Rotating { replicas, edge: _edge, _origin, _home } = rotating(2).await;
    let [first, second] = &replicas[..] else { panic!("two were asked for") };
    // A lagging replica may not know the edge yet.
    second.refuse("/stream", Some((401, "unknown_edge")));
    first.refuse("/stream", Some((403, "forbidden")));
    first.cut();
    for _ in 0..10 {
        first.pinged().await;
    }
    assert_eq!(first.registrations(), 1);
    second.refuse("/stream", None);
    first.refuse("/stream", None);
    first.refuse("/ping", Some((401, "unknown_edge")));
    eventually("it registers", WAIT_TIMEOUT, async || (first.registrations() > 1).then_some(()))
        .await;
    first.refuse("/ping", None);
    first.pinged().await;
}

#[tokio::test]
async fn a_stopping_edge_waits_for_no_election_without_a_majority() {
    let Rotating { replicas, mut edge, _origin, _home } = rotating(3).await;
    replicas[0].refuse("/v1/edges/fra-1", Some((503, "no_quorum")));
    replicas[1].down(true);
    replicas[2].down(true);

    edge.process().signal(Signal::TERM);

    let ended = edge.process().wait().await;
    assert!(ended.stderr.contains("no majority of the replicas responds"), "{ended:?}");
}
