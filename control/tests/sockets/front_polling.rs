//! The front door follows the control plane, and works without it.

use tokio::net::TcpListener;

use crate::harness::{Door, FakeEdge, Replica, any_port, eventually, metric, ms, registration};
use crate::ports::reserved;

#[tokio::test]
async fn clients_leave_and_return_to_a_region() {
    let replica = Replica::start_with(|config| config.health.heartbeat_timeout = ms(500)).await;
    let fra = FakeEdge::start(replica.address, "fra-1", "fra").await;
    let mut nrt = FakeEdge::start(replica.address, "nrt-1", "nrt").await;
    let door = Door::start(&[("control-1", replica.address)], |_| ()).await;
    door.until_sends("fra", &fra.url).await;
    door.until_sends("nrt", &nrt.url).await;

    nrt.die();
    door.until_sends("nrt", &fra.url).await;
    assert_eq!(metric(door.admin, r#"front_region_usable{region="nrt"}"#).await, 0.0);
    nrt.live(replica.address, 1_000_000);
    door.until_sends("nrt", &nrt.url).await;

    replica.intend("nrt", "drained").await;
    door.until_sends("nrt", &fra.url).await;
    replica.intend("fra", "drained").await;
    let nobody = async || (door.from("nrt").await == "503").then_some(());
    eventually("nobody takes clients", nobody).await;
    replica.intend("nrt", "active").await;
    door.until_sends("nrt", &nrt.url).await;
    door.until_sends("fra", &nrt.url).await;
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn clients_leave_an_edge_that_refuses_connections() {
    let replica = Replica::start_with(|config| config.health.heartbeat_timeout = ms(60_000)).await;
    let (_port, address) = reserved();
    let listener = TcpListener::bind(address).await.unwrap();
    let mut reported = registration("fra-1", "fra");
    reported["url"] = format!("http://{address}").into();
    let fra = FakeEdge::start_as(replica.address, &reported).await;
    let iad = FakeEdge::start(replica.address, "iad-1", "iad").await;
    let door = Door::start(&[("control-1", replica.address)], |_| ()).await;
    door.until_sends("fra", &fra.url).await;
    let (held, _) = listener.accept().await.unwrap();

    // The connection closes, but the edge accepts a new one: it is alive.
    drop(held);
    let (held, _) = listener.accept().await.unwrap();
    assert_eq!(door.from("fra").await, format!("307{}/", fra.url));
    drop(listener);
    drop(held);
    door.until_sends("fra", &iad.url).await;
    assert_eq!(replica.edge("fra-1").await.unwrap()["state"], "healthy", "it still beats");
    let _again = TcpListener::bind(address).await.unwrap();
    door.until_sends("fra", &fra.url).await;
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn works_while_the_control_plane_is_down() {
    let replica = Replica::start().await;
    let address = replica.address;
    let mut fra = FakeEdge::start(address, "fra-1", "fra").await;
    let mut iad = FakeEdge::start(address, "iad-1", "iad").await;
    let door = Door::start(&[("control-1", address)], |_| ()).await;
    door.until_sends("fra", &fra.url).await;
    door.until_sends("iad", &iad.url).await;
    replica.intend("iad", "drained").await;
    door.until_sends("iad", &fra.url).await;

    let paused = replica.pause().await;
    let lost = async || {
        let want = format!("307{}/", fra.url);
        assert_eq!(door.from("fra").await, want, "a client noticed that control is gone");
        (metric(door.admin, "front_poll_failures_total").await >= 3.0).then_some(())
    };
    eventually("polls fail", lost).await;
    assert!(metric(door.admin, "front_view_age_seconds").await > 0.0);

    // The restarted replica has received no heartbeats yet, which says nothing about the edges.
    iad.die();
    fra.die();
    let polls = metric(door.admin, "front_polls_total").await;
    let replica = paused.resume().await;
    let followed = async || {
        assert_eq!(door.from("fra").await, format!("307{}/", fra.url));
        assert_eq!(door.from("iad").await, format!("307{}/", fra.url), "still drained");
        (metric(door.admin, "front_polls_total").await >= polls + 10.0).then_some(())
    };
    eventually("it is followed again", followed).await;
    // The edges are really silent, and the replica has waited long enough to know it.
    let replica = replica.restart_with(|config| config.health.heartbeat_timeout = ms(500)).await;
    let silent = async || (door.from("fra").await == "503").then_some(());
    eventually("the replica is believed", silent).await;
    fra.live(replica.address, 1_000_000);
    door.until_sends("fra", &fra.url).await;
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn skips_replicas_that_do_not_answer() {
    let replica = Replica::start().await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    // One replica refuses connections, one accepts them but never answers, as with a cut link.
    let (_port, refusing) = reserved();
    let silent = TcpListener::bind(any_port()).await.unwrap();
    let replicas = [
        ("control-1", refusing),
        ("control-2", silent.local_addr().unwrap()),
        ("control-3", replica.address),
    ];
    let door =
        Door::start(&replicas, |config| config.limits.call_timeout = crate::harness::timer(1_000))
            .await;
    door.until_sends("fra", &edge.url).await;
    // It keeps using the replica that answers.
    let failures = metric(door.admin, "front_poll_failures_total").await;
    assert_eq!(failures, 0.0, "a round that reaches somebody is none");
    let polls = metric(door.admin, "front_polls_total").await;
    let more =
        async || (metric(door.admin, "front_polls_total").await > polls + 10.0).then_some(());
    eventually("it goes on asking", more).await;
    drop(silent);
    door.stop().await;
    replica.stop().await;
}

#[tokio::test]
async fn ignores_invalid_answers_of_replicas() {
    let replica = Replica::start().await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    // A front door that follows another front door: it gets a 307 without a list of edges.
    let first = Door::start(&[("control-1", replica.address)], |_| ()).await;
    first.until_sends("fra", &edge.url).await;
    let second = Door::start(&[("control-1", first.address)], |_| ()).await;
    let failed =
        async || (metric(second.admin, "front_poll_failures_total").await >= 3.0).then_some(());
    eventually("its polls fail", failed).await;
    assert_eq!(second.from("fra").await, "503");
    second.stop().await;
    first.stop().await;
    replica.stop().await;
}
