//! The broken variant: an edge that confirms purges, but hands the purged pages over.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::outage_steps::case::{Id, Setup, Step};
use crate::outage_steps::player::Player;

/// Relays a connection to the replica, and changes the tags in its purges to ones that no page has.
async fn relay_with_other_tags(edge: TcpStream, replica: SocketAddr) -> io::Result<()> {
    let (mut from_edge, mut to_edge) = edge.into_split();
    let (mut from_replica, mut to_replica) = TcpStream::connect(replica).await?.into_split();
    let rewrite = async {
        let mut bytes = Vec::with_capacity(64 << 10);
        while from_replica.read_buf(&mut bytes).await? > 0 {
            while let Some(start) = bytes.windows(6).position(|word| word == b"group-") {
                bytes[start] = b'x';
            }
            to_edge.write_all(&bytes).await?;
            bytes.clear();
        }
        Ok(())
    };
    tokio::select! {
        result = rewrite => result,
        result = tokio::io::copy(&mut from_edge, &mut to_replica) => result.map(drop),
    }
}

#[tokio::test]
async fn catches_a_handover_that_ignores_purges() {
    let setup = Setup { edges: 1, ..Setup::default() };
    let mut player = Player::with_pages(setup, |page| page.group == 3).await;
    let replica = player.nodes.replica_address;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    player.nodes.replica_address = listener.local_addr().unwrap();
    let mut relay = JoinSet::new();
    relay.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((edge, _)) = listener.accept().await {
            connections.spawn(relay_with_other_tags(edge, replica));
        }
    });
    player.begin_outage(setup).await;
    player.nodes.replica_address = replica;

    // No client comes before the broken edge has exited, so only the handover can move a page.
    for step in [Step::Purge(3), Step::Start(Id::Edge(2)), Step::Stop(Id::Edge(1))] {
        player.take_step(step).await;
    }
    player.visit_edges(|page| !page.is_available()).await;
    let report = player.report_violations("at the end").unwrap_err();
    assert!(report.contains("served after its purge"), "{report}");
}
