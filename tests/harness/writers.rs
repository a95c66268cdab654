//! Persistent writers of purges, and a check of the resulting history.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::control::Control;
use crate::wait::{WAIT_TIMEOUT, eventually};

/// Tasks that send purges sequentially, each with its own key and repeated until accepted, to
/// changing replicas.
#[derive(Debug)]
pub struct Writers {
    tasks: JoinSet<Vec<AcceptedPurge>>,
    enough: CancellationToken,
    /// Purges accepted so far.
    count: Rc<Cell<usize>>,
}

/// An accepted purge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedPurge {
    /// Its unique tag, also used as its key.
    pub tag: String,
    /// Its id.
    pub id: String,
}

impl Writers {
    /// Starts `writers` tasks. Must be called within a [`tokio::task::LocalSet`].
    pub fn start(controls: &[Control], writers: usize) -> Self {
        let (mut tasks, enough) = (JoinSet::new(), CancellationToken::new());
        let count = Rc::default();
        for writer in 0..writers {
            tasks.spawn_local(write(controls.to_vec(), writer, enough.clone(), Rc::clone(&count)));
        }
        Self { tasks, enough, count }
    }

    /// Waits until `more` further purges are accepted, so that a slow machine does not test less.
    pub async fn wait_for_more(&self, more: usize) {
        let wanted = self.count.get() + more;
        eventually(format!("{wanted} purges are accepted"), WAIT_TIMEOUT, async || {
            (self.count.get() >= wanted).then_some(())
        })
        .await;
    }

    /// Waits until all current purges are accepted, and returns them.
    pub async fn stop(self) -> Vec<AcceptedPurge> {
        self.enough.cancel();
        self.tasks.join_all().await.into_iter().flatten().collect()
    }
}

async fn write(
    controls: Vec<Control>,
    writer: usize,
    enough: CancellationToken,
    count: Rc<Cell<usize>>,
) -> Vec<AcceptedPurge> {
    let mut accepted = Vec::new();
    let mut replicas = controls.iter().cycle().skip(writer);
    while !enough.is_cancelled() {
        let tag = format!("{writer}-{}", accepted.len());
        let id = eventually(format!("{tag} is accepted"), WAIT_TIMEOUT, async || {
            let control = replicas.next()?;
            let reply = control.try_purge(&json!({"tag": tag}), "", Some(&tag)).await.ok()?;
            match reply.status.as_u16() {
                202 => Some(reply.json().get("id").unwrap().as_str().unwrap().to_owned()),
                503 | 504 => None, // shutting down, without a majority, or unknown outcome
                _ => panic!("{tag}: {reply:?}"),
            }
        })
        .await;
        accepted.push(AcceptedPurge { tag, id });
        count.set(count.get() + 1);
    }
    accepted
}

/// Checks that the history has each accepted purge once, with its id and in the order of positions,
/// and no others of these writers.
pub fn assert_each_once(history: &[Value], accepted: &[AcceptedPurge]) {
    let mut tags: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for purge in history {
        let tag = purge.pointer("/selectors/0/tag").unwrap().as_str().unwrap();
        tags.entry(tag).or_default().push(purge.get("id").unwrap().as_str().unwrap());
    }
    assert_eq!(tags.len(), history.len(), "something was purged twice");
    assert_eq!(accepted.len(), history.len(), "every order was answered in the end");
    for AcceptedPurge { tag, id } in accepted {
        assert_eq!(tags.get(tag.as_str()), Some(&vec![id.as_str()]), "{tag}");
    }
    let positions: Vec<_> =
        history.iter().map(|purge| purge.get("position").unwrap().as_str()).collect();
    assert!(positions.is_sorted(), "{positions:?}");
}
