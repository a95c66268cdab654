//! How long `up` waits for its nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_support::cluster::{Cluster, ConsoleEntry};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::child::{ChildSpec, Event, EventKind, ExitCause};
use super::{NodeState, Supervisor};
use crate::error::UpError;
use crate::function::LogDedup;
use crate::plan::{Node, NodeKind};

/// A cluster with one node that has only been started; events wait until the one before is read.
fn starting() -> (Supervisor, mpsc::Sender<Event>) {
    let (sender, events) = mpsc::channel(1);
    let address = SocketAddr::from(([127, 0, 0, 1], 9));
    let node = Node {
        name: "control-1".parse().unwrap(),
        kind: NodeKind::Control,
        place: None,
        listen: address,
        health: address,
        config: String::new(),
        drain_timeout: Duration::ZERO,
    };
    let spec = ChildSpec {
        index: 0,
        kind: node.kind,
        arguments: Vec::new(),
        log: "x.log".into(),
        state: ".".into(),
        health: String::new(),
        drain_timeout: node.drain_timeout,
    };
    let stop = CancellationToken::new();
    let watched = NodeState { node, spec: Arc::new(spec), pid: None, stop, entry: None };
    let cluster = Cluster {
        version: 1,
        consistency: "cp".to_owned(),
        front: String::new(),
        front_admin: None,
        fronts: Vec::new(),
        site: None,
        https: None,
        content: None,
        console: None,
        net: None,
        token_file: "token".into(),
        authority: None,
        origins: Vec::new(),
        controls: Vec::new(),
        edges: Vec::new(),
    };
    let running = Supervisor {
        nodes: vec![watched],
        cluster,
        sender: sender.clone(),
        events,
        stages: [].into(),
        kill: CancellationToken::new(),
        pending: Vec::new(),
        dedup: LogDedup::default(),
        rewrite_at: None,
    };
    (running, sender)
}

/// The outcome of a start whose time is over when `first` arrives, and the node is ready after it.
async fn started_late(first: EventKind) -> Result<(), UpError> {
    let (mut running, sender) = starting();
    sender.send(Event { index: 0, kind: first }).await.unwrap();
    let mut node = JoinSet::new();
    node.spawn(async move {
        drop(sender.send(Event { index: 0, kind: EventKind::Ready { pid: 1 } }).await);
    });
    let over = Instant::now().checked_sub(Duration::from_secs(1)).unwrap();
    running.wait_all_ready(over).await
}

#[tokio::test]
async fn waits_while_a_node_reports_progress() {
    assert!(started_late(EventKind::Progress("opens its data".to_owned())).await.is_ok());
    let late = started_late(EventKind::Log("warning: something else".to_owned())).await;
    assert!(matches!(late, Err(UpError::NotReady { .. })), "{late:?}");
}

#[tokio::test]
async fn starts_without_a_console_that_cannot() {
    let died = EventKind::Died(ExitCause::SpawnFailed(io::Error::other("no memory")));
    for (first, patience) in [(Some(died), 60), (None, 0)] {
        let (mut running, sender) = starting();
        running.nodes[0].node.kind = NodeKind::Console;
        running.cluster.console = Some(ConsoleEntry { url: String::new(), pid: None });
        if let Some(kind) = first {
            sender.send(Event { index: 0, kind }).await.unwrap();
        }
        let deadline = Instant::now() + Duration::from_secs(patience);
        running.wait_all_ready(deadline).await.unwrap();
        assert_eq!(running.cluster.console, None);
        assert!(running.nodes[0].stop.is_cancelled(), "it is not tried again and again");
    }
}

#[test]
fn awaits_a_console_again_that_was_ready() {
    let (mut running, _sender) = starting();
    running.nodes[0].node.kind = NodeKind::Console;
    running.cluster.console = Some(ConsoleEntry { url: String::new(), pid: None });
    let died = EventKind::Died(ExitCause::SpawnFailed(io::Error::other("killed")));
    for kind in [EventKind::Ready { pid: 1 }, died] {
        running.on_startup_event(Some(Event { index: 0, kind })).unwrap();
    }
    assert!(running.nodes[0].is_starting() && running.cluster.console.is_some());
}
