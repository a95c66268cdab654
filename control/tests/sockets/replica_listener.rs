//! Replicas with separate listeners for each other.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use meridian_config::units::HumanDuration;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::cluster::{Cluster, name};
use crate::faulty_link::Cable;
use crate::harness::eventually;
use crate::ports::reserved;

/// Connection limit of each listener.
const PLACES: u32 = 32;

/// What the leader `leader` reports about the replica `n`.
async fn seen(cluster: &Cluster, leader: usize, n: usize) -> Option<Value> {
    let status = cluster.status(leader).await?;
    status["peers"].as_array()?.iter().find(|peer| peer["name"] == name(n).as_str()).cloned()
}

/// Clients that use all connections of the API listener only block that listener. With a common
/// listener, other replicas could not reconnect after the cut.
#[tokio::test]
async fn a_replica_with_a_full_api_still_follows() {
    let own: Vec<_> = (0..3).map(|_| reserved()).collect();
    let mut cables = BTreeMap::new();
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        cables.insert((from, to), Cable::to(own[to].1).await);
    }
    let cluster = Cluster::start_with(3, |config| {
        let n = (0..3).find(|n| name(*n) == config.name.as_str()).unwrap();
        config.raft.listen = Some(own[n].1);
        for ((_, to), cable) in cables.iter().filter(|((from, _), _)| *from == n) {
            let address = cable.address.to_string().parse().unwrap();
            config.raft.peers.insert(name(*to).parse().unwrap(), address);
        }
        config.limits.max_connections = Some(NonZeroU32::new(PLACES).unwrap());
        config.limits.header_timeout = HumanDuration::secs(300);
    })
    .await;
    let leader = cluster.leader().await;
    let full = (leader + 1) % 3;
    let cut = |cut| {
        cluster.isolate(full, cut);
        for ((from, to), cable) in &cables {
            if *from == full || *to == full {
                cable.set_cut(cut);
            }
        }
    };
    cut(true);
    eventually("the leader misses it", async || {
        let leader = cluster.leader_but(full).await;
        (seen(&cluster, leader, full).await?["reachable"] == false).then_some(())
    })
    .await;
    let mut crowd = Vec::new();
    for _ in 0..2 * PLACES {
        crowd.push(TcpStream::connect(cluster.address(full)).await.unwrap());
    }
    let leader = cluster.leader_but(full).await;
    assert_eq!(cluster.purge(leader, "a").send().await.status, 202);
    cut(false);
    eventually("it follows", async || {
        let leader = cluster.leader_but(full).await;
        let peer = seen(&cluster, leader, full).await?;
        (peer["reachable"] == true && peer["lag"] == 0).then_some(())
    })
    .await;
    drop(crowd);
    cluster.stop_all().await;
}
